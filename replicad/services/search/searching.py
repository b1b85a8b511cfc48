"""Fill the pages of the public List and Tail, and count records by time.

A search goes through a range of offsets, with the step 1 (oldest first) or -1 (newest first). It asks an index for the
*candidates*, which are the offsets that may match, and applies the filter to their records. Slicing with
``[::offsets.step]`` converts between ascending order and the order of the search.

No search may hold up the node. A call counts its *work*; at a limit it ends, and says where to continue. The disk is
read in threads. The filter runs on the event loop, so after a short time it *pauses* until the next read has returned.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from replicad.errors import BadRequest, OffsetExpired, Unavailable
from replicad.log.batch import Batch
from replicad.log.parsing import parse_request
from replicad.log.source_ids import KEY_CHARS, is_cut
from replicad.log.words import words_in
from replicad.net.quota import Share
from replicad.node.runtime import Runtime
from replicad.services.reading.reader import LogReader
from replicad.services.search.blocks import IndexQuery
from replicad.services.search.index import SearchIndex, part_within
from replicad.v1 import log_pb2 as pb
from replicad.wire.filters import Filter, ms_rounded_up, timestamp_of
from replicad.wire.public import DEFAULT_BUCKETS, MAX_BUCKETS, Page, Query, fill_page
from replicad.wire.records import Record, stored_records

# The unit of work is the cost of reading one byte of a batch.
CALL_WORK = 48 << 20  # about 0.1 s
RECORD_WORK = 3 << 10  # of decoding a record
PAUSE_WORK = CALL_WORK // 8  # of a filter that has run until its pause

ENOUGH_BYTES = 128 << 10  # a page of this size is sent, because the memory quota does not cover it while it is filled
SLICE_RECORDS = 1024
THREAD_BYTES = 128 << 10  # the words of one record of a larger batch can take long, so a thread filters it
LAST_MS = 253_402_300_799_999  # the end of the year 9999, and of protobuf's Timestamp


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchLimits:
    """How much a search does at a time. That changes the number of calls, never the matches."""

    call_work: int = CALL_WORK  # a call ends after this work
    step_work: int = 256 << 10  # the work of handing a read or a look-up to a thread
    pause_s: float = 0.02  # the filter pauses after this time
    slice_records: int = SLICE_RECORDS  # are decoded at a time
    back_records: int = 256  # are read at a time, newest first; more if they are in the same batch
    key_records: int = 4096  # one call takes at most so many from the index of ids
    histogram_batches: int = 100_000  # are counted by one call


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
        """Read the batches at the first candidate, and filter all candidates that they hold."""
        first = search.candidates[0]
        if first.step > 0:
            batches = await self._reader.read(share, first.start, first.stop)
        else:
            batches = await self._read_backwards(share, first)
        if not batches:
            raise await self._reader.missing(share, first.start)
        search.pause_at = time.monotonic() + self._limits.pause_s
        for batch in batches:
            search.work += len(batch.body)
            filter_batch = partial(search.filter_batch, batch, commit_size)
            if search.has_texts and len(batch.body) > THREAD_BYTES:
                await self._runtime.read(filter_batch, share.principal)
            else:
                filter_batch()
            if search.is_paused:  # the next read lets other work run
                search.work += PAUSE_WORK
                break
        share.give(share.held_bytes)

    async def _read_backwards(self, share: Share, offsets: range) -> list[Batch]:
        """Return batches newest first, from the one with the first of these offsets."""
        stop = offsets.start + 1
        with suppress(Unavailable, OffsetExpired):  # older records that are damaged or dropped must not hide this one
            oldest = offsets[: self._limits.back_records][-1]
            batches = await self._reader.read(share, oldest, stop)
            if batches and batches[-1].end >= stop:
                return batches[::-1]
            del batches  # the read has reached its limit of bytes before the newest record; free the memory
        share.give(share.held_bytes)
        return await self._reader.read(share, offsets.start, stop)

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
        self.has_texts = bool(query.filter.texts)
        self.candidates = deque[range]()  # must be filtered next
        self.rest = offsets  # follows the candidates; no index was asked about it yet
        self.work = 0
        self.pause_at = 0.0  # by the monotonic clock
        self._is_full = False  # a match did not fit into the page
        self._filtered = 0  # how many records of the current slice the filter has seen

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

    def filter_batch(self, batch: Batch, commit_size: int) -> None:
        """Remove the first candidates as long as they are in this batch, and add their matches to the page.

        A range of candidates can span many batches, and a batch can hold many ranges. So each round handles the
        beginning of the first range, and puts back what remains of it. This ends early if the page is full, or at the
        pause. At least one record is handled before a pause, so a search always advances.
        """
        match = self._query.filter
        decode = None
        while self.candidates and not self._is_full:
            first = self.candidates[0]
            in_batch, remaining = part_within(first, batch.first_offset, batch.end)
            if not in_batch:
                return
            # All records of a batch have its time. If that does not match, they are skipped without decoding.
            if match.since_ms <= batch.time_ms < match.until_ms:
                if decode is None:
                    decode = stored_records(batch.body, commit_size)
                refused_offset = self._filter_slice(in_batch[: self._limits.slice_records], batch.first_offset, decode)
                if refused_offset is None:
                    remaining = first[self._filtered :]
                else:  # the next page begins with this match
                    remaining = range(refused_offset, first.stop, first.step)
                    self._is_full = True
            if remaining:
                self.candidates[0] = remaining
            else:
                self.candidates.popleft()
            if self.is_paused:
                return

    def _filter_slice(self, offsets: range, batch_start: int, decode: Callable[[slice], list[Record]]) -> int | None:
        """Add the matches at these offsets, until the pause. Return the offset of a match that did not fit, if any.

        ``decode`` returns records by their positions in the batch, which begins at the offset ``batch_start``.
        """
        ascending = offsets[:: offsets.step]
        positions = slice(ascending.start - batch_start, ascending.stop - batch_start)
        records = decode(positions)[:: offsets.step]
        self.work += RECORD_WORK * len(records)
        return fill_page(self._page, self._until_pause(records), self._query, first_offset=self._offsets.start)

    def _until_pause(self, records: list[Record]) -> Iterator[Record]:
        """Yield at least one record, and more until the pause. Count them in ``_filtered``."""
        for count, record in enumerate(records, start=1):
            self._filtered = count
            yield record
            if self.is_paused:
                return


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
