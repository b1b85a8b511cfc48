"""The outcome of verifying a period."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from replicad.auditor.period.options import Period
from replicad.log.erasure import Order
from replicad.query.hints import Hint

LISTED_OFFSETS = 10_000  # a journal can have millions of unparsed records


class Window(NamedTuple):
    """A time span in which records may have been changed, added or removed."""

    kind: Literal["start", "gap", "end"]
    start_ms: int
    end_ms: int
    offsets: range
    is_accepted: bool = False


@dataclass(slots=True)
class Misdated:
    """Consecutive records whose arrival times contradict the timestamps around them."""

    offsets: range
    claimed_ms: int  # the earliest arrival time
    last_claimed_ms: int
    appended: Literal["after", "before"]
    timestamp_ms: int  # of the token that contradicts them
    preceding_ms: int | None  # of the tokens that enclose them, if there are any
    covering_ms: int | None
    is_accepted: bool = False

    @property
    def span_ms(self) -> tuple[int, int] | None:
        """The earliest and latest of the claimed times and both enclosing tokens."""
        if self.preceding_ms is None or self.covering_ms is None:
            return None
        return min(self.claimed_ms, self.preceding_ms), max(self.last_claimed_ms, self.covering_ms)


class AsOf(NamedTuple):
    """The part of the log for which a verdict holds. A record outside it can still claim a time in the period."""

    offsets: range  # from the start of the copy to the last record that the newest token covers
    time_ms: int  # of that token
    age_ms: int  # by the auditor's clock
    gap_ms: int  # the longest gap after the period, or 0; a copy that root cut short and continued has one


class AppliedOrder(NamedTuple):
    """An erasure order, and the period's records whose content it removed."""

    order: Order
    offsets: list[int]
    signers: Sequence[str]  # key IDs, which are mere claims unless ``is_signed`` is set
    is_signed: bool  # by one of the auditor's keys
    is_approved: bool | None  # None if the auditor has named no keys or digests


@dataclass(slots=True)
class OffsetSample:
    """A number of records, and the offsets of the first LISTED_OFFSETS of them."""

    count: int = 0
    offsets: list[int] = field(default_factory=list)

    def add(self, offsets: Sequence[int]) -> None:
        self.count += len(offsets)
        self.offsets += offsets[: LISTED_OFFSETS - len(self.offsets)]


@dataclass(slots=True)
class Completeness:
    """How an export compares with the auditor's own evaluation of its query."""

    proof_names: Sequence[str] = ()
    query: str = ""  # in canonical form
    query_version: int = 0
    matches: int = 0
    omitted: OffsetSample = field(default_factory=OffsetSample)
    extra: int = 0  # exported records that do not match
    #: The records whose content is not in the exports but might have matched, by reason.
    unsearchable: dict[str, OffsetSample] = field(default_factory=dict)
    caveats: list[Hint] = field(default_factory=list)
    mistakes: list[Hint] = field(default_factory=list)  # reasons why part of the query cannot have matched anything
    doubts: list[str] = field(default_factory=list)  # the entries of PeriodReport.inconclusive about this export


@dataclass(slots=True)
class PeriodReport:
    """The result for a copy that no token contradicts."""

    period: Period
    offsets: range = range(0)  # the records between the enclosing tokens
    arrived: list[range] = field(default_factory=list)  # the records that claim to have arrived during the period
    as_of: AsOf | None = None  # None if no token counts
    is_overtaken: bool = False  # retention ended the read after the period
    deleted_below: int = 0  # the copy's start offset, if it has no token from before the period
    longest_interval_ms: int = 0  # between tokens, outside accepted windows
    origins: list[str] = field(default_factory=list)
    authorities: Counter[str] = field(default_factory=Counter)  # the number of tokens that each has signed
    ignored: Counter[str] = field(default_factory=Counter)  # the number of timestamp records, by reason
    windows: list[Window] = field(default_factory=list)
    misdated: list[Misdated] = field(default_factory=list)
    erasures: list[AppliedOrder] = field(default_factory=list)
    proofs: list[str] = field(default_factory=list)  # the exported files whose records are all within ``offsets``
    exports: list[Completeness] = field(default_factory=list)  # one for each query
    inconclusive: list[str] = field(default_factory=list)  # other reasons why the period is not proved

    @property
    def findings(self) -> list[Window | Misdated]:
        return [*self.windows, *self.misdated]

    @property
    def has_unapproved_erasure(self) -> bool:
        return any(erasure.is_approved is False for erasure in self.erasures)

    @property
    def is_proved(self) -> bool:
        return self._is_intact and not self.inconclusive

    def is_complete(self, export: Completeness) -> bool:
        """Return whether this export is proved to omit nothing, even if another one is not."""
        about_exports = {doubt for other in self.exports for doubt in other.doubts}
        return self._is_intact and not export.doubts and about_exports.issuperset(self.inconclusive)

    @property
    def _is_intact(self) -> bool:
        return all(finding.is_accepted for finding in self.findings) and not self.has_unapproved_erasure

    @property
    def protected_ms(self) -> int:
        """How much of the period lies outside all windows, including the accepted ones."""
        since_ms, until_ms, _ = self.period
        spans = (range(max(since_ms, window.start_ms), min(until_ms, window.end_ms)) for window in self.windows)
        return until_ms - since_ms - _union_size(spans)

    @property
    def record_counts(self) -> tuple[int, int]:
        """The number of the period's protected records, and of all its records, which include the misdated ones."""
        misdated = [finding.offsets for finding in self.misdated]
        exposed = [finding.offsets for finding in self.findings]
        protected = _union_size([*self.arrived, *exposed]) - _union_size(exposed)
        return protected, _union_size([*self.arrived, *misdated])


def _union_size(ranges: Iterable[range]) -> int:
    size = 0
    end = 0
    for part in sorted(filter(None, ranges), key=lambda part: part.start):
        size += max(0, part.stop - max(part.start, end))
        end = max(end, part.stop)
    return size
