"""Convert HTTP headers and query parameters to replicad.v1.Log requests. Invalid input raises BadRequest.

Unknown or repeated parameters are rejected so that a misspelled filter or condition is never silently ignored. Error
messages quote at most 32 characters of client input.

The options of webhook and ingest requests are in :mod:`replicad.ingest.options`.
"""

from __future__ import annotations

import base64
import math
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, NamedTuple
from urllib.parse import unquote, urlencode

from aiohttp import web

from replicad.client.cursor import Range
from replicad.client.ids import PROCESS_IDS
from replicad.client.read import counting
from replicad.client.settings import checked_concern, checked_level
from replicad.config.principals import MAX_TOKEN_CHARS
from replicad.errors import BadRequest, Forbidden, Unauthorized
from replicad.gateway.histogram import MAX_BUCKETS, MIN_BUCKETS
from replicad.gateway.logins import LOGIN_REQUIRED
from replicad.ingest.entry import key_of, short_text, without_tokens
from replicad.ingest.options import (
    checked_options,
    header_pairs,
    selectors_of,
    stream_to_post,
    timezone_option,
    without,
)
from replicad.log.limits import COMMITTED_LEVELS, LEVELS, MAX_INT64
from replicad.log.record import HISTORY_HEADER, id_fault
from replicad.log.streams import SYSTEM_STREAM, id_in_stream
from replicad.log.voters import MAX_VOTERS
from replicad.query.filters import Filter, zone_of
from replicad.query.words import check_texts
from replicad.security.roles import TOKEN_TOO_LONG, is_jwt
from replicad.text.units import parse_filter_time
from replicad.v1 import log_pb2 as pb
from replicad.wire.consumers import Request, checked_name, place_of
from replicad.wire.public import LEVEL_NUMBERS, PAGE_RECORDS
from replicad.wire.record_text import TimeView
from replicad.wire.timeline import ORDERS

MAX_TIMEOUT_MS = 60_000  # a waiting post holds a connection and its body
MAX_COLUMNS = 64  # each CSV column adds work for every record
DEFAULT_ALERTS = 100
MAX_ALERTS = 1000  # each one may take a read for its values
MAX_SERIES = 1000  # limit on top= for Prometheus, which stores a time series for each group
#: The query parameters accepted by each consumer action.
CONSUMER_ACTIONS = {
    "add": ("from", "owner", "warn_after_ms", "plain", "archiver"),
    "reset": ("to", "owner", "warn_after_ms", "plain", "give_up_below", "archiver"),
    "remove": (),
    "commit": ("position", "version", "note"),
}

_OURS = re.compile("replicad-", re.IGNORECASE)
_HEADER_NAME = re.compile("[-!#$%&'*+.^_`|~0-9A-Za-z]+")  # RFC 9110, section 5.1
_SECRET_HEADERS = ("authorization", "proxy-authorization", "cookie")
_TOKEN = re.compile("[!-~]+")
_FILTERS = (
    *("q", "stream", "id", "author", "text", "since", "until", "timezone", "clock", "extract"),
    *("include_system", "include_undecided"),
)
_POST_HEADERS = ("replicad-write-concern", "replicad-timeout-ms", "replicad-expected-size")


class TimelineOptions(NamedTuple):
    """A request for a page in event time order."""

    range: Range
    cursor: str | None  # from the previous page
    selection: str  # the parameters that must be the same for all pages


class ListOptions(NamedTuple):
    """A request for a page of records, plus the response format."""

    request: pb.ListRequest
    is_csv: bool
    columns: list[str]  # CSV columns; empty for whole records
    with_fields: bool  # include each record's fields (JSON only)
    timeline: TimelineOptions | None  # replaces ``request`` if order=event
    view: TimeView  # CSV only
    download: Range | None  # replaces both ``request`` and ``timeline`` if CSV is requested without a page


