"""Find out whether a cluster has dropped records earlier than its retention allows. Nothing here does I/O.

An auditor checks the log again and again, and trusts no time that the cluster reports. Each run notes, by the auditor's
own clock, the log's size and its *begin*: the oldest offset that it still keeps.

If a run saw the log without some record, that record is younger than the run. Suppose that the log had 10 records on
Monday, and begins at 15 on Tuesday. Then the records 10 to 14 were kept for a day at most. If they should have been
kept longer, the drop is *early*. Otherwise retention *explains* it.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from typing import NamedTuple

MARGIN_S = 3600  # a drop may seem early by this time, because clocks are corrected
STEP_S = 3600  # about one sighting is kept for each such time, so that a year of them stays small


class Observation(NamedTuple):
    """At this time, the log had at most ``size`` records."""

    time_s: int
    size: int


class Drop(NamedTuple):
    """At this time, the log had dropped the records below ``begin``."""

    time_s: int
    begin: int


class EarlyDrop(NamedTuple):
    """Records that were dropped too early."""

    offsets: range
    age_s: int  # they were at most this old when they were gone


@dataclass(frozen=True, slots=True)
class Observations:
    """What the auditor remembers between runs.

    1. The drops up to ``begin`` are explained, or were before the first run.
    2. ``sizes`` and ``drops`` have the oldest entry first.
    """

    begin: int = 0
    sizes: tuple[Observation, ...] = ()
    drops: tuple[Drop, ...] = ()  # those that are not explained yet

    def after(self, sighting: Observation, drop: Drop) -> Observations:
        """Return a copy with the result of one more run. ``drop`` counts only if the begin has moved."""
        sizes = self.sizes
        # "10 records on Tuesday" shows that record 10 is younger than "10 records on Monday" does, so it replaces that
        # sighting. One that follows too closely replaces the last one, too, to save space.
        is_unchanged = bool(sizes) and sizes[-1].size == sighting.size
        is_dense = len(sizes) > 1 and sighting.time_s - sizes[-2].time_s < STEP_S
        if is_unchanged or is_dense:
            sizes = sizes[:-1]
        drops = (*self.drops, drop) if drop.begin > self.last_begin else self.drops
        return replace(self, sizes=(*sizes, sighting), drops=drops)

    @property
    def last_begin(self) -> int:
        """The highest begin that any run has seen."""
        return self.drops[-1].begin if self.drops else self.begin

    def early_drop(self, keep_s: float) -> EarlyDrop | None:
        """Return the first records that were dropped before they were ``keep_s`` old."""
        for drop in self.drops:
            for sighting in self.sizes:
                age_s = drop.time_s - sighting.time_s
                if sighting.size < drop.begin and age_s < keep_s - MARGIN_S:
                    return EarlyDrop(range(max(self.begin, sighting.size), drop.begin), max(0, age_s))
        return None

    def with_drops_accepted(self) -> Observations:
        """Return a copy with all drops accepted, and without the sightings whose next record is dropped already."""
        begin = self.last_begin
        return Observations(begin, tuple(sighting for sighting in self.sizes if sighting.size >= begin))

    def encode(self) -> bytes:
        """Return the content of the auditor's file, which :func:`observations_of` reads."""
        fields = {"begin": self.begin, "sizes": self.sizes, "drops": self.drops}
        return json.dumps(fields, separators=(",", ":")).encode() + b"\n"


def observations_of(content: bytes) -> Observations:
    """Return the sightings in the auditor's own file. Raises ValueError."""
    try:
        fields = json.loads(content)
        sizes = tuple(Observation(*map(int, pair)) for pair in fields["sizes"])
        drops = tuple(Drop(*map(int, pair)) for pair in fields["drops"])
        return Observations(int(fields["begin"]), sizes, drops)
    except (TypeError, KeyError, OverflowError, RecursionError) as exc:
        raise ValueError("it has other fields") from exc
