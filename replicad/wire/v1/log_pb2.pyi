from replicad.v1 import log_pb2 as _log_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class FindOwnRequest(_message.Message):
    __slots__ = ("ids",)
    IDS_FIELD_NUMBER: _ClassVar[int]
    ids: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, ids: _Optional[_Iterable[str]] = ...) -> None: ...

class FindOwnResponse(_message.Message):
    __slots__ = ("records",)
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[OwnRecord]
    def __init__(self, records: _Optional[_Iterable[_Union[OwnRecord, _Mapping]]] = ...) -> None: ...

class OwnRecord(_message.Message):
    __slots__ = ("index", "id", "headers", "has_namesakes")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    HEADERS_FIELD_NUMBER: _ClassVar[int]
    HAS_NAMESAKES_FIELD_NUMBER: _ClassVar[int]
    index: int
    id: str
    headers: bytes
    has_namesakes: bool
    def __init__(self, index: _Optional[int] = ..., id: _Optional[str] = ..., headers: _Optional[bytes] = ..., has_namesakes: bool = ...) -> None: ...

class ArchiverReport(_message.Message):
    __slots__ = ("consumer", "error")
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    consumer: str
    error: str
    def __init__(self, consumer: _Optional[str] = ..., error: _Optional[str] = ...) -> None: ...

class ReportArchiverResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class EraseRequest(_message.Message):
    __slots__ = ("orders",)
    ORDERS_FIELD_NUMBER: _ClassVar[int]
    orders: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, orders: _Optional[_Iterable[bytes]] = ...) -> None: ...

class EraseResponse(_message.Message):
    __slots__ = ("numbers",)
    NUMBERS_FIELD_NUMBER: _ClassVar[int]
    numbers: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, numbers: _Optional[_Iterable[int]] = ...) -> None: ...

class OrdersRequest(_message.Message):
    __slots__ = ("known_digests",)
    KNOWN_DIGESTS_FIELD_NUMBER: _ClassVar[int]
    known_digests: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, known_digests: _Optional[_Iterable[str]] = ...) -> None: ...

class OrdersResponse(_message.Message):
    __slots__ = ("orders", "digest", "erasures", "chain_digest")
    ORDERS_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    ERASURES_FIELD_NUMBER: _ClassVar[int]
    CHAIN_DIGEST_FIELD_NUMBER: _ClassVar[int]
    orders: _containers.RepeatedScalarFieldContainer[bytes]
    digest: str
    erasures: int
    chain_digest: str
    def __init__(self, orders: _Optional[_Iterable[bytes]] = ..., digest: _Optional[str] = ..., erasures: _Optional[int] = ..., chain_digest: _Optional[str] = ...) -> None: ...

class PrincipalRequest(_message.Message):
    __slots__ = ("knows_signed_tokens",)
    KNOWS_SIGNED_TOKENS_FIELD_NUMBER: _ClassVar[int]
    knows_signed_tokens: bool
    def __init__(self, knows_signed_tokens: bool = ...) -> None: ...

class PrincipalResponse(_message.Message):
    __slots__ = ("name", "roles", "id_key_fingerprint", "streams", "keep_ms", "has_erasures", "display", "issuer_key")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    ID_KEY_FINGERPRINT_FIELD_NUMBER: _ClassVar[int]
    STREAMS_FIELD_NUMBER: _ClassVar[int]
    KEEP_MS_FIELD_NUMBER: _ClassVar[int]
    HAS_ERASURES_FIELD_NUMBER: _ClassVar[int]
    DISPLAY_FIELD_NUMBER: _ClassVar[int]
    ISSUER_KEY_FIELD_NUMBER: _ClassVar[int]
    name: str
    roles: _containers.RepeatedScalarFieldContainer[str]
    id_key_fingerprint: str
    streams: _containers.RepeatedScalarFieldContainer[str]
    keep_ms: int
    has_erasures: bool
    display: str
    issuer_key: str
    def __init__(self, name: _Optional[str] = ..., roles: _Optional[_Iterable[str]] = ..., id_key_fingerprint: _Optional[str] = ..., streams: _Optional[_Iterable[str]] = ..., keep_ms: _Optional[int] = ..., has_erasures: bool = ..., display: _Optional[str] = ..., issuer_key: _Optional[str] = ...) -> None: ...