class CountOptions(NamedTuple):
    """A count request, plus options that control how the gateway aggregates the responses."""

    request: pb.CountRequest
    top: int | None  # keep only the N most frequent values
    buckets: int | None  # maximum number of time buckets; the gateway chooses their width
    rarest: int | None = None  # keep only the N least frequent values
    new_since: str | None = None  # keep only the values that were first seen since then
    is_prometheus: bool = False
    skip_costly: bool = False


def token_of(request: web.BaseRequest) -> str:
    """Return the Bearer or Splunk token, or the Basic authentication password. Raises Unauthorized or Forbidden."""
    scheme, _, token = request.headers.get("Authorization", "").partition(" ")
    scheme = scheme.lower()
    token = token.strip(" ")
    if scheme == "basic":
        # Prevent CSRF: browsers attach cached passwords to POSTs from any site. Only browsers send Origin.
        if request.method == "POST" and "Origin" in request.headers:
            raise Forbidden(
                "POST requests from a browser cannot use basic authentication; send `Authorization: Bearer TOKEN` "
                "instead"
            )
        try:
            credentials = base64.b64decode(token, validate=True).decode("latin-1")
            _user, _, token = credentials.partition(":")
        except ValueError:
            token = ""
    if len(token) > MAX_TOKEN_CHARS:
        raise Unauthorized(TOKEN_TOO_LONG)
    if scheme not in ("basic", "bearer", "splunk") or not _TOKEN.fullmatch(token):
        raise Unauthorized(LOGIN_REQUIRED)
    # Without CORS, another origin cannot send a token, so a single sign-on proxy has added this one on its behalf.
    if request.headers.get("Sec-Fetch-Site") in ("cross-site", "same-site") and is_jwt(token):
        raise Forbidden("another origin cannot call the API with a signed token; open the web UI instead")
    return token


def is_webhook(request: web.BaseRequest) -> bool:
    """Return whether a post is a webhook request, meaning that it has query parameters other than ``stream``."""
    return bool(request.query) and any(name != "stream" for name in request.query)


def id_to_read(request: web.BaseRequest, record_id: str) -> str:
    """Return the ID to look up, prefixed with the ``stream`` parameter if there is one.

    The caller must check for repeated parameters.
    """
    stream = SYSTEM_STREAM if request.query.get("stream") == SYSTEM_STREAM else stream_to_post(request.query)
    return id_in_stream(record_id, stream=stream)


def message_id(request: web.BaseRequest, *, stream: str) -> str:
    """Return the message ID: the Idempotency-Key header or a generated ID, prefixed with ``stream``.

    If the URL has an ``id=`` parameter, the caller replaces the result with an ID derived from the event key. In that
    case Idempotency-Key is neither used nor validated, because a webhook sender may set it for unrelated purposes.
    """
    keys = None if "id" in request.query else request.headers.getall("Idempotency-Key", None)
    if not keys:
        return id_in_stream(PROCESS_IDS.one(), stream=stream)
    if len(keys) > 1:
        raise BadRequest("Idempotency-Key: the header is repeated; send it only once")
    key = keys[0].strip(" \t")
    if key:  # a stream prefix would turn an empty key into a valid ID shared by all messages
        key = id_in_stream(key, stream=stream)
    if fault := id_fault(key):
        raise BadRequest(f"Idempotency-Key: {fault}")
    return key


def fill_post(request: web.BaseRequest, post: pb.PostRequest) -> str | None:
    """Populate a post's headers and options from the Replicad-* HTTP headers and any webhook parameters.

    Returns:
        The event key from which the ID is derived (ingest/entry.py), or None if ``id=`` does not select one.
    """
    our_headers = [(name.lower(), value.strip(" \t")) for name, value in request.headers.items() if _OURS.match(name)]
    if our_headers:
        _fill_from_headers(post, our_headers)
    event_key = None
    if is_webhook(request):
        selectors = selectors_of(request.query)
        for key, http_name in selectors.headers.items():
            if value := _header_value(request, http_name):
                post.headers[key] = value
        event_key = _webhook_key(request, selectors.ids)
    if HISTORY_HEADER in post.headers:  # it would hide the record from alerts
        del post.headers[HISTORY_HEADER]
    return event_key


