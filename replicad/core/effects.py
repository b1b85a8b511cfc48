"""The interface between a state machine and its runtime: events go in, effects come out.

The runtime performs all effects of an event, in order, before it delivers the next event. Nothing is acknowledged
before it is on disk, because a state machine emits an acknowledgment only in response to :class:`Stored` or
:class:`PromiseStored`.

Three fields appear throughout (see docs/glossary.md for other terms):

* ``ticket`` is a number that the runtime assigns to a client request and that the response echoes.
* ``peer`` identifies a replication stream. An outgoing stream is named after the remote node, and an incoming stream
  has a generated name.
* ``session`` numbers the successive streams to a worker, so that the master can discard disk reads issued for an
  earlier stream.

Effects are named as commands (StoreBatch) and events as facts (Stored). Handlers are named after their event, so
``stored()`` reacts to a completed write rather than storing anything.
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
    """Persist this node's promise for ``epoch``, along with ``membership``. Completes with :class:`PromiseStored`."""

    epoch: int
    master: str
    membership: Membership = Membership()


@dataclass(frozen=True, slots=True)
class StoreBatch:
    """Write a batch to disk.

    Completes with :class:`Stored` or :class:`StoreFailed`. A single Stored event may confirm several batches.
    """

    append: Append
    commit_size: int
    is_backlog: bool = False  # later batches are already committed, so this write may wait to be grouped with them


@dataclass(frozen=True, slots=True)
class DropTail:
    """Quarantine and then delete all records from offset ``size`` onward. Completes with :class:`TailDropped`.

    This truncates the newest, uncommitted records. For the deletion of old records by retention, see :class:`Dropped`.
    """

    size: int
    reason: str


@dataclass(frozen=True, slots=True)
class StoreBase:
    """Replace the log with a log base and the committed batch that follows it. Completes with :class:`BaseStored`."""

    base: Base
    append: Append


@dataclass(frozen=True, slots=True)
class StoreStamps:
    """Persist the rollback counters after all earlier writes. Completes with :class:`StampsStored`."""

    stamps: Stamps
    makes_partial: bool = False  # mark the node as recovering in the same transaction


@dataclass(frozen=True, slots=True)
class RolledBack:
    """Signals that the local disk was rolled back.

    The runtime must deliver this to the state machine as its final event and cancel any pending role change. The
    monitor later starts the next state machine with :class:`Follow`.
    """

    text: str


@dataclass(frozen=True, slots=True)
class ProbeDisk:
    """Write and sync a few bytes outside the log. Completes with :class:`DiskProbed`."""


@dataclass(frozen=True, slots=True)
class Forked:
    """Reject reads until this node is back in sync, because its committed records differ from the master's."""

    master: str


@dataclass(frozen=True, slots=True)
class Send:
    """Send a frame on a stream."""

    peer: str
    frame: MasterFrame | WorkerFrame


@dataclass(frozen=True, slots=True)
class Hangup:
    """Flush pending frames and close the stream to this peer. Whichever node opened the stream will reconnect."""

    peer: str
    reason: str


@dataclass(frozen=True, slots=True)
class ReadBatches:
    """Read complete batches from disk. Completes with a :class:`BatchesRead` that echoes ``peer`` and ``session``."""

    peer: str
    session: int
    from_offset: int
    until_offset: int
    max_bytes: int


@dataclass(frozen=True, slots=True)
class ReadRoot:
    """Read the Merkle root of the first ``size`` records, which must be on disk. Completes with :class:`RootRead`."""

    peer: str
    session: int
    size: int


@dataclass(frozen=True, slots=True)
class ReadBase:
    """Read the log base and the first retained batch. Completes with :class:`BaseRead`."""

    peer: str
    session: int


@dataclass(frozen=True, slots=True)
class FindIds:
    """Look up IDs in the ID index. Completes with :class:`IdsFound` or :class:`ReadFailed`."""

    ticket: int
    ids: Sequence[str]


@dataclass(frozen=True, slots=True)
class ReadContent:
    """Read the leaves and salts of stored records. Completes with :class:`ContentRead` or :class:`ReadFailed`."""

    ticket: int
    offsets: Sequence[int]


@dataclass(frozen=True, slots=True)
class Respond:
    """The single response to a :class:`Submit`."""

    ticket: int
    result: FrameResult


