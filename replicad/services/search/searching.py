"""Find the matches of one call, and hand them to its collector.

A search goes through a range of offsets, with the step 1 (oldest first) or -1 (newest first). It asks an index for the
*candidates*, which are the offsets that may match, and reads their *blocks* (:mod:`replicad.log.block`). The prefilter
rules out most records by their bytes; the others are decoded, and the condition decides.

No search may hold up the node. A call counts its *work*; at a limit it ends, and says where to continue. The disk is
read in threads. Records are tested on the event loop, so after a short time the search *pauses* until the next read has
returned. It cannot pause within a record, so a thread tests those that can take long.

Work depends on the lengths of all records, as do the ends of reads, blocks and index groups. A search that is limited
to streams must not reveal any of these, so it ignores work. It ends right after the match that fills its collector, or
after a fixed number of offsets. To avoid client timeouts, a slow call ends earlier, but only after one of its own
records or at a multiple of BLOCK_RECORDS, which reveals no more than the response time does.
"""

from __future__ import annotations

import math
import time
from collections import deque
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial

from replicad.errors import BadRequest, CorruptionError, OffsetExpired, Unavailable
from replicad.log.block import BLOCK_RECORDS, EncodedBlock
from replicad.log.source_ids import KEY_CHARS, has_key, is_cut
from replicad.log.streams import Streams, without_stream
from replicad.net.quota import Quota, Share
from replicad.node.runtime import Runtime
from replicad.query.conditions import And, Condition, HasId, Or, leaves_of, required_parts
from replicad.query.event import Event
from replicad.query.filters import NOT_SYSTEM
from replicad.services.reading.reader import LogReader, contents_bytes
from replicad.services.search.collectors import Collector, PageFiller, Tally
from replicad.services.search.index import SearchIndex
from replicad.services.search.lookup import Candidates, LookUp
from replicad.services.search.offsets import cut_at_multiples, part_within
from replicad.services.search.prefilter import BlockBytes, sieve_of
from replicad.services.search.threads import in_thread
from replicad.storage.store import parsing_block
from replicad.wire.records import Record, block_records

# The unit of work is the cost of reading one byte of a block.
CALL_WORK = 48 << 20  # about 0.1 s
BLOCK_WORK = 16 << 10  # of reading a block and prefiltering it, apart from its bytes
RECORD_WORK = 3 << 10  # of decoding a record
#: The cost of tests and look-ups depends on the query and the records, so their processor time counts.
SECOND_WORK = 5 * CALL_WORK

THREAD_BYTES = 16 << 10  # a thread tests a block if its largest record times the number of conditions is greater
MAX_IDS = 16  # that a search looks up in the index of ids


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchLimits:
    """How much a search does at a time. That changes the number of calls, never the matches."""

    call_work: int = CALL_WORK  # a call ends after this work
    limited_offsets: int = 1 << 18  # a call that is limited to streams ends after this many offsets instead
    limited_s: float = 2.0  # or after this time
    step_work: int = 256 << 10  # the work of handing a read or a look-up to a thread
    pause_s: float = 0.02  # a search pauses, and a look-up ends, after this time
    key_records: int = 4096  # one call takes at most so many from the index of ids
    #: Searches of one principal at a time. Each can hold megabytes of candidates and counts, beyond the memory quota.
    principal_searches: int = 16