def _fill_from_headers(post: pb.PostRequest, http_headers: Iterable[tuple[str, str]]) -> None:
    """Apply the Replicad-* HTTP headers. Their names must be lowercase."""
    options, header_lists = checked_options(http_headers, _POST_HEADERS, repeatable="replicad-headers")
    items = [item.strip(" \t") for item in ",".join(header_lists).split(",")]
    for encoded_key, encoded_value in header_pairs(item for item in items if item).items():
        key = percent_decoded(encoded_key)
        if key in post.headers:  # the same key encoded differently, such as a and %61
            raise BadRequest(f"header {key[:32]!r} is repeated; specify each key only once")
        post.headers[key] = percent_decoded(encoded_value)
    post.write_concern = checked_concern(options.get("replicad-write-concern"))
    # 0 means the gateway's default timeout.
    post.timeout_ms = _number(options, "replicad-timeout-ms", least=1, most=MAX_TIMEOUT_MS) or 0
    if (expected_size := _number(options, "replicad-expected-size")) is not None:
        post.expected_size = expected_size


def _webhook_key(request: web.BaseRequest, id_selectors: Sequence[str]) -> str | None:
    """Build the event key from the HTTP headers that the ``id=`` parameters select.

    Return None if there are no ``id=`` parameters or if a selected header is missing.
    """
    for selector in id_selectors:
        if selector != "body" and not selector.startswith("header:"):
            raise BadRequest(f"invalid id {selector[:32]!r}; use id=header:NAME or id=body")
    values = []
    for selector in id_selectors:
        if selector == "body":
            values.append("body")  # a placeholder suffices, because every derived ID ends with a payload hash
        else:
            values.append(_header_value(request, selector.removeprefix("header:")))
    return key_of(values)


def _header_value(request: web.BaseRequest, name: str) -> str:
    """Return an HTTP header's value sanitized for storage in the log, or "" if it is absent."""
    if not _HEADER_NAME.fullmatch(name):
        raise BadRequest(f"{name[:32]!r} is not a valid HTTP header name; expected a name such as X-GitHub-Event")
    if name.lower() in _SECRET_HEADERS:
        raise BadRequest(
            f"the {name} header cannot be used, because it contains secrets that could not be erased from the log "
            "later; choose another header"
        )
    text = ", ".join(request.headers.getall(name, ())).strip(" \t")
    # Redact before truncating, because a truncated token would not be recognized.
    return short_text(without_tokens(text.encode(errors="replace")).decode())


def list_options(request: web.BaseRequest) -> ListOptions:
    """Parse the parameters that select and format a page of records."""
    which = ("from", "before", "newest_first", "scan", "limit", "level", "min_offset", "order", "cursor")
    how = ("format", "fields", "with_fields", "progress")
    options, record_filter = _options_and_filter(request, *which, *how, repeatable=("field",))
    level = LEVEL_NUMBERS.get(options.get("level", "confirmed"))
    if level is None:
        raise BadRequest(f"level {options['level'][:32]!r} is unknown; use {', '.join(LEVEL_NUMBERS)}")
    page_format = options.get("format", "json")
    if page_format not in ("json", "csv"):
        raise BadRequest(f"format {page_format[:32]!r} is unknown; use json or csv")
    if page_format == "csv" and wants_fields(request):
        raise BadRequest("the `with_fields` parameter applies only to JSON; use `fields` to select CSV columns")
    timeline = _timeline_options(request, options, record_filter)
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
    if record_filter.extract and page_format == "csv" and not columns:
        raise BadRequest("CSV includes the groups of `extract` only as columns; list their names in `fields`")
    zone = zone_of(timezone_option(options)) if "timezone" in options else None
    view = TimeView.of(clock=record_filter.clock, order=options.get("order", "arrival"), zone=zone)
    download = None
    if page_format == "csv" and "limit" not in options and "cursor" not in options:
        download = replace(
            _range(options, record_filter, levels=LEVELS),
            order=options.get("order", "arrival"),
            newest_first=query.newest_first,
        )
    return ListOptions(query, page_format == "csv", columns, wants_fields(request), timeline, view, download)


