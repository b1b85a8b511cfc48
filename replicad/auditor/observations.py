"""Detect whether a cluster deleted records before their retention period expired. Performs no I/O.

The auditor runs periodically and does not trust the cluster's timestamps. Instead, each run records the log size and
start offset against the auditor's own clock.

A record that was not yet in the log during a run must be newer than that run. For example, if the log contained 10
records on Monday and starts at offset 15 on Tuesday, then records 10 to 14 were kept for at most a day. If the
retention period is longer than that, they were deleted early.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from typing import NamedTuple

MARGIN_S = 3600  # tolerance for clock adjustments when deciding whether a deletion was early
STEP_S = 3600  # keep about one observation per interval, so that a year's worth stays small


class Observation(NamedTuple):
    """An upper bound on the log size at ``time_s``."""

    time_s: int
    size: int


class Drop(NamedTuple):
    """The start offset that the auditor observed at ``time_s``."""

    time_s: int
    begin: int


class EarlyDrop(NamedTuple):
    """A range of records that were deleted early."""

    offsets: range
    age_s: int  # upper bound on their age at deletion


@dataclass(frozen=True, slots=True)
class Observations:
    """The state that the auditor persists between runs.

    1. Records below offset ``begin`` need no further checks, because their deletion has already been accepted or
       happened before the first audit.
    2. ``sizes`` and ``drops`` are ordered oldest first.
    """

    begin: int = 0
    sizes: tuple[Observation, ...] = ()
    drops: tuple[Drop, ...] = ()  # deletions that have not been accepted yet
    erasures: int = 0  # the highest number of erasures that any node has ever reported

    def after(self, observation: Observation, drop: Drop) -> Observations:
        """Return a copy that includes the latest audit's ``observation``.

        If the start offset has advanced since the previous audit, ``drop`` is also added to the pending deletions.
        """
        sizes = self.sizes
        # "10 records on Tuesday" bounds the age of record 10 more tightly than "10 records on Monday", so it replaces
        # that observation. To save space, the last observation is also replaced if runs are too close together.
        is_unchanged = bool(sizes) and sizes[-1].size == observation.size
        is_dense = len(sizes) > 1 and observation.time_s - sizes[-2].time_s < STEP_S
        if is_unchanged or is_dense:
            sizes = sizes[:-1]
        drops = (*self.drops, drop) if drop.begin > self.last_begin else self.drops
        return replace(self, sizes=(*sizes, observation), drops=drops)

    @property
    def last_begin(self) -> int:
        """The highest start offset observed by any run."""
        return self.drops[-1].begin if self.drops else self.begin

    def early_drop(self, keep_s: float) -> EarlyDrop | None:
        """Return the first range of records that were less than ``keep_s`` seconds old when deleted, if any."""
        for drop in self.drops:
            for observation in self.sizes:
                age_s = drop.time_s - observation.time_s
                if observation.size < drop.begin and age_s < keep_s - MARGIN_S:
                    return EarlyDrop(range(max(self.begin, observation.size), drop.begin), max(0, age_s))
        return None

    def with_drops_accepted(self) -> Observations:
        """Return a copy in which all pending deletions are accepted.

        Observations of log sizes below the new start offset are no longer needed and are discarded.
        """
        begin = self.last_begin
        sizes = tuple(observation for observation in self.sizes if observation.size >= begin)
        return replace(self, begin=begin, sizes=sizes, drops=())

    def encode(self) -> bytes:
        """Serialize the state in the format that :func:`observations_of` reads."""
        fields = {"begin": self.begin, "sizes": self.sizes, "drops": self.drops, "erasures": self.erasures}
        return json.dumps(fields, separators=(",", ":")).encode() + b"\n"


def observations_of(content: bytes) -> Observations:
    """Parse the auditor's observations file. Raises ValueError."""
    try:
        fields = json.loads(content)
        sizes = tuple(Observation(*map(int, pair)) for pair in fields["sizes"])
        drops = tuple(Drop(*map(int, pair)) for pair in fields["drops"])
        erasures = int(fields.get("erasures", 0))  # absent in files written by release 0.5
        return Observations(int(fields["begin"]), sizes, drops, erasures)
    except (TypeError, KeyError, OverflowError, RecursionError) as exc:
        raise ValueError("missing or invalid fields") from exc
