"""The values that the client library takes and returns.

The master is the node that accepts posts, and workers copy its log. An epoch is the number of a master's term; a node
that has promised one accepts no lower one. A record is committed when a majority of the voting nodes has it.
docs/understand/architecture.md has a glossary for the other terms of :class:`Status`.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from datetime import datetime
from typing import Any, Literal, NamedTuple, TypedDict

from replicad.core.health import Problem
from replicad.errors import ServiceError
from replicad.wire.consumers import Consumer
from replicad.wire.records import Record

__all__ = ["NewMessage", "NodeKey", "NodeStatus", "Outcome", "Posted", "Problem", "Record", "RecordBatches", "Status"]

Payload = bytes | str | Mapping[str, Any]  # text is stored as UTF-8, a mapping as JSON
RecordBatches = AsyncGenerator[list[Record], None]  # lists of records, in order
OnProgress = Callable[[float], None]  # called with the part of a search that is done, from 0 to 1
StreamChoice = str | Literal[False] | None  # the name of a stream, False for none, or None for the default


class FilterOptions(TypedDict, total=False):
    """The filters beside the query. :meth:`AsyncClient.list` describes them."""

    stream: Sequence[str] | StreamChoice
    id: str | None
    author: str | None
    headers: Mapping[str, str] | None
    text: str | Sequence[str] | None
    since: datetime | str | None
    until: datetime | str | None
    clock: str
    include_system: bool


class Filters(FilterOptions, total=False):
    """All filters of a read."""

    query: str | None


class NewMessage(NamedTuple):
    """A message with an id or headers, for :meth:`AsyncClient.post_many`.

    Attributes:
        payload: Bytes, a text (stored as UTF-8), or a dict (stored as JSON).
        id: 1 to 128 characters of printable ASCII. None creates a UUIDv7.
        headers: Keys and values that are stored with the message.
    """

    payload: Payload
    id: str | None = None
    headers: Mapping[str, str] | None = None


class Posted(NamedTuple):
    """A message that is in the log and meets its write concern.

    Attributes:
        id: The id that you gave, or the one that the client has created, with the stream before it.
        offset: The position of the record in the log, from 0.
        duplicate: It was in the log before, from an earlier post or an earlier attempt of this one.
        nodes: The number of nodes that had it on disk at this time.
    """

    id: str
    offset: int
    duplicate: bool
    nodes: int


#: The result for one message of :meth:`AsyncClient.post_many`.
PostResult = Posted | ServiceError


class Outcome(NamedTuple):
    """The position and state of the record with a given id.

    Attributes:
        id: The id that you asked for, with the stream before it.
        offset: The position of the record in the log, from 0.
        epoch: The term of the master that wrote it.
        time_ms: When the master accepted it, in ms since 1970 UTC, by the master's clock.
        committed: If false, it can still be lost when another node becomes the master.
        nodes: The number of voters that are known to have it on disk. A worker counts only itself.
    """

    id: str
    offset: int
    epoch: int
    time_ms: int
    committed: bool
    nodes: int


class Receipt(NamedTuple):
    """The proof that a record is in the log.

    Attributes:
        text: The proof, for :func:`verify_receipt`. Keep it, encoded as UTF-8, beside the policy.
        record: The record as it is in the log: an encrypted one is not decrypted.
    """

    text: str
    record: Record


class Principal(NamedTuple):
    """Who the nodes take the client for.

    Attributes:
        name: The author of its records.
        roles: Such as "reader" and "writer".
        streams: The names and patterns to which it is limited. Empty if it has all records.
    """

    name: str
    roles: tuple[str, ...]
    streams: tuple[str, ...]


class NodeKey(NamedTuple):
    """A public key of a node."""

    key_id: str  # hex
    until: int | None  # it may sign batches that end at or before this offset; None: all


class NodeStatus(NamedTuple):
    """A node of the config, as seen by the node that answered."""

    name: str
    address: str
    role: str  # master | worker
    health: str  # self | HEALTHY | DEGRADED | SUSPECTED | UNHEALTHY | unknown
    size: int  # records on its disk, by its last answer
    lag: int  # records that the master has and this node does not
    detail: str  # why it was last refused or disconnected, or why it is DEGRADED
    keys: tuple[NodeKey, ...] = ()  # its public keys in the config, newest first
    voter: bool = True  # False: it does not count for quorums and write concerns
    priority: int = 1  # in elections; with 0, only an operator makes it the master
    partial: bool = False  # it has a new or restored disk, and does not count until it is in sync
    link_down: bool = False  # the node that answered has no connection to it
    ready: bool = False  # only from the master: it is in sync, and stores new records in time
    calls: bool = False  # it calls the node that answered, so it runs


class NewMaster(NamedTuple):
    """A node that has become the master and accepts posts.

    Attributes:
        node: Its name.
        address: Its HOST:PORT.
        epoch: The number of its term as the master.
        size: The number of records in its log.
    """

    node: str
    address: str
    epoch: int
    size: int


class Status(NamedTuple):
    """The status of a node, and what it knows of the others."""

    cluster: str
    node: str
    version: str
    role: str  # master | worker
    state: str  # opening | open | handing-over | deposed | following | waiting | read-only | stopping
    epoch: int  # the highest that it has promised
    size: int  # records on disk
    commit_size: int  # committed records
    root: bytes  # of the Merkle tree over ``size`` records
    master: str  # "" if the node has no contact with a master
    master_address: str
    uptime_ms: int
    rss_bytes: int
    nodes: tuple[NodeStatus, ...]
    commit_quorum: int
    detail: str  # the reason for the state, as text
    key_id: str = ""  # of the key that it signs with, in hex
    quarantined: int = 0  # records in its quarantine
    scrubbed_ms: int = 0  # when the last full scrub since its start ended; 0 if none has
    certificate_expires_ms: int = 0  # of its certificate or the CA's, whichever is first; 0 without TLS
    failover: str = ""  # automatic | manual
    spare: int | None = None  # only from the master: how many more voters may fail; negative if too many have
    changes: int = 0  # epochs that have begun since its start
    heard_ms: int | None = None  # how long ago this worker last heard from a master
    log_id: str = ""  # in hex; nodes with different ids have different logs
    time_ms: int = 0  # its clock, in ms since 1970 UTC
    refusal: str = ""  # ``obstacle`` as text
    obstacle: str | None = None  # only from the master: why a default post cannot commit; "" if it can
    successor: str = ""  # only from the master: the worker that it would choose in a switchover
    problems: tuple[Problem, ...] = ()  # that the node has found by itself, causes first
    origin: str = ""  # the name of its log in checkpoints; "" until a master has begun the log
    indexed: int | None = None  # records in its search index; None if unknown
    consumers: tuple[Consumer, ...] = ()  # only from the master
    begin: int = 0  # the oldest offset that it keeps
    keep_ms: int = 0  # its retention.keep; 0 if it drops nothing
    wait_for: tuple[str, ...] = ()  # its retention.wait_for
    expired_size: int = 0  # its config, its clock and these consumers allow to drop the records below it
    overdue: int = 0  # records that expired more than a day ago, and are still kept
    retention_waits: str = ""  # what retention waits for, as text
    public_keys: tuple[str, ...] = ()  # all in its config, also former ones
    wait_for_unset: bool = False  # it has retention, and the key wait_for is missing, not empty
    id_key_fingerprint: str = ""  # from its config