class PostFrame(_message.Message):
    __slots__ = ("sequence", "ids", "payloads", "headers", "write_concern", "timeout_ms")
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    IDS_FIELD_NUMBER: _ClassVar[int]
    PAYLOADS_FIELD_NUMBER: _ClassVar[int]
    HEADERS_FIELD_NUMBER: _ClassVar[int]
    WRITE_CONCERN_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    sequence: int
    ids: _containers.RepeatedScalarFieldContainer[str]
    payloads: _containers.RepeatedScalarFieldContainer[bytes]
    headers: _containers.RepeatedScalarFieldContainer[bytes]
    write_concern: str
    timeout_ms: int
    def __init__(self, sequence: _Optional[int] = ..., ids: _Optional[_Iterable[str]] = ..., payloads: _Optional[_Iterable[bytes]] = ..., headers: _Optional[_Iterable[bytes]] = ..., write_concern: _Optional[str] = ..., timeout_ms: _Optional[int] = ...) -> None: ...

class PostFrameResults(_message.Message):
    __slots__ = ("results", "epoch")
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[PostFrameResult]
    epoch: int
    def __init__(self, results: _Optional[_Iterable[_Union[PostFrameResult, _Mapping]]] = ..., epoch: _Optional[int] = ...) -> None: ...

class PostFrameResult(_message.Message):
    __slots__ = ("sequence", "runs", "errors", "nodes", "error")
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    RUNS_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    sequence: int
    runs: _containers.RepeatedCompositeFieldContainer[PostRun]
    errors: _containers.RepeatedCompositeFieldContainer[PostMessageError]
    nodes: int
    error: _log_pb2.ErrorDetail
    def __init__(self, sequence: _Optional[int] = ..., runs: _Optional[_Iterable[_Union[PostRun, _Mapping]]] = ..., errors: _Optional[_Iterable[_Union[PostMessageError, _Mapping]]] = ..., nodes: _Optional[int] = ..., error: _Optional[_Union[_log_pb2.ErrorDetail, _Mapping]] = ...) -> None: ...

class PostRun(_message.Message):
    __slots__ = ("first_index", "count", "first_offset", "duplicate")
    FIRST_INDEX_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    FIRST_OFFSET_FIELD_NUMBER: _ClassVar[int]
    DUPLICATE_FIELD_NUMBER: _ClassVar[int]
    first_index: int
    count: int
    first_offset: int
    duplicate: bool
    def __init__(self, first_index: _Optional[int] = ..., count: _Optional[int] = ..., first_offset: _Optional[int] = ..., duplicate: bool = ...) -> None: ...

class PostMessageError(_message.Message):
    __slots__ = ("index", "error")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    index: int
    error: _log_pb2.ErrorDetail
    def __init__(self, index: _Optional[int] = ..., error: _Optional[_Union[_log_pb2.ErrorDetail, _Mapping]] = ...) -> None: ...

class ListRequest(_message.Message):
    __slots__ = ("from_offset", "limit", "level", "min_offset", "since_ms", "until_ms", "blocks")
    FROM_OFFSET_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    MIN_OFFSET_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_MS_FIELD_NUMBER: _ClassVar[int]
    BLOCKS_FIELD_NUMBER: _ClassVar[int]
    from_offset: int
    limit: int
    level: str
    min_offset: int
    since_ms: int
    until_ms: int
    blocks: bool
    def __init__(self, from_offset: _Optional[int] = ..., limit: _Optional[int] = ..., level: _Optional[str] = ..., min_offset: _Optional[int] = ..., since_ms: _Optional[int] = ..., until_ms: _Optional[int] = ..., blocks: bool = ...) -> None: ...

