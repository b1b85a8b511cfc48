"""Compute and search ID index entries. See the package docstring for terminology.

An entry is 7 bytes long: the tag, followed by a big-endian u32 holding the low 31 bits of the offset and one bit for
the entry's kind. A *locator* is an entry prefixed with the 2 hash bytes that select its bucket.

There are two kinds of entries. Every record has one for its ID. Records from sources have a second one for their key,
the sender's own event ID (:mod:`replicad.log.source_ids`), because a hash index cannot be searched by prefix.

Within a bucket, the entries for each 64-record flush interval precede those for the next.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from hashlib import blake2s
from io import BytesIO
from itertools import count

from replicad.log.source_ids import names_in
from replicad.storage.sqlite.ids.schedule import FLUSH_RECORDS
from replicad.storage.store import MAX_KEY_OFFSETS

BUCKET_BYTES = 2
TAG_BYTES = 3
HASH_BYTES = BUCKET_BYTES + TAG_BYTES
_POSITION_BYTES = 4
ENTRY_BYTES = TAG_BYTES + _POSITION_BYTES
SUMMARY_BYTES = 2  # of a tag; rules out 99% of the reads of a full row
LOCATOR_BYTES = BUCKET_BYTES + ENTRY_BYTES

# Two views of a locator.
_HASH_AND_POSITION = struct.Struct(f">{HASH_BYTES}sI")
SELECTOR_AND_ENTRY = struct.Struct(f">H{ENTRY_BYTES}s")

_TAG_AND_POSITION = struct.Struct(f">{TAG_BYTES}sI")

#: Entry kinds.
OF_ID = 0
OF_KEY = 1

_OFFSET_RANGE = 1 << 31  # entries store offsets modulo this value, which far exceeds the range of any row


def hashes_of(secret: bytes, texts: Iterable[bytes]) -> list[bytes]:
    """Hash each record ID or source key. Only the first HASH_BYTES, the bucket selector and the tag, are used."""
    return [blake2s(secret + text).digest() for text in texts]


def locators_of(secret: bytes, ids: Sequence[bytes], first_offset: int) -> list[bytes]:
    """Return the index entries for consecutive records, each prefixed with its bucket selector.

    The records must all lie within one flush interval.
    """
    first_position = first_offset % _OFFSET_RANGE * 2
    positions = count(first_position + OF_ID, 2)
    locators = list(map(_HASH_AND_POSITION.pack, hashes_of(secret, ids), positions))
    if names := names_in(ids):
        for index, hashed in zip(names, hashes_of(secret, names.values()), strict=True):
            locators.append(_HASH_AND_POSITION.pack(hashed, first_position + 2 * index + OF_KEY))
    return locators


def summaries_of(rows: Collection[bytes]) -> list[bytes]:
    """Return the first SUMMARY_BYTES of every tag, for each of these lists of entries."""
    entries = b"".join(rows)
    summaries = bytearray(len(entries) // ENTRY_BYTES * SUMMARY_BYTES)
    for at in range(SUMMARY_BYTES):
        summaries[at::SUMMARY_BYTES] = entries[at::ENTRY_BYTES]
    return list(map(BytesIO(summaries).read, [len(row) // ENTRY_BYTES * SUMMARY_BYTES for row in rows]))


def kind_at(entries: bytes, at: int) -> int:
    """Return whether the index entry at byte position ``at`` is for a record ID (OF_ID) or a source key (OF_KEY)."""
    return entries[at + ENTRY_BYTES - 1] & 1


def id_tags(entries: bytes) -> list[bytes]:
    """Return the tags of the entries for record IDs, omitting those for source keys."""
    return [tag for tag, position in _TAG_AND_POSITION.iter_unpack(entries) if position & 1 == OF_ID]


def offset_at(entries: bytes, at: int, *, near: int) -> int:
    """Return the log offset of the index entry at byte position ``at``.

    An entry stores only the low 31 bits of its offset. The high bits are chosen so that the result is as close as
    possible to ``near``.
    """
    low_bits = int.from_bytes(entries[at + TAG_BYTES : at + ENTRY_BYTES]) >> 1
    lowest = near - _OFFSET_RANGE // 2
    return lowest + (low_bits - lowest) % _OFFSET_RANGE


def indexes_of(entries: bytes, tag: bytes) -> Iterator[int]:
    """Yield the byte position of each entry with this tag, newest first."""
    at = entries.rfind(tag)
    while at >= 0:
        if at % ENTRY_BYTES == 0:  # ignore unaligned matches
            yield at
        at = entries.rfind(tag, 0, at + TAG_BYTES - 1)


def are_in_order(entries: bytes, offsets: range) -> bool:
    """Return whether all entries lie within ``offsets`` and are ordered as :func:`bytes_below` requires."""
    lowest = offsets.start
    for at in range(0, len(entries), ENTRY_BYTES):
        offset = offset_at(entries, at, near=offsets.stop)
        if not lowest <= offset < offsets.stop:
            return False
        lowest = offset - offset % FLUSH_RECORDS
    return True


def bytes_below(entries: bytes, flush: int, *, near: int) -> int:
    """Return the total size in bytes of the entries with offsets below ``flush``."""
    starts = range(0, len(entries), ENTRY_BYTES)
    return ENTRY_BYTES * bisect_left(starts, flush, key=lambda at: offset_at(entries, at, near=near))


def limit_keys(entries: bytes) -> bytes:
    """Filter the index entries being flushed to a bucket, keeping only the newest MAX_KEY_OFFSETS per source key.

    This prevents a bucket from growing without bound if a sender uses the same key for every event.

    If a lookup finds fewer than MAX_KEY_OFFSETS records, its result is still complete. Any entries discarded here refer
    to older records, which retention deletes first.
    """
    if len(entries) <= MAX_KEY_OFFSETS * ENTRY_BYTES:
        return entries
    seen: Counter[bytes] = Counter()
    kept = []
    for at in reversed(range(0, len(entries), ENTRY_BYTES)):
        if kind_at(entries, at) == OF_KEY:
            tag = entries[at : at + TAG_BYTES]
            seen[tag] += 1
            if seen[tag] > MAX_KEY_OFFSETS:
                continue
        kept.append(entries[at : at + ENTRY_BYTES])
    return b"".join(reversed(kept))
