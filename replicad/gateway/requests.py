"""Turn the headers and the query of an HTTP request into a request of replicad.v1.Log. Raises BadRequest.

An unknown or repeated option is an error: a misspelt filter or condition must not be ignored. Error messages quote
only the first 32 characters of what the client has sent.

The sender of a *webhook* lets its user choose only the URL. So the query selects values from the request:

    /v1/messages?id=header:X-GitHub-Delivery&header=event:X-GitHub-Event

The values that ``id=`` selects are the *event's key*. The record's id is derived from it, so a retry is stored once.
``header=KEY:NAME`` copies the *HTTP header* NAME into a *record header*, a pair of key and value that is stored with
the payload. A *batch* has many events in its body, and selects from each with JSON pointers: ``id=/uuid``.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import NamedTuple
from urllib.parse import unquote

from aiohttp import web

from replicad.client import counting
from replicad.client.cursors import Range
from replicad.client.ids import PROCESS_IDS
from replicad.client.settings import checked_concern
from replicad.config.units import parse_filter_time
from replicad.errors import BadRequest, Forbidden, Unauthorized
from replicad.gateway.buckets import MAX_BUCKETS, MIN_BUCKETS
from replicad.gateway.logins import REFUSAL
from replicad.gateway.sources.batch import Selection, parse_batch
from replicad.gateway.sources.entry import OWN_HEADERS, key_of, short_text, without_tokens
from replicad.gateway.sources.json_stream import Pointer, parse_pointer
from replicad.gateway.sources.routing import UNASSIGNED, Routing
from replicad.gateway.sources.stream import Parser
from replicad.log.limits import MAX_INT64
from replicad.log.record import MAX_HEADER_KEY_BYTES, id_fault
from replicad.log.streams import MAX_STREAM_CHARS, SYSTEM_STREAM, id_in_stream, stream_fault
from replicad.log.voters import MAX_VOTERS
from replicad.v1 import log_pb2 as pb
from replicad.wire.consumers import Request, checked_name, place_of
from replicad.wire.filters import Filter
from replicad.wire.public import LEVEL_NUMBERS, PAGE_RECORDS

MAX_TIMEOUT_MS = 60_000  # a waiting post holds a connection and its body
MAX_SELECTED = 16  # values of an entry for its key, and as many for its headers: each takes a look-up
MAX_COLUMNS = 64  # of CSV: each takes time for each record
FILE_NAME_BYTES = 2048  # with a position, it must fit into an entry's key
#: The options of each change of a consumer.
CONSUMER_ACTIONS = {
    "add": ("from", "owner", "warn_after_ms", "plain"),
    "reset": ("to", "owner", "warn_after_ms", "plain", "give_up_below"),
    "remove": (),
    "commit": ("position", "version", "note"),
}

_OURS = re.compile("replicad-", re.IGNORECASE)
_HEADER_NAME = re.compile("[-!#$%&'*+.^_`|~0-9A-Za-z]+")  # RFC 9110, section 5.1
_SECRET_HEADERS = ("authorization", "proxy-authorization", "cookie")
_TOKEN = re.compile("[!-~]{1,4096}")
_FILTERS = ("q", "stream", "id", "author", "text", "since", "until", "clock", "include_system")
_POST_HEADERS = ("replicad-write-concern", "replicad-timeout-ms", "replicad-expected-size")


class _Selectors(NamedTuple):
    """Where a webhook or a batch has the values that identify its events, and those that become their headers."""

    ids: list[str]  # the values of id=
    headers: dict[str, str]  # the values of header=KEY:VALUE, by key
    options: dict[str, str]  # the rest of the query


class ListOptions(NamedTuple):
    """The request for a page of records, and the form of the answer."""

    request: pb.ListRequest
    is_csv: bool
    columns: list[str]  # the fields of the CSV; empty for whole records
    with_fields: bool  # in JSON, each record also has its fields


class CountOptions(NamedTuple):
    """The request for a count, and what the gateway makes of the responses."""

    request: pb.CountRequest
    top: int | None  # only this many of the most frequent values
    buckets: int | None  # the gateway chooses the width of at most this many buckets of time
    rarest: int | None = None  # only this many of the least frequent values


def token_of(request: web.BaseRequest) -> str:
    """Return the bearer token, or the password of basic authentication. Raises Unauthorized or Forbidden."""
    scheme, _, token = request.headers.get("Authorization", "").partition(" ")
    scheme = scheme.lower()
    token = token.strip(" ")
    if scheme == "basic":
        # A browser adds a cached password to the posts of any page (CSRF). It also adds Origin, unlike other programs.
        if request.method == "POST" and "Origin" in request.headers:
            raise Forbidden("a browser must not post with basic authentication; send `Authorization: Bearer TOKEN`")
        try:
            credentials = base64.b64decode(token, validate=True).decode("latin-1")
            _user, _, token = credentials.partition(":")
        except ValueError:
            token = ""
    if scheme not in ("basic", "bearer") or not _TOKEN.fullmatch(token):
        raise Unauthorized(REFUSAL)
    return token


def is_webhook(request: web.BaseRequest) -> bool:
    """Return whether the query of a single post has more than its stream."""
    return any(name != "stream" for name in request.query)


def stream_to_post(request: web.BaseRequest) -> str:
    """Return the option ``stream`` of a post or a source; "" if it is missing."""
    streams = request.query.getall("stream", None)
    if not streams:
        return ""
    if len(streams) > 1:
        raise BadRequest("stream is repeated; a record is in one stream")
    if fault := stream_fault(streams[0]):
        raise BadRequest(f"stream: {fault}")
    return streams[0]


def id_to_read(request: web.BaseRequest, record_id: str) -> str:
    """Return the id with the option ``stream`` before it. The caller checks that no option is repeated."""
    stream = SYSTEM_STREAM if request.query.get("stream") == SYSTEM_STREAM else stream_to_post(request)
    return id_in_stream(record_id, stream=stream)


def message_id(request: web.BaseRequest, *, stream: str) -> str:
    """Return the Idempotency-Key, or a new id, in this stream.

    With ``id=``, the caller replaces this id with one derived from the event's key. A webhook's sender may set an
    Idempotency-Key for its own purposes; that must neither become the id nor fail the post.
    """
    keys = None if "id" in request.query else request.headers.getall("Idempotency-Key", None)
    if not keys:
        return id_in_stream(PROCESS_IDS.one(), stream=stream)
    if len(keys) > 1:
        raise BadRequest("Idempotency-Key: it is repeated; send one")
    key = keys[0].strip(" \t")
    if key:  # with a stream before it, an empty key would be valid, and the same for all messages
        key = id_in_stream(key, stream=stream)
    if fault := id_fault(key):
        raise BadRequest(f"Idempotency-Key: {fault}")
    return key


def fill_post(request: web.BaseRequest, post: pb.PostRequest) -> str | None:
    """Set the headers and the options of a post, from the HTTP headers Replicad-* and from the query of a webhook.

    Returns:
        The key from which the id of a webhook's event is derived (sources/entry.py); None unless ``id=`` gives it one.
    """
    our_headers = [(name.lower(), value.strip(" \t")) for name, value in request.headers.items() if _OURS.match(name)]
    if our_headers:
        _fill_from_headers(post, our_headers)
    if not is_webhook(request):
        return None
    selectors = _selectors(request)
    for key, http_name in selectors.headers.items():
        if value := _header_value(request, http_name):
            post.headers[key] = value
    return _webhook_key(request, selectors.ids)


def _fill_from_headers(post: pb.PostRequest, http_headers: Iterable[tuple[str, str]]) -> None:
    """Apply the HTTP headers Replicad-*, whose names must be in lower case."""
    options, header_lists = _options(http_headers, _POST_HEADERS, repeatable="replicad-headers")
    items = [item.strip(" \t") for item in ",".join(header_lists).split(",")]
    for encoded_key, encoded_value in _pairs(item for item in items if item).items():
        key = percent_decoded(encoded_key)
        if key in post.headers:  # one key in two spellings, such as a and %61
            raise BadRequest(f"header {key[:32]!r} is repeated; give each key once")
        post.headers[key] = percent_decoded(encoded_value)
    post.write_concern = checked_concern(options.get("replicad-write-concern"))
    # 0 means the gateway's default timeout.
    post.timeout_ms = _number(options, "replicad-timeout-ms", least=1, most=MAX_TIMEOUT_MS) or 0
    if (expected_size := _number(options, "replicad-expected-size")) is not None:
        post.expected_size = expected_size


def _webhook_key(request: web.BaseRequest, id_selectors: Sequence[str]) -> str | None:
    """Return the key that the values of ``id=`` select; None if there are none, or a selected header is missing."""
    for selector in id_selectors:
        if selector != "body" and not selector.startswith("header:"):
            raise BadRequest(f"id is {selector[:32]!r}; write id=header:NAME or id=body")
    values = []
    for selector in id_selectors:
        if selector == "body":
            values.append("body")  # the word is enough: each derived id ends with a hash of the payload
        else:
            values.append(_header_value(request, selector.removeprefix("header:")))
    return key_of(values)


def _header_value(request: web.BaseRequest, name: str) -> str:
    """Return the value of an HTTP header in a form that can be stored in the log; "" if it is missing."""
    if not _HEADER_NAME.fullmatch(name):
        raise BadRequest(f"{name[:32]!r} is not the name of an HTTP header; write one like X-GitHub-Event")
    if name.lower() in _SECRET_HEADERS:
        raise BadRequest(f"the header {name} is secret, and the log cannot forget it; name another header")
    text = ", ".join(request.headers.getall(name, ())).strip(" \t")
    # Tokens are removed first: one that the cut has shortened would not be recognized.
    return short_text(without_tokens(text.encode(errors="replace")).decode())


def batch_parser(request: web.BaseRequest) -> Parser:
    """Return the parser for the body of a batch or a file."""
    selectors = _selectors(request, "each", "file", "stream_from", "stream_prefix")
    options = selectors.options
    selection = Selection(
        key=[_pointer("id", text) for text in selectors.ids],
        headers={key: _pointer("header", text) for key, text in selectors.headers.items()},
        stream=_pointer("stream_from", options["stream_from"]) if "stream_from" in options else (),
    )
    array_pointer = _pointer("each", options["each"]) if options.get("each") else ()
    if "file" in options and not 0 < len(options["file"].encode()) <= FILE_NAME_BYTES:
        raise BadRequest(f"file is empty or has more than {FILE_NAME_BYTES} bytes; give a name that no other file has")
    if "\ufffd" in options.get("file", ""):  # it replaces invalid bytes, so two names could be taken for one
        raise BadRequest("file is not UTF-8; rename the file")
    return partial(parse_batch, selection=selection, array_pointer=array_pointer, file=options.get("file", ""))


def batch_routing(request: web.BaseRequest) -> Routing:
    """Return the streams that the query of a batch or a file asks for."""
    query = request.query
    if "stream_from" not in query and "stream_prefix" not in query:
        return Routing(stream_to_post(request))
    # Without a prefix, an entry could select any stream of the cluster.
    if "stream" in query or not query.get("stream_from") or "stream_prefix" not in query:
        raise BadRequest("give either stream, or both of stream_from and stream_prefix")
    prefix = query["stream_prefix"]
    if prefix == "." or not prefix.endswith(".") or stream_fault(prefix + UNASSIGNED):
        raise BadRequest(
            f"stream_prefix is {prefix[:32]!r}; give the name of a stream and a dot, such as 'tenant.', with at most"
            f" {MAX_STREAM_CHARS - len(UNASSIGNED)} characters"
        )
    return Routing(default=prefix + UNASSIGNED, prefix=prefix)


def _selectors(request: web.BaseRequest, *known: str) -> _Selectors:
    """Return the query of a webhook or a batch, which may have ``known`` options besides id, header and stream."""
    ids = request.query.getall("id", [])
    options, texts = _options(_query_without(request, "id"), (*known, "stream", "id"), repeatable="header")
    headers = _pairs(texts, separator=":")
    if max(len(ids), len(headers)) > MAX_SELECTED:
        raise BadRequest(f"the query has more than {MAX_SELECTED} of id or of header; give fewer")
    for key in headers:
        # The gateway sets OWN_HEADERS, such as part=2/3, and would overwrite a selected value. They prove nothing: any
        # writer can set them in a single post.
        if key in OWN_HEADERS or len(key.encode()) > MAX_HEADER_KEY_BYTES:
            raise BadRequest(f"header {key[:32]!r} is reserved or too long; choose another key")
    return _Selectors(ids, headers, options)


def _pointer(option: str, text: str) -> Pointer:
    try:
        return parse_pointer(text)
    except ValueError as exc:
        raise BadRequest(f"{option}: {exc}") from exc


def list_options(request: web.BaseRequest) -> ListOptions:
    """Return which page of records to send, and how."""
    which = ("from", "before", "newest_first", "scan", "limit", "level", "min_offset")
    how = ("format", "fields", "with_fields")
    options, record_filter = _options_and_filter(request, *which, *how, repeatable=("field",))
    level = LEVEL_NUMBERS.get(options.get("level", "committed"))
    if level is None:
        raise BadRequest(f"level {options['level'][:32]!r} is unknown; use {', '.join(LEVEL_NUMBERS)}")
    page_format = options.get("format", "json")
    if page_format not in ("json", "csv"):
        raise BadRequest(f"format {page_format[:32]!r} is unknown; use json or csv")
    if page_format == "csv" and wants_fields(request):
        raise BadRequest("with_fields is for JSON; for the columns of CSV, give fields")
    query = pb.ListRequest(
        from_offset=_number(options, "from"),
        before_offset=_number(options, "before"),
        newest_first=_flag(options, "newest_first"),
        scan=_flag(options, "scan"),  # read all records instead of using the search index
        limit=_number(options, "limit", least=1, most=PAGE_RECORDS),
        level=level,
        min_offset=_number(options, "min_offset"),
        filter=record_filter.encode(),
    )
    columns = _columns(options, request.query.getall("field", []))
    return ListOptions(query, page_format == "csv", columns, wants_fields(request))


def wants_fields(request: web.BaseRequest) -> bool:
    """Return whether the records of a page or a stream must have their fields."""
    return _flag(request.query, "with_fields")


def _columns(options: Mapping[str, str], exact_names: list[str]) -> list[str]:
    """Return the names in the option ``fields``, and then those of ``field``, which can have commas. Each only once."""
    listed = options["fields"].split(",") if "fields" in options else []
    names = [name.strip() for name in listed] + exact_names
    if names and options.get("format") != "csv":
        raise BadRequest("fields chooses the columns of CSV; add format=csv, or omit it")
    if not all(names) or len(names) > MAX_COLUMNS:
        raise BadRequest(f"fields is {','.join(names)[:32]!r}; give 1 to {MAX_COLUMNS} names, as in verb,user.name")
    return list(dict.fromkeys(names))


def tail_range(request: web.BaseRequest) -> Range:
    """Return the records of a stream. Last-Event-ID takes precedence over ``from``."""
    options, record_filter = _options_and_filter(request, "from", "with_fields")
    start = _number(options, "from")
    last_received = _number(request.headers, "Last-Event-ID")  # a client sends it when it reconnects
    if last_received is not None:
        start = last_received + 1
    # Without a start, the stream begins at the oldest record that retention has kept.
    return Range(start or 0, filter=record_filter, follow=True, from_begin=start is None)


def count_options(request: web.BaseRequest) -> CountOptions:
    """Return what to count."""
    known = ("every", "buckets", "top", "rarest", "from", "before", "scan", "level", "min_offset")
    options, record_filter = _options_and_filter(request, *known, repeatable=("by",))
    if "buckets" in options and any(name in request.query for name in ("every", "by", "top", "rarest")):
        raise BadRequest(
            "buckets cannot be combined with every, by, top or rarest; give every instead, such as every=1h"
        )
    count_request = counting.count_request(
        record_filter,
        by=request.query.getall("by", None),
        every=options.get("every"),
        level=options.get("level", "committed"),
        scan=_flag(options, "scan"),
        from_offset=_number(options, "from"),
        before_offset=_number(options, "before"),
        min_offset=_number(options, "min_offset"),
    )
    return CountOptions(
        count_request,
        top=_number(options, "top", least=1, most=counting.MAX_ROWS),
        buckets=_number(options, "buckets", least=MIN_BUCKETS, most=MAX_BUCKETS),
        rarest=_number(options, "rarest", least=1, most=counting.MAX_ROWS),
    )


def fields_request(request: web.BaseRequest) -> pb.FieldsRequest:
    """Return the request for the fields of the newest matches."""
    options, record_filter = _options_and_filter(request, "limit", "min_offset")
    limit = _number(options, "limit", least=1, most=PAGE_RECORDS) or PAGE_RECORDS
    return counting.fields_request(record_filter, limit=limit, min_offset=_number(options, "min_offset"))


def receipt_request(request: web.BaseRequest, record_id: str | None) -> pb.ReceiptRequest:
    """Return the request for a receipt. Without an id from the path, ``id`` or ``offset`` names the record."""
    known = ["cosigners", "all_voters", "timeout_ms", "bare", "stream"]
    if record_id is None:
        known += ["id", "offset"]
    options, _ = _options(request.query.items(), known)
    record_id = options.get("id", record_id)
    if record_id is not None and "offset" in options:
        raise BadRequest("the request has both id and offset; give one of them")
    if not record_id and "offset" not in options:
        raise BadRequest("the request names no record; use /v1/receipts?id=ID or /v1/receipts?offset=N")
    if record_id:
        record_id = id_to_read(request, record_id)
    elif "stream" in options:  # the caller must not believe that it limits the offsets
        raise BadRequest("stream cannot be combined with offset; give the record's id")
    return pb.ReceiptRequest(
        id=record_id,
        offset=_number(options, "offset"),
        cosigners=_cosigners(options),
        all_voters=_flag(options, "all_voters"),
        timeout_ms=_number(options, "timeout_ms", least=1, most=MAX_TIMEOUT_MS),
        bare=_flag(options, "bare"),  # without the salt of the record's hash, so it proves neither payload nor headers
    )


def checkpoint_request(request: web.BaseRequest) -> pb.CheckpointRequest:
    """Return the request for a checkpoint.

    With ``old_size``, the answer also proves that the log has only grown since it had that size.
    """
    options, _ = _options(request.query.items(), ("old_size", "cosigners", "all_voters", "timeout_ms"))
    return pb.CheckpointRequest(
        old_size=_number(options, "old_size"),
        cosigners=_cosigners(options),
        all_voters=_flag(options, "all_voters"),
        timeout_ms=_number(options, "timeout_ms", least=1, most=MAX_TIMEOUT_MS),
    )


def policy_cosigners(request: web.BaseRequest) -> int:
    """Return how many cosignatures the policy must require; 0 for a majority."""
    options, _ = _options(request.query.items(), ("cosigners",))
    return _cosigners(options)


def consumer_request(request: web.BaseRequest, name: str | None, action: str) -> Request:
    """Return the request for one of CONSUMER_ACTIONS; with the action "", for one consumer or all of them.

    A *consumer* is a named reader whose *position*, the offset of its next record, is stored in the log.
    """
    options, _ = _options(request.query.items(), CONSUMER_ACTIONS[action] if action else ())
    name = "" if name is None else checked_name(percent_decoded(name))
    warn_after_ms = _number(options, "warn_after_ms", least=1)
    place_text = options.get("from" if action == "add" else "to")
    place = None if place_text is None else place_of(place_text)
    owner = options.get("owner")
    # A plain consumer is no archiver: its position alone lets retention drop records. None keeps the setting.
    plain = _flag(options, "plain") if "plain" in options else None
    if action == "add":
        return pb.AddConsumerRequest(
            name=name, place=place, owner=owner, warn_after_ms=warn_after_ms, plain=bool(plain)
        )
    if action == "reset":
        # Retention may drop the records below this offset, even if they are not archived.
        give_up_below = _number(options, "give_up_below")
        reset = pb.ResetConsumerRequest(
            name=name, place=place, owner=owner, warn_after_ms=warn_after_ms, give_up_below=give_up_below
        )
        if plain is not None:
            reset.plain = plain
        return reset
    if action == "remove":
        return pb.RemoveConsumerRequest(name=name)
    if not action:
        return pb.ListConsumersRequest(name=name)
    # The remaining action is "commit".
    if (position := _number(options, "position")) is None:
        raise BadRequest("position is missing; give the next_offset of the last page that you have processed")
    return pb.CommitConsumerRequest(
        name=name, position=position, version=options.get("version"), note=options.get("note")
    )


def _cosigners(options: Mapping[str, str]) -> int:
    """Return how many nodes must sign a proof; 0 for a majority. ``all_voters`` also waits briefly for the rest."""
    return _number(options, "cosigners", least=1, most=MAX_VOTERS) or 0


def no_query(request: web.BaseRequest) -> None:
    """Check that the request has no query."""
    if request.query:
        raise BadRequest("this path has no query parameters; see /openapi.json")


def only_stream(request: web.BaseRequest) -> None:
    """Check that the query has at most the option ``stream``."""
    _options(request.query.items(), ("stream",))


def no_post_headers(request: web.BaseRequest) -> None:
    """Check that the request has no header that only a single post can have.

    Batches call this: their sender must not believe that its write concern or condition applies. Idempotency-Key is
    ignored there, as docs/use/sources.md says: each event has its own id.
    """
    for name in request.headers:
        if _OURS.match(name):
            raise BadRequest(f"this path does not take the header {name[:32]!r}; omit it, or post to /v1/messages")


def percent_decoded(text: str) -> str:
    """Return the text without percent-encoding."""
    try:
        # aiohttp passes on bytes that it cannot decode as surrogates. They must be UTF-8 too.
        sent_bytes = text.encode(errors="surrogateescape")
        return unquote(sent_bytes.decode(), errors="strict")
    except UnicodeError as exc:
        raise BadRequest(f"{text[:32]!r} is not UTF-8; percent-encode its UTF-8 bytes") from exc


def _options(
    pairs: Iterable[tuple[str, str]], known: Sequence[str], repeatable: str | None = None
) -> tuple[dict[str, str], list[str]]:
    """Return the ``known`` options by name, and all values of the option ``repeatable``."""
    options = {}
    values = []
    for name, value in pairs:
        if re.search("[\ud800-\udfff]", value):  # surrogates stand for bytes that aiohttp could not decode
            raise BadRequest(f"{name[:32]!r} is not UTF-8; percent-encode its UTF-8 bytes")
        if name == repeatable:
            values.append(value)
        elif name in known and name not in options:
            options[name] = value
        else:
            names = ", ".join(filter(None, (*known, repeatable)))
            raise BadRequest(f"{name[:32]!r} is unknown or repeated; the options are {names or 'none'}")
    return options, values


def _pairs(texts: Iterable[str], separator: str = "=") -> dict[str, str]:
    """Return the headers of a record from texts of the form KEY=VALUE."""
    pairs = {}
    for text in texts:
        key, equals, value = text.partition(separator)
        if not key or not equals or key in pairs:
            raise BadRequest(f"header {text[:32]!r} is invalid; write KEY{separator}VALUE, with each key once")
        pairs[key] = value
    return pairs


def _number(options: Mapping[str, str], name: str, *, least: int = 0, most: int = MAX_INT64) -> int | None:
    """Return an option as a number within these limits; None if it is missing."""
    if (text := options.get(name)) is None:
        return None
    if not re.fullmatch("[0-9]{1,19}", text) or not least <= int(text) <= most:
        raise BadRequest(f"{name} is {text[:32]!r}; give a number from {least} to {most}")
    return int(text)


def _options_and_filter(
    request: web.BaseRequest, *known: str, repeatable: Sequence[str] = ()
) -> tuple[dict[str, str], Filter]:
    """Return the ``known`` options of a read, and its filter. The caller reads the ``repeatable`` ones itself."""
    # aiohttp decodes the invalid text=caf%E9 as "caf" and U+FFFD, so the search would be for another word.
    for option in request.rel_url.raw_query_string.split("&"):
        percent_decoded(option)  # raises unless it is UTF-8
    pairs = _query_without(request, "text", "stream", *repeatable)
    options, headers = _options(pairs, (*known, *repeatable, *_FILTERS), repeatable="header")
    return options, Filter.of(
        query=options.get("q"),
        stream=request.query.getall("stream", None),
        id=options.get("id"),
        author=options.get("author"),
        headers=_pairs(headers),
        text=request.query.getall("text", None),
        since=_time(options, "since"),
        until=_time(options, "until"),
        clock=options.get("clock", "arrival")[:32],
        include_system=_flag(options, "include_system"),
    )


def _query_without(request: web.BaseRequest, *repeatable: str) -> list[tuple[str, str]]:
    """Return the query without options that may be repeated, and that the caller reads itself.

    :func:`_options` allows only one repeatable option, and that is ``header``. Callers still list the removed ones as
    known, so that the error for a misspelt option names them among the valid ones.
    """
    return [(name, value) for name, value in request.query.items() if name not in repeatable]


def _flag(options: Mapping[str, str], name: str) -> bool:
    text = options.get(name, "false")
    if text not in ("true", "false"):
        raise BadRequest(f"{name} is {text[:32]!r}; give true or false")
    return text == "true"


def _time(options: Mapping[str, str], name: str) -> datetime | None:
    try:
        return parse_filter_time(options[name], now=datetime.now(UTC)) if name in options else None
    except ValueError as exc:
        raise BadRequest(f"{name} {options[name][:32]!r} is not a time; {exc}") from exc
