"""What an auditor has seen of a log, by the auditor's own clock, and whether that explains the log's drops.

If a run saw a log without some record, that record is younger than the run. So a drop is *early* if a run less than
``keep`` before it saw a size below the new begin. No time of the cluster is used. Nothing here does I/O.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from typing import NamedTuple

MARGIN_S = 3600  # by which a drop may seem early, because clocks are corrected
STEP_S = 3600  # between two sightings that are kept, so that a year of them stays small


class Sighting(NamedTuple):
    """At this time, the log had at most ``size`` records."""

    time_s: int
    size: int


class Drop(NamedTuple):
    """At this time, the log had dropped the records below ``begin``."""

    time_s: int
    begin: int


class EarlyDrop(NamedTuple):
    offsets: range
    age_s: int  # of these records at the most, when they were gone


@dataclass(frozen=True, slots=True)
class Sightings:
    """1. The drops up to ``begin`` are explained, or were before the first run. 2. Both lists are the oldest first."""

    begin: int = 0
    sizes: tuple[Sighting, ...] = ()
    drops: tuple[Drop, ...] = ()  # that are not explained yet

    def after(self, sighting: Sighting, drop: Drop) -> Sightings:
        """Return them with the result of one more run."""
        sizes = self.sizes
        is_unchanged = bool(sizes) and sizes[-1].size == sighting.size
        is_dense = len(sizes) > 1 and sighting.time_s - sizes[-2].time_s < STEP_S
        if is_unchanged or is_dense:
            sizes = sizes[:-1]
        drops = (*self.drops, drop) if drop.begin > self.last_begin else self.drops
        return replace(self, sizes=(*sizes, sighting), drops=drops)

    @property
    def last_begin(self) -> int:
        return self.drops[-1].begin if self.drops else self.begin

    def early_drop(self, keep_s: float) -> EarlyDrop | None:
        """Return the first records that were dropped before they were ``keep_s`` old."""
        for drop in self.drops:
            for sighting in self.sizes:
                age_s = drop.time_s - sighting.time_s
                if sighting.size < drop.begin and age_s < keep_s - MARGIN_S:
                    return EarlyDrop(range(max(self.begin, sighting.size), drop.begin), max(0, age_s))
        return None

    def explained(self) -> Sightings:
        """Return them with all drops accepted."""
        begin = self.last_begin
        return Sightings(begin, tuple(sighting for sighting in self.sizes if sighting.size >= begin))

    def encode(self) -> bytes:
        fields = {"begin": self.begin, "sizes": self.sizes, "drops": self.drops}
        return json.dumps(fields, separators=(",", ":")).encode() + b"\n"


def sightings_of(content: bytes) -> Sightings:
    """Return the sightings in the auditor's own file. Raises ValueError."""
    try:
        fields = json.loads(content)
        sizes = tuple(Sighting(*map(int, pair)) for pair in fields["sizes"])
        drops = tuple(Drop(*map(int, pair)) for pair in fields["drops"])
        return Sightings(int(fields["begin"]), sizes, drops)
    except (TypeError, KeyError, OverflowError, RecursionError) as exc:
        raise ValueError("it has other fields") from exc
