"""Fill the pages of the public List and Tail, and count records by time.

A search goes through a range of offsets, with the step 1 or -1. It asks the index for the candidates, and applies the
filter to their records. The disk is read in threads; the filter runs in the caller's turn, in short steps.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial

from replicad.errors import BadRequest, OffsetExpired, Unavailable
from replicad.log.batch import Batch
from replicad.log.parsing import parse_request
from replicad.log.source_ids import KEY_CHARS, id_range, is_cut
from replicad.log.words import words_in
from replicad.net.quota import Share
from replicad.node.runtime import Runtime
from replicad.services.reading.reader import LogReader
from replicad.services.search.index import SearchIndex, Wanted, part_within
from replicad.v1 import log_pb2 as pb
from replicad.wire.filters import Filter, ms_rounded_up, timestamp_of
from replicad.wire.public import DEFAULT_BUCKETS, MAX_BUCKETS, Page, Query, fill_page
from replicad.wire.records import Record, stored_records

#: The work of one call, about 0.1 s, as bytes of batches; then the work of a decoded record, and of a call to a thread.
CALL_WORK, RECORD_WORK, STEP_WORK = 48 << 20, 3 << 10, 256 << 10
ENOUGH_BYTES = 128 << 10  # a page with so many is sent: the quota does not cover a page while its call waits
PAUSE_S, PAUSE_WORK = 0.02, CALL_WORK // 8  # a slow filter pauses after this time, which counts as this work
SLICE_RECORDS = 1024  # that are decoded at a time
BACK_RECORDS = 256  # that are read at a time, newest first; more if they are in the same batch
THREAD_BYTES = 128 << 10  # the words of one record of a larger batch can take long, so a thread filters it
KEY_RECORDS = 4096  # that one call takes from the index of ids
HISTOGRAM_BATCHES = 100_000  # of one call
LAST_MS = 253_402_300_799_999  # the end of the year 9999, and of protobuf's Timestamp


class Searching:
    """Searches this node's log."""

    def __init__(self, runtime: Runtime, reading: LogReader, index: SearchIndex) -> None:
        self._runtime, self._reading, self._index = runtime, reading, index

    async def fill(self, page: Page, query: Query, offsets: range, share: Share) -> range:
        """Add the matches among the first of these offsets, and return the others. Raises Unavailable.

        ``share`` then holds the size of the page.
        """
        search, runtime, match = _Search(page, query, offsets), self._runtime, query.filter
        words = [word for text in match.texts for word in words_in(text)]
        wanted = Wanted(match.author, match.headers, words, match.since_ms, match.until_ms)
        commit_size = await runtime.visible_size("committed")
        while not search.is_done:
            search.work += STEP_WORK
            if search.candidates:
                await self._read(search, share, commit_size)
            elif match.id and not query.scan:
                look_up = partial(self._candidates_for_id, match, offsets, commit_size)
                ranges = await runtime.read(look_up, share.principal)
                search.candidates, search.rest = deque(ranges), range(offsets.stop, offsets.stop, offsets.step)
            elif query.scan or wanted == _ANYTHING:
                search.candidates, search.rest = deque([offsets]), range(offsets.stop, offsets.stop, offsets.step)
            else:
                ranges, search.rest = await runtime.read(
                    partial(self._index.find, wanted, search.rest), share.principal
                )
                search.candidates = deque(ranges)
        if done := offsets[: abs(search.left.start - offsets.start)]:  # the indexes ignore what was dropped meanwhile
            self._reading.check_kept(min(done[0], done[-1]))
        if is_cut(match.id):
            _check_whole_key(page, match.id)
        share.give(-page.ByteSize())
        return search.left

    def _candidates_for_id(self, match: Filter, offsets: range, commit_size: int) -> list[range]:
        """Return where the record with the id is, and where the records are that have the id as their key.

        The former hides the latter, unless another condition could reject it: any writer can post such a record.
        """
        store = self._runtime.store
        exact = store.find_ids([match.id]).values()
        candidates = [offset for offset in exact if offset < commit_size or offset in offsets]
        if not candidates or match.author or match.headers or match.texts or match.has_times:
            candidates += store.ids_between(*id_range(match.id), limit=KEY_RECORDS).values()
            candidates.sort()
        if len(candidates) >= KEY_RECORDS:
            # The index is not in the order of offsets, so each page would have to read all of these ids.
            return [offsets]
        step = offsets.step
        return [range(offset, offset + step, step) for offset in candidates[::step] if offset in offsets]

    async def _read(self, search: _Search, share: Share, commit_size: int) -> None:
        """Read the batches at the first candidate, and filter all candidates that they hold."""
        first = search.candidates[0]
        if first.step > 0:
            batches = await self._reading.read(share, first.start, first.stop)
        else:
            batches = await self._read_backwards(share, first)
        if not batches:
            raise await self._reading.missing(share, first.start)
        search.pause_at = time.monotonic() + PAUSE_S
        for batch in batches:
            search.work += len(batch.body)
            take = partial(search.take, batch, commit_size)
            if search.has_texts and len(batch.body) > THREAD_BYTES:
                await self._runtime.read(take, share.principal)
            else:
                take()
            if search.is_paused:  # the next read lets other work run
                search.work += PAUSE_WORK
                break
        share.give(share.held_bytes)

    async def _read_backwards(self, share: Share, offsets: range) -> list[Batch]:
        """Return batches newest first, from the one with the first of these offsets."""
        stop = offsets.start + 1
        with suppress(Unavailable, OffsetExpired):  # older records that are damaged or dropped must not hide this one
            batches = await self._reading.read(share, offsets[:BACK_RECORDS][-1], stop)
            if batches and batches[-1].end >= stop:
                return batches[::-1]
            del batches
        share.give(share.held_bytes)
        return await self._reading.read(share, offsets.start, stop)

    async def histogram(self, request: bytes, author: str) -> bytes:
        """Handle Histogram."""
        query, runtime = parse_request(pb.HistogramRequest, request), self._runtime
        if query.buckets > MAX_BUCKETS:
            raise BadRequest(f"buckets is {query.buckets}; give at most {MAX_BUCKETS}")
        runtime.check_readable("committed")
        size, times = await runtime.visible_size("committed"), await runtime.read(runtime.store.time_range, author)
        since_ms = min(ms_rounded_up(query.since) if query.HasField("since") else times.start, LAST_MS)
        until_ms = min(max(since_ms, ms_rounded_up(query.until) if query.HasField("until") else times.stop), LAST_MS)
        buckets = range(since_ms, until_ms, max(1, -((since_ms - until_ms) // (query.buckets or DEFAULT_BUCKETS))))
        from_ms = min(max(since_ms, ms_rounded_up(query.from_time)), until_ms)
        count = partial(runtime.store.count_by_time, buckets, from_ms=from_ms, size=size, max_batches=HISTOGRAM_BATCHES)
        counts, counted_ms = await runtime.read(count, author)
        return pb.HistogramResponse(
            since=timestamp_of(since_ms),
            until=timestamp_of(until_ms),
            bucket_ms=buckets.step,
            counts=[counts.get(index, 0) for index in range(len(buckets))],
            next_time=timestamp_of(counted_ms) if counted_ms < until_ms else None,
        ).SerializeToString()


_ANYTHING = Wanted(headers={}, words=[])


class _Search:
    """The progress of one call: ``candidates`` must be filtered next, and the index was not asked about ``rest``."""

    def __init__(self, page: Page, query: Query, offsets: range) -> None:
        self._page, self._query, self._offsets = page, query, offsets
        self.candidates, self.rest = deque[range](), offsets
        self.work, self.has_texts, self._is_full = 0, bool(query.filter.texts), False
        self.pause_at, self._checked = 0.0, 0  # the number of records of a slice that the filter has got

    @property
    def left(self) -> range:
        """The offsets for the next call."""
        first = self.candidates[0] if self.candidates else self.rest
        return range(first.start if first else self._offsets.stop, self._offsets.stop, self._offsets.step)

    @property
    def is_done(self) -> bool:
        is_enough = len(self._page.records) >= self._query.limit or self._page.ByteSize() >= ENOUGH_BYTES
        return self._is_full or not self.left or self.work >= CALL_WORK or is_enough

    @property
    def is_paused(self) -> bool:
        return time.monotonic() >= self.pause_at

    def take(self, batch: Batch, commit_size: int) -> None:
        """Filter the first candidates, as long as they are in this batch: at least one, and more until the pause."""
        match, decode = self._query.filter, None
        while self.candidates and not self._is_full:
            own, after = part_within(self.candidates[0], batch.first_offset, batch.end)
            if not own:
                return
            if match.since_ms <= batch.time_ms < match.until_ms:
                own, decode = own[:SLICE_RECORDS], decode or stored_records(batch.body, commit_size)
                refused = self._add(own, batch.first_offset, decode)
                after = self.candidates[0][self._checked :]
                if refused is not None:
                    after, self._is_full = range(refused, after.stop, after.step), True
            self.candidates[0] = after
            if not after:
                self.candidates.popleft()
            if self.is_paused:
                return

    def _add(self, offsets: range, first_offset: int, decode: Callable[[slice], list[Record]]) -> int | None:
        ascending = offsets[:: offsets.step]
        records = decode(slice(ascending.start - first_offset, ascending.stop - first_offset))[:: offsets.step]
        self.work += RECORD_WORK * len(records)
        return fill_page(self._page, self._until_pause(records), self._query, first_offset=self._offsets.start)

    def _until_pause(self, records: list[Record]) -> Iterator[Record]:
        for self._checked, record in enumerate(records, start=1):
            yield record
            if self.is_paused:
                return


def _check_whole_key(page: Page, key: str) -> None:
    """Raise BadRequest if a record may be another event, whose key only begins like this one."""
    for record in page.records:
        if record.id != key and key.encode() not in record.payload:
            raise BadRequest(
                f"the record {record.id} may be another event: its id has only the first {KEY_CHARS} characters of the"
                " sender's; also search for the end of the id as text, or give the id of the record"
            )
