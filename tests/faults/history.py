"""Record all answers to clients and check the nodes' logs against them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise, zip_longest

from replicad.errors import Applied, ServiceError
from replicad.log.checkpoint import Checkpoint

RSS_MIB = 400  # the memory limit of a node under any fault: several times what it needs
Logs = Mapping[str, Sequence[str]]  # each node's ids, in the order of their offsets


class Violation(AssertionError):
    """A guarantee was broken."""


@dataclass
class History:
    """The answers that clients got.

    An id is in one of ``safe``, ``weak``, ``unknown`` and ``refused`` unless its post is pending.
    """

    safe: dict[str, int] = field(default_factory=dict)  # acknowledged at a majority or more: never lost
    weak: set[str] = field(default_factory=set)  # acknowledged by less: may be lost with a node
    unknown: set[str] = field(default_factory=set)
    refused: set[str] = field(default_factory=set)  # said not to be applied, now and for ever
    seen: dict[int, str] = field(default_factory=dict)  # read as committed: offset and id
    commit_sizes: dict[tuple[str, int], int] = field(default_factory=dict)  # the greatest, by node and disk
    rss_mib: dict[str, int] = field(default_factory=dict)  # the most that each node's process has had
    masters: dict[int, str] = field(default_factory=dict)  # who was open in each epoch
    outcomes: Counter[str] = field(default_factory=Counter)
    acknowledged_at: list[float] = field(default_factory=list)  # of those that are safe, by the loop's clock
    committed: int = 0  # the commit size that clients know of, from acknowledgements and reads
    lowest_offsets: dict[str, int] = field(default_factory=dict)  # ``committed`` when the post of each id began
    linearizable_reads: int = 0
    roots: set[tuple[int, bytes]] = field(default_factory=set)  # size and root of each cosigned checkpoint
    proofs: Counter[str] = field(default_factory=Counter)  # receipts and checkpoints

    def began(self, message_id: str) -> None:
        """Record that a post begins now."""
        self.lowest_offsets[message_id] = self.committed

    def acknowledged(self, message_id: str, offset: int, *, by_majority: bool, now: float) -> None:
        self.outcomes["acknowledged by a majority" if by_majority else "acknowledged by less"] += 1
        if not by_majority:
            self.weak.add(message_id)
            return
        self.safe[message_id] = offset
        self.committed = max(self.committed, offset + 1)
        self.acknowledged_at.append(now)

    def failed(self, message_id: str, error: ServiceError) -> None:
        """Record a post that failed after all retries."""
        self.outcomes[f"{error.code} {error.name}, applied={error.applied.value}"] += 1
        (self.refused if error.applied is Applied.NO else self.unknown).add(message_id)

    def read(self, offset: int, message_id: str) -> None:
        """Record a read at level committed."""
        if self.seen.setdefault(offset, message_id) != message_id:
            raise Violation(f"offset {offset} was read as {self.seen[offset]}, and then as {message_id}")
        self.committed = max(self.committed, offset + 1)

    def proved(self, checkpoint: Checkpoint, kind: str) -> None:
        """Record a checkpoint that the policy has accepted."""
        self.roots.add((checkpoint.size, checkpoint.root))
        self.proofs[kind] += 1

    def read_linearizably(self, node: str, ids: Mapping[int, str], *, committed: int) -> None:
        """Record the ids of a linearizable read, by offset. ``committed`` is from the time when the read began."""
        if committed and committed - 1 not in ids:
            raise Violation(f"a linearizable read on {node} lacks offset {committed - 1}, which was committed before")
        self.linearizable_reads += 1
        for offset, message_id in ids.items():
            self.read(offset, message_id)

    def status(
        self, node: str, *, epoch: int, commit_size: int, is_open: bool, rss_mib: int = 0, disk: int = 0
    ) -> None:
        """Record a node's status. ``disk`` changes when the node gets another data directory."""
        self.rss_mib[node] = max(rss_mib, self.rss_mib.get(node, 0))
        if rss_mib > RSS_MIB:
            raise Violation(f"{node} has {rss_mib} MiB of memory")
        if commit_size < self.commit_sizes.get((node, disk), 0):
            raise Violation(f"the commit size of {node} fell from {self.commit_sizes[node, disk]} to {commit_size}")
        self.commit_sizes[node, disk] = commit_size
        if is_open and self.masters.setdefault(epoch, node) != node:
            raise Violation(f"{self.masters[epoch]} and {node} were both open in epoch {epoch}")

    def lost(self, logs: Logs) -> list[str]:
        """Return the ids that a majority acknowledged and that are not at their offset in every log."""
        return [each for each, at in self.safe.items() if any(each not in ids[at : at + 1] for ids in logs.values())]

    def judge(self, logs: Logs) -> None:
        """Check every node's log after all faults have ended. Raises Violation."""
        first, *others = logs
        for other in others:
            if logs[other] != logs[first]:
                at = next(i for i, (a, b) in enumerate(zip_longest(logs[first], logs[other])) if a != b)
                raise Violation(f"{first} and {other} differ at offset {at}")
        ids = logs[first]
        place = {message_id: offset for offset, message_id in enumerate(ids)}
        if len(place) != len(ids):
            twice = [message_id for message_id, times in Counter(ids).items() if times > 1]
            raise Violation(f"ids that stand in the log more than once: {twice[:5]}")
        if lost := self.lost(logs):
            raise Violation(f"{len(lost)} acknowledged messages are lost or moved: {lost[:5]}")
        early = [each for each, at in place.items() if at < self.lowest_offsets.get(each, 0)]
        if early:
            raise Violation(f"{len(early)} posts precede a record that was committed before they began: {early[:5]}")
        there = [each for each in self.refused if each in place]
        if there:
            raise Violation(f"{len(there)} messages that were refused are in the log: {there[:5]}")
        taken_back = [at for at, each in self.seen.items() if at >= len(ids) or ids[at] != each]
        if taken_back:
            raise Violation(f"{len(taken_back)} records that were read are not there any more: {taken_back[:5]}")
        known = self.safe.keys() | self.weak | self.unknown
        strange = [each for each in ids if each not in known and not each.startswith("replicad:")]
        if strange:
            raise Violation(f"{len(strange)} records that nobody posted: {strange[:5]}")

    def longest_gap_s(self, since: float, until: float) -> float:
        """Return the longest time without a post acknowledged by a majority."""
        before = max((at for at in self.acknowledged_at if at < since), default=since)
        after = min((at for at in self.acknowledged_at if at > until), default=until)
        times = [before, *(at for at in self.acknowledged_at if since <= at <= until), after]
        return max((later - earlier for earlier, later in pairwise(times)), default=0.0)
