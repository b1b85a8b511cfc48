"""The table of all gRPC methods, with their paths, message types, required roles and forwarding behavior.

The table drives the node's server, access checks and forwarding, as well as all clients. A test checks it against the
files in proto/, which document each method.
"""

from __future__ import annotations

from dataclasses import KW_ONLY, dataclass
from enum import Enum, auto
from functools import cached_property
from typing import Any, Generic, TypeVar

from google.protobuf.message import Message

from replicad.config.role import Role
from replicad.v1 import log_pb2 as public
from replicad.wire.v1 import control_pb2 as control
from replicad.wire.v1 import log_pb2 as internal
from replicad.wire.v1 import replication_pb2 as replication

RequestT = TypeVar("RequestT", bound=Message)
ResponseT = TypeVar("ResponseT", bound=Message)

_PUBLIC = "/replicad.v1.Log"
_INTERNAL = "/replicad.wire.v1.Log"
_CONTROL = "/replicad.wire.v1.Control"
_REPLICATION = "/replicad.wire.v1.Replication"

#: The metadata key in which a gateway reports its client's address. Any caller can set it, so it is untrusted.
CLIENT_METADATA = "replicad-for"

_ANYONE = ()
_NODES = (Role.NODE,)
_WRITERS = (Role.WRITER,)
_READERS = (Role.READER,)
_ADMINS = (Role.ADMIN,)
_OBSERVERS = (Role.READER, Role.ADMIN, Role.MONITOR)  # may see cluster state, which includes no records
_CLIENTS = (Role.READER, Role.WRITER, Role.ADMIN, Role.MONITOR)


class Shape(Enum):
    """Whether an RPC's requests and responses are unary or streamed."""

    UNARY = auto()
    #: Unary from the client's point of view. The response counts toward the caller's memory quota until it is sent.
    UNARY_WITH_RECORDS = auto()
    SERVER_STREAM = auto()
    BIDIRECTIONAL = auto()


@dataclass(frozen=True, eq=False)
class Rpc(Generic[RequestT, ResponseT]):
    """A gRPC method.

    Attributes:
        path: ``/PACKAGE.SERVICE/METHOD``.
        request: The request message class.
        response: The response message class.
        roles: The caller must have one of these roles. If empty, no token is required.
        shape: Which directions are streamed.
        is_forwarded: Whether a worker forwards requests that require the master instead of failing with NotMaster.
    """

    path: str
    request: type[RequestT]
    response: type[ResponseT]
    roles: tuple[Role, ...]
    shape: Shape = Shape.UNARY
    _: KW_ONLY
    is_forwarded: bool = False

    @cached_property
    def name(self) -> str:
        """The method name used in audit records. A public method and its internal counterpart share a name."""
        method = self.path.rpartition("/")[2]
        return f"Replication.{method}" if self.is_for_nodes else method

    @cached_property
    def is_read(self) -> bool:
        """Whether requests are audited as reads. True by default, so that a new method cannot escape auditing."""
        return not (self.is_post or self.needs_no_token or self.is_for_nodes or self in _WITHOUT_RECORDS)

    @cached_property
    def is_public(self) -> bool:
        """Whether the method is part of the stable, language-independent API."""
        return self.path.startswith(f"{_PUBLIC}/")

    @cached_property
    def needs_no_token(self) -> bool:
        """Whether the method allows unauthenticated callers, as health checks do."""
        return self.roles == _ANYONE

    @cached_property
    def is_for_nodes(self) -> bool:
        """Whether the method is restricted to cluster nodes."""
        return self.roles == _NODES

    @cached_property
    def is_post(self) -> bool:
        """Whether the method appends client messages to the log."""
        return self.roles == _WRITERS


# --- the public API ---------------------------------------------------------------------------------------------------

