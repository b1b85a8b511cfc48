from replicad.wire.v1 import log_pb2 as _log_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class CommitSizeRequest(_message.Message):
    __slots__ = ("follower", "epoch")
    FOLLOWER_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    follower: str
    epoch: int
    def __init__(self, follower: _Optional[str] = ..., epoch: _Optional[int] = ...) -> None: ...

class CommitSizeResponse(_message.Message):
    __slots__ = ("size",)
    SIZE_FIELD_NUMBER: _ClassVar[int]
    size: int
    def __init__(self, size: _Optional[int] = ...) -> None: ...

class Sightings(_message.Message):
    __slots__ = ("clock_ms", "senders", "archivers")
    class SendersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    class ArchiversEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    SENDERS_FIELD_NUMBER: _ClassVar[int]
    ARCHIVERS_FIELD_NUMBER: _ClassVar[int]
    clock_ms: int
    senders: _containers.ScalarMap[str, int]
    archivers: _containers.ScalarMap[str, int]
    def __init__(self, clock_ms: _Optional[int] = ..., senders: _Optional[_Mapping[str, int]] = ..., archivers: _Optional[_Mapping[str, int]] = ...) -> None: ...

class CosignRequest(_message.Message):
    __slots__ = ("cluster", "log_id", "epoch", "size")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    LOG_ID_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    log_id: int
    epoch: int
    size: int
    def __init__(self, cluster: _Optional[str] = ..., log_id: _Optional[int] = ..., epoch: _Optional[int] = ..., size: _Optional[int] = ...) -> None: ...

class CosignResponse(_message.Message):
    __slots__ = ("signature",)
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    signature: str
    def __init__(self, signature: _Optional[str] = ...) -> None: ...

class CheckpointRequest(_message.Message):
    __slots__ = ("old_size", "all_voters")
    OLD_SIZE_FIELD_NUMBER: _ClassVar[int]
    ALL_VOTERS_FIELD_NUMBER: _ClassVar[int]
    old_size: int
    all_voters: bool
    def __init__(self, old_size: _Optional[int] = ..., all_voters: bool = ...) -> None: ...

class CheckpointResponse(_message.Message):
    __slots__ = ("checkpoint", "consistency_proof")
    CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    CONSISTENCY_PROOF_FIELD_NUMBER: _ClassVar[int]
    checkpoint: str
    consistency_proof: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, checkpoint: _Optional[str] = ..., consistency_proof: _Optional[_Iterable[bytes]] = ...) -> None: ...

class AuditRequest(_message.Message):
    __slots__ = ("cluster", "node", "events")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    node: str
    events: _containers.RepeatedCompositeFieldContainer[AuditEvent]
    def __init__(self, cluster: _Optional[str] = ..., node: _Optional[str] = ..., events: _Optional[_Iterable[_Union[AuditEvent, _Mapping]]] = ...) -> None: ...

class AuditEvent(_message.Message):
    __slots__ = ("id", "name", "payload")
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    id: str
    name: str
    payload: str
    def __init__(self, id: _Optional[str] = ..., name: _Optional[str] = ..., payload: _Optional[str] = ...) -> None: ...

class AuditResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class BatchesRequest(_message.Message):
    __slots__ = ("cluster", "from_offset", "until_offset", "log_id")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    FROM_OFFSET_FIELD_NUMBER: _ClassVar[int]
    UNTIL_OFFSET_FIELD_NUMBER: _ClassVar[int]
    LOG_ID_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    from_offset: int
    until_offset: int
    log_id: int
    def __init__(self, cluster: _Optional[str] = ..., from_offset: _Optional[int] = ..., until_offset: _Optional[int] = ..., log_id: _Optional[int] = ...) -> None: ...

class BaseRequest(_message.Message):
    __slots__ = ("cluster", "log_id")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    LOG_ID_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    log_id: int
    def __init__(self, cluster: _Optional[str] = ..., log_id: _Optional[int] = ...) -> None: ...