class Searching:
    """Searches this node's log."""

    def __init__(self, runtime: Runtime, reader: LogReader, index: SearchIndex, limits: SearchLimits) -> None:
        self._runtime = runtime
        self._reader = reader
        self._index = index
        self._limits = limits
        self._places = Quota(limits.principal_searches)

    def with_limits(self, limits: SearchLimits) -> Searching:
        """Return an instance with other limits that shares this one's quota of concurrent searches."""
        other = Searching(self._runtime, self._reader, self._index, limits)
        other._places = self._places
        return other

    async def collect(
        self,
        collector: Collector,
        condition: Condition,
        offsets: range,
        share: Share,
        *,
        streams: Streams,
        scan: bool = False,
        prefers_exact_id: bool = False,
    ) -> range:
        """Give the matches among the first of these offsets to the collector, and return the offsets that are left.

        Args:
            collector: Takes the matches.
            condition: What a record must match.
            offsets: Ascending or descending.
            share: The call's part of the memory quota, which must hold nothing.
            streams: Only their records are searched.
            scan: Whether to read all records, without any index.
            prefers_exact_id: Whether a record with exactly the wanted id hides those that have the id as their key.

        Raises:
            ServiceError: Records are damaged or dropped, or the collector refuses one.
        """
        if not offsets:
            return offsets
        stop = offsets.stop
        ids = [] if scan else _possible_ids(condition)
        if streams.is_limited and not ids:  # the ID index covers any range in one lookup
            offsets = offsets[: self._limits.limited_offsets]
        runtime = self._runtime
        commit_size = await runtime.visible_size("committed")
        search = _Search(
            collector,
            condition,
            offsets,
            self._limits,
            streams=streams,
            time_fields=self._index.time_fields,
            commit_size=commit_size,
        )
        grouping = collector.grouping if isinstance(collector, Tally) else None
        look_up = self._index.look_up(condition, grouping, streams)
        if ids:
            # Any writer can post a record with the exact id. It must hide nothing if another condition could reject it.
            is_only_condition = sum(part != NOT_SYSTEM for part in required_parts(condition)) == 1
            hides_keys = prefers_exact_id and is_only_condition
            find = partial(self._ranges_with_ids, ids, offsets, commit_size, streams=streams, hides_keys=hides_keys)
            search.set_all_candidates(await runtime.read(find, share.principal))
        elif scan or not look_up.can_save_work:
            search.set_all_candidates([offsets])
        await self._run(search, look_up, share)
        searched = range(offsets.start, search.left.start, offsets.step)
        if searched:
            # The indexes skip records that were dropped meanwhile. The caller must not take that for "no match".
            await self._reader.check_kept(min(searched[0], searched[-1]))
        return range(search.left.start, stop, offsets.step)

    async def _run(self, search: _Search, look_up: LookUp, share: Share) -> None:
        """Wait for a place among the principal's searches, and search until the call must return."""
        with closing(self._places.share(share.principal)) as place:
            await place.take(1)
            # A count from columns reads no block. It too must wait while unsent responses exceed the quota.
            await share.take(0)
            if search.streams.is_limited:
                search.deadline = time.monotonic() + self._limits.limited_s
            while not search.is_done:
                search.work += self._limits.step_work
                if search.candidates:
                    await self._read(search, share)
                else:
                    await in_thread(self._runtime, partial(search.ask_index, self._index, look_up), share.principal)
                if search.is_late and not search.is_done:
                    search.end_at_block_boundary()

    def _ranges_with_ids(
        self, ids: Sequence[str], offsets: range, commit_size: int, *, streams: Streams, hides_keys: bool
    ) -> list[range]:
        """Return where the records with these ids are, and where those are that have one of them as their key.

        A *key* is the id that a sender gave to an event; see :mod:`replicad.log.source_ids`.
        """
        store = self._runtime.store
        ids = list(filter(streams.includes_id, ids))
        found = {offset for offset in store.find_ids(ids).values() if offset < commit_size or offset in offsets}
        if not (found and hides_keys):
            for key in ids:
                found.update(store.offsets_with_key(key, limit=self._limits.key_records, streams=streams))
                if len(found) >= self._limits.key_records:  # the index may not have all records of a frequent key
                    return [offsets]
        step = offsets.step
        return [range(offset, offset + step, step) for offset in sorted(found)[::step] if offset in offsets]

    async def _read(self, search: _Search, share: Share) -> None:
        """Read the blocks of the first candidates, about a megabyte, and test their records."""
        ranges = [candidates.offsets for candidates in search.candidates if candidates.counted is None]
        first = ranges[0]
        if first.step > 0:
            blocks = await self._reader.blocks(share, first.start, ranges)
        else:
            blocks = await self._read_backwards(share, ranges)
        if not blocks:
            raise await self._reader.missing(share, first.start)
        search.work += contents_bytes(blocks) + BLOCK_WORK * len(blocks)
        search.pause_at = time.monotonic() + self._limits.pause_s
        for block in blocks:
            if not search.continues_in(block):
                break
            try:
                with parsing_block(block.first_offset):
                    block_bytes = BlockBytes(block, search.streams, search.candidates[0].offsets)
                if search.can_take_long(block_bytes):
                    await in_thread(self._runtime, partial(search.test_block, block_bytes), share.principal)
                else:
                    search.test_block(block_bytes)
            except CorruptionError as error:
                raise await self._reader.corruption_error(block.first_offset, error) from error
            if search.is_paused:  # the next read lets other work run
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


