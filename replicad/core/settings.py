"""The part of the config that the state machines need."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property

from replicad.log.voters import VoterList, commit_quorum

# Times in the core are in seconds on a monotonic clock. These two sentinels work with min() and max().
NEVER = float("inf")  # a deadline that is not set
LONG_AGO = float("-inf")  # the last occurrence of something that has never happened

BATCH_BYTES = 1 << 20  # a batch is closed at this payload size; larger batches only add delay
BATCH_RECORDS = 8192  # a batch is closed at this many records; hashing it blocks each node for about 8 ms
WAITING_FRAMES = 32_000  # limit on posts awaiting their write concern; each one slows garbage collection
READ_BYTES = 1 << 20  # record bytes per disk read


@dataclass(frozen=True)
class CoreSettings:
    """Limits, timeouts and the cluster's nodes, as one node sees them."""

    cluster: str
    node: str
    workers: tuple[str, ...]  # all other configured nodes
    non_voters: frozenset[str] = frozenset()  # may include this node
    min_nodes: int = 1  # the master rejects posts if fewer voters, including itself, are reachable
    default_nodes: int = 1  # the default write concern, as a number of voters
    batch_bytes: int = BATCH_BYTES
    batch_records: int = BATCH_RECORDS
    window_bytes: int = 8 << 20  # limit on unacknowledged batches per worker
    read_bytes: int = READ_BYTES  # size of one disk read for a lagging worker
    cache_bytes: int = 8 << 20  # batch cache size; workers within this lag are served without disk reads
    recent_ids: int = 32_768  # number of cached IDs, about 200 bytes each
    waiting_frames: int = WAITING_FRAMES
    heartbeat_s: float = 0.5
    suspect_s: float = 2.0  # a node that is silent for this long is reported as suspected
    unhealthy_s: float = 10.0  # a stream that is silent for this long is closed
    failover_s: float = 1.5  # a master that is silent for this long is presumed dead
    automatic_failover: bool = False
    priorities: Mapping[str, int] = field(default_factory=dict)  # by node; defaults to 1
    start_id: int = 1  # random for each process, and never 0
    started_at: float = 0.0  # when the process started, on the same clock as `now`
    announce_s: float = 0.005  # a new commit size is sent in a heartbeat if no batch has carried it by then
    unstored_batches: int = 2  # one being written and one waiting; more would only make batches smaller
    retry_store_s: float = 1.0  # delay before retrying a write on a full disk
    check_s: float = 1.0  # interval between disk and link checks; health thresholds are multiples of it
    clock_jump_s: float = 60.0  # minimum wall clock change that is reported as a jump
    step_down_interval_s: float = 60.0  # minimum interval between step-downs caused by faults
    digests: tuple[str, ...] = ()  # NAME=DIGEST for each group of settings that must be equal on all nodes

    @property
    def behind_s(self) -> float:
        """The lag in seconds at which a worker no longer counts toward the cluster's fault tolerance.

        Such a worker cannot immediately replace a failed node, because posts would have to wait for it to catch up.
        """
        return 2 * self.check_s

    @property
    def stalled_s(self) -> float:
        """The write latency at which a node stops counting toward a majority. Equals the default post timeout."""
        return 5 * self.check_s

    @cached_property
    def voter_list(self) -> VoterList:
        """The sorted names of the voters."""
        return tuple(sorted({self.node, *self.workers} - self.non_voters))

    @property
    def elects(self) -> bool:
        """Whether automatic failover is in effect on this node. It requires at least three voters."""
        return self.automatic_failover and self.voters >= 3 and self.node not in self.non_voters

    @cached_property
    def voters(self) -> int:
        """The number of voters."""
        return len(self.workers) + 1 - len(self.non_voters)

    @cached_property
    def commit_quorum(self) -> int:
        """The number of voters that form a majority."""
        return commit_quorum(self.voters)

    @property
    def needed_voters(self) -> int:
        """The number of working voters without which a post with the default write concern fails or cannot commit."""
        return max(self.commit_quorum, self.min_nodes, min(self.default_nodes, self.voters))

    @property
    def priority(self) -> int:
        return self.priority_of(self.node)

    def priority_of(self, node: str) -> int:
        """Return a node's election priority.

        Higher priorities are preferred. A node with priority 0 becomes master only on request.
        """
        return self.priorities.get(node, 1)

    def uptime_ms(self, now: float) -> int:
        """Return the process uptime in milliseconds.

        Frames carry the uptime instead of ``now``, because monotonic clock readings are meaningless on other nodes.
        """
        return int((now - self.started_at) * 1000)

    def with_voters(self, voters: VoterList) -> CoreSettings:
        """Return a copy of these settings with different voters, all of which must be configured nodes.

        A master uses this to keep the former voters for its epoch while newly configured ones catch up.
        """
        non_voters = frozenset((self.node, *self.workers)).difference(voters)
        return replace(self, non_voters=non_voters, min_nodes=min(self.min_nodes, len(voters)))
