"""Remove a shipper's envelope from each entry, as requested by the ``unwrap=`` parameter.

A shipper must wrap a line in JSON to give it an ID. Storing only the line gives the event the same field names and
timestamp as if it had been posted directly, so that one query finds it regardless of how it arrived.
"""

from __future__ import annotations

from collections.abc import Iterator

from replicad.ingest.entry import Entry, Flaw, marked
from replicad.ingest.json_stream import Pointer, decoded, value_at
from replicad.ingest.stream import Parser, Stream, Work


def parse_unwrapped(stream: Stream, *, parse: Parser, pointer: Pointer) -> Iterator[Entry | None]:
    """Yield the entries from ``parse``, replacing each payload with its string at ``pointer``."""
    for entry in parse(stream):
        if entry is None or entry.flaw:  # the envelope of an unrecognized entry shows what went wrong
            yield entry
            continue
        line = yield from _string_at(entry.payload, pointer)
        if line is None:
            yield marked(entry, Flaw.NO_STRING)
        else:
            yield entry._replace(payload=line.encode(errors="backslashreplace"))


def _string_at(envelope: bytes, pointer: Pointer) -> Work[str | None]:
    """Return the string at the pointer, or None if it is missing or if unwrapping it could lose event data."""
    try:
        value = yield from value_at(envelope, pointer, unique=True)
        if value is None or not value.decode().startswith('"'):
            return None
    except ValueError:  # invalid JSON or UTF-8, or a repeated key
        return None
    line: str | None = decoded(value)
    return line
