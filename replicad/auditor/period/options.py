"""What an auditor wants verified. Never take these values from the log or an export, which the operator controls."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from replicad.auditor.exported import ExportedProof
from replicad.query.filters import Filter
from replicad.security.rfc3161 import Roots


class Period(NamedTuple):
    """A span of arrival times in Unix milliseconds, and the longest accepted interval between timestamps."""

    since_ms: int
    until_ms: int  # exclusive
    max_gap_ms: int

    def contains(self, time_ms: int) -> bool:
        return self.since_ms <= time_ms < self.until_ms


class Gap(NamedTuple):
    """A time span, including both ends, for which the auditor accepts missing timestamps or a wrong clock."""

    since_ms: int
    until_ms: int


class Selection(NamedTuple):
    """The records that an export must contain."""

    filter: Filter  # limited to the period
    event_time: Sequence[str] = ()  # the nodes' search.event_time setting
    proof_names: Sequence[str] = ()  # the files that make up the export


@dataclass(frozen=True, slots=True, kw_only=True)
class PeriodOptions:
    period: Period
    roots: Roots
    now_ms: Callable[[], int]
    proofs: Sequence[ExportedProof] = ()
    selections: Sequence[Selection] = ()
    gaps: Sequence[Gap] = ()
    origins: Collection[str] = ()  # if not empty, the only ones that the timestamps may name
    erasure_keys: Sequence[str] = ()
    order_digests: Collection[str] = ()  # of orders that need no signature

    @property
    def judges_erasures(self) -> bool:
        return bool(self.erasure_keys or self.order_digests)

    def accepts(self, since_ms: int, until_ms: int) -> bool:
        """Return whether a single gap contains this whole span."""
        return any(gap.since_ms <= since_ms and until_ms <= gap.until_ms for gap in self.gaps)
