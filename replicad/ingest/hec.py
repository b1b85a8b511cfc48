"""Parse Splunk HTTP Event Collector (HEC) requests (docs/use/sources.md).

batch.py frames the body and selects the keys. On the event endpoint, each of its entries is an *envelope*:

    {"time": 1767225600.5, "host": "web-1", "fields": {"region": "eu"}, "event": {"action": "login"}}

HEC has no event IDs, and no key is derived from the content, because even an identical request need not be a retry.
Many senders make one request per event, and a timestamp with six decimals can come from a clock that ticks every 16 ms.

The functions are cooperative generators; see stream.py.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator, Mapping

from replicad.ingest.batch import Selection
from replicad.ingest.entry import OWN_HEADERS, TRUNCATED, Entry, Flaw, canonical_json, marked, short_text
from replicad.ingest.json_stream import members_of, skip_value
from replicad.ingest.lookahead import Lookahead
from replicad.ingest.stream import Parser, Stream, Work
from replicad.log.record import MAX_HEADER_KEY_BYTES, PROGRAM_HEADER, TIMEZONE_HEADER, YEAR_HEADER, header_key_fault

#: The header for each standard member of an envelope. Query parameters with the same names provide defaults.
METADATA = {"time": "event_time", "host": "host", "source": "source", "sourcetype": "sourcetype", "index": "index"}
MAX_FIELDS = 50  # leaves room within MAX_HEADERS for METADATA and the headers that the gateway adds later

#: A custom field must not change how its record is interpreted.
_RESERVED = frozenset({"", *OWN_HEADERS, *METADATA.values(), TIMEZONE_HEADER, YEAR_HEADER, PROGRAM_HEADER})
#: Cannot match inside valid JSON, where quotes in strings are escaped and objects follow a comma, colon or bracket.
_NEXT_ENVELOPE = re.compile(rb'(?<![,:\[\s]) ?\{ ?"(?:event|fields|%b)" ?:' % "|".join(METADATA).encode())
#: GitHub's audit events have unique IDs, but GitHub cannot send id=.
_GITHUB_ID = Selection(key=[("_document_id",)], headers={})


def parse_raw(stream: Stream, *, parse: Parser, defaults: Mapping[str, str]) -> Iterator[Entry | None]:
    """Yield the entries from ``parse``, adding the ``defaults`` headers."""
    for entry in parse(stream):
        yield None if entry is None else _with_defaults(entry, defaults)


def parse_envelopes(stream: Stream, *, parse: Parser, defaults: Mapping[str, str]) -> Iterator[Entry | None]:
    """Yield the event in each envelope from ``parse``. Anything else is yielded as received, with a flaw."""
    for envelope in parse(stream):
        if envelope is None:
            yield None
            continue
        try:
            yield from _unwrap(envelope, defaults)
        except ValueError:
            yield from _recover(envelope, parse, defaults)


def _with_defaults(entry: Entry, defaults: Mapping[str, str]) -> Entry:
    return entry._replace(headers={**defaults, **entry.headers})


class _Headers:
    """The headers built from an envelope's metadata, and the size of the metadata that they omit."""

    def __init__(self, selected: Mapping[str, str]) -> None:
        self.standard: dict[str, str] = {}
        self.custom = dict(selected)
        self.omitted_bytes = 0

    def add_member(self, name: str, value: bytes) -> Work[None]:
        """Add a member of the envelope other than ``event``. ``value`` is JSON."""
        if name in METADATA:
            if value != b'""':
                self._add(self.standard, METADATA[name], value)
        elif name == "fields" and value.startswith(b"{"):
            for field in members_of(value, strict=True):
                yield
                if field is not None:
                    self._add_custom(*field)
        else:
            self._add_custom(name, value)

    def _add_custom(self, name: str, value: bytes) -> None:
        if name in _RESERVED or header_key_fault(name):
            name = f"fields.{name}"
        self._add(self.custom, name, value)

    def _add(self, headers: dict[str, str], name: str, value: bytes) -> None:
        if value == b"null":
            return
        content = _unquoted(value)
        key = name.encode(errors="backslashreplace")
        name = key.decode()
        if name not in headers and len(headers) < MAX_FIELDS and len(key) <= MAX_HEADER_KEY_BYTES:
            headers[name] = short_text(content.decode(errors="ignore"))
            self.omitted_bytes += len(content) - len(headers[name].encode())
        elif name not in headers or headers[name].encode() != content:
            self.omitted_bytes += len(key) + len(content)


