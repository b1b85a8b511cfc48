from replicad.v1 import log_pb2 as _log_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Block(_message.Message):
    __slots__ = ["content", "count", "first_offset"]
    CONTENT_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    FIRST_OFFSET_FIELD_NUMBER: _ClassVar[int]
    content: bytes
    count: int
    first_offset: int
    def __init__(self, first_offset: _Optional[int] = ..., count: _Optional[int] = ..., content: _Optional[bytes] = ...) -> None: ...

class ListRequest(_message.Message):
    __slots__ = ["blocks", "from_offset", "level", "limit", "min_offset", "since_ms", "until_ms"]
    BLOCKS_FIELD_NUMBER: _ClassVar[int]
    FROM_OFFSET_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    MIN_OFFSET_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    blocks: bool
    from_offset: int
    level: str
    limit: int
    min_offset: int
    since_ms: int
    until_ms: int
    def __init__(self, from_offset: _Optional[int] = ..., limit: _Optional[int] = ..., level: _Optional[str] = ..., min_offset: _Optional[int] = ..., since_ms: _Optional[int] = ..., until_ms: _Optional[int] = ..., blocks: bool = ...) -> None: ...

class ListResponse(_message.Message):
    __slots__ = ["blocks", "commit_size", "records", "stale"]
    BLOCKS_FIELD_NUMBER: _ClassVar[int]
    COMMIT_SIZE_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    blocks: _containers.RepeatedCompositeFieldContainer[Block]
    commit_size: int
    records: _containers.RepeatedScalarFieldContainer[bytes]
    stale: bool
    def __init__(self, commit_size: _Optional[int] = ..., records: _Optional[_Iterable[bytes]] = ..., stale: bool = ..., blocks: _Optional[_Iterable[_Union[Block, _Mapping]]] = ...) -> None: ...

class NodeKey(_message.Message):
    __slots__ = ["key_id", "until"]
    KEY_ID_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    key_id: str
    until: int
    def __init__(self, key_id: _Optional[str] = ..., until: _Optional[int] = ...) -> None: ...

class NodeStatus(_message.Message):
    __slots__ = ["address", "calls", "detail", "health", "keys", "lag", "link_down", "name", "no_vote", "partial", "priority", "ready", "role", "size"]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    CALLS_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    HEALTH_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    LAG_FIELD_NUMBER: _ClassVar[int]
    LINK_DOWN_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    NO_VOTE_FIELD_NUMBER: _ClassVar[int]
    PARTIAL_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    READY_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    address: str
    calls: bool
    detail: str
    health: str
    keys: _containers.RepeatedCompositeFieldContainer[NodeKey]
    lag: int
    link_down: bool
    name: str
    no_vote: bool
    partial: bool
    priority: int
    ready: bool
    role: str
    size: int
    def __init__(self, name: _Optional[str] = ..., address: _Optional[str] = ..., role: _Optional[str] = ..., health: _Optional[str] = ..., size: _Optional[int] = ..., lag: _Optional[int] = ..., detail: _Optional[str] = ..., keys: _Optional[_Iterable[_Union[NodeKey, _Mapping]]] = ..., no_vote: bool = ..., priority: _Optional[int] = ..., partial: bool = ..., link_down: bool = ..., ready: bool = ..., calls: bool = ...) -> None: ...

class PostFrame(_message.Message):
    __slots__ = ["headers", "ids", "payloads", "sequence", "timeout_ms", "write_concern"]
    HEADERS_FIELD_NUMBER: _ClassVar[int]
    IDS_FIELD_NUMBER: _ClassVar[int]
    PAYLOADS_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    WRITE_CONCERN_FIELD_NUMBER: _ClassVar[int]
    headers: _containers.RepeatedScalarFieldContainer[bytes]
    ids: _containers.RepeatedScalarFieldContainer[str]
    payloads: _containers.RepeatedScalarFieldContainer[bytes]
    sequence: int
    timeout_ms: int
    write_concern: str
    def __init__(self, sequence: _Optional[int] = ..., ids: _Optional[_Iterable[str]] = ..., payloads: _Optional[_Iterable[bytes]] = ..., headers: _Optional[_Iterable[bytes]] = ..., write_concern: _Optional[str] = ..., timeout_ms: _Optional[int] = ...) -> None: ...