class TailRequest(_message.Message):
    __slots__ = ("from_offset", "level", "blocks")
    FROM_OFFSET_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    BLOCKS_FIELD_NUMBER: _ClassVar[int]
    from_offset: int
    level: str
    blocks: bool
    def __init__(self, from_offset: _Optional[int] = ..., level: _Optional[str] = ..., blocks: bool = ...) -> None: ...

class ListResponse(_message.Message):
    __slots__ = ("commit_size", "stale", "blocks")
    COMMIT_SIZE_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    BLOCKS_FIELD_NUMBER: _ClassVar[int]
    commit_size: int
    stale: bool
    blocks: _containers.RepeatedCompositeFieldContainer[Block]
    def __init__(self, commit_size: _Optional[int] = ..., stale: bool = ..., blocks: _Optional[_Iterable[_Union[Block, _Mapping]]] = ...) -> None: ...

class Block(_message.Message):
    __slots__ = ("first_offset", "count", "content", "salts")
    FIRST_OFFSET_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    CONTENT_FIELD_NUMBER: _ClassVar[int]
    SALTS_FIELD_NUMBER: _ClassVar[int]
    first_offset: int
    count: int
    content: bytes
    salts: bytes
    def __init__(self, first_offset: _Optional[int] = ..., count: _Optional[int] = ..., content: _Optional[bytes] = ..., salts: _Optional[bytes] = ...) -> None: ...

class StoredRequest(_message.Message):
    __slots__ = ("from_offset", "with_edge", "as_blocks")
    FROM_OFFSET_FIELD_NUMBER: _ClassVar[int]
    WITH_EDGE_FIELD_NUMBER: _ClassVar[int]
    AS_BLOCKS_FIELD_NUMBER: _ClassVar[int]
    from_offset: int
    with_edge: bool
    as_blocks: bool
    def __init__(self, from_offset: _Optional[int] = ..., with_edge: bool = ..., as_blocks: bool = ...) -> None: ...

class StoredResponse(_message.Message):
    __slots__ = ("batches", "edge", "blocks")
    BATCHES_FIELD_NUMBER: _ClassVar[int]
    EDGE_FIELD_NUMBER: _ClassVar[int]
    BLOCKS_FIELD_NUMBER: _ClassVar[int]
    batches: _containers.RepeatedScalarFieldContainer[bytes]
    edge: _containers.RepeatedScalarFieldContainer[bytes]
    blocks: _containers.RepeatedCompositeFieldContainer[Block]
    def __init__(self, batches: _Optional[_Iterable[bytes]] = ..., edge: _Optional[_Iterable[bytes]] = ..., blocks: _Optional[_Iterable[_Union[Block, _Mapping]]] = ...) -> None: ...

class StatusRequest(_message.Message):
    __slots__ = ("knows_erasure",)
    KNOWS_ERASURE_FIELD_NUMBER: _ClassVar[int]
    knows_erasure: bool
    def __init__(self, knows_erasure: bool = ...) -> None: ...

