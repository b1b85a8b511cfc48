"""Parse the options of an ingest request. Invalid ones raise BadRequest.

The options are the query string of an HTTP request, or the options of ``replicad-cli import``, which have the same
names. Unknown or repeated ones are rejected, so that a typo is never silently ignored.

Webhook senders let users configure only the URL, so the query string selects values from the request:

    /v1/messages?id=header:X-GitHub-Delivery&header=event:X-GitHub-Event

The values selected by ``id=`` form the event key. The record ID is derived from this key, so retries are deduplicated.
``header=KEY:NAME`` copies the HTTP header NAME into the record header KEY. Batch requests contain many events and use
JSON pointers to select values from each one, as in ``id=/uuid``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from datetime import date
from difflib import get_close_matches
from functools import partial
from typing import Any, NamedTuple

from multidict import MultiDict, MultiMapping

from replicad.errors import BadRequest
from replicad.ingest import hec
from replicad.ingest.batch import Selection, parse_batch, parse_by_position
from replicad.ingest.dating import FileDefaults
from replicad.ingest.entry import OWN_HEADERS, short_text
from replicad.ingest.envelopes import parse_unwrapped
from replicad.ingest.json_stream import Pointer, parse_pointer
from replicad.ingest.otlp import FORMATS, parse_logs
from replicad.ingest.routing import UNASSIGNED, Routing
from replicad.ingest.stream import Parser
from replicad.log.record import MAX_HEADER_KEY_BYTES, PROGRAM_HEADER, TIMEZONE_HEADER, YEAR_HEADER, header_key_fault
from replicad.log.streams import MAX_STREAM_CHARS, stream_fault
from replicad.query.line_defaults import DEFAULT_OPTIONS, LineDefaults

MAX_SELECTED = 16  # limit on id= selectors, and separately on header= selectors; each costs a lookup per entry
FILE_NAME_BYTES = 2048  # the file name plus a position must fit in an entry key
MAX_LABELS = 32  # together with the selected headers and the gateway's own, these fit in MAX_HEADERS
MAX_FILE_NAMES = 16  # each costs a lookup on the master
MAX_SKIPPED = 64  # ranges of entries; proxies limit the length of a URL

_IMPORT_OPTIONS = ("label", "skip", "file_date", "modified", "lookup")  # valid only with log=
_RESERVED_LABELS = (*OWN_HEADERS, TIMEZONE_HEADER, YEAR_HEADER, PROGRAM_HEADER)

Query = MultiMapping[str]


class LogImport(NamedTuple):
    """The parameters of a file upload whose entries are identified by their content; see gateway/log_delivery.py."""

    log: str
    files: list[str]  # names under which the file may already have been imported by position
    defaults: FileDefaults
    is_lookup: bool  # only report which IDs the file would have
    skipped: list[range]  # the numbers of the entries that are not posted, from 1; ascending


class Selectors(NamedTuple):
    """The parameters of a webhook or batch request that select event keys and record headers."""

    ids: list[str]  # the values of id=
    headers: dict[str, str]  # the values of header=KEY:VALUE, by key
    options: dict[str, str]  # all other query parameters


def batch_parser(query: Query, **parse_options: Any) -> Parser:
    """Return the parser for a batch request or file upload. ``parse_options`` are those of :func:`parse_batch`."""
    known = ("each", "file", "log", "stream_from", "stream_prefix", "unwrap", *DEFAULT_OPTIONS)
    if "log" in query:
        query = MultiDict(without(query, "file", *_IMPORT_OPTIONS))  # see log_import()
    selectors = selectors_of(query, *known)
    options = selectors.options
    selection = _selection(selectors)
    array_pointer = _pointer("each", options["each"]) if options.get("each") else ()
    file = next((_file_name(option, options[option]) for option in ("log", "file") if option in options), "")
    parse = partial(parse_batch, selection=selection, array_pointer=array_pointer, is_file=bool(file), **parse_options)
    if "file" in options:
        return _with_unwrapping(partial(parse_by_position, parse=parse, file=file), options)
    return _with_unwrapping(parse, options)


def _file_name(option: str, name: str) -> str:
    if re.search("[\ud800-\udfff\ufffd]", name):  # these replace invalid bytes, so distinct names could collide
        raise BadRequest(f"the {option} name is not UTF-8; rename the file")
    if not 0 < len(name.encode()) <= FILE_NAME_BYTES:
        raise BadRequest(
            f"the {option} name is empty or exceeds {FILE_NAME_BYTES} bytes; set the `{option}` parameter to a unique"
            " name"
        )
    return name


def log_import(query: Query, *, today: date) -> LogImport:
    """Parse the parameters of a file upload that has ``log=``. :func:`batch_parser` checks the others."""
    pairs = [(name, value) for name, value in query.items() if name in _IMPORT_OPTIONS and name != "skip"]
    options, texts = checked_options(pairs, ("file_date", "modified", "lookup"), repeatable="label")
    labels = {key: short_text(value) for key, value in header_pairs(texts).items()}
    files = [_file_name("file", name) for name in query.getall("file", ())]
    if len(labels) > MAX_LABELS or len(files) > MAX_FILE_NAMES:
        raise BadRequest(f"too many parameters; specify at most {MAX_LABELS} of `label` and {MAX_FILE_NAMES} of `file`")
    for key in labels:
        if key in _RESERVED_LABELS or header_key_fault(key) or len(key.encode()) > MAX_HEADER_KEY_BYTES:
            raise BadRequest(f"header {key[:32]!r} is reserved or too long; choose another key")
    if options.get("lookup", "true") != "true":
        raise BadRequest("lookup: the only valid value is true")
    written = options.get("file_date", options.get("modified"))
    try:
        last_date = None if written is None else date.fromisoformat(written)
    except ValueError:
        last_date = date.min
    if last_date and not 1970 <= last_date.year < 3000:
        raise BadRequest("file_date or modified is invalid; use a date such as 2025-03-14")
    defaults = FileDefaults(
        line_defaults(query), labels=labels, last_date=last_date, is_certain="file_date" in options, today=today
    )
    return LogImport(query["log"], files, defaults, "lookup" in options, _ranges(query.getall("skip", [])))


def _ranges(texts: Sequence[str]) -> list[range]:
    ranges: list[range] = []
    for text in texts:
        match = re.fullmatch(r"([0-9]{1,12})-([0-9]{1,12})", text)
        numbers = range(int(match[1]), int(match[2]) + 1) if match else range(0)
        if not numbers or numbers.start < (ranges[-1].stop if ranges else 1) or len(ranges) == MAX_SKIPPED:
            raise BadRequest(f"skip is invalid; specify up to {MAX_SKIPPED} ascending ranges of entries, such as 1-500")
        ranges.append(numbers)
    return ranges


def hec_parser(query: Query, *, is_raw: bool) -> Parser:
    """Return the parser for an HTTP Event Collector request."""
    # Senders add parameters of their own, such as channel=, and would discard their data after a 400.
    selectors = selectors_of(query, *hec.METADATA, *DEFAULT_OPTIONS, "stream_from", ignore_unknown=True)
    options = selectors.options
    return partial(
        hec.parse_raw if is_raw else hec.parse_envelopes,
        parse=partial(parse_batch, selection=_selection(selectors), is_streamed=True),
        defaults={header: short_text(options[name]) for name, header in hec.METADATA.items() if options.get(name)},
    )


def otlp_parser(query: Query, *, content_type: str) -> Parser:
    """Return the parser for an OTLP logs request. ``content_type`` must be one of FORMATS."""
    options, _ = checked_options(query.items(), ("stream", "unwrap", *DEFAULT_OPTIONS))
    return _with_unwrapping(partial(parse_logs, encoding=FORMATS[content_type]), options)


def _selection(selectors: Selectors) -> Selection:
    options = selectors.options
    return Selection(
        key=[_pointer("id", text) for text in selectors.ids],
        headers={key: _pointer("header", text) for key, text in selectors.headers.items()},
        stream=_pointer("stream_from", options["stream_from"]) if "stream_from" in options else (),
    )


def _with_unwrapping(parse: Parser, options: Mapping[str, str]) -> Parser:
    if "unwrap" not in options:
        return parse
    return partial(parse_unwrapped, parse=parse, pointer=_pointer("unwrap", options["unwrap"]))


def _pointer(option: str, text: str) -> Pointer:
    try:
        return parse_pointer(text)
    except ValueError as exc:
        raise BadRequest(f"{option}: {exc}") from exc


def line_defaults(query: Query) -> LineDefaults:
    """Parse the time zone, year and program of an ingest request. The caller must check for repeated parameters."""
    options = {name: query[name] for name in DEFAULT_OPTIONS if name in query}
    if timezone := timezone_option(options):
        options["timezone"] = timezone
    try:
        return LineDefaults(**options)
    except ValueError as exc:
        raise BadRequest(str(exc)) from exc


def timezone_option(options: Mapping[str, str]) -> str | None:
    # An unescaped plus sign, as in +01:00, is decoded as a space.
    return options["timezone"].replace(" ", "+") if "timezone" in options else None


def batch_routing(query: Query) -> Routing:
    """Parse the stream routing parameters of a batch request or file upload."""
    if "stream_from" not in query and "stream_prefix" not in query:
        return Routing(stream_to_post(query))
    # Without a prefix, an entry could select any stream in the cluster.
    if "stream" in query or not query.get("stream_from") or "stream_prefix" not in query:
        raise BadRequest(
            "invalid combination of parameters; specify either `stream`, or both `stream_from` and `stream_prefix`"
        )
    prefix = query["stream_prefix"]
    if prefix == "." or not prefix.endswith(".") or stream_fault(prefix + UNASSIGNED):
        raise BadRequest(
            f"invalid stream_prefix {prefix[:32]!r}; expected a stream name followed by a dot, such as 'tenant.' (at "
            f"most {MAX_STREAM_CHARS - len(UNASSIGNED)} characters in total)"
        )
    return Routing(default=prefix + UNASSIGNED, prefix=prefix)


def stream_to_post(query: Query) -> str:
    """Return the ``stream`` parameter of a post or ingest request, or "" if it is absent."""
    streams = query.getall("stream", None)
    if not streams:
        return ""
    if len(streams) > 1:
        raise BadRequest("the stream parameter is repeated; a record can belong to only one stream")
    if fault := stream_fault(streams[0]):
        raise BadRequest(f"stream: {fault}")
    return streams[0]


def selectors_of(query: Query, *known: str, ignore_unknown: bool = False) -> Selectors:
    """Parse a webhook or batch query string, accepting id, header, stream and the ``known`` parameters."""
    ids = query.getall("id", [])
    options, texts = checked_options(
        without(query, "id"), (*known, "stream", "id"), repeatable="header", ignore_unknown=ignore_unknown
    )
    headers = header_pairs(texts, separator=":")
    if max(len(ids), len(headers)) > MAX_SELECTED:
        raise BadRequest(f"too many `id` or `header` parameters; specify at most {MAX_SELECTED} of each")
    for key in headers:
        # The gateway sets OWN_HEADERS itself (for example, part=2/3) and would overwrite a selected value. These
        # headers are not trustworthy, since any writer can set them on a single-message post.
        if key in OWN_HEADERS or len(key.encode()) > MAX_HEADER_KEY_BYTES:
            raise BadRequest(f"header {key[:32]!r} is reserved or too long; choose another key")
    return Selectors(ids, headers, options)


def checked_options(
    pairs: Iterable[tuple[str, str]],
    known: Sequence[str],
    repeatable: str | None = None,
    *,
    ignore_unknown: bool = False,
) -> tuple[dict[str, str], list[str]]:
    """Validate name-value pairs. Return a dict of the ``known`` options and a list of the ``repeatable`` values."""
    options = {}
    values = []
    for name, value in pairs:
        if re.search("[\ud800-\udfff]", value):  # surrogates stand for bytes that aiohttp could not decode
            raise BadRequest(f"the value of {name[:32]!r} is not UTF-8; encode it as UTF-8, then percent-encode it")
        if name == repeatable:
            values.append(value)
        elif name in known and name not in options:
            options[name] = value
        elif name in known or not ignore_unknown or _resembles_stream_option(name):
            names = ", ".join(filter(None, (*known, repeatable)))
            raise BadRequest(f"option {name[:32]!r} is unknown or repeated; valid options: {names or 'none'}")
    return options, values


def _resembles_stream_option(name: str) -> bool:
    """Return whether a name is probably a typo. Ignoring it would store events where the wrong people can read them."""
    return bool(get_close_matches(name[:32], ("stream", "stream_from"), cutoff=0.8))


def header_pairs(texts: Iterable[str], separator: str = "=") -> dict[str, str]:
    """Parse KEY=VALUE strings into record headers."""
    pairs = {}
    for text in texts:
        key, equals, value = text.partition(separator)
        if not key or not equals or key in pairs:
            raise BadRequest(f"header {text[:32]!r} is invalid; expected KEY{separator}VALUE with a unique key")
        pairs[key] = value
    return pairs


def without(query: Query, *repeatable: str) -> list[tuple[str, str]]:
    """Return the query parameters, excluding those named in ``repeatable``.

    The caller must parse the excluded parameters itself, because :func:`checked_options` allows only ``header`` to
    repeat. It should still pass their names to :func:`checked_options`, so that error messages list them among the
    valid options.
    """
    return [(name, value) for name, value in query.items() if name not in repeatable]
