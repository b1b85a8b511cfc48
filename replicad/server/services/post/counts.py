"""Metrics for post results and latency, updated once per frame. Results are labeled with HTTP status codes."""

from __future__ import annotations

from collections import Counter, defaultdict

from replicad.errors import Applied
from replicad.log.results import FrameResult
from replicad.process.histogram import Histogram

OK = 200
DUPLICATE = 409
#: Post status codes. Counters are initialized to zero because Prometheus ignores the increase in a series' first
#: sample.
CODES = (OK, 400, DUPLICATE, 412, 413, 421, 429, 500, 503, 504, 507)


class PostCounts:
    """Message counts since startup (``by_code``) and a latency histogram per write concern (``durations``)."""

    def __init__(self) -> None:
        self.by_code = Counter(dict.fromkeys(CODES, 0))
        self.durations: defaultdict[str, Histogram] = defaultdict(Histogram, majority=Histogram())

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
