"""The frames exchanged between a master and its workers.

Each class corresponds to a message in proto/replicad/wire/v1/replication.proto, where the fields are documented.
:mod:`replicad.wire.frames` encodes and decodes them. Names follow the Paxos and Raft papers where possible: Prepare and
Promise (Paxos phase 1), PreVote and TimeoutNow.

Sizes are record counts. ``start_id`` is a random number that identifies a process. ``asked_ms`` is the requester's
uptime, which the response echoes so that the requester can determine the age of the response.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from replicad.log.base import Base
from replicad.log.batch import Batch
from replicad.log.limits import FORMAT


@dataclass(frozen=True, slots=True)
class Prepare:
    """A master's request that a node promise to reject all epochs below ``epoch``."""

    cluster: str
    master: str
    epoch: int
    log_id: int = 0  # 0 for logs created before release 0.3


@dataclass(frozen=True, slots=True)
class RootQuery:
    """A request for the worker's root at ``size``, used to find where the two logs diverge."""

    size: int


@dataclass(frozen=True, slots=True)
class Truncate:
    """Tells a worker to quarantine its records from offset ``size`` onward. The logs match below that offset."""

    size: int


@dataclass(frozen=True, slots=True)
class InstallBase:
    """Tells a worker to replace its log with a log base and the batch that follows it.

    The master sends this when it has already deleted records that the worker is missing.
    """

    base: Base
    batch: Batch


@dataclass(frozen=True, slots=True)
class AppendBatch:
    """The next batch for the worker's log."""

    batch: Batch
    commit_size: int


@dataclass(frozen=True, slots=True)
class Heartbeat:
    """The master's periodic liveness signal. The worker responds with Ack."""

    commit_size: int
    probe: int  # echoed in the next Ack
    whole: bool = False  # instructs the worker to mark itself as recovered on disk
    cannot_commit: bool = False
    out_of_sync: bool = False


@dataclass(frozen=True, slots=True)
class Fetch:
    """A new master's request for records that are missing from its own log."""

    from_offset: int
    max_bytes: int


@dataclass(frozen=True, slots=True)
class PreVote:
    """Identifies the sending process and requests the receiver's state, without changing that state."""

    cluster: str
    node: str
    start_id: int = 0
    uptime_ms: int = 0
    log_id: int = 0
    size: int = 0


@dataclass(frozen=True, slots=True)
class Ping:
    """A ping between two nodes, or the response to one.

    If ``number`` is 0, the ping tests the link and carries the sender's health report. Other numbers are used to check
    whether a particular process is still running.
    """

    number: int
    is_answer: bool = False
    disk: str = ""  # a health.DiskState; "" if the disk is healthy
    links_down: tuple[str, ...] = ()
    digests: tuple[str, ...] = ()
    time_ms: int = 0
    asked_ms: int = 0
    size: int = 0
    expired: bool = False
    client_ports_closed: tuple[str, ...] = ()
    log_id: int = 0  # this field and the next three are used by rollback.py
    stamp: int = 0
    receiver: str = ""
    receiver_stamp: int = 0
    padding: bytes = field(default=b"", repr=False)


@dataclass(frozen=True, slots=True)
class TimeoutNow:
    """Sent by the master of ``epoch`` during a switchover to make a worker campaign without waiting for a timeout."""

    epoch: int


@dataclass(frozen=True, slots=True)
class PreVoteReply:
    """The response to PreVote. It describes the node's state so that the requester can decide whether to campaign."""

    node: str
    promised_epoch: int
    promised_to: str  # "" if there is no promise, or if a worker made it to itself
    last_epoch: int
    size: int
    leads: bool = False  # the node is an active master
    granted: bool = False  # the node is recovered and is not in contact with a master
    partial: bool = False
    priority: int = 0  # 0 if the node would not campaign automatically
    gave_up: bool = False  # the node ranks last because of a fault or a failed epoch
    log_id: int = 0
    start_id: int = 0
    uptime_ms: int = 0
    asked_ms: int = 0
    begin: int = 0


@dataclass(frozen=True, slots=True)
class Promise:
    """The response to Prepare, which describes the worker's log.

    It is sent only after both the promise and the records that it reports are on disk.
    """

    node: str
    last_epoch: int
    size: int
    root: bytes
    commit_size: int
    partial: bool = False
    format: int = FORMAT
    begin: int = 0


@dataclass(frozen=True, slots=True)
class RootAnswer:
    """The response to RootQuery."""

    size: int
    root: bytes


@dataclass(frozen=True, slots=True)
class Truncated:
    """The response to Truncate or InstallBase: the worker's log now ends at ``size`` and matches the master's."""

    size: int


@dataclass(frozen=True, slots=True)
class Ack:
    """A worker's acknowledgment that all of the master's records below offset ``size`` are on its disk."""

    size: int
    probe: int
    partial: bool = False
    unfit: bool = False  # the worker is currently ineligible to become master


@dataclass(frozen=True, slots=True)
class Supply:
    """The response to Fetch. ``size`` is the worker's log size."""

    batches: tuple[Batch, ...]
    size: int


@dataclass(frozen=True, slots=True)
class Refused:
    """Rejects a frame and terminates the stream. ``reason`` is machine-readable; ``text`` is for operators."""

    reason: str
    text: str
    promised_epoch: int  # may be 0 if the rejection is unrelated to epochs
    promised_to: str = ""


# Frames sent by the node that opened the stream. Workers also open streams, to send PreVotes and Pings.
MasterFrame = (
    Prepare
    | RootQuery
    | Truncate
    | InstallBase
    | AppendBatch
    | Heartbeat
    | Fetch
    | PreVote
    | TimeoutNow
    | Ping
    | Refused
)
# Frames sent by the node that accepted the stream.
WorkerFrame = Promise | RootAnswer | Truncated | Ack | Supply | Refused | PreVoteReply | Ping
