"""Argument and result types of the client library. See docs/glossary.md for terminology."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from datetime import date, time
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any, ClassVar, Literal, NamedTuple, Protocol, TypedDict
from uuid import UUID

from replicad.core.health import Problem
from replicad.errors import ServiceError
from replicad.progress import Progress
from replicad.wire.consumers import Consumer
from replicad.wire.records import Record

__all__ = ["NewMessage", "NodeKey", "NodeStatus", "Outcome", "Posted", "Problem", "Record", "RecordBatches", "Status"]


class Dataclass(Protocol):
    """An instance of any dataclass."""

    __dataclass_fields__: ClassVar[dict[str, Any]]


Payload = bytes | str | Mapping[str, Any] | Dataclass  # a string is stored as UTF-8, the last two as JSON
Id = str | int | UUID | Decimal | Enum | date | time | PurePath  # stored as text
RecordBatches = AsyncGenerator[list[Record], None]  # lists of records, in order
OnProgress = Callable[[float], None]  # called with the fraction of a search completed, from 0 to 1
StreamChoice = str | Literal[False] | None  # a stream name, False for no stream, or None for the default


class FilterOptions(TypedDict, total=False):
    """All read filters except the query and the time zone; see :meth:`AsyncClient.list`."""

    where: Mapping[str, object] | None
    stream: Sequence[str] | StreamChoice
    id: Id | None
    author: str | None
    headers: Mapping[str, str] | None
    text: str | Sequence[str] | None
    since: date | str | None
    until: date | str | None
    clock: str
    include_system: bool
    include_undecided: bool
    extract: str | None


class Filters(FilterOptions, total=False):
    """All read filters."""

    query: str | None
    timezone: str | None


class NewMessage(NamedTuple):
    """A message with an ID or headers, for :meth:`AsyncClient.post_many`.

    Attributes:
        payload: Bytes, a string (stored as UTF-8), or a dict or dataclass (stored as JSON).
        id: 1 to 128 printable ASCII characters, or None to generate a UUIDv7.
        headers: Keys and values to store with the message.
    """

    payload: Payload
    id: Id | None = None
    headers: Mapping[str, str] | None = None


class Posted(NamedTuple):
    """The result of a successful post: the message is in the log and its write concern is met.

    Attributes:
        id: The ID that you specified or the client generated, including any stream prefix.
        offset: The record's zero-based position in the log.
        duplicate: Whether the message had already been stored by an earlier post or an earlier attempt at this one.
        nodes: The number of nodes that had the record on disk when the post was acknowledged.
    """

    id: str
    offset: int
    duplicate: bool
    nodes: int


#: The per-message result of :meth:`AsyncClient.post_many`.
PostResult = Posted | ServiceError


class Outcome(NamedTuple):
    """The position and state of the record with a given ID.

    Attributes:
        id: The requested ID, including any stream prefix.
        offset: The record's zero-based position in the log.
        epoch: The epoch in which the record was written.
        time_ms: When the master accepted the record, as Unix time in milliseconds on the master's clock.
        committed: If false, the record can still be lost when the master changes.
        nodes: The number of voters known to have the record on disk. A worker counts only itself.
    """

    id: str
    offset: int
    epoch: int
    time_ms: int
    committed: bool
    nodes: int


class TimelinePage(NamedTuple):
    """A result of :meth:`AsyncClient.page`.

    Attributes:
        records: The records, in event time order.
        next_cursor: The ``cursor`` for the next page, or None if this is the last. It needs no escaping in a URL.
    """

    records: list[Record]
    next_cursor: str | None


class Receipt(NamedTuple):
    """Proof that a record is in the log.

    Attributes:
        text: The proof, for :func:`verify_receipt`. Store it as UTF-8, together with the policy.
        record: The record as stored in the log. Encrypted records are not decrypted. If ``record.erased`` is
            true, the receipt is bare and proves neither the content nor that its erasure was authorized.
    """

    text: str
    record: Record


class Principal(NamedTuple):
    """The client's authenticated identity.

    Attributes:
        name: The name recorded as the author of its posts.
        roles: Its roles, such as "reader" and "writer".
        streams: The stream names and patterns that it is limited to. Empty if it can access all records.
    """

    name: str
    roles: tuple[str, ...]
    streams: tuple[str, ...]


class NodeKey(NamedTuple):
    """A node's public key."""

    key_id: str  # hex
    until: int | None  # valid for batches that end at or before this offset; None means no limit