class _Search:
    """The progress of one call."""

    def __init__(
        self,
        collector: Collector,
        condition: Condition,
        offsets: range,
        limits: SearchLimits,
        *,
        streams: Streams,
        time_fields: Sequence[str],
        commit_size: int,
    ) -> None:
        self.streams = streams
        self._collector = collector
        self._condition = condition
        self._offsets = offsets
        self._limits = limits
        self._time_fields = time_fields
        self._commit_size = commit_size
        self._sieve = sieve_of(condition)
        leaves = [leaf for leaf in leaves_of(condition) if leaf != NOT_SYSTEM]
        self._cut_keys = [leaf.id for leaf in leaves if isinstance(leaf, HasId) and is_cut(leaf.id)]
        self._passes = len(leaves)  # over a payload, at most
        if not isinstance(collector, PageFiller):  # the others look at fields
            self._passes += 1

        self.candidates = deque[Candidates]()  # come next
        self._rest = offsets  # follows the candidates; no index was asked about it yet
        self.work = 0.0
        self.pause_at = 0.0  # by the monotonic clock
        self.deadline = math.inf  # likewise; set only if the search is limited to streams
        self._is_full = False  # the call takes no more matches

    @property
    def left(self) -> range:
        """The offsets for the next call."""
        first = self.candidates[0].offsets if self.candidates else self._rest
        return range(first.start if first else self._offsets.stop, self._offsets.stop, self._offsets.step)

    @property
    def is_done(self) -> bool:
        """Whether the call must return now."""
        left = self.left
        is_exhausted = self.work >= self._limits.call_work and left != self._offsets  # each call must advance
        if is_exhausted and not self.streams.is_limited:
            return True
        return self._is_full or not left or self._collector.has_enough

    @property
    def is_late(self) -> bool:
        return time.monotonic() >= self.deadline

    def end_at_block_boundary(self) -> None:
        """Leave the offsets beyond the next multiple of BLOCK_RECORDS to the next call."""
        last = next(cut_at_multiples(self.left, BLOCK_RECORDS))
        bounds = last[:: last.step]
        self._offsets = range(self._offsets.start, last.stop, last.step)
        self._rest, _ = part_within(self._rest, bounds.start, bounds.stop)
        parts = [part_within(candidates.offsets, bounds.start, bounds.stop) for candidates in self.candidates]
        self.candidates = deque(Candidates(within) for within, _ in parts if within)

    @property
    def is_paused(self) -> bool:
        """Whether the search has used up its time since the last read."""
        return time.monotonic() >= self.pause_at

    def set_all_candidates(self, ranges: Sequence[range]) -> None:
        """Search these ranges, and no other offsets."""
        self.candidates = deque(map(Candidates, ranges))
        self._rest = self._rest[:0]

    def ask_index(self, index: SearchIndex, look_up: LookUp) -> None:
        """Get the next candidates. This blocks."""
        began_s = time.thread_time()
        candidates, self._rest = index.find(look_up, self._rest, max_s=self._limits.pause_s)
        self.candidates = deque(candidates)
        self._take_counted()
        used_s = time.thread_time() - began_s
        # A slow look-up must leave work for its candidates. The next call would have to repeat it.
        self.work += min(SECOND_WORK * used_s, self._limits.call_work / 4)

    def continues_in(self, block: EncodedBlock) -> bool:
        """Return whether the collector has room, and the next candidate is in this block."""
        if self._is_full or not self.candidates:
            return False
        return block.first_offset <= self.candidates[0].offsets.start < block.end

    def can_take_long(self, block: BlockBytes) -> bool:
        """Return whether one record of the block could hold up the event loop."""
        return self._passes * block.largest_record_bytes > THREAD_BYTES

    def test_block(self, block: BlockBytes) -> None:
        """Remove the first candidates as far as they are in this block, and collect their matches.

        This ends early if the collector is full, or at the pause. At least one record is handled before a pause, so a
        search always advances. Raises CorruptionError or BadRequest.
        """
        began_s = time.thread_time()
        first = self.candidates[0]
        in_block, remaining = part_within(first.offsets, block.block.first_offset, block.block.end)
        records = self._decode(block, first._replace(offsets=in_block))
        for record in records:
            must_pause = record is not records[0] and self.is_paused
            if must_pause or not self._offer(record):
                remaining = range(record.offset, remaining.stop, remaining.step)
                break
            if self.streams.is_limited and (self._collector.has_enough or self.is_late):
                # Even the position of the next candidate depends on other streams.
                self._rest = range(record.offset + remaining.step, self._offsets.stop, remaining.step)
                self.candidates.clear()
                self._is_full = True
                return
        if remaining:
            self.candidates[0] = first._replace(offsets=remaining)
        else:
            self.candidates.popleft()
            self._take_counted()
        self.work += SECOND_WORK * (time.thread_time() - began_s)

    def _decode(self, block: BlockBytes, candidates: Candidates) -> list[Record]:
        """Return those of the candidates that pass the prefilter, in their order. Raises CorruptionError."""
        step = candidates.offsets.step
        offsets = candidates.offsets[::step]
        first_offset = block.block.first_offset
        indexes: Sequence[int] = range(offsets.start - first_offset, offsets.stop - first_offset)
        if self.streams.is_limited:
            indexes = [index for index in block.included if index in indexes]
        if candidates.only is not None:
            indexes = [index for index in indexes if first_offset + index in candidates.only]
        with parsing_block(first_offset):
            indexes = self._sieve(block, indexes)
            if not indexes:
                return []
            # Records are decoded by columns, so those in between cost less than a call for each.
            span = range(first_offset + indexes[0], first_offset + indexes[-1] + 1)
            records = block_records(block.block.decode(span), self._commit_size)
        self.work += RECORD_WORK * len(records)
        return [records[index - indexes[0]] for index in indexes[::step]]

    def _offer(self, record: Record) -> bool:
        """Give the record to the collector if it matches. Return False if the next call must begin with it."""
        event = Event(record, self._time_fields)
        if self._condition.matches(event):
            for key in self._cut_keys:
                _check_whole_key(record, key)
            self._is_full = not self._collector.add(event)
        return not self._is_full

    def _take_counted(self) -> None:
        """Remove the first candidates as far as the index has counted them, and collect these counts."""
        while self.candidates and (counted := self.candidates[0].counted):
            assert isinstance(self._collector, Tally)
            if self._collector.has_enough:
                self._is_full = True
                return
            if self.streams.is_limited and self._collector.is_filled_by(counted):
                # Read the records to find the one that fills the response.
                self.candidates[0] = Candidates(self.candidates[0].offsets)
                return
            self._collector.merge(counted)
            self.candidates.popleft()


def _possible_ids(condition: Condition) -> list[str]:
    """Return a few ids of which each match has one, as its id or its key; none if the condition allows any id."""
    match condition:
        case HasId(record_id):
            return [record_id]
        case And(parts):
            return next(filter(None, map(_possible_ids, parts)), [])
        case Or(parts):
            ids_of_parts = list(map(_possible_ids, parts))
            if all(ids_of_parts) and sum(map(len, ids_of_parts)) <= MAX_IDS:
                return sorted({record_id for ids in ids_of_parts for record_id in ids})
    return []


def _check_whole_key(record: Record, key: str) -> None:
    """Raise BadRequest if the record may be another event, whose key only begins like this one.

    The id of a record has only the beginning of a long key, which two events can share. A record counts as the right
    one if its payload contains the whole key.
    """
    if record.id == key or not has_key(record.id, key=key):
        return
    sent_key = without_stream(key) if record.stream else key
    if is_cut(sent_key) and sent_key.encode() not in record.payload:
        raise BadRequest(
            f"the record {record.id} may be another event: its id has only the first {KEY_CHARS} characters of the"
            " sender's; also search for the end of the id as text, or give the id of the record"
        )