class MasterFrame(_message.Message):
    __slots__ = ("prepare", "root_query", "truncate", "append", "heartbeat", "fetch", "pre_vote", "timeout_now", "ping", "refused", "install_base")
    PREPARE_FIELD_NUMBER: _ClassVar[int]
    ROOT_QUERY_FIELD_NUMBER: _ClassVar[int]
    TRUNCATE_FIELD_NUMBER: _ClassVar[int]
    APPEND_FIELD_NUMBER: _ClassVar[int]
    HEARTBEAT_FIELD_NUMBER: _ClassVar[int]
    FETCH_FIELD_NUMBER: _ClassVar[int]
    PRE_VOTE_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_NOW_FIELD_NUMBER: _ClassVar[int]
    PING_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    INSTALL_BASE_FIELD_NUMBER: _ClassVar[int]
    prepare: Prepare
    root_query: RootQuery
    truncate: Truncate
    append: Append
    heartbeat: Heartbeat
    fetch: Fetch
    pre_vote: PreVote
    timeout_now: TimeoutNow
    ping: Ping
    refused: Refused
    install_base: InstallBase
    def __init__(self, prepare: _Optional[_Union[Prepare, _Mapping]] = ..., root_query: _Optional[_Union[RootQuery, _Mapping]] = ..., truncate: _Optional[_Union[Truncate, _Mapping]] = ..., append: _Optional[_Union[Append, _Mapping]] = ..., heartbeat: _Optional[_Union[Heartbeat, _Mapping]] = ..., fetch: _Optional[_Union[Fetch, _Mapping]] = ..., pre_vote: _Optional[_Union[PreVote, _Mapping]] = ..., timeout_now: _Optional[_Union[TimeoutNow, _Mapping]] = ..., ping: _Optional[_Union[Ping, _Mapping]] = ..., refused: _Optional[_Union[Refused, _Mapping]] = ..., install_base: _Optional[_Union[InstallBase, _Mapping]] = ...) -> None: ...

class WorkerFrame(_message.Message):
    __slots__ = ("promise", "root", "truncated", "ack", "supply", "refused", "pre_vote_reply", "ping")
    PROMISE_FIELD_NUMBER: _ClassVar[int]
    ROOT_FIELD_NUMBER: _ClassVar[int]
    TRUNCATED_FIELD_NUMBER: _ClassVar[int]
    ACK_FIELD_NUMBER: _ClassVar[int]
    SUPPLY_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    PRE_VOTE_REPLY_FIELD_NUMBER: _ClassVar[int]
    PING_FIELD_NUMBER: _ClassVar[int]
    promise: Promise
    root: Root
    truncated: Truncated
    ack: Ack
    supply: Supply
    refused: Refused
    pre_vote_reply: PreVoteReply
    ping: Ping
    def __init__(self, promise: _Optional[_Union[Promise, _Mapping]] = ..., root: _Optional[_Union[Root, _Mapping]] = ..., truncated: _Optional[_Union[Truncated, _Mapping]] = ..., ack: _Optional[_Union[Ack, _Mapping]] = ..., supply: _Optional[_Union[Supply, _Mapping]] = ..., refused: _Optional[_Union[Refused, _Mapping]] = ..., pre_vote_reply: _Optional[_Union[PreVoteReply, _Mapping]] = ..., ping: _Optional[_Union[Ping, _Mapping]] = ...) -> None: ...

