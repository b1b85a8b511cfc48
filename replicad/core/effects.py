"""The interface between a state machine and its runtime: effects go out, events come in.

The runtime performs the effects of one event in their order, before it feeds the next event. Nothing is acknowledged
before it is on disk, because a machine returns the acknowledgement only in answer to :class:`Stored` or
:class:`PromiseStored`.

Three fields recur. A ``ticket`` is the runtime's number for a client's request, and its answer repeats it. A ``peer``
names a stream: it is the other node's name if this node has opened the stream, and else a name of its own. A
``session`` numbers the streams to one worker, so that the master can ignore what the disk has read for an earlier one.
The glossary in docs/understand/architecture.md has the other terms.

A *size* is a number of records, and a *root* is the hash of the Merkle tree over that many. A node that *promises* an
epoch, the term of one master, refuses all lower ones. Retention drops the records below the log's *begin*, and keeps a
*base* in their place. A record's *leaf* has its metadata and a salted hash of its content.

An effect is named as an order (StoreBatch), and an event as a fact (Stored). The method that handles an event has its
name: ``stored()`` reacts to a finished write, and stores nothing.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from replicad.core.health import Observed
from replicad.core.messages import InstallBase, MasterFrame, WorkerFrame
from replicad.core.settings import LONG_AGO, CoreSettings
from replicad.errors import ServiceError
from replicad.log.base import Base
from replicad.log.batch import Append, Batch
from replicad.log.keyring import Keyring
from replicad.log.record import Messages
from replicad.log.results import FrameResult
from replicad.log.seal import Sealer
from replicad.log.state import EpochRecord, Membership, Stamps, StoreState
from replicad.log.tree import Tree
from replicad.log.voters import VoterList

# --- effects ----------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class StorePromise:
    """Write the promise of this epoch and the membership to disk; answered by :class:`PromiseStored`."""

    epoch: int
    master: str
    membership: Membership = Membership()


@dataclass(frozen=True, slots=True)
class StoreBatch:
    """Write the batch to disk; answered by :class:`Stored` (cumulative) or :class:`StoreFailed`."""

    append: Append
    commit_size: int


@dataclass(frozen=True, slots=True)
class DropTail:
    """Copy all records from offset ``size`` on to quarantine, then delete them; answered by :class:`TailDropped`.

    This removes the newest, uncommitted records. Retention drops the oldest ones: see :class:`Dropped`.
    """

    size: int
    reason: str


@dataclass(frozen=True, slots=True)
class StoreBase:
    """Replace the log by this base and its first batch, which is committed; answered by :class:`BaseStored`."""

    base: Base
    append: Append


@dataclass(frozen=True, slots=True)
class StoreStamps:
    """Write the stamps to disk, after all earlier writes; answered by :class:`StampsStored`."""

    stamps: Stamps
    makes_partial: bool = False  # in the same transaction


@dataclass(frozen=True, slots=True)
class RolledBack:
    """This node's disk went back in time: give this to the machine as its last event, and cancel a role change.

    The monitor starts the next machine with a :class:`Follow`.
    """

    text: str


@dataclass(frozen=True, slots=True)
class ProbeDisk:
    """Write a few bytes beside the log and sync them; answered by :class:`DiskProbed`."""


@dataclass(frozen=True, slots=True)
class Forked:
    """The master has other committed records than this node. Refuse reads until this node is in sync again."""

    master: str


@dataclass(frozen=True, slots=True)
class Send:
    """Send a frame on a stream."""

    peer: str
    frame: MasterFrame | WorkerFrame


@dataclass(frozen=True, slots=True)
class Hangup:
    """End the stream with this peer after what was already sent to it. The node that opened it connects again."""

    peer: str
    reason: str


@dataclass(frozen=True, slots=True)
class ReadBatches:
    """Read whole batches from disk; answered by :class:`BatchesRead` with the same peer and session."""

    peer: str
    session: int
    from_offset: int
    until_offset: int
    max_bytes: int


@dataclass(frozen=True, slots=True)
class ReadRoot:
    """Read the tree's root at ``size``, which is on disk; answered by :class:`RootRead`."""

    peer: str
    session: int
    size: int


@dataclass(frozen=True, slots=True)
class ReadBase:
    """Read the base and the first kept batch; answered by :class:`BaseRead`."""

    peer: str
    session: int


@dataclass(frozen=True, slots=True)
class FindIds:
    """Look up ids in the index on disk; answered by :class:`IdsFound` or :class:`ReadFailed`."""

    ticket: int
    ids: Sequence[str]


@dataclass(frozen=True, slots=True)
class ReadContent:
    """Read leaves and salts of records on disk; answered by :class:`ContentRead` or :class:`ReadFailed`."""

    ticket: int
    offsets: Sequence[int]


@dataclass(frozen=True, slots=True)
class Respond:
    """Answer a :class:`Submit`. Each gets one answer."""

    ticket: int
    result: FrameResult


