"""Track the results of posts, once per frame: metrics, labeled with HTTP status codes, and which senders are alive."""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Callable
from typing import Protocol

from replicad.config.principals import Principal
from replicad.errors import Applied
from replicad.log.record import Messages
from replicad.log.results import FrameResult
from replicad.process.histogram import Histogram

OK = 200
DUPLICATE = 409
#: Post status codes. Counters are initialized to zero because Prometheus ignores the increase in a series' first
#: sample.
CODES = (OK, 400, DUPLICATE, 412, 413, 421, 429, 500, 503, 504, 507)


class SenderWatch(Protocol):
    """Learns which senders are alive."""

    def is_sighting(self, principal: Principal, messages: Messages) -> bool:
        """Return whether to call :meth:`sender_seen` once these messages have a result."""

    def sender_seen(self, name: str, *, has_progressed: bool) -> None: ...


class PostCounts:
    """Message counts since startup (``by_code``) and a latency histogram per write concern (``durations``)."""

    def __init__(self, senders: SenderWatch) -> None:
        self._senders = senders
        self.last_post_s: dict[str, float] = {}  # Unix time of the last new message, by author
        self.by_code = Counter(dict.fromkeys(CODES, 0))
        self.durations: defaultdict[str, Histogram] = defaultdict(Histogram, majority=Histogram())

    def submitted(
        self, principal: Principal, messages: Messages, *, write_concern: str
    ) -> Callable[[FrameResult], None]:
        """Start timing a frame, and return the function that takes its result. It does not keep the messages."""
        started_at = time.monotonic()
        message_count = len(messages)
        is_sighting = self._senders.is_sighting(principal, messages)

        def on_result(result: FrameResult) -> None:
            duration_s = time.monotonic() - started_at
            self.completed(result, messages=message_count, write_concern=write_concern, duration_s=duration_s)
            # A sender that is stuck resending old messages must not look healthy.
            has_progressed = result.error is None and any(not run.duplicate for run in result.runs)
            if has_progressed:
                self.last_post_s[principal.name] = time.time()
            if is_sighting:
                self._senders.sender_seen(principal.name, has_progressed=has_progressed)

        return on_result

    def completed(self, result: FrameResult, *, messages: int, write_concern: str, duration_s: float) -> None:
        """Update the metrics with a frame's result. If the entire frame was rejected, its latency is not recorded."""
        if result.error is not None:
            self.by_code[result.error.code] += messages
            if result.error.applied is Applied.NO:
                return
        else:
            for run in result.runs:
                self.by_code[DUPLICATE if run.duplicate else OK] += run.count
            for _, error in result.errors:
                self.by_code[error.code] += 1
        self.durations[write_concern].observe(duration_s, messages)