class Batch(_message.Message):
    __slots__ = ("epoch", "first_offset", "count", "time_ms", "root", "signer", "signature", "body")
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    FIRST_OFFSET_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    ROOT_FIELD_NUMBER: _ClassVar[int]
    SIGNER_FIELD_NUMBER: _ClassVar[int]
    SIGNATURE_FIELD_NUMBER: _ClassVar[int]
    BODY_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    first_offset: int
    count: int
    time_ms: int
    root: bytes
    signer: str
    signature: bytes
    body: bytes
    def __init__(self, epoch: _Optional[int] = ..., first_offset: _Optional[int] = ..., count: _Optional[int] = ..., time_ms: _Optional[int] = ..., root: _Optional[bytes] = ..., signer: _Optional[str] = ..., signature: _Optional[bytes] = ..., body: _Optional[bytes] = ...) -> None: ...

class Prepare(_message.Message):
    __slots__ = ("cluster", "master", "epoch", "log_id")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    MASTER_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    LOG_ID_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    master: str
    epoch: int
    log_id: int
    def __init__(self, cluster: _Optional[str] = ..., master: _Optional[str] = ..., epoch: _Optional[int] = ..., log_id: _Optional[int] = ...) -> None: ...

class Promise(_message.Message):
    __slots__ = ("node", "last_epoch", "size", "root", "commit_size", "partial", "format", "begin")
    NODE_FIELD_NUMBER: _ClassVar[int]
    LAST_EPOCH_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    ROOT_FIELD_NUMBER: _ClassVar[int]
    COMMIT_SIZE_FIELD_NUMBER: _ClassVar[int]
    PARTIAL_FIELD_NUMBER: _ClassVar[int]
    FORMAT_FIELD_NUMBER: _ClassVar[int]
    BEGIN_FIELD_NUMBER: _ClassVar[int]
    node: str
    last_epoch: int
    size: int
    root: bytes
    commit_size: int
    partial: bool
    format: int
    begin: int
    def __init__(self, node: _Optional[str] = ..., last_epoch: _Optional[int] = ..., size: _Optional[int] = ..., root: _Optional[bytes] = ..., commit_size: _Optional[int] = ..., partial: bool = ..., format: _Optional[int] = ..., begin: _Optional[int] = ...) -> None: ...

class Refused(_message.Message):
    __slots__ = ("reason", "text", "promised_epoch", "promised_to")
    REASON_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    PROMISED_EPOCH_FIELD_NUMBER: _ClassVar[int]
    PROMISED_TO_FIELD_NUMBER: _ClassVar[int]
    reason: str
    text: str
    promised_epoch: int
    promised_to: str
    def __init__(self, reason: _Optional[str] = ..., text: _Optional[str] = ..., promised_epoch: _Optional[int] = ..., promised_to: _Optional[str] = ...) -> None: ...

class PreVote(_message.Message):
    __slots__ = ("cluster", "node", "start_id", "uptime_ms", "log_id", "size")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    START_ID_FIELD_NUMBER: _ClassVar[int]
    UPTIME_MS_FIELD_NUMBER: _ClassVar[int]
    LOG_ID_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    node: str
    start_id: int
    uptime_ms: int
    log_id: int
    size: int
    def __init__(self, cluster: _Optional[str] = ..., node: _Optional[str] = ..., start_id: _Optional[int] = ..., uptime_ms: _Optional[int] = ..., log_id: _Optional[int] = ..., size: _Optional[int] = ...) -> None: ...

