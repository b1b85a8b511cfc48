"""The frames that a master and its workers send each other.

Each class is one message of proto/replicad/wire/v1/replication.proto, which documents its fields.
:mod:`replicad.wire.frames` encodes and decodes them. The names are those of the Paxos and Raft papers where they have
one: Prepare and Promise (Paxos phase 1), PreVote, TimeoutNow.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from replicad.log.base import Base
from replicad.log.batch import Batch
from replicad.log.limits import FORMAT


@dataclass(frozen=True, slots=True)
class Prepare:
    cluster: str
    master: str
    epoch: int
    log_id: int = 0


@dataclass(frozen=True, slots=True)
class RootQuery:
    size: int


@dataclass(frozen=True, slots=True)
class Truncate:
    size: int


@dataclass(frozen=True, slots=True)
class InstallBase:
    base: Base
    batch: Batch


@dataclass(frozen=True, slots=True)
class AppendBatch:
    batch: Batch
    commit_size: int


@dataclass(frozen=True, slots=True)
class Heartbeat:
    commit_size: int
    probe: int
    whole: bool = False
    cannot_commit: bool = False
    out_of_sync: bool = False


@dataclass(frozen=True, slots=True)
class Fetch:
    from_offset: int
    max_bytes: int


@dataclass(frozen=True, slots=True)
class PreVote:
    cluster: str
    node: str
    start_id: int = 0
    uptime_ms: int = 0
    log_id: int = 0
    size: int = 0


@dataclass(frozen=True, slots=True)
class Ping:
    number: int
    is_answer: bool = False
    disk: str = ""
    links_down: tuple[str, ...] = ()
    digests: tuple[str, ...] = ()
    time_ms: int = 0
    asked_ms: int = 0
    size: int = 0
    expired: bool = False
    client_ports_closed: tuple[str, ...] = ()
    padding: bytes = field(default=b"", repr=False)


@dataclass(frozen=True, slots=True)
class TimeoutNow:
    epoch: int


@dataclass(frozen=True, slots=True)
class PreVoteReply:
    node: str
    promised_epoch: int
    promised_to: str
    last_epoch: int
    size: int
    leads: bool = False
    granted: bool = False
    partial: bool = False
    priority: int = 0
    gave_up: bool = False
    log_id: int = 0
    start_id: int = 0
    uptime_ms: int = 0
    asked_ms: int = 0
    begin: int = 0


@dataclass(frozen=True, slots=True)
class Promise:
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
    size: int
    root: bytes


@dataclass(frozen=True, slots=True)
class Truncated:
    size: int


@dataclass(frozen=True, slots=True)
class Ack:
    size: int
    probe: int
    partial: bool = False
    unfit: bool = False


@dataclass(frozen=True, slots=True)
class Supply:
    batches: tuple[Batch, ...]
    size: int


@dataclass(frozen=True, slots=True)
class Refused:
    reason: str
    text: str
    promised_epoch: int
    promised_to: str = ""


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
WorkerFrame = Promise | RootAnswer | Truncated | Ack | Supply | Refused | PreVoteReply | Ping