@dataclass(frozen=True, slots=True)
class Confirmed:
    """Answer a :class:`Confirm`: without an error, this node was still the master after it was asked."""

    ticket: int
    error: ServiceError | None


@dataclass(frozen=True, slots=True)
class SwitchoverEnded:
    """Answer a :class:`Switchover`: ``to`` has taken a higher epoch, or ``error`` says why this node stays master."""

    ticket: int
    to: str
    error: ServiceError | None = None


@dataclass(frozen=True, slots=True)
class Stop:
    """End the process, because an operator must act. ``event`` is the name for the node's own log."""

    event: str
    text: str


# The next two effects end this machine: it gets no more events. The runtime completes all disk writes that were
# requested before, then starts the next machine from the state on disk.


@dataclass(frozen=True, slots=True)
class Lead:
    """Become the Master, in an epoch above ``above_epoch`` and above this node's promise."""

    above_epoch: int
    voters: VoterList
    bootstrap: bool = False  # for the first epoch of a new cluster
    accept_data_loss: bool = False
    log_id: int | None = None  # a node without records adopts this log id
    gave_way_at: float = field(default=LONG_AGO, compare=False)  # when it last left the master's role for a fault

    @property
    def needs_all(self) -> bool:
        """Whether voters with a new or restored disk count, which requires that all voters promise."""
        return self.bootstrap or self.accept_data_loss


@dataclass(frozen=True, slots=True)
class Follow:
    """Become a Worker. Promise ``epoch`` to ``master`` first if it is above the last promised epoch."""

    epoch: int
    master: str
    detail: str
    gave_up: bool = False  # this node could not open its epoch, so others should try first
    gave_way_at: float = field(default=LONG_AGO, compare=False)  # as in Lead


class State(StrEnum):
    OPENING = "opening"  # master: the epoch's first record is not on a commit quorum yet
    OPEN = "open"  # master: takes posts
    HANDING_OVER = "handing-over"  # master: refuses posts during a switchover
    DEPOSED = "deposed"  # master: it has stepped down; refuses posts
    READ_ONLY = "read-only"  # master: its disk is full; refuses posts
    WAITING = "waiting"  # worker: no master is connected
    FOLLOWING = "following"  # worker: a master is connected


class Obstacle(StrEnum):
    """Why a master cannot commit a post with the default write concern."""

    NOT_OPEN = "not_open"
    DISK_FULL = "disk_full"
    DISK_STALLED = "disk_stalled"
    MIN_NODES = "min_nodes"
    NO_MAJORITY = "no_majority"
    WRITE_CONCERN = "write_concern"


@dataclass(frozen=True, slots=True)
class StateChanged:
    """Tell the runtime the machine's new state, with a text for the status."""

    state: State
    detail: str


@dataclass(frozen=True, slots=True)
class LogEvent:
    """A line for the node's own log. There is one for each change of state, never one for each message."""

    level: str  # debug | info | warning | error
    event: str  # a stable name that monitoring may match
    text: str
    fields: dict[str, object] = field(default_factory=dict)


PeerRead = ReadBatches | ReadRoot | ReadBase
Read = PeerRead | FindIds | ReadContent

Effect = (
    StorePromise
    | StoreBatch
    | DropTail
    | StoreBase
    | StoreStamps
    | RolledBack
    | ProbeDisk
    | Forked
    | Send
    | Hangup
    | Read
    | Respond
    | Confirmed
    | SwitchoverEnded
    | Stop
    | Lead
    | Follow
    | StateChanged
    | LogEvent
)

# --- events -----------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Submit:
    """A client's post. The runtime's caller has validated it; answered by :class:`Respond`."""

    ticket: int
    messages: Messages
    author: str
    nodes: int  # the write concern
    deadline: float  # on the clock of `now`
    expected_size: int | None = None  # for a post of one message: if it is new, it must get this offset
    more_until: float = 0.0  # another post is arriving: the batch waits for it until this time at most; 0.0: none is


@dataclass(frozen=True, slots=True)
class Withdraw:
    """The caller of these posts has left, so they need no :class:`Respond`."""

    tickets: Sequence[int]


@dataclass(frozen=True, slots=True)
class Confirm:
    """Check, for a linearizable read, that this node is still the master; answered by :class:`Confirmed`."""

    ticket: int


@dataclass(frozen=True, slots=True)
class Promote:
    """An operator promotes this node; with ``accept_data_loss`` also if acknowledged records may be lost."""

    accept_data_loss: bool = False


@dataclass(frozen=True, slots=True)
class Unfit:
    """Why this node must not become the master, unless an operator accepts data loss; "" if it may."""

    reason: str
    no_space: bool = False  # the disk is full, whether or not a write has failed yet


@dataclass(frozen=True, slots=True)
class Switchover:
    """An operator asks for another master; answered by :class:`SwitchoverEnded`."""

    ticket: int
    to: str  # "" for the best worker
    deadline: float  # on the clock of `now`


