"""Batch messages into frames and choose which frame to send next. See :mod:`replicad.client.post.poster`.

All messages in a frame share one write concern and timeout. Each combination has a separate queue, called a *lane*, so
that posts with a high write concern do not delay posts with a low one. There is no batching timer: a frame collects
messages only until the sender is ready for it.
"""

from __future__ import annotations

import asyncio
from bisect import insort
from collections import deque
from collections.abc import Callable
from math import inf

from replicad.client.post.frames import CallsFrame, LaneKey, PendingFrame
from replicad.client.post.messages import FRAME_BYTES, FRAME_MESSAGES
from replicad.client.types import Posted

#: A lane stops sending while this many bytes are unacknowledged. Enough for two 30 ms round trips at 1 Gbit/s.
WINDOW_BYTES = 8 << 20
#: A frame accepts messages for at most this long, because they all inherit the first message's deadline.
MAX_SPREAD_S = 0.05
#: Prune idle lanes at this count. An application that computes its timeouts can create a new lane with every post.
_IDLE_LANES = 64


class Lane:
    """The send queue for one combination of write concern and timeout.

    1. ``ready`` holds retries, in the order of their first attempts, followed by frames that have never been sent.
    2. ``open`` is still accepting messages. It is sent after all frames in ``ready``.
    3. ``in_flight_bytes`` is the total size of the frames awaiting a response.
    """

    def __init__(self, key: LaneKey) -> None:
        self.key = key
        self.open: CallsFrame | None = None
        self.ready: deque[PendingFrame] = deque()
        self.in_flight_bytes = 0
        self.pauses = 0  # the number of server-requested pauses in effect
        self.spread_s = min(MAX_SPREAD_S, key.timeout_s / 10)  # no message loses more than a tenth of its timeout

    def next(self) -> PendingFrame | None:
        """Peek at the next frame, if any. Discards timed-out frames so that they do not pile up during an outage."""
        while self.ready and self.ready[0].done:
            self.ready.popleft()
        if self.ready:
            return self.ready[0]
        return None if self.open is None or self.open.done else self.open

    def take(self) -> PendingFrame | None:
        """Remove and return the frame to send next, if any."""
        frame = self.next()
        if frame is self.open:
            self.open = None
        elif frame is not None:
            self.ready.popleft()
        return frame


class Lanes:
    """All of a client's send queues. ``on_new_frame`` is called whenever :meth:`add` starts a new frame."""

    def __init__(self, loop: asyncio.AbstractEventLoop, on_new_frame: Callable[[CallsFrame], None]) -> None:
        self._loop = loop
        self._on_new_frame = on_new_frame
        self._lanes: dict[LaneKey, Lane] = {}  # in round-robin order

    def add(self, key: LaneKey, message_id: str, payload: bytes, headers: bytes) -> asyncio.Future[Posted]:
        """Add a message to the frame currently being filled, and return a future for the message's result."""
        lane = self.of(key)
        frame = lane.open
        now = self._loop.time()
        if (
            frame is None
            or now > frame.closes_at
            or frame.size_bytes + len(payload) + len(headers) > FRAME_BYTES
            or len(frame.ids) >= FRAME_MESSAGES
            or frame.done
        ):
            if frame is not None:
                lane.ready.append(frame)
            frame = CallsFrame(key, deadline=now + key.timeout_s, closes_at=now + lane.spread_s)
            lane.open = frame
            self._on_new_frame(frame)
        waiter: asyncio.Future[Posted] = self._loop.create_future()
        frame.add(message_id, payload, headers, waiter)
        return waiter

    def queue(self, frame: PendingFrame) -> None:
        """Queue a complete frame. Retries go ahead of frames that have never been sent."""
        # An unsent frame has a first_sequence of 0 and sorts last.
        insort(self.of(frame.key).ready, frame, key=lambda queued: queued.first_sequence or inf)

    def of(self, key: LaneKey) -> Lane:
        """Return the send queue for a write concern and timeout, creating it if necessary."""
        lane = self._lanes.get(key)
        if lane is None:
            if len(self._lanes) >= _IDLE_LANES:
                busy_lanes = [other for other in self._lanes.values() if other.in_flight_bytes or other.next()]
                self._lanes = {other.key: other for other in busy_lanes}
            lane = Lane(key)
            self._lanes[key] = lane
        return lane

    def take(self) -> PendingFrame | None:
        """Remove and return the next frame to send, if any, serving the send queues in round-robin order."""
        for key, lane in self._lanes.items():
            if lane.in_flight_bytes >= WINDOW_BYTES or lane.pauses:
                continue
            if (frame := lane.take()) is not None:
                self._lanes[key] = self._lanes.pop(key)  # moves the lane to the end
                return frame
        return None

    def is_empty(self) -> bool:
        """Return whether there are no frames waiting to be sent."""
        return not any(lane.next() for lane in self._lanes.values())

    def pending(self) -> list[PendingFrame]:
        """Return the frames waiting to be sent."""
        waiting = [frame for lane in self._lanes.values() for frame in (*lane.ready, lane.open)]
        return [frame for frame in waiting if frame is not None and not frame.done]
