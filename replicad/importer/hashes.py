"""Hash the entries of a file for their IDs (docs/internals/formats.md). These rules must not change.

An entry without an ID of its own has two hashes. Its *content* depends only on the entry, so it finds the entry in
whichever file that was imported. Its *chain* covers its log's name and the file up to here, so equal lines of different
logs never have the same ID.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from hashlib import sha256
from typing import NamedTuple

from replicad.importer.rotation import ANY_TIME
from replicad.ingest.entry import Entry
from replicad.ingest.imports import CONTENT_BYTES, Item, new_chain

REMEMBERED_ENTRIES = 1 << 15  # at least; among these, equal entries are numbered


class Hashed(NamedTuple):
    """An entry with its number from 1, the headers that are not part of its ID, and its hashes."""

    number: int
    entry: Entry
    labels: Mapping[str, str]
    content: bytes
    chain: bytes

    def item(self) -> Item:
        """Return the entry as it is stored."""
        entry = self.entry
        if entry.key:
            return Item(entry.payload, entry.headers, entry.stream_value, entry.key)
        return Item(entry.payload, entry.headers, entry.stream_value, "", self.content, self.chain)


def content_of(entry: Entry) -> bytes:
    """Hash an entry in a form that survives reordering a table's columns, or removing a document's indentation."""
    content = entry.original or entry.payload
    if entry.original.startswith(b'{"'):
        content = b"\n".join(sorted(content[2:-2].split(b'","')))
    elif entry.is_json and b"\n" in content:
        content = b"".join(line.strip().replace(b'": ', b'":', 1) for line in content.split(b"\n"))
    return sha256(content).digest()[:CONTENT_BYTES]


def hash_input(entry: Entry) -> bytes:
    """Return what an entry adds to a hash of its file."""
    original = entry.original or entry.payload
    return len(original).to_bytes(8) + original


def has_timestamp(entry: Entry) -> bool:
    return bool(ANY_TIME.search(entry.original or entry.payload))


def hashed(entries: Iterable[tuple[Entry, Mapping[str, str]]], log: str) -> Iterator[Hashed]:
    """Yield the entries that are stored. The content of one that is repeated includes how often it has occurred."""
    chain = new_chain(log)
    recent: dict[bytes, int] = {}
    earlier: dict[bytes, int] = {}
    for number, (entry, labels) in enumerate(entries, start=1):
        chain.update(hash_input(entry))
        if entry.original and not entry.payload:
            continue
        content = content_of(entry)
        occurrence = recent[content] = (recent.get(content) or earlier.get(content, 0)) + 1
        if occurrence > 1:
            content = sha256(content + occurrence.to_bytes(8)).digest()[:CONTENT_BYTES]
        if len(recent) == REMEMBERED_ENTRIES:
            earlier = recent
            recent = {}
        yield Hashed(number, entry, labels, content, chain.digest())
