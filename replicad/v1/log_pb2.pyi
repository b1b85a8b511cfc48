from google.protobuf import timestamp_pb2 as _timestamp_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Level(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    LEVEL_UNSPECIFIED: _ClassVar[Level]
    LEVEL_COMMITTED: _ClassVar[Level]
    LEVEL_LINEARIZABLE: _ClassVar[Level]
    LEVEL_LOCAL: _ClassVar[Level]

class Clock(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    CLOCK_UNSPECIFIED: _ClassVar[Clock]
    CLOCK_ARRIVAL: _ClassVar[Clock]
    CLOCK_EVENT: _ClassVar[Clock]

class Role(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ROLE_UNSPECIFIED: _ClassVar[Role]
    ROLE_MASTER: _ClassVar[Role]
    ROLE_WORKER: _ClassVar[Role]

class Applied(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    APPLIED_UNSPECIFIED: _ClassVar[Applied]
    APPLIED_NO: _ClassVar[Applied]
    APPLIED_YES: _ClassVar[Applied]
    APPLIED_UNKNOWN: _ClassVar[Applied]
LEVEL_UNSPECIFIED: Level
LEVEL_COMMITTED: Level
LEVEL_LINEARIZABLE: Level
LEVEL_LOCAL: Level
CLOCK_UNSPECIFIED: Clock
CLOCK_ARRIVAL: Clock
CLOCK_EVENT: Clock
ROLE_UNSPECIFIED: Role
ROLE_MASTER: Role
ROLE_WORKER: Role
APPLIED_UNSPECIFIED: Applied
APPLIED_NO: Applied
APPLIED_YES: Applied
APPLIED_UNKNOWN: Applied

class PostRequest(_message.Message):
    __slots__ = ("id", "payload", "headers", "write_concern", "timeout_ms", "expected_size")
    class HeadersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ID_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    HEADERS_FIELD_NUMBER: _ClassVar[int]
    WRITE_CONCERN_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_SIZE_FIELD_NUMBER: _ClassVar[int]
    id: str
    payload: bytes
    headers: _containers.ScalarMap[str, str]
    write_concern: str
    timeout_ms: int
    expected_size: int
    def __init__(self, id: _Optional[str] = ..., payload: _Optional[bytes] = ..., headers: _Optional[_Mapping[str, str]] = ..., write_concern: _Optional[str] = ..., timeout_ms: _Optional[int] = ..., expected_size: _Optional[int] = ...) -> None: ...

class PostResponse(_message.Message):
    __slots__ = ("offset", "duplicate", "nodes")
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    DUPLICATE_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    offset: int
    duplicate: bool
    nodes: int
    def __init__(self, offset: _Optional[int] = ..., duplicate: bool = ..., nodes: _Optional[int] = ...) -> None: ...

class PostStreamRequest(_message.Message):
    __slots__ = ("sequence", "messages", "write_concern", "timeout_ms")
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    WRITE_CONCERN_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    sequence: int
    messages: _containers.RepeatedCompositeFieldContainer[Message]
    write_concern: str
    timeout_ms: int
    def __init__(self, sequence: _Optional[int] = ..., messages: _Optional[_Iterable[_Union[Message, _Mapping]]] = ..., write_concern: _Optional[str] = ..., timeout_ms: _Optional[int] = ...) -> None: ...

class Message(_message.Message):
    __slots__ = ("id", "payload", "headers")
    class HeadersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ID_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    HEADERS_FIELD_NUMBER: _ClassVar[int]
    id: str
    payload: bytes
    headers: _containers.ScalarMap[str, str]
    def __init__(self, id: _Optional[str] = ..., payload: _Optional[bytes] = ..., headers: _Optional[_Mapping[str, str]] = ...) -> None: ...

class PostStreamResponse(_message.Message):
    __slots__ = ("sequence", "results", "error")
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    sequence: int
    results: _containers.RepeatedCompositeFieldContainer[PostResult]
    error: ErrorDetail
    def __init__(self, sequence: _Optional[int] = ..., results: _Optional[_Iterable[_Union[PostResult, _Mapping]]] = ..., error: _Optional[_Union[ErrorDetail, _Mapping]] = ...) -> None: ...

class PostResult(_message.Message):
    __slots__ = ("posted", "error")
    POSTED_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    posted: PostResponse
    error: ErrorDetail
    def __init__(self, posted: _Optional[_Union[PostResponse, _Mapping]] = ..., error: _Optional[_Union[ErrorDetail, _Mapping]] = ...) -> None: ...

class Record(_message.Message):
    __slots__ = ("offset", "id", "time", "author", "headers", "payload", "committed", "epoch", "extracted", "undecided")
    class HeadersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class ExtractedEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    AUTHOR_FIELD_NUMBER: _ClassVar[int]
    HEADERS_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    EXTRACTED_FIELD_NUMBER: _ClassVar[int]
    UNDECIDED_FIELD_NUMBER: _ClassVar[int]
    offset: int
    id: str
    time: _timestamp_pb2.Timestamp
    author: str
    headers: _containers.ScalarMap[str, str]
    payload: bytes
    committed: bool
    epoch: int
    extracted: _containers.ScalarMap[str, str]
    undecided: bool
    def __init__(self, offset: _Optional[int] = ..., id: _Optional[str] = ..., time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., author: _Optional[str] = ..., headers: _Optional[_Mapping[str, str]] = ..., payload: _Optional[bytes] = ..., committed: bool = ..., epoch: _Optional[int] = ..., extracted: _Optional[_Mapping[str, str]] = ..., undecided: bool = ...) -> None: ...

class Filter(_message.Message):
    __slots__ = ("id", "author", "headers", "since", "until", "include_system", "text", "query", "clock", "streams", "extract", "checks_query_version", "timezone", "include_undecided")
    class HeadersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    ID_FIELD_NUMBER: _ClassVar[int]
    AUTHOR_FIELD_NUMBER: _ClassVar[int]
    HEADERS_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_SYSTEM_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    QUERY_FIELD_NUMBER: _ClassVar[int]
    CLOCK_FIELD_NUMBER: _ClassVar[int]
    STREAMS_FIELD_NUMBER: _ClassVar[int]
    EXTRACT_FIELD_NUMBER: _ClassVar[int]
    CHECKS_QUERY_VERSION_FIELD_NUMBER: _ClassVar[int]
    TIMEZONE_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_UNDECIDED_FIELD_NUMBER: _ClassVar[int]
    id: str
    author: str
    headers: _containers.ScalarMap[str, str]
    since: _timestamp_pb2.Timestamp
    until: _timestamp_pb2.Timestamp
    include_system: bool
    text: _containers.RepeatedScalarFieldContainer[str]
    query: str
    clock: Clock
    streams: _containers.RepeatedScalarFieldContainer[str]
    extract: str
    checks_query_version: bool
    timezone: str
    include_undecided: bool
    def __init__(self, id: _Optional[str] = ..., author: _Optional[str] = ..., headers: _Optional[_Mapping[str, str]] = ..., since: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., until: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., include_system: bool = ..., text: _Optional[_Iterable[str]] = ..., query: _Optional[str] = ..., clock: _Optional[_Union[Clock, str]] = ..., streams: _Optional[_Iterable[str]] = ..., extract: _Optional[str] = ..., checks_query_version: bool = ..., timezone: _Optional[str] = ..., include_undecided: bool = ...) -> None: ...

class Explanation(_message.Message):
    __slots__ = ("query", "clock", "fields", "unknown_fields", "has_undated", "has_words", "event_time_fields", "notes", "uses_event_time", "has_exact_values", "streams", "hints", "query_version", "has_erasures", "undecided")
    QUERY_FIELD_NUMBER: _ClassVar[int]
    CLOCK_FIELD_NUMBER: _ClassVar[int]
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    UNKNOWN_FIELDS_FIELD_NUMBER: _ClassVar[int]
    HAS_UNDATED_FIELD_NUMBER: _ClassVar[int]
    HAS_WORDS_FIELD_NUMBER: _ClassVar[int]
    EVENT_TIME_FIELDS_FIELD_NUMBER: _ClassVar[int]
    NOTES_FIELD_NUMBER: _ClassVar[int]
    USES_EVENT_TIME_FIELD_NUMBER: _ClassVar[int]
    HAS_EXACT_VALUES_FIELD_NUMBER: _ClassVar[int]
    STREAMS_FIELD_NUMBER: _ClassVar[int]
    HINTS_FIELD_NUMBER: _ClassVar[int]
    QUERY_VERSION_FIELD_NUMBER: _ClassVar[int]
    HAS_ERASURES_FIELD_NUMBER: _ClassVar[int]
    UNDECIDED_FIELD_NUMBER: _ClassVar[int]
    query: str
    clock: Clock
    fields: _containers.RepeatedScalarFieldContainer[str]
    unknown_fields: _containers.RepeatedCompositeFieldContainer[UnknownField]
    has_undated: bool
    has_words: bool
    event_time_fields: _containers.RepeatedScalarFieldContainer[str]
    notes: _containers.RepeatedScalarFieldContainer[str]
    uses_event_time: bool
    has_exact_values: bool
    streams: _containers.RepeatedScalarFieldContainer[str]
    hints: _containers.RepeatedCompositeFieldContainer[Hint]
    query_version: int
    has_erasures: bool
    undecided: int
    def __init__(self, query: _Optional[str] = ..., clock: _Optional[_Union[Clock, str]] = ..., fields: _Optional[_Iterable[str]] = ..., unknown_fields: _Optional[_Iterable[_Union[UnknownField, _Mapping]]] = ..., has_undated: bool = ..., has_words: bool = ..., event_time_fields: _Optional[_Iterable[str]] = ..., notes: _Optional[_Iterable[str]] = ..., uses_event_time: bool = ..., has_exact_values: bool = ..., streams: _Optional[_Iterable[str]] = ..., hints: _Optional[_Iterable[_Union[Hint, _Mapping]]] = ..., query_version: _Optional[int] = ..., has_erasures: bool = ..., undecided: _Optional[int] = ...) -> None: ...

class Hint(_message.Message):
    __slots__ = ("code", "text", "values")
    class ValuesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    CODE_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    code: str
    text: str
    values: _containers.ScalarMap[str, str]
    def __init__(self, code: _Optional[str] = ..., text: _Optional[str] = ..., values: _Optional[_Mapping[str, str]] = ...) -> None: ...

class UnknownField(_message.Message):
    __slots__ = ("name", "similar", "searched_records", "is_object")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SIMILAR_FIELD_NUMBER: _ClassVar[int]
    SEARCHED_RECORDS_FIELD_NUMBER: _ClassVar[int]
    IS_OBJECT_FIELD_NUMBER: _ClassVar[int]
    name: str
    similar: _containers.RepeatedScalarFieldContainer[str]
    searched_records: int
    is_object: bool
    def __init__(self, name: _Optional[str] = ..., similar: _Optional[_Iterable[str]] = ..., searched_records: _Optional[int] = ..., is_object: bool = ...) -> None: ...

class ListRequest(_message.Message):
    __slots__ = ("from_offset", "limit", "level", "filter", "min_offset", "before_offset", "newest_first", "scan", "event_order", "offsets", "skip_hints")
    FROM_OFFSET_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    MIN_OFFSET_FIELD_NUMBER: _ClassVar[int]
    BEFORE_OFFSET_FIELD_NUMBER: _ClassVar[int]
    NEWEST_FIRST_FIELD_NUMBER: _ClassVar[int]
    SCAN_FIELD_NUMBER: _ClassVar[int]
    EVENT_ORDER_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_FIELD_NUMBER: _ClassVar[int]
    SKIP_HINTS_FIELD_NUMBER: _ClassVar[int]
    from_offset: int
    limit: int
    level: Level
    filter: Filter
    min_offset: int
    before_offset: int
    newest_first: bool
    scan: bool
    event_order: EventOrder
    offsets: _containers.RepeatedScalarFieldContainer[int]
    skip_hints: bool
    def __init__(self, from_offset: _Optional[int] = ..., limit: _Optional[int] = ..., level: _Optional[_Union[Level, str]] = ..., filter: _Optional[_Union[Filter, _Mapping]] = ..., min_offset: _Optional[int] = ..., before_offset: _Optional[int] = ..., newest_first: bool = ..., scan: bool = ..., event_order: _Optional[_Union[EventOrder, _Mapping]] = ..., offsets: _Optional[_Iterable[int]] = ..., skip_hints: bool = ...) -> None: ...

class EventOrder(_message.Message):
    __slots__ = ("after", "before")
    AFTER_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    after: EventKey
    before: EventKey
    def __init__(self, after: _Optional[_Union[EventKey, _Mapping]] = ..., before: _Optional[_Union[EventKey, _Mapping]] = ...) -> None: ...

class EventKey(_message.Message):
    __slots__ = ("time_ms", "offset")
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    time_ms: int
    offset: int
    def __init__(self, time_ms: _Optional[int] = ..., offset: _Optional[int] = ...) -> None: ...

class ListResponse(_message.Message):
    __slots__ = ("records", "next_offset", "has_more", "stale", "size", "begin", "explanation", "key_times_ms", "key_offsets", "retention")
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    NEXT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    HAS_MORE_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    BEGIN_FIELD_NUMBER: _ClassVar[int]
    EXPLANATION_FIELD_NUMBER: _ClassVar[int]
    KEY_TIMES_MS_FIELD_NUMBER: _ClassVar[int]
    KEY_OFFSETS_FIELD_NUMBER: _ClassVar[int]
    RETENTION_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[Record]
    next_offset: int
    has_more: bool
    stale: bool
    size: int
    begin: int
    explanation: Explanation
    key_times_ms: _containers.RepeatedScalarFieldContainer[int]
    key_offsets: _containers.RepeatedScalarFieldContainer[int]
    retention: str
    def __init__(self, records: _Optional[_Iterable[_Union[Record, _Mapping]]] = ..., next_offset: _Optional[int] = ..., has_more: bool = ..., stale: bool = ..., size: _Optional[int] = ..., begin: _Optional[int] = ..., explanation: _Optional[_Union[Explanation, _Mapping]] = ..., key_times_ms: _Optional[_Iterable[int]] = ..., key_offsets: _Optional[_Iterable[int]] = ..., retention: _Optional[str] = ...) -> None: ...

class CountRequest(_message.Message):
    __slots__ = ("filter", "by", "every_ms", "level", "from_offset", "before_offset", "min_offset", "scan", "distinct", "sum", "skip_costly", "every_months", "timezone", "skip_hints", "seen")
    FILTER_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    EVERY_MS_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    FROM_OFFSET_FIELD_NUMBER: _ClassVar[int]
    BEFORE_OFFSET_FIELD_NUMBER: _ClassVar[int]
    MIN_OFFSET_FIELD_NUMBER: _ClassVar[int]
    SCAN_FIELD_NUMBER: _ClassVar[int]
    DISTINCT_FIELD_NUMBER: _ClassVar[int]
    SUM_FIELD_NUMBER: _ClassVar[int]
    SKIP_COSTLY_FIELD_NUMBER: _ClassVar[int]
    EVERY_MONTHS_FIELD_NUMBER: _ClassVar[int]
    TIMEZONE_FIELD_NUMBER: _ClassVar[int]
    SKIP_HINTS_FIELD_NUMBER: _ClassVar[int]
    SEEN_FIELD_NUMBER: _ClassVar[int]
    filter: Filter
    by: _containers.RepeatedScalarFieldContainer[str]
    every_ms: int
    level: Level
    from_offset: int
    before_offset: int
    min_offset: int
    scan: bool
    distinct: str
    sum: str
    skip_costly: SkipCostly
    every_months: int
    timezone: str
    skip_hints: bool
    seen: bool
    def __init__(self, filter: _Optional[_Union[Filter, _Mapping]] = ..., by: _Optional[_Iterable[str]] = ..., every_ms: _Optional[int] = ..., level: _Optional[_Union[Level, str]] = ..., from_offset: _Optional[int] = ..., before_offset: _Optional[int] = ..., min_offset: _Optional[int] = ..., scan: bool = ..., distinct: _Optional[str] = ..., sum: _Optional[str] = ..., skip_costly: _Optional[_Union[SkipCostly, _Mapping]] = ..., every_months: _Optional[int] = ..., timezone: _Optional[str] = ..., skip_hints: bool = ..., seen: bool = ...) -> None: ...

class SkipCostly(_message.Message):
    __slots__ = ("authors", "only_author")
    AUTHORS_FIELD_NUMBER: _ClassVar[int]
    ONLY_AUTHOR_FIELD_NUMBER: _ClassVar[int]
    authors: _containers.RepeatedScalarFieldContainer[str]
    only_author: str
    def __init__(self, authors: _Optional[_Iterable[str]] = ..., only_author: _Optional[str] = ...) -> None: ...

class CountResponse(_message.Message):
    __slots__ = ("rows", "total", "next_offset", "has_more", "stale", "size", "begin", "explanation", "author_cpu_seconds", "skipped_authors", "skip_costly", "calendar")
    class AuthorCpuSecondsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: float
        def __init__(self, key: _Optional[str] = ..., value: _Optional[float] = ...) -> None: ...
    ROWS_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    NEXT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    HAS_MORE_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    BEGIN_FIELD_NUMBER: _ClassVar[int]
    EXPLANATION_FIELD_NUMBER: _ClassVar[int]
    AUTHOR_CPU_SECONDS_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_AUTHORS_FIELD_NUMBER: _ClassVar[int]
    SKIP_COSTLY_FIELD_NUMBER: _ClassVar[int]
    CALENDAR_FIELD_NUMBER: _ClassVar[int]
    rows: _containers.RepeatedCompositeFieldContainer[CountRow]
    total: int
    next_offset: int
    has_more: bool
    stale: bool
    size: int
    begin: int
    explanation: Explanation
    author_cpu_seconds: _containers.ScalarMap[str, float]
    skipped_authors: _containers.RepeatedScalarFieldContainer[str]
    skip_costly: bool
    calendar: bool
    def __init__(self, rows: _Optional[_Iterable[_Union[CountRow, _Mapping]]] = ..., total: _Optional[int] = ..., next_offset: _Optional[int] = ..., has_more: bool = ..., stale: bool = ..., size: _Optional[int] = ..., begin: _Optional[int] = ..., explanation: _Optional[_Union[Explanation, _Mapping]] = ..., author_cpu_seconds: _Optional[_Mapping[str, float]] = ..., skipped_authors: _Optional[_Iterable[str]] = ..., skip_costly: bool = ..., calendar: bool = ...) -> None: ...

class CountRow(_message.Message):
    __slots__ = ("time_ms", "value", "second_value", "third_value", "count", "distinct_values", "sum", "not_numbers", "author", "first_seen_ms", "last_seen_ms")
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    SECOND_VALUE_FIELD_NUMBER: _ClassVar[int]
    THIRD_VALUE_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    DISTINCT_VALUES_FIELD_NUMBER: _ClassVar[int]
    SUM_FIELD_NUMBER: _ClassVar[int]
    NOT_NUMBERS_FIELD_NUMBER: _ClassVar[int]
    AUTHOR_FIELD_NUMBER: _ClassVar[int]
    FIRST_SEEN_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_SEEN_MS_FIELD_NUMBER: _ClassVar[int]
    time_ms: int
    value: str
    second_value: str
    third_value: str
    count: int
    distinct_values: _containers.RepeatedScalarFieldContainer[str]
    sum: str
    not_numbers: int
    author: str
    first_seen_ms: int
    last_seen_ms: int
    def __init__(self, time_ms: _Optional[int] = ..., value: _Optional[str] = ..., second_value: _Optional[str] = ..., third_value: _Optional[str] = ..., count: _Optional[int] = ..., distinct_values: _Optional[_Iterable[str]] = ..., sum: _Optional[str] = ..., not_numbers: _Optional[int] = ..., author: _Optional[str] = ..., first_seen_ms: _Optional[int] = ..., last_seen_ms: _Optional[int] = ...) -> None: ...

class FieldsRequest(_message.Message):
    __slots__ = ("filter", "limit", "level", "from_offset", "before_offset", "min_offset")
    FILTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    FROM_OFFSET_FIELD_NUMBER: _ClassVar[int]
    BEFORE_OFFSET_FIELD_NUMBER: _ClassVar[int]
    MIN_OFFSET_FIELD_NUMBER: _ClassVar[int]
    filter: Filter
    limit: int
    level: Level
    from_offset: int
    before_offset: int
    min_offset: int
    def __init__(self, filter: _Optional[_Union[Filter, _Mapping]] = ..., limit: _Optional[int] = ..., level: _Optional[_Union[Level, str]] = ..., from_offset: _Optional[int] = ..., before_offset: _Optional[int] = ..., min_offset: _Optional[int] = ...) -> None: ...

class FieldsResponse(_message.Message):
    __slots__ = ("fields", "total", "next_offset", "has_more", "stale", "size", "begin", "explanation")
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    NEXT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    HAS_MORE_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    BEGIN_FIELD_NUMBER: _ClassVar[int]
    EXPLANATION_FIELD_NUMBER: _ClassVar[int]
    fields: _containers.RepeatedCompositeFieldContainer[Field]
    total: int
    next_offset: int
    has_more: bool
    stale: bool
    size: int
    begin: int
    explanation: Explanation
    def __init__(self, fields: _Optional[_Iterable[_Union[Field, _Mapping]]] = ..., total: _Optional[int] = ..., next_offset: _Optional[int] = ..., has_more: bool = ..., stale: bool = ..., size: _Optional[int] = ..., begin: _Optional[int] = ..., explanation: _Optional[_Union[Explanation, _Mapping]] = ...) -> None: ...

class Field(_message.Message):
    __slots__ = ("name", "count", "example")
    NAME_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    EXAMPLE_FIELD_NUMBER: _ClassVar[int]
    name: str
    count: int
    example: str
    def __init__(self, name: _Optional[str] = ..., count: _Optional[int] = ..., example: _Optional[str] = ...) -> None: ...

class TailRequest(_message.Message):
    __slots__ = ("from_offset", "level", "filter")
    FROM_OFFSET_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    FILTER_FIELD_NUMBER: _ClassVar[int]
    from_offset: int
    level: Level
    filter: Filter
    def __init__(self, from_offset: _Optional[int] = ..., level: _Optional[_Union[Level, str]] = ..., filter: _Optional[_Union[Filter, _Mapping]] = ...) -> None: ...

class TailResponse(_message.Message):
    __slots__ = ("records", "next_offset", "stale", "begin", "explanation")
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    NEXT_OFFSET_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    BEGIN_FIELD_NUMBER: _ClassVar[int]
    EXPLANATION_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[Record]
    next_offset: int
    stale: bool
    begin: int
    explanation: Explanation
    def __init__(self, records: _Optional[_Iterable[_Union[Record, _Mapping]]] = ..., next_offset: _Optional[int] = ..., stale: bool = ..., begin: _Optional[int] = ..., explanation: _Optional[_Union[Explanation, _Mapping]] = ...) -> None: ...

class OutcomeRequest(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: str
    def __init__(self, id: _Optional[str] = ...) -> None: ...

class OutcomeResponse(_message.Message):
    __slots__ = ("offset", "time", "committed", "epoch", "nodes")
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    COMMITTED_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    offset: int
    time: _timestamp_pb2.Timestamp
    committed: bool
    epoch: int
    nodes: int
    def __init__(self, offset: _Optional[int] = ..., time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ..., committed: bool = ..., epoch: _Optional[int] = ..., nodes: _Optional[int] = ...) -> None: ...

class ReceiptRequest(_message.Message):
    __slots__ = ("id", "offset", "cosigners", "timeout_ms", "bare", "all_voters", "later_offsets")
    ID_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    COSIGNERS_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    BARE_FIELD_NUMBER: _ClassVar[int]
    ALL_VOTERS_FIELD_NUMBER: _ClassVar[int]
    LATER_OFFSETS_FIELD_NUMBER: _ClassVar[int]
    id: str
    offset: int
    cosigners: int
    timeout_ms: int
    bare: bool
    all_voters: bool
    later_offsets: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, id: _Optional[str] = ..., offset: _Optional[int] = ..., cosigners: _Optional[int] = ..., timeout_ms: _Optional[int] = ..., bare: bool = ..., all_voters: bool = ..., later_offsets: _Optional[_Iterable[int]] = ...) -> None: ...

class ReceiptResponse(_message.Message):
    __slots__ = ("receipt", "record", "later")
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    LATER_FIELD_NUMBER: _ClassVar[int]
    receipt: str
    record: Record
    later: _containers.RepeatedCompositeFieldContainer[ReceiptResponse]
    def __init__(self, receipt: _Optional[str] = ..., record: _Optional[_Union[Record, _Mapping]] = ..., later: _Optional[_Iterable[_Union[ReceiptResponse, _Mapping]]] = ...) -> None: ...

class CheckpointRequest(_message.Message):
    __slots__ = ("old_size", "cosigners", "timeout_ms", "all_voters")
    OLD_SIZE_FIELD_NUMBER: _ClassVar[int]
    COSIGNERS_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    ALL_VOTERS_FIELD_NUMBER: _ClassVar[int]
    old_size: int
    cosigners: int
    timeout_ms: int
    all_voters: bool
    def __init__(self, old_size: _Optional[int] = ..., cosigners: _Optional[int] = ..., timeout_ms: _Optional[int] = ..., all_voters: bool = ...) -> None: ...

class CheckpointResponse(_message.Message):
    __slots__ = ("checkpoint", "consistency_proof")
    CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    CONSISTENCY_PROOF_FIELD_NUMBER: _ClassVar[int]
    checkpoint: str
    consistency_proof: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, checkpoint: _Optional[str] = ..., consistency_proof: _Optional[_Iterable[bytes]] = ...) -> None: ...

class PolicyRequest(_message.Message):
    __slots__ = ("cosigners",)
    COSIGNERS_FIELD_NUMBER: _ClassVar[int]
    cosigners: int
    def __init__(self, cosigners: _Optional[int] = ...) -> None: ...

class PolicyResponse(_message.Message):
    __slots__ = ("policy",)
    POLICY_FIELD_NUMBER: _ClassVar[int]
    policy: str
    def __init__(self, policy: _Optional[str] = ...) -> None: ...

class Consumer(_message.Message):
    __slots__ = ("name", "position", "owner", "note", "version", "lag", "lag_ms", "warn_after_ms", "action", "origin", "commit_size", "released", "release_age_ms", "fault", "plain", "given_up", "begin", "expired", "limited", "erasures_finished", "archiver")
    NAME_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    NOTE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    LAG_FIELD_NUMBER: _ClassVar[int]
    LAG_MS_FIELD_NUMBER: _ClassVar[int]
    WARN_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    ACTION_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    COMMIT_SIZE_FIELD_NUMBER: _ClassVar[int]
    RELEASED_FIELD_NUMBER: _ClassVar[int]
    RELEASE_AGE_MS_FIELD_NUMBER: _ClassVar[int]
    FAULT_FIELD_NUMBER: _ClassVar[int]
    PLAIN_FIELD_NUMBER: _ClassVar[int]
    GIVEN_UP_FIELD_NUMBER: _ClassVar[int]
    BEGIN_FIELD_NUMBER: _ClassVar[int]
    EXPIRED_FIELD_NUMBER: _ClassVar[int]
    LIMITED_FIELD_NUMBER: _ClassVar[int]
    ERASURES_FINISHED_FIELD_NUMBER: _ClassVar[int]
    ARCHIVER_FIELD_NUMBER: _ClassVar[int]
    name: str
    position: int
    owner: str
    note: str
    version: str
    lag: int
    lag_ms: int
    warn_after_ms: int
    action: str
    origin: str
    commit_size: int
    released: int
    release_age_ms: int
    fault: str
    plain: bool
    given_up: int
    begin: int
    expired: int
    limited: bool
    erasures_finished: int
    archiver: bool
    def __init__(self, name: _Optional[str] = ..., position: _Optional[int] = ..., owner: _Optional[str] = ..., note: _Optional[str] = ..., version: _Optional[str] = ..., lag: _Optional[int] = ..., lag_ms: _Optional[int] = ..., warn_after_ms: _Optional[int] = ..., action: _Optional[str] = ..., origin: _Optional[str] = ..., commit_size: _Optional[int] = ..., released: _Optional[int] = ..., release_age_ms: _Optional[int] = ..., fault: _Optional[str] = ..., plain: bool = ..., given_up: _Optional[int] = ..., begin: _Optional[int] = ..., expired: _Optional[int] = ..., limited: bool = ..., erasures_finished: _Optional[int] = ..., archiver: bool = ...) -> None: ...

class Place(_message.Message):
    __slots__ = ("start", "end", "offset", "time")
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    start: bool
    end: bool
    offset: int
    time: _timestamp_pb2.Timestamp
    def __init__(self, start: bool = ..., end: bool = ..., offset: _Optional[int] = ..., time: _Optional[_Union[_timestamp_pb2.Timestamp, _Mapping]] = ...) -> None: ...

class ListConsumersRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class ListConsumersResponse(_message.Message):
    __slots__ = ("consumers", "streams")
    CONSUMERS_FIELD_NUMBER: _ClassVar[int]
    STREAMS_FIELD_NUMBER: _ClassVar[int]
    consumers: _containers.RepeatedCompositeFieldContainer[Consumer]
    streams: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, consumers: _Optional[_Iterable[_Union[Consumer, _Mapping]]] = ..., streams: _Optional[_Iterable[str]] = ...) -> None: ...

class AddConsumerRequest(_message.Message):
    __slots__ = ("name", "place", "owner", "warn_after_ms", "plain", "archiver")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    WARN_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    PLAIN_FIELD_NUMBER: _ClassVar[int]
    ARCHIVER_FIELD_NUMBER: _ClassVar[int]
    name: str
    place: Place
    owner: str
    warn_after_ms: int
    plain: bool
    archiver: bool
    def __init__(self, name: _Optional[str] = ..., place: _Optional[_Union[Place, _Mapping]] = ..., owner: _Optional[str] = ..., warn_after_ms: _Optional[int] = ..., plain: bool = ..., archiver: bool = ...) -> None: ...

class AddConsumerResponse(_message.Message):
    __slots__ = ("consumer",)
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    consumer: Consumer
    def __init__(self, consumer: _Optional[_Union[Consumer, _Mapping]] = ...) -> None: ...

class ResetConsumerRequest(_message.Message):
    __slots__ = ("name", "place", "owner", "warn_after_ms", "plain", "give_up_below", "archiver")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    WARN_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    PLAIN_FIELD_NUMBER: _ClassVar[int]
    GIVE_UP_BELOW_FIELD_NUMBER: _ClassVar[int]
    ARCHIVER_FIELD_NUMBER: _ClassVar[int]
    name: str
    place: Place
    owner: str
    warn_after_ms: int
    plain: bool
    give_up_below: int
    archiver: bool
    def __init__(self, name: _Optional[str] = ..., place: _Optional[_Union[Place, _Mapping]] = ..., owner: _Optional[str] = ..., warn_after_ms: _Optional[int] = ..., plain: bool = ..., give_up_below: _Optional[int] = ..., archiver: bool = ...) -> None: ...

class ResetConsumerResponse(_message.Message):
    __slots__ = ("consumer",)
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    consumer: Consumer
    def __init__(self, consumer: _Optional[_Union[Consumer, _Mapping]] = ...) -> None: ...

class RemoveConsumerRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class RemoveConsumerResponse(_message.Message):
    __slots__ = ("consumer",)
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    consumer: Consumer
    def __init__(self, consumer: _Optional[_Union[Consumer, _Mapping]] = ...) -> None: ...

class CommitConsumerRequest(_message.Message):
    __slots__ = ("name", "position", "version", "note", "archive")
    NAME_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    NOTE_FIELD_NUMBER: _ClassVar[int]
    ARCHIVE_FIELD_NUMBER: _ClassVar[int]
    name: str
    position: int
    version: str
    note: str
    archive: ArchiveReport
    def __init__(self, name: _Optional[str] = ..., position: _Optional[int] = ..., version: _Optional[str] = ..., note: _Optional[str] = ..., archive: _Optional[_Union[ArchiveReport, _Mapping]] = ...) -> None: ...

class ArchiveReport(_message.Message):
    __slots__ = ("released", "fault", "erasures_finished")
    RELEASED_FIELD_NUMBER: _ClassVar[int]
    FAULT_FIELD_NUMBER: _ClassVar[int]
    ERASURES_FINISHED_FIELD_NUMBER: _ClassVar[int]
    released: int
    fault: str
    erasures_finished: int
    def __init__(self, released: _Optional[int] = ..., fault: _Optional[str] = ..., erasures_finished: _Optional[int] = ...) -> None: ...

class CommitConsumerResponse(_message.Message):
    __slots__ = ("consumer",)
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    consumer: Consumer
    def __init__(self, consumer: _Optional[_Union[Consumer, _Mapping]] = ...) -> None: ...

class StatusRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class StatusResponse(_message.Message):
    __slots__ = ("cluster", "node", "version", "role", "detail", "size", "commit_size", "master", "nodes", "origin", "begin", "progress")
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    COMMIT_SIZE_FIELD_NUMBER: _ClassVar[int]
    MASTER_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    BEGIN_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    node: str
    version: str
    role: Role
    detail: str
    size: int
    commit_size: int
    master: str
    nodes: _containers.RepeatedCompositeFieldContainer[Node]
    origin: str
    begin: int
    progress: _containers.RepeatedCompositeFieldContainer[Progress]
    def __init__(self, cluster: _Optional[str] = ..., node: _Optional[str] = ..., version: _Optional[str] = ..., role: _Optional[_Union[Role, str]] = ..., detail: _Optional[str] = ..., size: _Optional[int] = ..., commit_size: _Optional[int] = ..., master: _Optional[str] = ..., nodes: _Optional[_Iterable[_Union[Node, _Mapping]]] = ..., origin: _Optional[str] = ..., begin: _Optional[int] = ..., progress: _Optional[_Iterable[_Union[Progress, _Mapping]]] = ...) -> None: ...

class Progress(_message.Message):
    __slots__ = ("work", "done", "total", "unit", "remaining_ms")
    WORK_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    UNIT_FIELD_NUMBER: _ClassVar[int]
    REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    work: str
    done: int
    total: int
    unit: str
    remaining_ms: int
    def __init__(self, work: _Optional[str] = ..., done: _Optional[int] = ..., total: _Optional[int] = ..., unit: _Optional[str] = ..., remaining_ms: _Optional[int] = ...) -> None: ...

class Node(_message.Message):
    __slots__ = ("name", "address", "role", "voter")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    VOTER_FIELD_NUMBER: _ClassVar[int]
    name: str
    address: str
    role: Role
    voter: bool
    def __init__(self, name: _Optional[str] = ..., address: _Optional[str] = ..., role: _Optional[_Union[Role, str]] = ..., voter: bool = ...) -> None: ...

class ErrorDetail(_message.Message):
    __slots__ = ("code", "name", "applied", "message", "offset", "master_address", "retry_after_ms", "nodes", "master", "variant")
    CODE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    MASTER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    RETRY_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    MASTER_FIELD_NUMBER: _ClassVar[int]
    VARIANT_FIELD_NUMBER: _ClassVar[int]
    code: int
    name: str
    applied: Applied
    message: str
    offset: int
    master_address: str
    retry_after_ms: int
    nodes: int
    master: str
    variant: str
    def __init__(self, code: _Optional[int] = ..., name: _Optional[str] = ..., applied: _Optional[_Union[Applied, str]] = ..., message: _Optional[str] = ..., offset: _Optional[int] = ..., master_address: _Optional[str] = ..., retry_after_ms: _Optional[int] = ..., nodes: _Optional[int] = ..., master: _Optional[str] = ..., variant: _Optional[str] = ...) -> None: ...