class PreVoteReply(_message.Message):
    __slots__ = ("node", "promised_epoch", "promised_to", "last_epoch", "size", "leads", "granted", "partial", "priority", "gave_up", "log_id", "start_id", "uptime_ms", "asked_ms", "begin")
    NODE_FIELD_NUMBER: _ClassVar[int]
    PROMISED_EPOCH_FIELD_NUMBER: _ClassVar[int]
    PROMISED_TO_FIELD_NUMBER: _ClassVar[int]
    LAST_EPOCH_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    LEADS_FIELD_NUMBER: _ClassVar[int]
    GRANTED_FIELD_NUMBER: _ClassVar[int]
    PARTIAL_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    GAVE_UP_FIELD_NUMBER: _ClassVar[int]
    LOG_ID_FIELD_NUMBER: _ClassVar[int]
    START_ID_FIELD_NUMBER: _ClassVar[int]
    UPTIME_MS_FIELD_NUMBER: _ClassVar[int]
    ASKED_MS_FIELD_NUMBER: _ClassVar[int]
    BEGIN_FIELD_NUMBER: _ClassVar[int]
    node: str
    promised_epoch: int
    promised_to: str
    last_epoch: int
    size: int
    leads: bool
    granted: bool
    partial: bool
    priority: int
    gave_up: bool
    log_id: int
    start_id: int
    uptime_ms: int
    asked_ms: int
    begin: int
    def __init__(self, node: _Optional[str] = ..., promised_epoch: _Optional[int] = ..., promised_to: _Optional[str] = ..., last_epoch: _Optional[int] = ..., size: _Optional[int] = ..., leads: bool = ..., granted: bool = ..., partial: bool = ..., priority: _Optional[int] = ..., gave_up: bool = ..., log_id: _Optional[int] = ..., start_id: _Optional[int] = ..., uptime_ms: _Optional[int] = ..., asked_ms: _Optional[int] = ..., begin: _Optional[int] = ...) -> None: ...

class Ping(_message.Message):
    __slots__ = ("number", "is_answer", "disk", "links_down", "digests", "time_ms", "asked_ms", "padding", "size", "expired", "client_ports_closed", "log_id", "stamp", "receiver", "receiver_stamp")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    IS_ANSWER_FIELD_NUMBER: _ClassVar[int]
    DISK_FIELD_NUMBER: _ClassVar[int]
    LINKS_DOWN_FIELD_NUMBER: _ClassVar[int]
    DIGESTS_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    ASKED_MS_FIELD_NUMBER: _ClassVar[int]
    PADDING_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    EXPIRED_FIELD_NUMBER: _ClassVar[int]
    CLIENT_PORTS_CLOSED_FIELD_NUMBER: _ClassVar[int]
    LOG_ID_FIELD_NUMBER: _ClassVar[int]
    STAMP_FIELD_NUMBER: _ClassVar[int]
    RECEIVER_FIELD_NUMBER: _ClassVar[int]
    RECEIVER_STAMP_FIELD_NUMBER: _ClassVar[int]
    number: int
    is_answer: bool
    disk: str
    links_down: _containers.RepeatedScalarFieldContainer[str]
    digests: _containers.RepeatedScalarFieldContainer[str]
    time_ms: int
    asked_ms: int
    padding: bytes
    size: int
    expired: bool
    client_ports_closed: _containers.RepeatedScalarFieldContainer[str]
    log_id: int
    stamp: int
    receiver: str
    receiver_stamp: int
    def __init__(self, number: _Optional[int] = ..., is_answer: bool = ..., disk: _Optional[str] = ..., links_down: _Optional[_Iterable[str]] = ..., digests: _Optional[_Iterable[str]] = ..., time_ms: _Optional[int] = ..., asked_ms: _Optional[int] = ..., padding: _Optional[bytes] = ..., size: _Optional[int] = ..., expired: bool = ..., client_ports_closed: _Optional[_Iterable[str]] = ..., log_id: _Optional[int] = ..., stamp: _Optional[int] = ..., receiver: _Optional[str] = ..., receiver_stamp: _Optional[int] = ...) -> None: ...

class TimeoutNow(_message.Message):
    __slots__ = ("epoch",)
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    def __init__(self, epoch: _Optional[int] = ...) -> None: ...

class RootQuery(_message.Message):
    __slots__ = ("size",)
    SIZE_FIELD_NUMBER: _ClassVar[int]
    size: int
    def __init__(self, size: _Optional[int] = ...) -> None: ...

class Root(_message.Message):
    __slots__ = ("size", "root")
    SIZE_FIELD_NUMBER: _ClassVar[int]
    ROOT_FIELD_NUMBER: _ClassVar[int]
    size: int
    root: bytes
    def __init__(self, size: _Optional[int] = ..., root: _Optional[bytes] = ...) -> None: ...