def _timeline_options(request: web.BaseRequest, options: Mapping[str, str], match: Filter) -> TimelineOptions | None:
    order = options.get("order", "arrival")
    if order not in ORDERS:
        raise BadRequest(f"order {order[:32]!r} is unknown; use {' or '.join(ORDERS)}")
    has_progress = wants_progress(request)
    if order == "arrival":
        if "cursor" in options or has_progress:
            raise BadRequest("`cursor` and `progress` require order=event; in arrival order, use `next_offset`")
        return None
    if "-1" in (options.get("from"), options.get("before")):
        raise BadRequest("order=event cannot continue from an offset; pass the page's `next_cursor` as `cursor`")
    read_range = replace(
        _range(options, match),
        order=order,
        newest_first=_flag(options, "newest_first"),
        limit=_number(options, "limit", least=1, most=PAGE_RECORDS) or PAGE_RECORDS,
    )
    selecting = (*_FILTERS, "header", "from", "before", "newest_first")
    selection = urlencode(sorted((name, value) for name, value in request.query.items() if name in selecting))
    return TimelineOptions(read_range, options.get("cursor"), selection)


def wants_progress(request: web.BaseRequest) -> bool:
    """Return whether progress reports should precede the result."""
    is_wanted = _flag(request.query, "progress")
    if is_wanted and request.query.get("format", "json") != "json":
        raise BadRequest("the `progress` parameter applies only to JSON; remove it or `format`")
    return is_wanted


def _no_order(request: web.BaseRequest) -> None:
    if "order" in request.query:
        raise BadRequest("event streams and evidence files are always in offset order; omit `order` or use /v1/records")


def wants_fields(request: web.BaseRequest) -> bool:
    """Return whether the response should include each record's fields."""
    return _flag(request.query, "with_fields")


def _columns(options: Mapping[str, str], exact_names: list[str]) -> list[str]:
    """Return the requested CSV column names, without duplicates.

    Names from the comma-separated ``fields`` parameter come first, followed by ``exact_names``. The latter come from
    the repeatable ``field`` parameter and are not split on commas.
    """
    listed = options["fields"].split(",") if "fields" in options else []
    names = [name.strip() for name in listed] + exact_names
    if names and options.get("format") != "csv":
        raise BadRequest("the fields parameter applies only to CSV; add format=csv or remove the parameter")
    if not all(names) or len(names) > MAX_COLUMNS:
        raise BadRequest(
            f"invalid fields {','.join(names)[:32]!r}; expected 1 to {MAX_COLUMNS} comma-separated field names, such "
            "as verb,user.name"
        )
    return list(dict.fromkeys(names))


def tail_range(request: web.BaseRequest) -> Range:
    """Return the range of records to stream. Last-Event-ID takes precedence over ``from``."""
    _no_order(request)
    options, record_filter = _options_and_filter(request, "from", "with_fields")
    start = _number(options, "from")
    last_received = _number(request.headers, "Last-Event-ID")  # sent by clients when they reconnect
    if last_received is not None:
        start = last_received + 1
    # By default, start at the oldest retained record.
    return Range(start or 0, filter=record_filter, follow=True, from_begin=start is None)


def evidence_range(request: web.BaseRequest) -> Range:
    """Return the range of records to export as evidence."""
    _no_order(request)
    options, record_filter = _options_and_filter(request, "from", "before", "limit", "level", "min_offset", "scan")
    return _range(options, record_filter)


def _range(options: Mapping[str, str], record_filter: Filter, *, levels: Sequence[str] = COMMITTED_LEVELS) -> Range:
    start = _number(options, "from")
    end = _number(options, "before")
    return Range(
        start or 0,
        checked_level(options.get("level", "confirmed"), levels),
        record_filter,
        limit=_number(options, "limit", least=1),
        min_offset=_number(options, "min_offset"),
        end=MAX_INT64 if end is None else end,
        scan=_flag(options, "scan"),
        from_begin=start is None,
    )


