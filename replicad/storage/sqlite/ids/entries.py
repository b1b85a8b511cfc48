"""Compute and search the entries of the index of ids. The package's docstring explains the terms.

An entry has 7 bytes: the tag, then 31 low bits of the offset and one bit for its kind (u32, big-endian). A *hint* is an
entry after the 2 bytes of the hash that select its bucket.

There are two kinds. Each record has an entry for its id. The record of a source has a second one for its *key*, the
sender's own id of the event (:mod:`replicad.log.source_ids`), because hashes cannot be searched by a prefix.

In a bucket, the entries of one turn's 64 records all come before those of the next.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2s
from itertools import count

from replicad.log.source_ids import names_in
from replicad.storage.sqlite.ids.schedule import TURN_RECORDS
from replicad.storage.store import MAX_KEY_OFFSETS

BUCKET_BYTES = 2
TAG_BYTES = 3
HASH_BYTES = BUCKET_BYTES + TAG_BYTES
_POSITION_BYTES = 4
ENTRY_BYTES = TAG_BYTES + _POSITION_BYTES
HINT_BYTES = BUCKET_BYTES + ENTRY_BYTES

# Two ways to divide a hint.
_HASH_AND_POSITION = struct.Struct(f">{HASH_BYTES}sI")
SELECTOR_AND_ENTRY = struct.Struct(f">H{ENTRY_BYTES}s")

#: The kinds of entries.
OF_ID = 0
OF_KEY = 1

_OFFSET_RANGE = 1 << 31  # an entry has its offset modulo this; the offsets in one row differ by far less


def hashes_of(secret: bytes, texts: Iterable[bytes]) -> list[bytes]:
    """Return the hash of each id or key: the bytes for its bucket, then its tag."""
    return [blake2s(secret + text).digest()[:HASH_BYTES] for text in texts]


def hints_of(secret: bytes, ids: Sequence[bytes], first_offset: int) -> list[bytes]:
    """Return the hints of consecutive records that do not cross a turn."""
    first_position = first_offset % _OFFSET_RANGE * 2
    positions = count(first_position + OF_ID, 2)
    hints = list(map(_HASH_AND_POSITION.pack, hashes_of(secret, ids), positions))
    if names := names_in(ids):
        for index, hashed in zip(names, hashes_of(secret, names.values()), strict=True):
            hints.append(_HASH_AND_POSITION.pack(hashed, first_position + 2 * index + OF_KEY))
    return hints


def kind_at(entries: bytes, at: int) -> int:
    """Return the kind of the entry that begins at this index."""
    return entries[at + ENTRY_BYTES - 1] & 1


def offset_at(entries: bytes, at: int, *, near: int) -> int:
    """Return the offset of the entry that begins at this index: of all with its low bits, the closest to ``near``."""
    low_bits = int.from_bytes(entries[at + TAG_BYTES : at + ENTRY_BYTES]) >> 1
    lowest = near - _OFFSET_RANGE // 2
    return lowest + (low_bits - lowest) % _OFFSET_RANGE


def indexes_of(entries: bytes, tag: bytes) -> Iterator[int]:
    """Yield the indexes at which the entries with this tag begin, the newest first."""
    at = entries.rfind(tag)
    while at >= 0:
        if at % ENTRY_BYTES == 0:  # otherwise the bytes only look like a tag
            yield at
        at = entries.rfind(tag, 0, at + TAG_BYTES - 1)


def are_in_order(entries: bytes, offsets: range) -> bool:
    """Return whether all entries have one of these offsets, in the order on which :func:`bytes_below` relies."""
    lowest = offsets.start
    for at in range(0, len(entries), ENTRY_BYTES):
        offset = offset_at(entries, at, near=offsets.stop)
        if not lowest <= offset < offsets.stop:
            return False
        lowest = offset - offset % TURN_RECORDS
    return True


def bytes_below(entries: bytes, turn: int, *, near: int) -> int:
    """Return the length of the entries whose offsets are below this turn."""
    starts = range(0, len(entries), ENTRY_BYTES)
    return ENTRY_BYTES * bisect_left(starts, turn, key=lambda at: offset_at(entries, at, near=near))


def limit_keys(entries: bytes) -> bytes:
    """Keep only the newest MAX_KEY_OFFSETS entries of each key, among those that a bucket gets in one round.

    A sender can give all its events the same key, and their bucket must not grow without a limit. Retention drops the
    newest records last. So a look-up that finds fewer than MAX_KEY_OFFSETS kept records has found all.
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
