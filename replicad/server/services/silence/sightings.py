"""When each expected sender and archiver was last seen working.

Times are readings of the *cluster clock*, which advances only while a master can commit posts. Downtime therefore does
not count as silence, and no wall clock is involved. The master exchanges its sightings with the other nodes, and each
node saves its copy, so a new master continues where the previous one stopped.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from dataclasses import dataclass, field

from replicad.wire.v1 import replication_pb2 as pb

MAX_CLOCK_MS = 1 << 53  # never reached, unless a faulty peer sets the clock


@dataclass(slots=True)
class Sightings:
    """The cluster clock, and its reading at each sighting.

    1. No sighting is later than ``clock_ms``, and ``clock_ms`` never decreases.
    2. A name is expected exactly if it has a sighting.
    """

    clock_ms: int = 0
    senders: dict[str, int] = field(default_factory=dict)  # by principal
    archivers: dict[str, int] = field(default_factory=dict)  # by consumer

    def __bool__(self) -> bool:
        return bool(self.senders or self.archivers)

    def silences_s(self, seen_ms: Mapping[str, int]) -> dict[str, float]:
        """Return how long ago each of the ``senders`` or ``archivers`` was seen."""
        return {name: (self.clock_ms - time_ms) / 1000 for name, time_ms in seen_ms.items()}

    def keep_senders(self, names: Container[str]) -> None:
        self.senders = {name: time_ms for name, time_ms in self.senders.items() if name in names}

    def keep_archivers(self, names: Container[str]) -> None:
        self.archivers = {name: time_ms for name, time_ms in self.archivers.items() if name in names}

    def merge(self, other: pb.Sightings) -> None:
        """Add another node's sightings, and adopt its clock if that is ahead."""
        other_clock_ms = min(other.clock_ms, MAX_CLOCK_MS)
        clock_ms = max(self.clock_ms, other_clock_ms)
        for ours, theirs in ((self.senders, other.senders), (self.archivers, other.archivers)):
            # A name that only one side knows keeps its age, or it would look silent if that side's clock is behind.
            for name in ours.keys() - theirs.keys():
                ours[name] += clock_ms - self.clock_ms
            for name in theirs:
                time_ms = min(theirs[name], other_clock_ms)
                if name in ours:
                    ours[name] = max(ours[name], time_ms)
                else:
                    ours[name] = time_ms + clock_ms - other_clock_ms
        self.clock_ms = clock_ms

    def message(self) -> pb.Sightings:
        return pb.Sightings(clock_ms=self.clock_ms, senders=self.senders, archivers=self.archivers)
