"""Pass over unindexed records that a search excludes by stream or author.

One writer can post far faster than a node can index. Searches that exclude its records must neither send them to a
search process nor decompress them again and again. The first such search therefore notes who wrote each record in its
streams, and later ones read only the records that they need.

The notes are bitmaps over fixed spans of offsets. They are kept separately for each set of streams, so they contain
nothing about the authors of other streams, and a writer cannot inflate them by inventing stream names.
"""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from itertools import groupby

from replicad.errors import CorruptionError, OffsetExpired
from replicad.log.block import BLOCK_BYTES, BLOCK_RECORDS, EncodedBlock
from replicad.log.streams import Streams
from replicad.query.conditions import Condition, HasValue, all_of, leaves_of, required_parts
from replicad.query.event import AUTHOR, Event
from replicad.query.record import RecordData
from replicad.query.values import Equals, EqualsIgnoringCase
from replicad.search.engine.execution import SearchLimits
from replicad.search.engine.index_query import IndexQuery
from replicad.search.engine.prefilter import in_streams
from replicad.search.index.catalog import SearchIndex
from replicad.search.offsets import cut_at_multiples
from replicad.storage.store import Store, parsing_block

SPAN_RECORDS = 4096
MAX_BITMAPS = 1 << 16  # about 40 MiB, or 60 million records of a flood
MIN_RECORDS = 16  # fewer are not worth an additional read, as when a tail follows the log


def author_conditions(condition: Condition) -> list[Condition]:
    """Return the required parts that only compare the author with names. Patterns belong in a search process."""
    return [part for part in required_parts(condition) if all(map(_names_author, leaves_of(part)))]


def _names_author(leaf: Condition) -> bool:
    return isinstance(leaf, HasValue) and leaf.field == AUTHOR and isinstance(leaf.test, Equals | EqualsIgnoringCase)


def _accepts(condition: Condition, author: str) -> bool:
    return condition.matches(Event(RecordData(0, 0, 0, "", author, {}, b"", committed=True, encrypted=False)))


@dataclass(slots=True)
class _Span:
    """Bit i of each bitmap stands for offset ``start + i``."""

    start: int
    known: int = 0
    borders: int = 0  # where large blocks start and end
    authors: dict[str, int] = field(default_factory=dict)

    @property
    def bitmaps(self) -> int:
        return 2 + len(self.authors)

    def bitmap_of(self, offsets: range) -> int:
        return ((1 << len(offsets)) - 1) << (offsets[:: offsets.step].start - self.start)

    def add(self, block: EncodedBlock, streams: Streams) -> None:
        shift = block.first_offset - self.start
        with parsing_block(block.first_offset):
            if indexes := in_streams(block, streams):
                arrivals = block.arrivals(block.borders()[-1])
                for author, run in groupby(indexes, key=lambda index: arrivals[index].author):
                    name = author.decode()
                    self.authors[name] = self.authors.get(name, 0) | sum(1 << index for index in run) << shift
        if len(block.content) >= BLOCK_BYTES:
            self.borders |= (1 | 1 << block.count) << shift
        self.known |= self.bitmap_of(range(block.first_offset, block.end))

    def known_prefix(self, offsets: range) -> range:
        unknown = self.bitmap_of(offsets) & ~self.known
        if not unknown:
            return offsets
        if offsets.step > 0:
            unknown &= -unknown  # keep only the lowest bit
        return range(offsets.start, self.start + unknown.bit_length() - 1, offsets.step)

    def written_by(self, accepts: Callable[[str], bool], offsets: range) -> list[int]:
        bitmap = 0
        for author, written in self.authors.items():
            if accepts(author):
                bitmap |= written
        digits = f"{bitmap & self.bitmap_of(offsets):b}"[::-1]
        return [self.start + digit.start() for digit in re.finditer("1", digits)][:: offsets.step]


class BacklogAuthors:
    """A cache of the authors of committed, unindexed records. Thread-safe."""

    def __init__(self, store: Store, index: SearchIndex) -> None:
        self._store = store
        self._index = index
        self._lock = threading.Lock()
        self._spans: dict[tuple[int, Streams], _Span] = {}  # by start offset
        self._added_bitmaps = 0  # since the last eviction

    def candidates(
        self, query: IndexQuery, offsets: range, limits: SearchLimits, *, max_bytes: int
    ) -> tuple[Sequence[int], range]:
        """Return the records that may match in a non-empty prefix of ``offsets``, and that prefix. This blocks."""
        accepts = cache(partial(_accepts, all_of(author_conditions(query.condition))))
        pause_at = time.monotonic() + limits.pause_s
        candidates: list[int] = []
        covered = 0
        while covered < len(offsets) and len(candidates) < limits.lookup_records:
            piece = next(cut_at_multiples(offsets[covered:], SPAN_RECORDS))
            span = self._span_at(piece.start, query.streams)
            try:
                if not span.known_prefix(piece):
                    self._read(span, piece, query.streams, max_bytes)
            except (CorruptionError, OffsetExpired):
                break
            with self._lock:
                known = span.known_prefix(piece)
                candidates += span.written_by(accepts, known)
            covered += len(known)
            if time.monotonic() >= pause_at:
                break
        if not covered:  # leave these records to an ordinary read, which also reports any error
            return offsets[:MIN_RECORDS], offsets[:MIN_RECORDS]
        prefix = offsets[:covered]
        return prefix if len(candidates) == covered else candidates, prefix

    def block_key(self, streams: Streams, offset: int) -> tuple[int, int]:
        """Return a key that differs between two offsets if they are known to be in different blocks."""
        position = offset % SPAN_RECORDS
        span = self._spans.get((offset - position, streams))
        later_borders = (span.borders >> (position + 1)).bit_count() if span else 0
        return offset // BLOCK_RECORDS, later_borders

    def _span_at(self, offset: int, streams: Streams) -> _Span:
        start = offset - offset % SPAN_RECORDS
        with self._lock:
            if self._added_bitmaps > MAX_BITMAPS // 32:
                self._evict()
            if (start, streams) not in self._spans:
                self._spans[start, streams] = _Span(start)
                self._added_bitmaps += self._spans[start, streams].bitmaps
            return self._spans[start, streams]

    def _read(self, span: _Span, offsets: range, streams: Streams, max_bytes: int) -> None:
        if offsets.step < 0:  # the store reads only forward
            offsets = next(cut_at_multiples(offsets, BLOCK_RECORDS))[::-1]
            offsets = offsets[len(span.known_prefix(offsets)) :]
        blocks = self._store.blocks([offsets], max_bytes=max_bytes)
        with self._lock:
            bitmaps_before = span.bitmaps
            for block in blocks:
                span.add(block, streams)
            self._added_bitmaps += span.bitmaps - bitmaps_before

    def _evict(self) -> None:
        """Keep only the newest spans that are still unindexed."""
        self._added_bitmaps = 0
        kept_bitmaps = 0
        for key, span in sorted(self._spans.items(), key=lambda item: item[1].start, reverse=True):
            last_offset = range(span.start, span.start + SPAN_RECORDS)[-1:]
            if kept_bitmaps < MAX_BITMAPS and isinstance(self._index.coverage(last_offset), range):
                kept_bitmaps += span.bitmaps
            else:
                del self._spans[key]
