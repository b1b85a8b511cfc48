"""Fill the pages of the public List and Tail, and count records by time.

A search goes through a range of offsets, with the step 1 (oldest first) or -1 (newest first). It asks an index for the
*candidates*, which are the offsets that may match, and reads their *blocks* (:mod:`replicad.log.block`). The prefilter
rules out most records by their bytes; the others are decoded, and the filter decides. Slicing with ``[::offsets.step]``
converts between ascending order and the order of the search.

No search may hold up the node. A call counts its *work*; at a limit it ends, and says where to continue. The disk is
read in threads. The filter runs on the event loop, so after a short time it *pauses* until the next read has returned.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from replicad.errors import BadRequest, DamagedError, OffsetExpired, Unavailable
from replicad.log.block import BLOCK_RECORDS, EncodedBlock
from replicad.log.parsing import parse_request
from replicad.log.source_ids import KEY_CHARS, is_cut
from replicad.log.words import words_in
from replicad.net.quota import Share
from replicad.node.runtime import Runtime
from replicad.services.reading.reader import LogReader, contents_bytes
from replicad.services.search.blocks import IndexQuery, cut_at_multiples
from replicad.services.search.index import SearchIndex, part_within
from replicad.services.search.prefilter import Prefilter
from replicad.storage.store import parsing_block
from replicad.v1 import log_pb2 as pb
from replicad.wire.filters import Filter, ms_rounded_up, timestamp_of
from replicad.wire.public import DEFAULT_BUCKETS, MAX_BUCKETS, Page, Query, fill_page
from replicad.wire.records import Record, block_records

# The unit of work is the cost of reading one byte of a block.
CALL_WORK = 48 << 20  # about 0.1 s
BLOCK_WORK = 16 << 10  # of reading a block and prefiltering it, apart from its bytes
RECORD_WORK = 3 << 10  # of decoding a record
PAUSE_WORK = CALL_WORK // 8  # of a filter that has run until its pause

ENOUGH_BYTES = 128 << 10  # a page of this size is sent, because the memory quota does not cover it while it is filled
THREAD_BYTES = 128 << 10  # the words of one record of a larger block can take long, so a thread filters it
LAST_MS = 253_402_300_799_999  # the end of the year 9999, and of protobuf's Timestamp


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchLimits:
    """How much a search does at a time. That changes the number of calls, never the matches."""

    call_work: int = CALL_WORK  # a call ends after this work
    step_work: int = 256 << 10  # the work of handing a read or a look-up to a thread
    pause_s: float = 0.02  # the filter pauses after this time
    key_records: int = 4096  # one call takes at most so many from the index of ids
    histogram_batches: int = 20_000  # are read by one call


class Searching:
    """Searches this node's log."""

    def __init__(self, runtime: Runtime, reader: LogReader, index: SearchIndex, limits: SearchLimits) -> None:
        self._runtime = runtime
        self._reader = reader
        self._index = index
        self._limits = limits

    async def fill(self, page: Page, query: Query, offsets: range, share: Share) -> range:
        """Add the matches among the first of these offsets to the page, and return the offsets that are left.

        ``share`` is the call's part of the memory quota. It then holds the size of the page. Raises ServiceError.
        """
        runtime = self._runtime
        match = query.filter
        search = _Search(page, query, offsets, self._limits)
        words = [word for text in match.texts for word in words_in(text)]
        index_query = IndexQuery(match.author, match.headers, words, match.since_ms, match.until_ms)
        no_offsets = range(offsets.stop, offsets.stop, offsets.step)
        commit_size = await runtime.visible_size("committed")
        while not search.is_done:
            search.work += self._limits.step_work
            if search.candidates:
                await self._read(search, share, commit_size)
                continue
            if match.id and not query.scan:
                look_up = partial(self._candidates_for_id, match, offsets, commit_size)
                candidates = await runtime.read(look_up, share.principal)
                search.rest = no_offsets
            elif query.scan or index_query.matches_everything:
                candidates = [offsets]
                search.rest = no_offsets
            else:
                find = partial(self._index.find, index_query, search.rest)
                candidates, search.rest = await runtime.read(find, share.principal)
            search.candidates = deque(candidates)
        searched = range(offsets.start, search.left.start, offsets.step)
        if searched:
            # The indexes skip records that were dropped meanwhile. The caller must not take that for "no match".
            self._reader.check_kept(min(searched[0], searched[-1]))
        if is_cut(match.id):
            _check_whole_key(page, match.id)
        share.give(-page.ByteSize())  # a negative size takes from the quota without waiting
        return search.left

    def _candidates_for_id(self, match: Filter, offsets: range, commit_size: int) -> list[range]:
        """Return where the record with the id is, and where the records are that have the id as their key.

        A *key* is the id that a sender gave to an event; see :mod:`replicad.log.source_ids`. A record with exactly
        this id hides those with the key, unless another condition could reject it: any writer can post such a record.
        """
        store = self._runtime.store
        exact = store.find_ids([match.id]).values()
        candidates = [offset for offset in exact if offset < commit_size or offset in offsets]
        if not candidates or match.author or match.headers or match.texts or match.has_times:
            candidates = sorted({*candidates, *store.offsets_with_key(match.id, limit=self._limits.key_records)})
        if len(candidates) >= self._limits.key_records:
            # The index may not have all records of such a frequent key.
            return [offsets]
        step = offsets.step
        return [range(offset, offset + step, step) for offset in candidates[::step] if offset in offsets]

    async def _read(self, search: _Search, share: Share, commit_size: int) -> None:
        """Read the blocks of the first candidates, about a megabyte, and filter them."""
        candidates = list(search.candidates)
        first = candidates[0]
        if first.step > 0:
            blocks = await self._reader.blocks(share, first.start, candidates)
        else:
            blocks = await self._read_backwards(share, candidates)
        if not blocks:
            raise await self._reader.missing(share, first.start)
        search.work += contents_bytes(blocks) + BLOCK_WORK * len(blocks)
        search.pause_at = time.monotonic() + self._limits.pause_s
        for block in blocks:
            if not search.continues_in(block):
                break
            filter_block = partial(search.filter_block, block, commit_size)
            try:
                if search.has_texts and len(block.content) > THREAD_BYTES:
                    await self._runtime.disk.read(filter_block, share.principal)
                else:
                    filter_block()
            except DamagedError as error:
                raise await self._reader.damage_error(block.first_offset, error) from error
            if search.is_paused:  # the next read lets other work run
                search.work += PAUSE_WORK
                break
        share.give(share.held_bytes)

    async def _read_backwards(self, share: Share, candidates: Sequence[range]) -> list[EncodedBlock]:
        """Return blocks newest first, from the one with the first candidate. Later ones can have a gap before them.

        The store reads each range forwards, so it gets short pieces of the candidates. It can still end within a
        piece, before the newest record: at its limit of bytes, or at older records that are damaged or dropped. These
        must not hide the newest one, so the read is then repeated with fewer records.
        """
        first = candidates[0]
        newest = first.start
        while candidates != [first[:1]]:
            pieces = (piece[::-1] for offsets in candidates for piece in cut_at_multiples(offsets, BLOCK_RECORDS))
            blocks = []
            with suppress(Unavailable, OffsetExpired):
                blocks = await self._reader.blocks(share, newest, pieces)
            if any(block.end > newest for block in blocks):
                return sorted(blocks, key=lambda block: block.first_offset, reverse=True)
            fewer_records = max(1, sum(block.count for block in blocks) // 2)
            candidates = [first[:fewer_records]]
            del blocks  # free the memory
            share.give(share.held_bytes)
        return await self._reader.blocks(share, newest, [range(newest, newest + 1)])

    async def histogram(self, request: bytes, author: str) -> bytes:
        """Handle Histogram: count records by time. If that is too much for one call, say where to continue."""
        query = parse_request(pb.HistogramRequest, request)
        runtime = self._runtime
        if query.buckets > MAX_BUCKETS:
            raise BadRequest(f"buckets is {query.buckets}; give at most {MAX_BUCKETS}")
        runtime.check_readable("committed")
        size = await runtime.visible_size("committed")
        log_times = await runtime.read(runtime.store.time_range, author)
        buckets = _buckets_of(query, log_times)
        since_ms = buckets.start
        until_ms = buckets.stop
        from_ms = min(max(since_ms, ms_rounded_up(query.from_time)), until_ms)  # where the former call has stopped
        max_batches = self._limits.histogram_batches
        count = partial(runtime.store.count_by_time, buckets, from_ms=from_ms, size=size, max_batches=max_batches)
        counts, counted_ms = await runtime.read(count, author)
        return pb.HistogramResponse(
            since=timestamp_of(since_ms),
            until=timestamp_of(until_ms),
            bucket_ms=buckets.step,
            counts=[counts.get(index, 0) for index in range(len(buckets))],
            next_time=timestamp_of(counted_ms) if counted_ms < until_ms else None,
        ).SerializeToString()


def _buckets_of(query: pb.HistogramRequest, log_times: range) -> range:
    """Return the start of each bucket, in ms since 1970. A bound that the query lacks is that of the whole log."""
    since_ms = ms_rounded_up(query.since) if query.HasField("since") else log_times.start
    until_ms = ms_rounded_up(query.until) if query.HasField("until") else log_times.stop
    since_ms = min(since_ms, LAST_MS)
    until_ms = min(max(since_ms, until_ms), LAST_MS)
    count = query.buckets or DEFAULT_BUCKETS
    bucket_ms = (until_ms - since_ms + count - 1) // count  # rounded up, so that no more buckets are needed
    return range(since_ms, until_ms, max(1, bucket_ms))


class _Search:
    """The progress of one call."""

    def __init__(self, page: Page, query: Query, offsets: range, limits: SearchLimits) -> None:
        self._page = page
        self._query = query
        self._offsets = offsets
        self._limits = limits
        self._prefilter = Prefilter(query.filter)
        self.has_texts = bool(query.filter.texts)
        self.candidates = deque[range]()  # must be filtered next
        self.rest = offsets  # follows the candidates; no index was asked about it yet
        self.work = 0
        self.pause_at = 0.0  # by the monotonic clock
        self._is_full = False  # a match did not fit into the page
        self._paused_at: int | None = None  # the offset before which the filter has paused within a block

    @property
    def left(self) -> range:
        """The offsets for the next call."""
        first = self.candidates[0] if self.candidates else self.rest
        return range(first.start if first else self._offsets.stop, self._offsets.stop, self._offsets.step)

    @property
    def is_done(self) -> bool:
        """Whether the call must return its page now."""
        is_enough = len(self._page.records) >= self._query.limit or self._page.ByteSize() >= ENOUGH_BYTES
        return self._is_full or not self.left or self.work >= self._limits.call_work or is_enough

    @property
    def is_paused(self) -> bool:
        """Whether the filter has used up its time since the last read."""
        return time.monotonic() >= self.pause_at

    def continues_in(self, block: EncodedBlock) -> bool:
        """Return whether the page has room, and the next candidate is in this block."""
        if self._is_full or not self.candidates:
            return False
        return block.first_offset <= self.candidates[0].start < block.end

    def filter_block(self, block: EncodedBlock, commit_size: int) -> None:
        """Remove the first candidates as far as they are in this block, and add their matches to the page.

        This ends early if the page is full, or at the pause. At least one record is handled before a pause, so a search
        always advances. Raises DamagedError.
        """
        first = self.candidates[0]
        in_block, remaining = part_within(first, block.first_offset, block.end)
        with parsing_block(block.first_offset):
            offsets = [offset for offset in self._prefilter.offsets(block) if offset in in_block]
            records = self._decode(block, offsets, commit_size)[:: first.step]
        refused = fill_page(self._page, self._until_pause(records), self._query, first_offset=self._offsets.start)
        if refused is not None:  # the next page begins with this match
            remaining = range(refused, first.stop, first.step)
            self._is_full = True
        elif self._paused_at is not None:
            remaining = range(self._paused_at, first.stop, first.step)
            self._paused_at = None
        if remaining:
            self.candidates[0] = remaining
        else:
            self.candidates.popleft()

    def _decode(self, block: EncodedBlock, offsets: Sequence[int], commit_size: int) -> list[Record]:
        """Return the records at these ascending offsets. Raises ValueError."""
        if not offsets:
            return []
        # Records are decoded by columns, so those in between cost less than a call for each.
        span = range(offsets[0], offsets[-1] + 1)
        records = block_records(block.decode(span), commit_size)
        self.work += RECORD_WORK * len(records)
        return [records[offset - span.start] for offset in offsets]

    def _until_pause(self, records: list[Record]) -> Iterator[Record]:
        """Yield the first record, and more until the pause. Set ``_paused_at`` if any is left then."""
        yield from records[:1]
        for record in records[1:]:
            if self.is_paused:
                self._paused_at = record.offset
                return
            yield record


def _check_whole_key(page: Page, key: str) -> None:
    """Raise BadRequest if a record may be another event, whose key only begins like this one.

    The id of a record has only the beginning of a long key, which two events can share. A record counts as the right
    one if its payload contains the whole key.
    """
    for record in page.records:
        if record.id != key and key.encode() not in record.payload:
            raise BadRequest(
                f"the record {record.id} may be another event: its id has only the first {KEY_CHARS} characters of the"
                " sender's; also search for the end of the id as text, or give the id of the record"
            )