class NodeStatus(NamedTuple):
    """A configured node, as seen by the responding node."""

    name: str
    address: str
    role: str  # master | worker
    health: str  # self | HEALTHY | DEGRADED | SUSPECTED | UNHEALTHY | unknown
    size: int  # records on disk, as last reported
    lag: int  # number of records behind the master
    detail: str  # why it was last rejected or disconnected, or why it is DEGRADED
    keys: tuple[NodeKey, ...] = ()  # configured public keys, newest first
    voter: bool = True  # non-voters do not count toward quorums or write concerns
    priority: int = 1  # election priority; 0 means that only an operator can make it the master
    partial: bool = False  # recovering on a new or restored disk; not counted until it is in sync
    link_down: bool = False  # the responding node has no connection to it
    ready: bool = False  # master only: the node is in sync and stores new records promptly
    calls: bool = False  # it is sending requests to the responding node, so it is running


class NewMaster(NamedTuple):
    """A node that has become the master and accepts posts.

    Attributes:
        node: The node name.
        address: The node's HOST:PORT.
        epoch: The epoch in which it is the master.
        size: The size of its log.
    """

    node: str
    address: str
    epoch: int
    size: int


class Status(NamedTuple):
    """A node's status and its view of its peers."""

    cluster: str
    node: str
    version: str
    role: str  # master | worker
    state: str  # opening | open | handing-over | deposed | following | waiting | read-only | stopping
    epoch: int  # the highest epoch promised
    size: int  # records on disk
    commit_size: int  # committed records
    root: bytes  # Merkle root over ``size`` records
    master: str  # "" if the node has no contact with a master
    master_address: str
    uptime_ms: int
    rss_bytes: int
    nodes: tuple[NodeStatus, ...]
    commit_quorum: int
    detail: str  # human-readable reason for the state
    key_id: str = ""  # ID of the signing key, in hex
    quarantined: int = 0  # number of quarantined records
    scrubbed_ms: int = 0  # completion time of the last full scrub since startup; 0 if none
    certificate_expires_ms: int = 0  # expiry of the node or CA certificate, whichever is earlier; 0 without TLS
    failover: str = ""  # automatic | manual
    spare: int | None = None  # master only: how many more voters can fail; negative if too many already have
    changes: int = 0  # number of new epochs since startup
    heard_ms: int | None = None  # how long ago this worker last heard from a master
    log_id: str = ""  # in hex; nodes with different IDs have different logs
    time_ms: int = 0  # the node's clock, as Unix time in milliseconds
    refusal: str = ""  # human-readable form of ``obstacle``
    obstacle: str | None = None  # master only: why a post with default settings cannot commit; "" if it can
    successor: str = ""  # master only: the worker that a switchover would choose
    problems: tuple[Problem, ...] = ()  # problems detected by the node, root causes first
    origin: str = ""  # the log's name in checkpoints; "" until a master has initialized the log
    indexed: int | None = None  # records in its search index; None if unknown
    consumers: tuple[Consumer, ...] = ()  # master only
    begin: int = 0  # the start offset
    keep_ms: int = 0  # retention.keep; 0 if retention is disabled
    wait_for: tuple[str, ...] = ()  # the consumers that retention waits for
    expired_size: int = 0  # records below this offset can be deleted, given the config, clock and ``wait_for``
    overdue: int = 0  # records that expired more than a day ago but have not been deleted
    retention_waits: str = ""  # human-readable description of what retention is waiting for
    public_keys: tuple[str, ...] = ()  # all configured keys, including retired ones
    wait_for_unset: bool = False  # retention is enabled and wait_for is absent (as opposed to empty)
    id_key_fingerprint: str = ""  # as configured on the node
    erasures: int = 0  # erasure orders committed to the node's log
    erasures_digest: str = ""  # identifies those orders
    erasures_finished: int = 0  # how many of them the node has finished
    progress: tuple[Progress, ...] = ()  # running long operations
    id_filter_capacity: int = 0  # retained records that the node's memory suffices to deduplicate quickly; 0 if unknown
    erasure_keys: tuple[str, ...] = ()  # the public keys whose erasure orders the node obeys
    timestamp_ms: int | None = None  # master only: time of the newest outside timestamp, or 0; None if not configured
    timestamp_authority: str = ""  # the subject of the certificate that signed it
    timestamp_error: str = ""  # why the master's last attempt to obtain one failed, or why a worker's would
    erasure_free_bytes: int | None = None  # the remaining capacity for erasure orders; None if unknown
    expected_senders: int | None = None  # master only: senders that have posted a mark; None if unknown
