"""Record every response that clients receive, and check the nodes' logs against that history."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise, zip_longest

from replicad.errors import Applied, ServiceError
from replicad.log.checkpoint import Checkpoint
from tests.faults.searches import Search

RSS_MIB = 400  # a node must stay within this under any fault; several times its normal usage
Logs = Mapping[str, Sequence[str]]  # each node's record IDs, in offset order


class Violation(AssertionError):
    """A guarantee was broken."""


@dataclass
class History:
    """The responses that clients received.

    Once a post has completed, its ID is in one of ``safe``, ``weak``, ``unknown`` and ``refused``.
    """

    safe: dict[str, int] = field(default_factory=dict)  # acknowledged by at least a majority; must never be lost
    weak: set[str] = field(default_factory=set)  # acknowledged by fewer nodes; may be lost if one fails
    unknown: set[str] = field(default_factory=set)
    refused: set[str] = field(default_factory=set)  # reported as not applied; must never appear in the log
    seen: dict[int, str] = field(default_factory=dict)  # IDs returned by committed reads, by offset
    commit_sizes: dict[tuple[str, int], int] = field(default_factory=dict)  # highest seen, by node and disk
    rss_mib: dict[str, int] = field(default_factory=dict)  # peak memory usage, by node
    masters: dict[int, str] = field(default_factory=dict)  # the active master of each epoch
    outcomes: Counter[str] = field(default_factory=Counter)
    acknowledged_at: list[float] = field(default_factory=list)  # event loop time of each ``safe`` acknowledgment
    committed: int = 0  # the commit size implied by acknowledgments and reads so far
    lowest_offsets: dict[str, int] = field(default_factory=dict)  # ``committed`` at the start of each post, by ID
    linearizable_reads: int = 0
    default_counts: int = 0
    roots: set[tuple[int, bytes]] = field(default_factory=set)  # size and root of each cosigned checkpoint
    proofs: Counter[str] = field(default_factory=Counter)  # number of verified receipts and checkpoints
    searches: list[Search] = field(default_factory=list)
    search_kills: int = 0  # number of search processes killed while their node was running

    def began(self, message_id: str) -> None:
        """Record the start of a post."""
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
        """Record the result of a committed read."""
        if self.seen.setdefault(offset, message_id) != message_id:
            raise Violation(f"offset {offset} was read as {self.seen[offset]}, and then as {message_id}")
        self.committed = max(self.committed, offset + 1)

    def proved(self, checkpoint: Checkpoint, kind: str) -> None:
        """Record a checkpoint that was verified against the policy."""
        self.roots.add((checkpoint.size, checkpoint.root))
        self.proofs[kind] += 1

    def read_linearizably(self, node: str, ids: Mapping[int, str], *, committed: int) -> None:
        """Record the IDs that a linearizable read returned. ``committed`` is the known commit size at its start."""
        if committed and committed - 1 not in ids:
            raise Violation(f"a linearizable read on {node} lacks offset {committed - 1}, which was committed before")
        self.linearizable_reads += 1
        for offset, message_id in ids.items():
            self.read(offset, message_id)

    def counted(self, node: str, *, total: int, committed: int) -> None:
        """Record a count at the default level that started at the last of ``committed`` records."""
        if committed and not total:
            raise Violation(f"a default count on {node} lacks offset {committed - 1}, which was committed before")
        self.default_counts += 1

    def status(
        self, node: str, *, epoch: int, commit_size: int, is_open: bool, rss_mib: int = 0, disk: int = 0
    ) -> None:
        """Record and check a node's status. ``disk`` changes whenever the node's data directory is replaced."""
        self.rss_mib[node] = max(rss_mib, self.rss_mib.get(node, 0))
        if rss_mib > RSS_MIB:
            raise Violation(f"{node} has {rss_mib} MiB of memory")
        if commit_size < self.commit_sizes.get((node, disk), 0):
            raise Violation(f"the commit size of {node} fell from {self.commit_sizes[node, disk]} to {commit_size}")
        self.commit_sizes[node, disk] = commit_size
        if is_open and self.masters.setdefault(epoch, node) != node:
            raise Violation(f"{self.masters[epoch]} and {node} were both open in epoch {epoch}")

    def lost(self, logs: Logs) -> list[str]:
        """Return the majority-acknowledged IDs that are missing or at the wrong offset in any log."""
        return [each for each, at in self.safe.items() if any(each not in ids[at : at + 1] for ids in logs.values())]

    def judge(self, logs: Logs) -> None:
        """Check the final logs of all nodes against the history. Raises Violation."""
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
        self._judge_searches(ids)

    def _judge_searches(self, ids: Sequence[str]) -> None:
        for search in self.searches:
            expected = search.expected(ids)
            if search.result != expected:
                raise Violation(f"{search} should have returned {expected}")

    def longest_gap_s(self, since: float, until: float) -> float:
        """Return the longest interval in which no post was acknowledged by a majority."""
        before = max((at for at in self.acknowledged_at if at < since), default=since)
        after = min((at for at in self.acknowledged_at if at > until), default=until)
        times = [before, *(at for at in self.acknowledged_at if since <= at <= until), after]
        return max((later - earlier for earlier, later in pairwise(times)), default=0.0)