def _unwrap(envelope: Entry, defaults: Mapping[str, str]) -> Iterator[Entry | None]:
    """Yield an envelope's event. Raises ValueError, before yielding an entry, if the envelope is not JSON."""
    if envelope.flaw not in (None, Flaw.NO_ID):
        raise ValueError(envelope.flaw.detail)
    event = b"null"
    event_count = 0
    headers = _Headers(envelope.headers)
    metadata = bytearray()
    for member in members_of(envelope.payload, strict=True):
        if member is None:
            yield None
            continue
        name, value = member
        if name == "event":
            event = value
            event_count += 1
        else:
            metadata += b"%b:%b," % (canonical_json(name), value)
            yield from headers.add_member(name, value)
    if event == b"null" or event_count > 1:
        yield marked(_with_defaults(envelope, defaults), Flaw.NO_EVENT)
        return

    standard = {**defaults, **headers.standard}
    entry = envelope._replace(payload=_unquoted(event), headers=standard | headers.custom)
    if entry.key is None and not entry.flaw and b'"_document_id"' in entry.payload:
        identified = yield from _GITHUB_ID.entry(entry.payload)
        entry = entry._replace(key=identified.key)
    if not headers.omitted_bytes:
        yield entry
        return
    # Keeping the envelope instead would rename the event's fields, so one long value could hide it from alerts.
    yield entry._replace(headers={**entry.headers, TRUNCATED: str(headers.omitted_bytes)})
    yield marked(entry._replace(payload=b"{%b}" % bytes(metadata[:-1]), headers=standard), Flaw.METADATA)


def _unquoted(value: bytes) -> bytes:
    """Return the content of a JSON string, or any other JSON value unchanged. Raises ValueError."""
    if not value.startswith(b'"'):
        return value
    if b"\\" not in value:
        return value[1:-1]
    try:
        text: str = json.loads(value.decode(), strict=False)
    except UnicodeDecodeError:  # some shippers copy a line's invalid bytes into the string
        text = json.loads(value.decode(errors="surrogateescape"), strict=False)
        return text.encode(errors="surrogateescape")
    return text.encode(errors="backslashreplace")


def _recover(malformed: Entry, parse: Parser, defaults: Mapping[str, str]) -> Iterator[Entry | None]:
    """Yield the events of any intact envelopes within a malformed entry, and the bytes between them with a flaw.

    The framer resumes at the next line after an error, but most HEC senders put the whole request on one line. None of
    these entries can select a stream, because it is uncertain which tenant they belong to.
    """
    flaw = malformed.flaw if malformed.flaw in (Flaw.BINARY, Flaw.TOO_LARGE) else Flaw.NOT_JSON
    body = Lookahead(Stream(malformed.payload))
    yield from body.fill()
    while body.data:
        end = yield from body.find(_NEXT_ENVELOPE, 1, sys.maxsize)
        piece = bytes(body.data[:end])
        body.skip(end)
        rest = piece
        if _NEXT_ENVELOPE.match(piece):
            try:
                stream = Stream(piece)
                yield from skip_value(stream)
                rest = yield from stream.rest()
                envelope = yield from _only_entry(parse, piece.removesuffix(rest).lstrip())
                yield from _unwrap(envelope._replace(stream_value=""), defaults)
            except ValueError:
                rest = piece
        if rest.strip():
            yield marked(Entry(None, rest, defaults), flaw)


def _only_entry(parse: Parser, content: bytes) -> Work[Entry]:
    """Parse ``content`` as a single entry. Raises ValueError."""
    for entry in parse(Stream(content)):
        if entry is not None and entry.payload == content:
            return entry
        yield
    raise ValueError("expected one JSON object")
