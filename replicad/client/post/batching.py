"""Collect messages in frames and choose which frame to send next. See :mod:`replicad.client.post.poster`.

A frame is a group of messages that travels in one request, with one write concern and one timeout. Each such pair has a
queue of its own, a lane, so that posts which wait for many nodes do not delay those which wait for few. No timer holds
a message back: a frame collects messages only until the sender is free to take it.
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

#: A lane sends no more while this much has no answer. It is enough for two round trips at 1 Gbit/s and 30 ms.
WINDOW_BYTES = 8 << 20
#: A frame accepts messages for at most this long, because they all get the deadline of the first one.
MAX_SPREAD_S = 0.05
#: With this many lanes, the idle ones are removed. A program that computes each timeout needs a lane for each post.
_IDLE_LANES = 64


class Lane:
    """The frames of one write concern and one timeout, in the order in which to send them.

    1. ``ready`` has frames that were sent before, in the order of their first attempts, then frames that never were.
    2. ``open`` still accepts messages. It is sent after all frames in ``ready``.
    3. ``in_flight_bytes`` is the size of the frames that were sent and have no answer yet.
    """

    def __init__(self, key: LaneKey) -> None:
        self.key = key
        self.open: CallsFrame | None = None
        self.ready: deque[PendingFrame] = deque()
        self.in_flight_bytes = 0
        self.pauses = 0  # the number of running pauses that the server has requested
        self.spread_s = min(MAX_SPREAD_S, key.timeout_s / 10)  # no message loses more than a tenth of its timeout

    def next(self) -> PendingFrame | None:
        """Return the frame to send next, if any. Drop timed-out ones, so that they do not pile up in an outage."""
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
    """All lanes of a client. ``on_new_frame`` is called with each new frame for ``post`` calls."""

    def __init__(self, loop: asyncio.AbstractEventLoop, on_new_frame: Callable[[CallsFrame], None]) -> None:
        self._loop = loop
        self._on_new_frame = on_new_frame
        self._lanes: dict[LaneKey, Lane] = {}  # the lane to serve next is first

    def add(self, key: LaneKey, message_id: str, payload: bytes, headers: bytes) -> asyncio.Future[Posted]:
        """Add a message to the lane's open frame and return the future of its result."""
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
        """Queue a whole frame. One that was sent before precedes those that never were."""
        # A frame that was never sent has the first_sequence 0, and goes to the end.
        insort(self.of(frame.key).ready, frame, key=lambda queued: queued.first_sequence or inf)

    def of(self, key: LaneKey) -> Lane:
        """Return the lane with this key."""
        lane = self._lanes.get(key)
        if lane is None:
            if len(self._lanes) >= _IDLE_LANES:
                busy_lanes = [other for other in self._lanes.values() if other.in_flight_bytes or other.next()]
                self._lanes = {other.key: other for other in busy_lanes}
            lane = Lane(key)
            self._lanes[key] = lane
        return lane

    def take(self) -> PendingFrame | None:
        """Remove and return the frame to send next, or None if there is none. The lanes take turns."""
        for key, lane in self._lanes.items():
            if lane.in_flight_bytes >= WINDOW_BYTES or lane.pauses:
                continue
            if (frame := lane.take()) is not None:
                self._lanes[key] = self._lanes.pop(key)  # moves the lane to the end
                return frame
        return None

    def is_empty(self) -> bool:
        """Return whether no frame waits to be sent."""
        return not any(lane.next() for lane in self._lanes.values())

    def pending(self) -> list[PendingFrame]:
        """Return the frames that wait to be sent."""
        waiting = [frame for lane in self._lanes.values() for frame in (*lane.ready, lane.open)]
        return [frame for frame in waiting if frame is not None and not frame.done]