@dataclass(frozen=True, slots=True)
class PeerUp:
    """A stream with this peer is up. It replaces an earlier one."""

    peer: str


@dataclass(frozen=True, slots=True)
class PeerDown:
    """A stream has ended, or an attempt to connect has failed."""

    peer: str
    reason: str


@dataclass(frozen=True, slots=True)
class FrameArrived:
    peer: str
    frame: MasterFrame | WorkerFrame


@dataclass(frozen=True, slots=True)
class PromiseStored:
    """A :class:`StorePromise` is on disk."""

    epoch: int
    membership: Membership = Membership()


@dataclass(frozen=True, slots=True)
class Stored:
    """All records below offset ``size`` are on disk."""

    size: int


@dataclass(frozen=True, slots=True)
class StoreFailed:
    """The disk is full. Its log ends at ``size``, with ``tree``. All later batches to be stored are dropped."""

    text: str
    size: int
    last_epoch: int
    epoch_record: EpochRecord | None
    tree: Tree


@dataclass(frozen=True, slots=True)
class TailDropped:
    """A :class:`DropTail` is done. The other fields describe the log as it is now."""

    tree: Tree
    last_epoch: int
    epoch_record: EpochRecord | None


@dataclass(frozen=True, slots=True)
class BaseStored:
    """A :class:`StoreBase` is done."""

    state: StoreState


@dataclass(frozen=True, slots=True)
class Dropped:
    """Retention has dropped the records below ``begin``. Reads may show that before this event arrives."""

    begin: int


@dataclass(frozen=True, slots=True)
class Expired:
    """The records below ``size`` are older than this node's own ``retention.keep``."""

    size: int


@dataclass(frozen=True, slots=True)
class StampsStored:
    """The answer to :class:`StoreStamps`."""

    no_space: bool = False  # nothing was written


@dataclass(frozen=True, slots=True)
class DiskProbed:
    """A :class:`ProbeDisk` has ended; ``error`` is "" if it has succeeded."""

    error: str = ""


@dataclass(frozen=True, slots=True)
class PortChecked:
    """Whether a node to which this one has a stream also accepts new connections."""

    peer: str
    is_open: bool
    for_clients: bool = False  # the port for callers with a token, if it is not the one that nodes use


@dataclass(frozen=True, slots=True)
class CertificateChecked:
    """Whether this node's certificate has expired. Open connections then still work, but no new one does."""

    has_expired: bool


@dataclass(frozen=True, slots=True)
class BatchesRead:
    """The answer to :class:`ReadBatches`."""

    peer: str
    session: int
    batches: Sequence[Batch]  # none if they were dropped meanwhile


@dataclass(frozen=True, slots=True)
class RootRead:
    """The answer to :class:`ReadRoot`."""

    peer: str
    session: int
    size: int
    root: bytes  # b"" if the size is below the begin by now


@dataclass(frozen=True, slots=True)
class BaseRead:
    """The answer to :class:`ReadBase`, ready to be sent to the worker."""

    peer: str
    session: int
    frame: InstallBase


@dataclass(frozen=True, slots=True)
class IdsFound:
    """The answer to :class:`FindIds`: the offsets of those ids that are in the log."""

    ticket: int
    offsets: dict[str, int]


@dataclass(frozen=True, slots=True)
class ReadFailed:
    """The records that FindIds or ReadContent needs were dropped, or are damaged and were not repaired in time."""

    ticket: int
    text: str
    in_record: bool = False  # the damage is in a record to which an id has led, not in the index of ids


class SaltedLeaf(NamedTuple):
    """A record's leaf and salt: enough to check whether a message has the same content."""

    leaf: bytes
    salt: bytes


@dataclass(frozen=True, slots=True)
class ContentRead:
    """The answer to :class:`ReadContent`."""

    ticket: int
    contents: dict[int, SaltedLeaf]  # by offset


@dataclass(frozen=True, slots=True)
class Tick:
    """The time that ``wake_at()`` returned has come."""


@dataclass(frozen=True, slots=True)
class Reconfigured:
    """The config was reloaded: limits, timeouts and keys may differ; the cluster and its nodes are the same.

    ``keyring`` accepts the key of ``sealer`` at every offset.
    """

    settings: CoreSettings
    keyring: Keyring
    sealer: Sealer | None = None  # None: the node's own key is unchanged


Event = (
    Submit
    | Withdraw
    | Confirm
    | Promote
    | Unfit
    | ReadFailed
    | Switchover
    | PeerUp
    | PeerDown
    | FrameArrived
    | PromiseStored
    | Stored
    | StoreFailed
    | TailDropped
    | BaseStored
    | Dropped
    | Expired
    | StampsStored
    | RolledBack
    | DiskProbed
    | PortChecked
    | CertificateChecked
    | Observed
    | BatchesRead
    | RootRead
    | BaseRead
    | IdsFound
    | ContentRead
    | Tick
    | Reconfigured
)
