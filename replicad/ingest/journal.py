"""Parse the Journal Export Format sent by systemd-journal-upload (https://systemd.io/JOURNAL_EXPORT_FORMATS/).

An entry is a sequence of fields terminated by an empty line. A field is either a NAME=VALUE line, or a NAME line
followed by a little-endian u64 length, the value and a line feed. Names can repeat within an entry.

The entry key comes from the journal cursor. entry.py derives the record ID from the key and content, so both must be
stable across retries.

The functions are cooperative generators; see stream.py.
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Iterator, Mapping

from replicad.ingest import JOURNAL
from replicad.ingest.entry import TRUNCATED, Entry, canonical_json, short_text, without_tokens
from replicad.ingest.stream import Stream, Work

#: Bytes kept per field even in an oversized entry, because the fields that identify the process may come last.
SHORT_BYTES = 1024
MAX_FIELDS = 2048  # journald stores up to 1024 client fields and adds its own
#: Maps record headers to the journal fields that supply them.
HEADERS = {"host": "_HOSTNAME", "unit": "_SYSTEMD_UNIT", "identifier": "SYSLOG_IDENTIFIER", "priority": "PRIORITY"}

_LENGTH_BYTES = 8
#: A cursor starts with a sequence ID and a sequence number, which together identify the entry.
_CURSOR = re.compile("s=(?P<sequence>[0-9a-f]{32});i=(?P<number>[0-9a-f]{1,16})(;|$)")
_IS_NAME = re.compile(rb"[A-Za-z0-9_]{1,64}").fullmatch
#: These fields duplicate the cursor and are sent only by some systemd versions. Omitting them keeps IDs stable.
_IN_CURSOR = (b"__SEQNUM", b"__SEQNUM_ID")
_INCOMPLETE = "unexpected end of input inside a field"


def parse_journal(stream: Stream, *, max_bytes: int = JOURNAL.max_bytes) -> Iterator[Entry | None]:
    """Yield entries as they arrive, truncating fields once an entry exceeds ``max_bytes``. Raises ValueError."""
    fields: dict[bytes, list[bytes]] = {}
    field_count = 0
    size_bytes = 0  # bytes kept from the current entry
    cut_bytes = 0  # bytes discarded from the current entry
    while True:
        keep_bytes = max(max_bytes - size_bytes, SHORT_BYTES)
        line, dropped_bytes = yield from _line(stream, keep_bytes)
        if not line:  # an empty line or EOF terminates the entry
            yield _entry(fields, cut_bytes) if fields else None
            if line is None:
                return
            fields = {}
            field_count = 0
            size_bytes = 0
            cut_bytes = 0
            continue
        name, equals, value = line.partition(b"=")
        if not equals:
            value, dropped_bytes = yield from _binary_value(stream, name, keep_bytes)
        field_count += 1
        cut_bytes += dropped_bytes
        if field_count > MAX_FIELDS:
            cut_bytes += len(name) + len(value)
        elif name not in _IN_CURSOR:
            fields.setdefault(name, []).append(without_tokens(value))
            size_bytes += len(name) + len(value)


def _line(stream: Stream, keep_bytes: int) -> Work[tuple[bytes | None, int]]:
    """Read a line. Return the line, truncated to ``keep_bytes``, and the number of bytes discarded.

    At EOF, the line is None.
    """
    kept = bytearray()
    size_bytes = 0
    while True:
        line_feed = stream.data.find(b"\n", stream.at)
        end = line_feed if line_feed >= 0 else len(stream.data)
        piece = stream.data[stream.at : end]
        kept += piece[: keep_bytes - len(kept)]
        size_bytes += len(piece)
        if line_feed >= 0:
            stream.at = line_feed + 1
            return bytes(kept), size_bytes - len(kept)
        stream.at = end
        if not (yield from stream.more()):
            if size_bytes:
                raise ValueError(_INCOMPLETE)
            return None, 0


def _binary_value(stream: Stream, name: bytes, keep_bytes: int) -> Work[tuple[bytes, int]]:
    """Read a length-prefixed value. Return its first ``keep_bytes`` and the number of bytes discarded."""
    if not _IS_NAME(name):
        raise ValueError("invalid line: expected NAME=VALUE or a field name")
    length, _ = yield from stream.read(_LENGTH_BYTES, keep_bytes=_LENGTH_BYTES)
    value, size_bytes = yield from stream.read(int.from_bytes(length, "little"), keep_bytes=keep_bytes)
    terminator, _ = yield from stream.read(1, keep_bytes=1)
    if not terminator:
        raise ValueError(_INCOMPLETE)
    if terminator != b"\n":
        raise ValueError("a field is longer than its declared length")
    return value, size_bytes - len(value)


def _entry(fields: Mapping[bytes, list[bytes]], cut_bytes: int) -> Entry:
    """Build an entry from journal fields.

    The payload resembles the output of `journalctl --output json`, except that all values are strings.
    """
    document: dict[str, str | list[str]] = {}
    for field, values in fields.items():
        name = field.decode(errors="replace")
        values.sort()  # the order varies between journal files and must not affect the ID
        try:
            texts = list(map(bytes.decode, values))
        except UnicodeDecodeError:
            # Store both searchable text and the exact bytes.
            texts = [value.decode(errors="replace") for value in values]
            document[f"{name}.base64"] = _one_or_all([b64encode(value).decode() for value in values])
        document[name] = _one_or_all(texts)
    headers = {name: short_text(_first(document[field])) for name, field in HEADERS.items() if field in document}
    if cut_bytes:
        headers[TRUNCATED] = str(cut_bytes)
    cursor = _CURSOR.match(_first(document.get("__CURSOR", "")))
    key = f"journal/{cursor['sequence']}/{cursor['number']:0>16}" if cursor else None
    return Entry(key, canonical_json(document), headers)


def _one_or_all(texts: list[str]) -> str | list[str]:
    return texts[0] if len(texts) == 1 else texts


def _first(value: str | list[str]) -> str:
    return value if isinstance(value, str) else value[0]
