"""The part of the config that the state machines need."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property

from replicad.log.voters import VoterList, commit_quorum

# Times in the core are seconds on a monotonic clock. These two stand for "no such time", and work with min() and max().
NEVER = float("inf")  # a deadline that is not set
LONG_AGO = float("-inf")  # the last time of something that has not happened yet

BATCH_BYTES = 1 << 20  # a batch is closed at this payload size; larger batches only add delay
BATCH_RECORDS = 8192  # a batch is closed at this many records; hashing it blocks each node for about 8 ms
WAITING_FRAMES = 32_000  # posts that wait for their write concern; each makes a garbage collection take longer
READ_BYTES = 1 << 20  # of records that are read from disk at a time


@dataclass(frozen=True)
class CoreSettings:
    """Limits, timeouts and the cluster's nodes, as one node sees them."""

    cluster: str
    node: str
    workers: tuple[str, ...]  # every other node of the config
    non_voters: frozenset[str] = frozenset()  # the nodes without a vote, possibly including this one
    min_nodes: int = 1  # the master refuses posts while it reaches fewer voters, itself included
    default_nodes: int = 1  # the default write concern, as a number of voters
    batch_bytes: int = BATCH_BYTES
    batch_records: int = BATCH_RECORDS
    window_bytes: int = 8 << 20  # of batches that one worker was sent and has not acknowledged
    read_bytes: int = READ_BYTES  # read from disk at a time for a worker that lags
    cache_bytes: int = 8 << 20  # of the newest batches, in memory; a worker within this lag needs no disk reads
    recent_ids: int = 32_768  # ids in memory, about 200 bytes each
    waiting_frames: int = WAITING_FRAMES
    heartbeat_s: float = 0.5
    suspect_s: float = 2.0  # a node that is silent for this long is reported as suspected
    unhealthy_s: float = 10.0  # a stream that is silent for this long is ended
    failover_s: float = 1.5  # a master that is silent for this long has failed
    automatic_failover: bool = False
    priorities: Mapping[str, int] = field(default_factory=dict)  # by node; 1 for a node that is missing
    start_id: int = 1  # random for each process, and never 0
    started_at: float = 0.0  # when the process started, on the clock of `now`
    announce_s: float = 0.005  # a new commit size is sent in a heartbeat if no batch has carried it by then
    unstored_batches: int = 2  # one being written and one waiting; more would only make batches smaller
    retry_store_s: float = 1.0  # after a full disk
    check_s: float = 1.0  # between two checks of the disk and the links; the limits of health are multiples of it
    clock_jump_s: float = 60.0  # a change of the wall clock by this much is reported as a jump
    give_way_s: float = 60.0  # a master gives way at most once in this time
    digests: tuple[str, ...] = ()  # NAME=DIGEST for each group of settings that must be equal on all nodes

    @property
    def behind_s(self) -> float:
        """A worker that lags by this time is no spare voter: after a failure, posts would wait for it."""
        return 2 * self.check_s

    @property
    def stalled_s(self) -> float:
        """A node that needs this time to store a record counts for no majority. It is the default timeout of a post."""
        return 5 * self.check_s

    @cached_property
    def voter_list(self) -> VoterList:
        """The names of the nodes with a vote, sorted."""
        return tuple(sorted({self.node, *self.workers} - self.non_voters))

    @property
    def elects(self) -> bool:
        """Whether the nodes replace a failed master automatically. With two voters, neither can open an epoch alone."""
        return self.automatic_failover and self.voters >= 3 and self.node not in self.non_voters

    @cached_property
    def voters(self) -> int:
        """The number of nodes with a vote."""
        return len(self.workers) + 1 - len(self.non_voters)

    @cached_property
    def commit_quorum(self) -> int:
        """The number of voters that make a majority."""
        return commit_quorum(self.voters)

    @property
    def priority(self) -> int:
        return self.priority_of(self.node)

    def priority_of(self, node: str) -> int:
        """Return a node's priority. A higher one is preferred as master; with 0, a node leads only on request."""
        return self.priorities.get(node, 1)

    def uptime_ms(self, now: float) -> int:
        """Return how long this process has run. Frames carry this time, because ``now`` means nothing elsewhere."""
        return int((now - self.started_at) * 1000)

    def with_voters(self, voters: VoterList) -> CoreSettings:
        """Return these settings with other voters, which must be among the nodes.

        A master needs this while newly configured voters still catch up: its epoch then keeps the former ones.
        """
        non_voters = frozenset((self.node, *self.workers)).difference(voters)
        return replace(self, non_voters=non_voters, min_nodes=min(self.min_nodes, len(voters)))