def tail_duration_s(request: web.BaseRequest) -> float:
    """Return how long an event stream may stay open. Proxies limit this so that they can reauthenticate the client."""
    return _number(request.headers, "Replicad-Max-Seconds", least=1, most=86_400) or math.inf


def count_options(request: web.BaseRequest) -> CountOptions:
    """Parse the parameters of a count query."""
    known = ("every", "buckets", "top", "rarest", "from", "before", "scan", "level", "min_offset", "format")
    options, record_filter = _options_and_filter(
        request, *known, "distinct", "sum", "seen", "new_since", "progress", "skip_costly", repeatable=("by",)
    )
    count_format = options.get("format", "json")
    if count_format not in ("json", "prometheus"):
        raise BadRequest(f"format {count_format[:32]!r} is unknown; use json or prometheus")
    is_prometheus = count_format == "prometheus"
    skip_costly = _flag(options, "skip_costly")
    if skip_costly and not is_prometheus:
        raise BadRequest(
            "`skip_costly` requires format=prometheus, because other counts are always exact; to leave out an author,"
            " add NOT @author:NAME to the query"
        )
    if is_prometheus and any(name in options for name in ("every", "buckets", "rarest", "seen", "new_since")):
        raise BadRequest(
            "format=prometheus does not support `every`, `buckets`, `rarest`, `seen` or `new_since`; use `since`"
            " and `top`"
        )
    if is_prometheus and len(request.query.getall("by", ())) > 2:
        raise BadRequest("format=prometheus supports at most two fields in `by`; use format=json")
    if "buckets" in options and any(name in request.query for name in ("every", "by", "top", "rarest")):
        raise BadRequest(
            "`buckets` cannot be combined with `every`, `by`, `top` or `rarest`; specify a fixed bucket width "
            "instead, such as every=1h"
        )
    if is_prometheus and "distinct" in options:  # even its fallback, the ungrouped count, could be too large
        raise BadRequest("format=prometheus does not support `distinct`; use format=json")
    if "buckets" in options and any(name in options for name in ("distinct", "sum", "seen", "new_since")):
        raise BadRequest("`buckets` cannot be combined with `distinct`, `sum`, `seen` or `new_since`; use `every`")
    if "buckets" in options and "timezone" in options:
        raise BadRequest("`buckets` cannot be combined with `timezone`; specify a width, such as every=1d")
    count_request = counting.count_request(
        record_filter,
        by=request.query.getall("by", None),
        every=options.get("every"),
        timezone=timezone_option(options),
        distinct=options.get("distinct"),
        sum=options.get("sum"),
        seen=_flag(options, "seen"),
        level=options.get("level", "confirmed"),
        scan=_flag(options, "scan"),
        from_offset=_number(options, "from"),
        before_offset=_number(options, "before"),
        min_offset=_number(options, "min_offset"),
    )
    count_request.skip_hints = is_prometheus
    return CountOptions(
        count_request,
        top=_number(options, "top", least=1, most=MAX_SERIES if is_prometheus else counting.MAX_ROWS),
        buckets=_number(options, "buckets", least=MIN_BUCKETS, most=MAX_BUCKETS),
        rarest=_number(options, "rarest", least=1, most=counting.MAX_ROWS),
        new_since=options.get("new_since"),
        is_prometheus=is_prometheus,
        skip_costly=skip_costly,
    )


def fields_request(request: web.BaseRequest) -> pb.FieldsRequest:
    """Build a request for the fields of the most recent matching records."""
    options, record_filter = _options_and_filter(request, "limit", "level", "min_offset")
    limit = _number(options, "limit", least=1, most=PAGE_RECORDS) or PAGE_RECORDS
    level = options.get("level", "confirmed")
    return counting.fields_request(record_filter, limit=limit, level=level, min_offset=_number(options, "min_offset"))


