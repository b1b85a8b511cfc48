"""Count the results and durations of posts, once for each frame.

A *frame* is the messages of one request. The counts are for the metrics, and the codes are those of HTTP.
"""

from __future__ import annotations

from collections import Counter, defaultdict

from replicad.errors import Applied
from replicad.log.results import FrameResult
from replicad.process.histogram import Histogram

OK = 200
DUPLICATE = 409
#: The codes of a post. Each counter exists from the start: Prometheus sees no increase in the first sample of a series.
CODES = (OK, 400, DUPLICATE, 412, 413, 421, 429, 500, 503, 504, 507)


class PostCounts:
    """``by_code`` counts messages since the start; ``durations`` has a histogram for each write concern."""

    def __init__(self) -> None:
        self.by_code = Counter(dict.fromkeys(CODES, 0))
        self.durations: defaultdict[str, Histogram] = defaultdict(Histogram, majority=Histogram())

    def answered(self, result: FrameResult, *, messages: int, write_concern: str, duration_s: float) -> None:
        """Count the result of a frame of ``messages``. A frame that was refused as a whole has no duration."""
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