class Truncate(_message.Message):
    __slots__ = ("size",)
    SIZE_FIELD_NUMBER: _ClassVar[int]
    size: int
    def __init__(self, size: _Optional[int] = ...) -> None: ...

class Truncated(_message.Message):
    __slots__ = ("size",)
    SIZE_FIELD_NUMBER: _ClassVar[int]
    size: int
    def __init__(self, size: _Optional[int] = ...) -> None: ...

class InstallBase(_message.Message):
    __slots__ = ("base", "batch")
    BASE_FIELD_NUMBER: _ClassVar[int]
    BATCH_FIELD_NUMBER: _ClassVar[int]
    base: Base
    batch: Batch
    def __init__(self, base: _Optional[_Union[Base, _Mapping]] = ..., batch: _Optional[_Union[Batch, _Mapping]] = ...) -> None: ...

class Base(_message.Message):
    __slots__ = ("retain", "edge")
    RETAIN_FIELD_NUMBER: _ClassVar[int]
    EDGE_FIELD_NUMBER: _ClassVar[int]
    retain: bytes
    edge: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, retain: _Optional[bytes] = ..., edge: _Optional[_Iterable[bytes]] = ...) -> None: ...

class Append(_message.Message):
    __slots__ = ("batch", "commit_size")
    BATCH_FIELD_NUMBER: _ClassVar[int]
    COMMIT_SIZE_FIELD_NUMBER: _ClassVar[int]
    batch: Batch
    commit_size: int
    def __init__(self, batch: _Optional[_Union[Batch, _Mapping]] = ..., commit_size: _Optional[int] = ...) -> None: ...

class Heartbeat(_message.Message):
    __slots__ = ("commit_size", "probe", "whole", "cannot_commit", "out_of_sync")
    COMMIT_SIZE_FIELD_NUMBER: _ClassVar[int]
    PROBE_FIELD_NUMBER: _ClassVar[int]
    WHOLE_FIELD_NUMBER: _ClassVar[int]
    CANNOT_COMMIT_FIELD_NUMBER: _ClassVar[int]
    OUT_OF_SYNC_FIELD_NUMBER: _ClassVar[int]
    commit_size: int
    probe: int
    whole: bool
    cannot_commit: bool
    out_of_sync: bool
    def __init__(self, commit_size: _Optional[int] = ..., probe: _Optional[int] = ..., whole: bool = ..., cannot_commit: bool = ..., out_of_sync: bool = ...) -> None: ...

class Ack(_message.Message):
    __slots__ = ("size", "probe", "partial", "unfit")
    SIZE_FIELD_NUMBER: _ClassVar[int]
    PROBE_FIELD_NUMBER: _ClassVar[int]
    PARTIAL_FIELD_NUMBER: _ClassVar[int]
    UNFIT_FIELD_NUMBER: _ClassVar[int]
    size: int
    probe: int
    partial: bool
    unfit: bool
    def __init__(self, size: _Optional[int] = ..., probe: _Optional[int] = ..., partial: bool = ..., unfit: bool = ...) -> None: ...

class Fetch(_message.Message):
    __slots__ = ("from_offset", "max_bytes")
    FROM_OFFSET_FIELD_NUMBER: _ClassVar[int]
    MAX_BYTES_FIELD_NUMBER: _ClassVar[int]
    from_offset: int
    max_bytes: int
    def __init__(self, from_offset: _Optional[int] = ..., max_bytes: _Optional[int] = ...) -> None: ...

class Supply(_message.Message):
    __slots__ = ("batches", "size")
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    batches: _containers.RepeatedCompositeFieldContainer[Batch]
    size: int
    def __init__(self, batches: _Optional[_Iterable[_Union[Batch, _Mapping]]] = ..., size: _Optional[int] = ...) -> None: ...