@dataclass(frozen=True, slots=True)
class Confirmed:
    """The response to :class:`Confirm`. Success means that this node was still master after the request arrived."""

    ticket: int
    error: ServiceError | None


@dataclass(frozen=True, slots=True)
class SwitchoverEnded:
    """The response to :class:`Switchover`.

    On success, node ``to`` has claimed a higher epoch. On failure, ``error`` gives the reason.
    """

    ticket: int
    to: str
    error: ServiceError | None = None


@dataclass(frozen=True, slots=True)
class Stop:
    """Exit the process because operator intervention is required. ``event`` is the name of the log event to emit."""

    event: str
    text: str


# The next two effects terminate the state machine, which receives no further events. The runtime completes all
# outstanding disk writes and then starts the next state machine from the stored state.


@dataclass(frozen=True, slots=True)
class Lead:
    """Become the Master, in an epoch higher than both ``above_epoch`` and the last epoch this node promised."""

    above_epoch: int
    voters: VoterList
    bootstrap: bool = False  # for the first epoch of a new cluster
    accept_data_loss: bool = False
    log_id: int | None = None  # the log ID to adopt if this node's log is empty
    stepped_down_at: float = field(default=LONG_AGO, compare=False)  # when this node last stepped down due to a fault

    @property
    def needs_all(self) -> bool:
        """Whether this campaign needs a promise from every voter. Only such a campaign may count recovering voters."""
        return self.bootstrap or self.accept_data_loss


@dataclass(frozen=True, slots=True)
class Follow:
    """Become a Worker.

    If ``epoch`` is higher than the last promised epoch, the runtime first stores a promise to ``master``.
    """

    epoch: int
    master: str
    detail: str
    gave_up: bool = False  # this node could not open its epoch, so others should try first
    stepped_down_at: float = field(default=LONG_AGO, compare=False)  # as in Lead


class State(StrEnum):
    OPENING = "opening"  # master: the epoch's first record has not reached a majority yet
    OPEN = "open"  # master: active and accepting posts
    HANDING_OVER = "handing-over"  # master: rejects posts during a switchover
    DEPOSED = "deposed"  # master: has stepped down and rejects posts
    READ_ONLY = "read-only"  # master: rejects posts because its disk is full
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
    """Notify the runtime of a state change. ``detail`` is shown in the node's status."""

    state: State
    detail: str


@dataclass(frozen=True, slots=True)
class LogEvent:
    """Emit a diagnostic log event. Use this only for state changes, never for individual messages."""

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
    """A client's post that has already been validated. Completes with :class:`Respond`."""

    ticket: int
    messages: Messages
    author: str
    nodes: int  # the write concern
    deadline: float  # on the same clock as `now`
    expected_size: int | None = None  # for a single-message post, the offset at which a new message must be stored
    has_more: bool = False  # other posts follow at once, so leave the batch to the next Tick
    error_if_new: ServiceError | None = None  # rejects the entire post if it contains a new message
    uses_reserve: bool = False  # accept the post even if only the disk reserve is left
    only_new: bool = False  # reject the entire post, without comparing any content, unless all of its IDs are new
    former_names: Sequence[str] = ()  # records by these authors count as the author's own
    may_read: bool = False  # the author may read any record with these IDs, so a comparison reveals nothing new


@dataclass(frozen=True, slots=True)
class Withdraw:
    """The client that sent these posts is gone, so no :class:`Respond` is needed."""

    tickets: Sequence[int]


@dataclass(frozen=True, slots=True)
class Confirm:
    """A request to confirm that this node is still the master, made before serving a linearizable read.

    Completes with :class:`Confirmed`.

    Attributes:
        follower: A worker that was still replicating ``epoch`` after the read began, which is as good as its Ack.
    """

    ticket: int
    follower: str = ""
    epoch: int = 0


@dataclass(frozen=True, slots=True)
class Promote:
    """An operator's request to promote this node. ``accept_data_loss`` permits losing acknowledged records."""

    accept_data_loss: bool = False


@dataclass(frozen=True, slots=True)
class Unfit:
    """Reports whether this node is eligible to become master.

    ``reason`` explains why the node is ineligible, or is "" if it is eligible. An ineligible node can be promoted only
    if the operator accepts data loss.
    """

    reason: str
    no_space: bool = False  # the disk is full, whether or not a write has failed yet