class StatusResponse(_message.Message):
    __slots__ = ("cluster", "node", "version", "role", "state", "epoch", "size", "commit_size", "root", "master", "master_address", "uptime_ms", "rss_bytes", "nodes", "commit_quorum", "detail", "key_id", "certificate_expires_ms", "scrubbed_ms", "quarantined", "failover", "spare", "changes", "heard_ms", "log_id", "time_ms", "refusal", "obstacle", "successor", "problems", "origin", "indexed", "consumers", "begin", "keep_ms", "wait_for", "expired_size", "overdue", "retention_waits", "public_keys", "wait_for_unset", "id_key_fingerprint", "erasures", "erasures_digest", "erasures_finished", "progress", "id_filter_capacity", "erasure_keys", "timestamp_ms", "timestamp_authority", "timestamp_error", "disk_free_bytes", "disk_size_bytes", "erasure_free_bytes", "expected_senders")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    COMMIT_SIZE_FIELD_NUMBER: _ClassVar[int]
    ROOT_FIELD_NUMBER: _ClassVar[int]
    MASTER_FIELD_NUMBER: _ClassVar[int]
    MASTER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    UPTIME_MS_FIELD_NUMBER: _ClassVar[int]
    RSS_BYTES_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    COMMIT_QUORUM_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    KEY_ID_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATE_EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    SCRUBBED_MS_FIELD_NUMBER: _ClassVar[int]
    QUARANTINED_FIELD_NUMBER: _ClassVar[int]
    FAILOVER_FIELD_NUMBER: _ClassVar[int]
    SPARE_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    HEARD_MS_FIELD_NUMBER: _ClassVar[int]
    LOG_ID_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    OBSTACLE_FIELD_NUMBER: _ClassVar[int]
    SUCCESSOR_FIELD_NUMBER: _ClassVar[int]
    PROBLEMS_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    INDEXED_FIELD_NUMBER: _ClassVar[int]
    CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    BEGIN_FIELD_NUMBER: _ClassVar[int]
    KEEP_MS_FIELD_NUMBER: _ClassVar[int]
    WAIT_FOR_FIELD_NUMBER: _ClassVar[int]
    EXPIRED_SIZE_FIELD_NUMBER: _ClassVar[int]
    OVERDUE_FIELD_NUMBER: _ClassVar[int]
    RETENTION_WAITS_FIELD_NUMBER: _ClassVar[int]
    PUBLIC_KEYS_FIELD_NUMBER: _ClassVar[int]
    WAIT_FOR_UNSET_FIELD_NUMBER: _ClassVar[int]
    ID_KEY_FINGERPRINT_FIELD_NUMBER: _ClassVar[int]
    ERASURES_FIELD_NUMBER: _ClassVar[int]
    ERASURES_DIGEST_FIELD_NUMBER: _ClassVar[int]
    ERASURES_FINISHED_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    ID_FILTER_CAPACITY_FIELD_NUMBER: _ClassVar[int]
    ERASURE_KEYS_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_MS_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_AUTHORITY_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_ERROR_FIELD_NUMBER: _ClassVar[int]
    DISK_FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    DISK_SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    ERASURE_FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_SENDERS_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    node: str
    version: str
    role: str
    state: str
    epoch: int
    size: int
    commit_size: int
    root: bytes
    master: str
    master_address: str
    uptime_ms: int
    rss_bytes: int
    nodes: _containers.RepeatedCompositeFieldContainer[NodeStatus]
    commit_quorum: int
    detail: str
    key_id: str
    certificate_expires_ms: int
    scrubbed_ms: int
    quarantined: int
    failover: str
    spare: int
    changes: int
    heard_ms: int
    log_id: str
    time_ms: int
    refusal: str
    obstacle: str
    successor: str
    problems: _containers.RepeatedCompositeFieldContainer[Problem]
    origin: str
    indexed: int
    consumers: _containers.RepeatedCompositeFieldContainer[_log_pb2.Consumer]
    begin: int
    keep_ms: int
    wait_for: _containers.RepeatedScalarFieldContainer[str]
    expired_size: int
    overdue: int
    retention_waits: str
    public_keys: _containers.RepeatedScalarFieldContainer[str]
    wait_for_unset: bool
    id_key_fingerprint: str
    erasures: int
    erasures_digest: str
    erasures_finished: int
    progress: _containers.RepeatedCompositeFieldContainer[_log_pb2.Progress]
    id_filter_capacity: int
    erasure_keys: _containers.RepeatedScalarFieldContainer[str]
    timestamp_ms: int
    timestamp_authority: str
    timestamp_error: str
    disk_free_bytes: int
    disk_size_bytes: int
    erasure_free_bytes: int
    expected_senders: int
    def __init__(self, cluster: _Optional[str] = ..., node: _Optional[str] = ..., version: _Optional[str] = ..., role: _Optional[str] = ..., state: _Optional[str] = ..., epoch: _Optional[int] = ..., size: _Optional[int] = ..., commit_size: _Optional[int] = ..., root: _Optional[bytes] = ..., master: _Optional[str] = ..., master_address: _Optional[str] = ..., uptime_ms: _Optional[int] = ..., rss_bytes: _Optional[int] = ..., nodes: _Optional[_Iterable[_Union[NodeStatus, _Mapping]]] = ..., commit_quorum: _Optional[int] = ..., detail: _Optional[str] = ..., key_id: _Optional[str] = ..., certificate_expires_ms: _Optional[int] = ..., scrubbed_ms: _Optional[int] = ..., quarantined: _Optional[int] = ..., failover: _Optional[str] = ..., spare: _Optional[int] = ..., changes: _Optional[int] = ..., heard_ms: _Optional[int] = ..., log_id: _Optional[str] = ..., time_ms: _Optional[int] = ..., refusal: _Optional[str] = ..., obstacle: _Optional[str] = ..., successor: _Optional[str] = ..., problems: _Optional[_Iterable[_Union[Problem, _Mapping]]] = ..., origin: _Optional[str] = ..., indexed: _Optional[int] = ..., consumers: _Optional[_Iterable[_Union[_log_pb2.Consumer, _Mapping]]] = ..., begin: _Optional[int] = ..., keep_ms: _Optional[int] = ..., wait_for: _Optional[_Iterable[str]] = ..., expired_size: _Optional[int] = ..., overdue: _Optional[int] = ..., retention_waits: _Optional[str] = ..., public_keys: _Optional[_Iterable[str]] = ..., wait_for_unset: bool = ..., id_key_fingerprint: _Optional[str] = ..., erasures: _Optional[int] = ..., erasures_digest: _Optional[str] = ..., erasures_finished: _Optional[int] = ..., progress: _Optional[_Iterable[_Union[_log_pb2.Progress, _Mapping]]] = ..., id_filter_capacity: _Optional[int] = ..., erasure_keys: _Optional[_Iterable[str]] = ..., timestamp_ms: _Optional[int] = ..., timestamp_authority: _Optional[str] = ..., timestamp_error: _Optional[str] = ..., disk_free_bytes: _Optional[int] = ..., disk_size_bytes: _Optional[int] = ..., erasure_free_bytes: _Optional[int] = ..., expected_senders: _Optional[int] = ...) -> None: ...