def receipt_request(request: web.BaseRequest, record_id: str | None) -> pb.ReceiptRequest:
    """Build a receipt request. If the path contains no ID, the ``id`` or ``offset`` parameter selects the record."""
    known = ["cosigners", "all_voters", "timeout_ms", "bare", "stream"]
    if record_id is None:
        known += ["id", "offset"]
    options, _ = checked_options(request.query.items(), known)
    record_id = options.get("id", record_id)
    if record_id is not None and "offset" in options:
        raise BadRequest("id and offset are mutually exclusive; specify only one")
    if not record_id and "offset" not in options:
        raise BadRequest("no record specified; use /v1/receipts?id=ID or /v1/receipts?offset=N")
    if record_id:
        record_id = id_to_read(request, record_id)
    elif "stream" in options:  # ignoring it would wrongly suggest that the lookup is restricted to the stream
        raise BadRequest("`stream` cannot be combined with `offset`; omit `stream`, or look up the record by ID")
    return pb.ReceiptRequest(
        id=record_id,
        offset=_number(options, "offset"),
        cosigners=_cosigners(options),
        all_voters=_flag(options, "all_voters"),
        timeout_ms=_number(options, "timeout_ms", least=1, most=MAX_TIMEOUT_MS),
        bare=_flag(options, "bare"),  # omits the salt, so the receipt proves neither payload nor headers
    )


def checkpoint_request(request: web.BaseRequest) -> pb.CheckpointRequest:
    """Build a checkpoint request. If ``old_size`` is specified, also request a consistency proof from that size."""
    options, _ = checked_options(request.query.items(), ("old_size", "cosigners", "all_voters", "timeout_ms"))
    return pb.CheckpointRequest(
        old_size=_number(options, "old_size"),
        cosigners=_cosigners(options),
        all_voters=_flag(options, "all_voters"),
        timeout_ms=_number(options, "timeout_ms", least=1, most=MAX_TIMEOUT_MS),
    )


def policy_cosigners(request: web.BaseRequest) -> int:
    """Return the number of cosignatures that the policy should require, or 0 for a majority."""
    options, _ = checked_options(request.query.items(), ("cosigners",))
    return _cosigners(options)