@dataclass(frozen=True, slots=True)
class Switchover:
    """An operator's request to transfer the master role. Completes with :class:`SwitchoverEnded`."""

    ticket: int
    to: str  # "" selects the best worker
    deadline: float  # on the same clock as `now`


@dataclass(frozen=True, slots=True)
class PeerUp:
    """A stream to this peer was established, replacing any earlier one."""

    peer: str


@dataclass(frozen=True, slots=True)
class PeerDown:
    """A stream was closed or a connection attempt failed."""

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
    """A write failed because the disk is full, and all queued batches were discarded.

    ``text`` is the error message. The other fields describe the log as it is on disk.
    """

    text: str
    size: int
    last_epoch: int
    epoch_record: EpochRecord | None
    tree: Tree


@dataclass(frozen=True, slots=True)
class TailDropped:
    """A :class:`DropTail` completed. The fields describe the truncated log."""

    tree: Tree
    last_epoch: int
    epoch_record: EpochRecord | None


@dataclass(frozen=True, slots=True)
class BaseStored:
    """A :class:`StoreBase` completed."""

    state: StoreState


@dataclass(frozen=True, slots=True)
class Dropped:
    """Retention deleted the records below ``begin``. Reads may observe the deletion before this event arrives."""

    begin: int


@dataclass(frozen=True, slots=True)
class Expired:
    """The records below ``size`` are older than this node's own ``retention.keep``."""

    size: int


@dataclass(frozen=True, slots=True)
class StampsStored:
    """The result of :class:`StoreStamps`."""

    no_space: bool = False  # nothing was written


@dataclass(frozen=True, slots=True)
class DiskProbed:
    """A :class:`ProbeDisk` completed. ``error`` is "" on success."""

    error: str = ""


@dataclass(frozen=True, slots=True)
class PortChecked:
    """Whether an already connected peer still accepts new connections."""

    peer: str
    is_open: bool
    for_clients: bool = False  # refers to the port for token clients, if separate from the node port


@dataclass(frozen=True, slots=True)
class CertificateChecked:
    """Reports whether this node's certificate has expired.

    With an expired certificate, existing connections keep working but new connections fail.
    """

    has_expired: bool


@dataclass(frozen=True, slots=True)
class BatchesRead:
    """The result of :class:`ReadBatches`."""

    peer: str
    session: int
    batches: Sequence[Batch]  # empty if retention deleted them in the meantime


@dataclass(frozen=True, slots=True)
class RootRead:
    """The result of :class:`ReadRoot`."""

    peer: str
    session: int
    size: int
    root: bytes  # b"" if the size is now below the start offset


@dataclass(frozen=True, slots=True)
class BaseRead:
    """The result of :class:`ReadBase`, ready to be sent to the worker."""

    peer: str
    session: int
    frame: InstallBase


@dataclass(frozen=True, slots=True)
class IdsFound:
    """The result of :class:`FindIds`: the offset of each ID that exists in the log."""

    ticket: int
    offsets: dict[str, int]


@dataclass(frozen=True, slots=True)
class ReadFailed:
    """FindIds or ReadContent failed because the records have been deleted or are corrupt."""

    ticket: int
    text: str
    in_record: bool = False  # the corruption is in a record that an ID points to, not in the ID index


class SaltedLeaf(NamedTuple):
    """A record's leaf and salt: enough to check whether a message has the same content."""

    leaf: bytes
    salt: bytes
    is_erased: bool = False


@dataclass(frozen=True, slots=True)
class ContentRead:
    """The result of :class:`ReadContent`."""

    ticket: int
    contents: dict[int, SaltedLeaf]  # by offset


@dataclass(frozen=True, slots=True)
class Tick:
    """The deadline returned by ``wake_at()`` has been reached."""


@dataclass(frozen=True, slots=True)
class Reconfigured:
    """The config was reloaded.

    Limits, timeouts and keys may have changed, but the cluster name and node list have not. ``keyring`` must trust this
    node's signing key at every offset.
    """

    settings: CoreSettings
    keyring: Keyring
    sealer: Sealer | None = None  # None if this node's key is unchanged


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