class PostFrameResult(_message.Message):
    __slots__ = ["error", "errors", "nodes", "runs", "sequence"]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    RUNS_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    error: _log_pb2.ErrorDetail
    errors: _containers.RepeatedCompositeFieldContainer[PostMessageError]
    nodes: int
    runs: _containers.RepeatedCompositeFieldContainer[PostRun]
    sequence: int
    def __init__(self, sequence: _Optional[int] = ..., runs: _Optional[_Iterable[_Union[PostRun, _Mapping]]] = ..., errors: _Optional[_Iterable[_Union[PostMessageError, _Mapping]]] = ..., nodes: _Optional[int] = ..., error: _Optional[_Union[_log_pb2.ErrorDetail, _Mapping]] = ...) -> None: ...

class PostFrameResults(_message.Message):
    __slots__ = ["epoch", "results"]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    results: _containers.RepeatedCompositeFieldContainer[PostFrameResult]
    def __init__(self, results: _Optional[_Iterable[_Union[PostFrameResult, _Mapping]]] = ..., epoch: _Optional[int] = ...) -> None: ...

class PostMessageError(_message.Message):
    __slots__ = ["error", "index"]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    error: _log_pb2.ErrorDetail
    index: int
    def __init__(self, index: _Optional[int] = ..., error: _Optional[_Union[_log_pb2.ErrorDetail, _Mapping]] = ...) -> None: ...

class PostRun(_message.Message):
    __slots__ = ["count", "duplicate", "first_index", "first_offset"]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    DUPLICATE_FIELD_NUMBER: _ClassVar[int]
    FIRST_INDEX_FIELD_NUMBER: _ClassVar[int]
    FIRST_OFFSET_FIELD_NUMBER: _ClassVar[int]
    count: int
    duplicate: bool
    first_index: int
    first_offset: int
    def __init__(self, first_index: _Optional[int] = ..., count: _Optional[int] = ..., first_offset: _Optional[int] = ..., duplicate: bool = ...) -> None: ...

class PrincipalRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class PrincipalResponse(_message.Message):
    __slots__ = ["id_key_fingerprint", "name", "roles", "streams"]
    ID_KEY_FINGERPRINT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    STREAMS_FIELD_NUMBER: _ClassVar[int]
    id_key_fingerprint: str
    name: str
    roles: _containers.RepeatedScalarFieldContainer[str]
    streams: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., roles: _Optional[_Iterable[str]] = ..., id_key_fingerprint: _Optional[str] = ..., streams: _Optional[_Iterable[str]] = ...) -> None: ...

class Problem(_message.Message):
    __slots__ = ["reason", "remedy", "text", "values"]
    class ValuesEntry(_message.Message):
        __slots__ = ["key", "value"]
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    REASON_FIELD_NUMBER: _ClassVar[int]
    REMEDY_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    reason: str
    remedy: str
    text: str
    values: _containers.ScalarMap[str, str]
    def __init__(self, reason: _Optional[str] = ..., text: _Optional[str] = ..., remedy: _Optional[str] = ..., values: _Optional[_Mapping[str, str]] = ...) -> None: ...

class StatusRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class StatusResponse(_message.Message):
    __slots__ = ["begin", "certificate_expires_ms", "changes", "chores", "cluster", "commit_quorum", "commit_size", "consumers", "detail", "epoch", "expired_size", "failover", "heard_ms", "id_key_fingerprint", "indexed", "keep_ms", "key_id", "log_id", "master", "master_address", "node", "nodes", "obstacle", "origin", "overdue", "problems", "public_keys", "quarantined", "refusal", "retention_waits", "role", "root", "rss_bytes", "scrubbed_ms", "size", "spare", "state", "successor", "time_ms", "uptime_ms", "version", "wait_for", "wait_for_unset"]
    BEGIN_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    CHORES_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    COMMIT_QUORUM_FIELD_NUMBER: _ClassVar[int]
    COMMIT_SIZE_FIELD_NUMBER: _ClassVar[int]
    CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    EXPIRED_SIZE_FIELD_NUMBER: _ClassVar[int]
    FAILOVER_FIELD_NUMBER: _ClassVar[int]
    HEARD_MS_FIELD_NUMBER: _ClassVar[int]
    ID_KEY_FINGERPRINT_FIELD_NUMBER: _ClassVar[int]
    INDEXED_FIELD_NUMBER: _ClassVar[int]
    KEEP_MS_FIELD_NUMBER: _ClassVar[int]
    KEY_ID_FIELD_NUMBER: _ClassVar[int]
    LOG_ID_FIELD_NUMBER: _ClassVar[int]
    MASTER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    MASTER_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    OBSTACLE_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    OVERDUE_FIELD_NUMBER: _ClassVar[int]
    PROBLEMS_FIELD_NUMBER: _ClassVar[int]
    PUBLIC_KEYS_FIELD_NUMBER: _ClassVar[int]
    QUARANTINED_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    RETENTION_WAITS_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    ROOT_FIELD_NUMBER: _ClassVar[int]
    RSS_BYTES_FIELD_NUMBER: _ClassVar[int]
    SCRUBBED_MS_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    SPARE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    SUCCESSOR_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    UPTIME_MS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    WAIT_FOR_FIELD_NUMBER: _ClassVar[int]
    WAIT_FOR_UNSET_FIELD_NUMBER: _ClassVar[int]
    begin: int
    certificate_expires_ms: int
    changes: int
    chores: _containers.RepeatedCompositeFieldContainer[Problem]
    cluster: str
    commit_quorum: int
    commit_size: int
    consumers: _containers.RepeatedCompositeFieldContainer[_log_pb2.Consumer]
    detail: str
    epoch: int
    expired_size: int
    failover: str
    heard_ms: int
    id_key_fingerprint: str
    indexed: int
    keep_ms: int
    key_id: str
    log_id: str
    master: str
    master_address: str
    node: str
    nodes: _containers.RepeatedCompositeFieldContainer[NodeStatus]
    obstacle: str
    origin: str
    overdue: int
    problems: _containers.RepeatedCompositeFieldContainer[Problem]
    public_keys: _containers.RepeatedScalarFieldContainer[str]
    quarantined: int
    refusal: str
    retention_waits: str
    role: str
    root: bytes
    rss_bytes: int
    scrubbed_ms: int
    size: int
    spare: int
    state: str
    successor: str
    time_ms: int
    uptime_ms: int
    version: str
    wait_for: _containers.RepeatedScalarFieldContainer[str]
    wait_for_unset: bool
    def __init__(self, cluster: _Optional[str] = ..., node: _Optional[str] = ..., version: _Optional[str] = ..., role: _Optional[str] = ..., state: _Optional[str] = ..., epoch: _Optional[int] = ..., size: _Optional[int] = ..., commit_size: _Optional[int] = ..., root: _Optional[bytes] = ..., master: _Optional[str] = ..., master_address: _Optional[str] = ..., uptime_ms: _Optional[int] = ..., rss_bytes: _Optional[int] = ..., nodes: _Optional[_Iterable[_Union[NodeStatus, _Mapping]]] = ..., commit_quorum: _Optional[int] = ..., detail: _Optional[str] = ..., key_id: _Optional[str] = ..., certificate_expires_ms: _Optional[int] = ..., scrubbed_ms: _Optional[int] = ..., quarantined: _Optional[int] = ..., failover: _Optional[str] = ..., spare: _Optional[int] = ..., changes: _Optional[int] = ..., heard_ms: _Optional[int] = ..., log_id: _Optional[str] = ..., time_ms: _Optional[int] = ..., refusal: _Optional[str] = ..., obstacle: _Optional[str] = ..., successor: _Optional[str] = ..., problems: _Optional[_Iterable[_Union[Problem, _Mapping]]] = ..., origin: _Optional[str] = ..., indexed: _Optional[int] = ..., consumers: _Optional[_Iterable[_Union[_log_pb2.Consumer, _Mapping]]] = ..., begin: _Optional[int] = ..., keep_ms: _Optional[int] = ..., wait_for: _Optional[_Iterable[str]] = ..., expired_size: _Optional[int] = ..., overdue: _Optional[int] = ..., retention_waits: _Optional[str] = ..., public_keys: _Optional[_Iterable[str]] = ..., wait_for_unset: bool = ..., id_key_fingerprint: _Optional[str] = ..., chores: _Optional[_Iterable[_Union[Problem, _Mapping]]] = ...) -> None: ...

class StoredRequest(_message.Message):
    __slots__ = ["from_offset", "with_edge"]
    FROM_OFFSET_FIELD_NUMBER: _ClassVar[int]
    WITH_EDGE_FIELD_NUMBER: _ClassVar[int]
    from_offset: int
    with_edge: bool
    def __init__(self, from_offset: _Optional[int] = ..., with_edge: bool = ...) -> None: ...

class StoredResponse(_message.Message):
    __slots__ = ["batches", "edge"]
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    EDGE_FIELD_NUMBER: _ClassVar[int]
    batches: _containers.RepeatedScalarFieldContainer[bytes]
    edge: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, batches: _Optional[_Iterable[bytes]] = ..., edge: _Optional[_Iterable[bytes]] = ...) -> None: ...

class TailRequest(_message.Message):
    __slots__ = ["blocks", "from_offset", "level"]
    BLOCKS_FIELD_NUMBER: _ClassVar[int]
    FROM_OFFSET_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    blocks: bool
    from_offset: int
    level: str
    def __init__(self, from_offset: _Optional[int] = ..., level: _Optional[str] = ..., blocks: bool = ...) -> None: ...