POST = Rpc(f"{_PUBLIC}/Post", public.PostRequest, public.PostResponse, _WRITERS, is_forwarded=True)
POST_STREAM = Rpc(
    f"{_PUBLIC}/PostStream",
    public.PostStreamRequest,
    public.PostStreamResponse,
    _WRITERS,
    Shape.BIDIRECTIONAL,
    is_forwarded=True,
)
LIST = Rpc(
    f"{_PUBLIC}/List", public.ListRequest, public.ListResponse, _READERS, Shape.UNARY_WITH_RECORDS, is_forwarded=True
)
TAIL = Rpc(f"{_PUBLIC}/Tail", public.TailRequest, public.TailResponse, _READERS, Shape.SERVER_STREAM)
COUNT = Rpc(
    f"{_PUBLIC}/Count", public.CountRequest, public.CountResponse, _READERS, Shape.UNARY_WITH_RECORDS, is_forwarded=True
)
FIELDS = Rpc(
    f"{_PUBLIC}/Fields",
    public.FieldsRequest,
    public.FieldsResponse,
    _READERS,
    Shape.UNARY_WITH_RECORDS,
    is_forwarded=True,
)
OUTCOME = Rpc(f"{_PUBLIC}/Outcome", public.OutcomeRequest, public.OutcomeResponse, _READERS, is_forwarded=True)
STATUS = Rpc(f"{_PUBLIC}/Status", public.StatusRequest, public.StatusResponse, _OBSERVERS)
# A writer can request receipts only for its own records.
RECEIPT = Rpc(
    f"{_PUBLIC}/Receipt",
    public.ReceiptRequest,
    public.ReceiptResponse,
    (Role.READER, Role.WRITER),
    Shape.UNARY_WITH_RECORDS,
    is_forwarded=True,
)
CHECKPOINT = Rpc(
    f"{_PUBLIC}/Checkpoint", public.CheckpointRequest, public.CheckpointResponse, _OBSERVERS, is_forwarded=True
)
POLICY = Rpc(f"{_PUBLIC}/Policy", public.PolicyRequest, public.PolicyResponse, _CLIENTS, is_forwarded=True)
LIST_CONSUMERS = Rpc(
    f"{_PUBLIC}/ListConsumers", public.ListConsumersRequest, public.ListConsumersResponse, _OBSERVERS, is_forwarded=True
)
ADD_CONSUMER = Rpc(
    f"{_PUBLIC}/AddConsumer", public.AddConsumerRequest, public.AddConsumerResponse, _ADMINS, is_forwarded=True
)
RESET_CONSUMER = Rpc(
    f"{_PUBLIC}/ResetConsumer", public.ResetConsumerRequest, public.ResetConsumerResponse, _ADMINS, is_forwarded=True
)
REMOVE_CONSUMER = Rpc(
    f"{_PUBLIC}/RemoveConsumer", public.RemoveConsumerRequest, public.RemoveConsumerResponse, _ADMINS, is_forwarded=True
)
# A reader can commit only for consumers that it owns.
COMMIT_CONSUMER = Rpc(
    f"{_PUBLIC}/CommitConsumer",
    public.CommitConsumerRequest,
    public.CommitConsumerResponse,
    (Role.READER, Role.ADMIN),
    is_forwarded=True,
)

# --- for replicad's own clients, which locate the master themselves and decode the storage format ---------------------

POST_FRAMES = Rpc(
    f"{_INTERNAL}/PostStream", internal.PostFrame, internal.PostFrameResults, _WRITERS, Shape.BIDIRECTIONAL
)
LIST_STORED = Rpc(f"{_INTERNAL}/List", internal.ListRequest, internal.ListResponse, _READERS, Shape.SERVER_STREAM)
TAIL_STORED = Rpc(f"{_INTERNAL}/Tail", internal.TailRequest, internal.ListResponse, _READERS, Shape.SERVER_STREAM)
BATCHES = Rpc(
    f"{_INTERNAL}/Batches", internal.StoredRequest, internal.StoredResponse, _READERS, Shape.UNARY_WITH_RECORDS
)
FULL_STATUS_REQUEST = internal.StatusRequest(knows_erasure=True)
FULL_STATUS = Rpc(f"{_INTERNAL}/Status", internal.StatusRequest, internal.StatusResponse, _OBSERVERS)
PRINCIPAL = Rpc(f"{_INTERNAL}/Principal", internal.PrincipalRequest, internal.PrincipalResponse, _CLIENTS)
FIND_OWN_IDS = 1000  # per request; each may cost two block reads
FIND_OWN = Rpc(
    f"{_INTERNAL}/FindOwn",
    internal.FindOwnRequest,
    internal.FindOwnResponse,
    (Role.READER, Role.WRITER),
    Shape.UNARY_WITH_RECORDS,
    is_forwarded=True,
)
# The signatures authorize an erasure. The role only keeps out callers who could not have seen the records.
ERASE = Rpc(f"{_INTERNAL}/Erase", internal.EraseRequest, internal.EraseResponse, _READERS)
ORDERS = Rpc(f"{_INTERNAL}/Orders", internal.OrdersRequest, internal.OrdersResponse, _READERS, Shape.UNARY_WITH_RECORDS)
REPORT_ARCHIVER = Rpc(
    f"{_INTERNAL}/ReportArchiver", internal.ArchiverReport, internal.ReportArchiverResponse, _READERS, is_forwarded=True
)
PROMOTE = Rpc(f"{_CONTROL}/Promote", control.PromoteRequest, control.PromoteResponse, _ADMINS)
SWITCHOVER = Rpc(f"{_CONTROL}/Switchover", control.SwitchoverRequest, control.SwitchoverResponse, _ADMINS)