def consumer_request(request: web.BaseRequest, name: str | None, action: str) -> Request:
    """Build the request for one of CONSUMER_ACTIONS, or a request to list consumers if ``action`` is empty."""
    options, _ = checked_options(request.query.items(), CONSUMER_ACTIONS[action] if action else ())
    name = "" if name is None else checked_name(percent_decoded(name))
    warn_after_ms = _number(options, "warn_after_ms", least=1)
    place_text = options.get("from" if action == "add" else "to")
    place = None if place_text is None else place_of(place_text)
    owner = options.get("owner")
    # For a plain consumer, unlike an archiver, the position alone allows retention to delete records. None leaves the
    # setting unchanged.
    plain = _flag(options, "plain") if "plain" in options else None
    archiver = _flag(options, "archiver")
    if action == "add":
        return pb.AddConsumerRequest(
            name=name, place=place, owner=owner, warn_after_ms=warn_after_ms, plain=bool(plain), archiver=archiver
        )
    if action == "reset":
        # Allows retention to delete records below this offset even if they have not been archived.
        give_up_below = _number(options, "give_up_below")
        reset = pb.ResetConsumerRequest(
            name=name,
            place=place,
            owner=owner,
            warn_after_ms=warn_after_ms,
            give_up_below=give_up_below,
            archiver=archiver,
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
        raise BadRequest(
            "the `position` parameter is missing; set it to the `next_offset` of the last page you processed"
        )
    return pb.CommitConsumerRequest(
        name=name, position=position, version=options.get("version"), note=options.get("note")
    )


def alert_options(request: web.BaseRequest) -> tuple[int, dict[str, Any]]:
    """Return the maximum number of alerts to list, and the filters for them."""
    options, _ = checked_options(request.query.items(), ("include_acknowledged", "rule", "since", "limit"))
    filters = {"rule": options.get("rule"), "since": _time(options, "since")}
    limit = _number(options, "limit", least=1, most=MAX_ALERTS) or DEFAULT_ALERTS
    return limit, {**filters, "includes_acknowledged": _flag(options, "include_acknowledged")}


def _cosigners(options: Mapping[str, str]) -> int:
    """Return the ``cosigners`` parameter, or 0 (meaning a majority) if it is absent."""
    return _number(options, "cosigners", least=1, most=MAX_VOTERS) or 0


def no_query(request: web.BaseRequest) -> None:
    """Reject any query parameters."""
    if request.query:
        raise BadRequest("this endpoint takes no query parameters; see /openapi.json")


def only_stream(request: web.BaseRequest) -> None:
    """Reject any query parameters other than ``stream``."""
    checked_options(request.query.items(), ("stream",))


def no_post_headers(request: web.BaseRequest) -> None:
    """Reject headers that apply only to single-message posts.

    Otherwise, a batch sender might assume that its write concern or condition was honored. Idempotency-Key is ignored
    rather than rejected, because each event has its own ID (see docs/use/sources.md).
    """
    for name in request.headers:
        if _OURS.match(name):
            raise BadRequest(f"this endpoint does not support the {name[:32]!r} header; omit it or use /v1/messages")


def percent_decoded(text: str) -> str:
    """Decode a percent-encoded UTF-8 string."""
    try:
        # aiohttp represents undecodable bytes as surrogates. Restore them so that they are validated too.
        sent_bytes = text.encode(errors="surrogateescape")
        return unquote(sent_bytes.decode(), errors="strict")
    except UnicodeError as exc:
        raise BadRequest(f"{text[:32]!r} is not UTF-8; encode the text as UTF-8 before percent-encoding it") from exc


def _number(options: Mapping[str, str], name: str, *, least: int = 0, most: int = MAX_INT64) -> int | None:
    """Parse an integer option and check its range. Return None if it is absent."""
    if (text := options.get(name)) is None:
        return None
    if not re.fullmatch("[0-9]{1,19}", text) or not least <= int(text) <= most:
        raise BadRequest(f"{name} must be a number from {least} to {most}, not {text[:32]!r}")
    return int(text)


def _options_and_filter(
    request: web.BaseRequest, *known: str, repeatable: Sequence[str] = ()
) -> tuple[dict[str, str], Filter]:
    """Parse a read request's ``known`` options and filter. The caller handles the ``repeatable`` options."""
    # aiohttp decodes invalid UTF-8 such as text=caf%E9 to "caf" plus U+FFFD, which would change the search term.
    for option in request.rel_url.raw_query_string.split("&"):
        percent_decoded(option)  # raises on invalid UTF-8
    pairs = without(request.query, "text", "stream", *repeatable)
    options, headers = checked_options(pairs, (*known, *repeatable, *_FILTERS), repeatable="header")
    match = Filter.of(
        query=options.get("q"),
        stream=request.query.getall("stream", None),
        id=options.get("id"),
        author=options.get("author"),
        headers=header_pairs(headers),
        text=request.query.getall("text", None),
        since=_time(options, "since"),
        until=_time(options, "until"),
        extract=options.get("extract"),
        clock=options.get("clock", "arrival")[:32],
        timezone=timezone_option(options),
        include_system=_flag(options, "include_system"),
        include_undecided=_flag(options, "include_undecided"),
    )
    check_texts(match.texts)
    return options, match


def _flag(options: Mapping[str, str], name: str) -> bool:
    text = options.get(name, "false")
    if text not in ("true", "false"):
        raise BadRequest(f"{name} must be true or false, not {text[:32]!r}")
    return text == "true"


def _time(options: Mapping[str, str], name: str) -> datetime | None:
    zone = zone_of(timezone_option(options))
    try:
        return parse_filter_time(options[name], now=datetime.now(UTC), zone=zone) if name in options else None
    except ValueError as exc:
        raise BadRequest(f"{name} {options[name][:32]!r} is not a valid time; {exc}") from exc
