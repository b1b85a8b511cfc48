"""The progress of long operations, their remaining time, and the interfaces that display them. Performs no I/O."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from typing import NamedTuple, Protocol

WINDOW_S = 300.0  # only the recent rate counts, because it varies with the load and the page cache
SAMPLE_S = 1.0
MIN_OBSERVED_S = 3.0
MAX_ESTIMATE_S = 365 * 86400  # anything slower has effectively stalled


class Progress(NamedTuple):
    """The state of a long operation."""

    work: str  # in a node's status: catch_up | search_index | id_filters | scrub | erasure | erasure_cleanup
    done: int = 0
    total: int = 0  # 0 if unknown
    unit: str = "records"  # "" if only the ratio of ``done`` to ``total`` is meaningful
    remaining_ms: int | None = None  # None at first, and while the remaining work is not shrinking


ReportProgress = Callable[[Progress], None]


def ignore_progress(_progress: Progress) -> None:
    """The default for callers that do not display progress."""


class _Sample(NamedTuple):
    time: float
    progress: Progress


class Estimator:
    """Extrapolates the rate at which the remaining work shrinks, which accounts for a total that keeps growing."""

    def __init__(self) -> None:
        self._samples: deque[_Sample] = deque()

    def estimate(self, progress: Progress, *, now: float) -> Progress:
        """Record the progress at the monotonic time ``now``, and return it with ``remaining_ms`` if that is known."""
        samples = self._samples
        if samples and (progress.work != samples[-1].progress.work or progress.done < samples[-1].progress.done):
            samples.clear()  # a new phase or attempt
        if not samples or now >= samples[-1].time + SAMPLE_S:
            samples.append(_Sample(now, progress))
        while len(samples) > 1 and samples[1].time <= now - WINDOW_S:
            samples.popleft()

        oldest = samples[0]
        observed_s = now - oldest.time
        remaining = progress.total - progress.done
        gained = oldest.progress.total - oldest.progress.done - remaining
        if observed_s < MIN_OBSERVED_S or remaining <= 0 or gained <= 0:
            return progress
        remaining_s = remaining * observed_s / gained
        if remaining_s > MAX_ESTIMATE_S:
            return progress
        return progress._replace(remaining_ms=round(remaining_s * 1000))


def progress_text(progress: Progress) -> str:
    """Format progress, for example "copying: 1,000 of 4,000 records (25%), about 2h 10m left"."""
    work, done, total, unit, remaining_ms = progress
    if not total:
        return f"{work}: {done:,} {unit}" if done else f"{work} ..."
    percent = f"{100 * done // total}%"
    text = f"{work}: {done:,} of {total:,} {unit} ({percent})" if unit else f"{work}: {percent}"
    if remaining_ms is not None:
        text += f", about {_duration_text(remaining_ms)} left"
    return text


def _duration_text(milliseconds: int) -> str:
    minutes, seconds = divmod(max(1, milliseconds // 1000), 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    if days:
        return f"{days}d {hours}h"
    if hours:
        return f"{hours}h {minutes}m"
    return f"{minutes}m" if minutes else f"{seconds}s"


class ProgressDisplay(Protocol):
    """Displays the progress of a long-running operation."""

    def show(self, progress: Progress) -> None:
        """Record the progress, and display it if an update is due."""

    def close(self) -> None:
        """Hide the progress display until the next call to :meth:`show`, so that other output can be printed."""


class Console(Protocol):
    """Prints results and messages for code that does not know the command line. ``replicad.cli.output`` implements it.

    Callers supply each result as both text and JSON, and the user selects the format.
    """

    def show(self, text: str, fields: Mapping[str, object]) -> None:
        """Print a result."""

    def show_completed(self, text: str, fields: Mapping[str, object]) -> None:
        """Immediately print the result of a change that has already been applied.

        If printing fails, the error message tells the user that the change itself succeeded.
        """

    def warn(self, text: str) -> None:
        """Print a warning to standard error."""

    def note(self, text: str) -> None:
        """Print an informational message."""

    def progress_line(self) -> ProgressDisplay:
        """Return a new progress display."""