class Problem(_message.Message):
    __slots__ = ("reason", "text", "remedy", "values")
    class ValuesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    REASON_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    REMEDY_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    reason: str
    text: str
    remedy: str
    values: _containers.ScalarMap[str, str]
    def __init__(self, reason: _Optional[str] = ..., text: _Optional[str] = ..., remedy: _Optional[str] = ..., values: _Optional[_Mapping[str, str]] = ...) -> None: ...

class NodeStatus(_message.Message):
    __slots__ = ("name", "address", "role", "health", "size", "lag", "detail", "keys", "no_vote", "priority", "partial", "link_down", "ready", "calls")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    HEALTH_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    LAG_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    NO_VOTE_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    PARTIAL_FIELD_NUMBER: _ClassVar[int]
    LINK_DOWN_FIELD_NUMBER: _ClassVar[int]
    READY_FIELD_NUMBER: _ClassVar[int]
    CALLS_FIELD_NUMBER: _ClassVar[int]
    name: str
    address: str
    role: str
    health: str
    size: int
    lag: int
    detail: str
    keys: _containers.RepeatedCompositeFieldContainer[NodeKey]
    no_vote: bool
    priority: int
    partial: bool
    link_down: bool
    ready: bool
    calls: bool
    def __init__(self, name: _Optional[str] = ..., address: _Optional[str] = ..., role: _Optional[str] = ..., health: _Optional[str] = ..., size: _Optional[int] = ..., lag: _Optional[int] = ..., detail: _Optional[str] = ..., keys: _Optional[_Iterable[_Union[NodeKey, _Mapping]]] = ..., no_vote: bool = ..., priority: _Optional[int] = ..., partial: bool = ..., link_down: bool = ..., ready: bool = ..., calls: bool = ...) -> None: ...

class NodeKey(_message.Message):
    __slots__ = ("key_id", "until")
    KEY_ID_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    key_id: str
    until: int
    def __init__(self, key_id: _Optional[str] = ..., until: _Optional[int] = ...) -> None: ...