# --- between nodes ----------------------------------------------------------------------------------------------------

REPLICATE = Rpc(
    f"{_REPLICATION}/Replicate", replication.MasterFrame, replication.WorkerFrame, _NODES, Shape.BIDIRECTIONAL
)
PEER_STATUS = Rpc(f"{_REPLICATION}/Status", internal.StatusRequest, internal.StatusResponse, _NODES)
PEER_BATCHES = Rpc(
    f"{_REPLICATION}/Batches", replication.BatchesRequest, replication.WorkerFrame, _NODES, Shape.SERVER_STREAM
)
PEER_BASE = Rpc(f"{_REPLICATION}/Base", replication.BaseRequest, replication.MasterFrame, _NODES)
PEER_ORDERS = Rpc(f"{_REPLICATION}/Orders", internal.OrdersRequest, internal.OrdersResponse, _NODES)
PEER_CHECKPOINT = Rpc(
    f"{_REPLICATION}/Checkpoint", replication.CheckpointRequest, replication.CheckpointResponse, _NODES
)
PEER_SIGHTINGS = Rpc(f"{_REPLICATION}/ExchangeSightings", replication.Sightings, replication.Sightings, _NODES)
PEER_COMMIT_SIZE = Rpc(
    f"{_REPLICATION}/CommitSize", replication.CommitSizeRequest, replication.CommitSizeResponse, _NODES
)
AUDIT = Rpc(f"{_REPLICATION}/Audit", replication.AuditRequest, replication.AuditResponse, _NODES)
COSIGN = Rpc(f"{_REPLICATION}/Cosign", replication.CosignRequest, replication.CosignResponse, _NODES)

# --- gRPC's standard services -----------------------------------------------------------------------------------------

# The client library does not call these methods, so it need not import their messages.
HEALTH_CHECK = Rpc("/grpc.health.v1.Health/Check", Message, Message, _ANYONE)
HEALTH_WATCH = Rpc("/grpc.health.v1.Health/Watch", Message, Message, _ANYONE, Shape.SERVER_STREAM)
REFLECTION = Rpc(
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Message, Message, _ANYONE, Shape.BIDIRECTIONAL
)

#: The only methods that a stream-limited principal may call. Their handlers either enforce the stream limits or reveal
#: nothing about records. Before adding a method, review the guarantees in docs/operate/streams.md.
FOR_LIMITED: frozenset[Rpc[Any, Any]] = frozenset(
    {
        POST,
        POST_STREAM,
        POST_FRAMES,
        LIST,
        TAIL,
        COUNT,
        FIELDS,
        OUTCOME,
        RECEIPT,
        FIND_OWN,
        LIST_CONSUMERS,
        COMMIT_CONSUMER,
        STATUS,
        FULL_STATUS,
        PRINCIPAL,
        CHECKPOINT,
        POLICY,
    }
)

#: The only methods that a signed token may call. The ``reader`` role alone would allow a few that write.
FOR_SIGNED: frozenset[Rpc[Any, Any]] = frozenset(
    {
        LIST,
        TAIL,
        COUNT,
        FIELDS,
        OUTCOME,
        RECEIPT,
        LIST_STORED,
        TAIL_STORED,
        BATCHES,
        ORDERS,
        LIST_CONSUMERS,
        STATUS,
        FULL_STATUS,
        PRINCIPAL,
        CHECKPOINT,
        POLICY,
    }
)

#: Client methods whose responses reveal nothing about record contents.
_WITHOUT_RECORDS: frozenset[Rpc[Any, Any]] = frozenset(
    {
        STATUS,
        FULL_STATUS,
        PRINCIPAL,
        CHECKPOINT,
        POLICY,
        LIST_CONSUMERS,
        ADD_CONSUMER,
        RESET_CONSUMER,
        REMOVE_CONSUMER,
        COMMIT_CONSUMER,
        ERASE,
        ORDERS,
        REPORT_ARCHIVER,
        PROMOTE,
        SWITCHOVER,
    }
)

#: Every method above.
ALL = tuple(value for value in list(globals().values()) if isinstance(value, Rpc))
