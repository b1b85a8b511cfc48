"""Cursors for ``list`` and ``tail``, which decide what to request next and which records to return.

A read can span many RPCs and fail over to another node. The cursor holds the state that carries over between RPCs, so
that no record is skipped or repeated. It performs no I/O: ``Nodes.read`` sends the result of ``request()`` and passes
each response to ``take()``.

A :class:`BulkRead` downloads stored blocks and can filter only by arrival time and ``include_system``. A
:class:`Search` lets the node do the filtering. :mod:`replicad.client.reading` explains how one is chosen.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any

from replicad.client.hints import (
    Explanation,
    check_explained,
    check_same_streams,
    explanation_of,
    with_stale_hint,
)
from replicad.client.types import Record
from replicad.errors import OffsetExpired, PeerError, ServiceError, Unavailable
from replicad.log.limits import MAX_INT64
from replicad.log.parsing import parse_peer
from replicad.log.record import RESERVED_ID_PREFIX
from replicad.v1 import log_pb2 as public
from replicad.wire import rpcs
from replicad.wire.filters import ALL_RECORDS, Filter
from replicad.wire.pages import Page
from replicad.wire.public import LEVEL_NUMBERS, PAGE_RECORDS, record_of
from replicad.wire.records import decode_list_response
from replicad.wire.v1 import log_pb2

EMPTY_BYTES = 64  # an empty bulk read response is smaller than this


@dataclass(frozen=True, slots=True)
class Range:
    """Specifies which records to read."""

    from_offset: int
    level: str = "committed"
    filter: Filter = ALL_RECORDS
    limit: int | None = None
    min_offset: int | None = None  # the node waits for this offset before reading
    end: int = MAX_INT64  # exclusive; MAX_INT64 means unbounded
    follow: bool = False  # wait for new records
    newest_first: bool = False  # from ``end`` down to ``from_offset``
    scan: bool = False  # bypass the search index (unrelated to bulk reads)
    from_begin: bool = False  # no explicit offset: skip ahead if ``from_offset`` has been deleted
    knows_log_size: bool = False  # within() has pinned ``end``

    def within(self, log_size: int) -> Range:
        """Return the range clipped to ``log_size``. A range that is already clipped is returned unchanged.

        Fixing the end of the range ensures that the read terminates even if records are posted faster than they are
        read. It also means that after a failover, a lagging node waits to catch up instead of ending the read early.

        The node must wait for all ``log_size`` records, even those beyond the range, because a later record can affect
        whether an earlier one matches an ID filter. For example, a search for ID ``a`` returns ``a~1`` at offset 5 only
        if no record has the exact ID ``a``. A node that has not yet received ``a`` at offset 90 would wrongly return
        ``a~1``.
        """
        if self.knows_log_size:
            return self
        last_offset = log_size - 1 if log_size else None
        return replace(self, end=min(self.end, log_size), min_offset=last_offset, follow=False, knows_log_size=True)


class Cursor(ABC):
    """Tracks the progress of a read, so that each record in the range is returned exactly once and in order."""

    rpc: rpcs.Rpc[Any, Any]  # the method to send requests to

    def __init__(self, read_range: Range) -> None:
        self.range = read_range
        self.next_offset = read_range.from_offset  # all earlier records have been processed
        self.left = read_range.limit  # records still to return; None if unlimited
        self.waits_forever = False  # true once a tail has received its first response
        self.corruption: ServiceError | None = None  # the first error reporting that the next record is corrupt
        self.corruption_at = 0.0  # event loop time of that error
        self.skipped: OffsetExpired | None = None  # set if deleted records were skipped
        self.explanation: Explanation | None = None  # merged from all responses; None for a bulk read
        self.streams: tuple[str, ...] | None = None  # streams covered; None until the first response
        self._has_more = True

    @abstractmethod
    def request(self) -> bytes:
        """Return the encoded request that continues the read."""

    @abstractmethod
    def _advance(self, data: bytes) -> list[list[Record]]:
        """Advance ``next_offset`` past a response and return its matching records."""

    @abstractmethod
    def is_empty(self, data: bytes) -> bool:
        """Return whether a response contains no records."""

    def _parse(self, data: bytes) -> Any:
        """Decode a response. Raises PeerError."""
        return parse_peer(self.rpc.response, data)

    @property
    def is_done(self) -> bool:
        if self.range.follow:
            return False
        return self.left == 0 or not self._has_more or self.next_offset >= self.range.end

    def stale_size(self, data: bytes) -> int | None:
        """Return the node's commit size if its response is marked as stale, or None otherwise. Raises PeerError."""
        if self.range.level == "local":
            return None
        response = self._parse(data)
        return self._size_in(response) if response.stale else None

    def _size_in(self, response: Any) -> int:
        """Return the responding node's commit size."""
        return int(response.commit_size)

    def take(self, data: bytes) -> list[list[Record]]:
        """Consume a response and return the selected records.

        Raises PeerError if the response is malformed, or if it skips or repeats a record.
        """
        read_range = self.range
        offset_before = self.next_offset
        taken = []
        for received in self._advance(data):
            records = received
            if self.next_offset > read_range.end:
                records = [record for record in records if record.offset < read_range.end]
            if self.left is not None:
                del records[self.left :]
                self.left -= len(records)
            if records:
                taken.append(records)
        if self.next_offset != offset_before:  # this node has an intact copy
            self.corruption = None
        self.waits_forever = read_range.follow
        return taken

    def call_ended(self, address: str) -> None:
        """Handle an RPC that ended without an error. For ``tail``, this is unexpected, so raise Unavailable."""
        if self.range.follow:
            raise Unavailable(f"{address} closed the tail stream")

    def try_skip_deleted(self, error: OffsetExpired) -> bool:
        """Try to skip records that retention has deleted. Return False if the read must fail instead.

        The read must fail if the caller asked for a specific offset, or if skipping would leave a gap in the middle of
        the results.
        """
        read_range = self.range
        begin = error.offset or 0
        has_started = not read_range.newest_first and self.next_offset != read_range.from_offset
        if has_started or not read_range.from_begin or begin <= read_range.from_offset:
            return False
        self.range = replace(read_range, from_offset=begin)
        self.skipped = error
        if not read_range.newest_first:
            self.next_offset = begin
        return True

    def failed(self, error: ServiceError, now: float) -> None:
        """Handle a failed RPC. If the node reported that the next record is corrupt, remember the error."""
        if self.corruption is None and isinstance(error, Unavailable) and error.offset is not None:
            self.corruption = error
            self.corruption_at = now

    def _check_next(self, offset: int, *, may_skip: bool) -> None:
        """Raise PeerError if the offset moves backwards, or if it skips ahead and ``may_skip`` is false."""
        if offset < self.next_offset or (offset > self.next_offset and not may_skip):
            raise PeerError("gap", f"expected offset {self.next_offset}, but the node sent {offset}")


class BulkRead(Cursor):
    """A cursor that downloads stored blocks unchanged, which is far cheaper for the node than running a search.

    The node can skip records that arrived outside the requested time range, but only for ``list``, not for ``tail``.
    """

    def __init__(self, read_range: Range) -> None:
        super().__init__(read_range)
        self.rpc = rpcs.TAIL_STORED if read_range.follow else rpcs.LIST_STORED
        self.commit_size = 0  # the largest reported by any node
        self._received = 0  # total records across all RPCs
        self._requested = MAX_INT64  # the value of _received at which the current RPC reaches its limit

    def request(self) -> bytes:
        read_range = self.range
        offset = self.next_offset
        if read_range.follow:
            return log_pb2.TailRequest(from_offset=offset, level=read_range.level, blocks=True).SerializeToString()
        request = log_pb2.ListRequest(
            from_offset=offset, level=read_range.level, min_offset=read_range.min_offset, blocks=True
        )
        if read_range.end < MAX_INT64:
            request.limit = read_range.end - offset
        elif read_range.limit and self.left:
            # The node's limit includes system records, which the filter may discard. Raising the limit by the number
            # discarded so far gets through a long run of them in a few RPCs.
            omitted = self._received - (read_range.limit - self.left)
            request.limit = min(self.left + omitted, MAX_INT64)
            self._requested = self._received + request.limit
        if read_range.filter.has_times:
            request.since_ms = read_range.filter.since_ms
            request.until_ms = read_range.filter.until_ms
        if self.commit_size > offset and read_range.level == "committed":
            # Failing over to a lagging node must not cut the list short, so make it wait for any requested records that
            # a previous node had. With a time filter, their end offset cannot be derived from the limit.
            needed_size = self.commit_size
            if request.limit and not read_range.filter.has_times:
                needed_size = min(needed_size, offset + request.limit)
            request.min_offset = max(needed_size - 1, request.min_offset)
        return request.SerializeToString()

    def _advance(self, data: bytes) -> list[list[Record]]:
        commit_size, runs = decode_list_response(data)
        self.streams = ()  # nodes deny bulk reads to stream-limited tokens
        self.commit_size = max(self.commit_size, commit_size)
        for records in runs:
            self._check_next(records[0].offset, may_skip=self.range.filter.has_times)
            self.next_offset = records[-1].offset + 1
            self._received += len(records)
        return list(map(self._matches, runs))

    def _matches(self, records: list[Record]) -> list[Record]:
        match = self.range.filter
        if match.has_times:  # the response may include records outside the time range
            records = [record for record in records if match.since_ms <= record.time_ms < match.until_ms]
        if not match.include_system:
            records = [record for record in records if not record.id.startswith(RESERVED_ID_PREFIX)]
        return records

    def is_empty(self, data: bytes) -> bool:
        return len(data) < EMPTY_BYTES

    def call_ended(self, address: str) -> None:
        super().call_ended(address)
        # Fewer records than requested means that the node reached the end of its log.
        self._has_more = self._received >= self._requested


class Search(Cursor):
    """Reads pages of matching records through the public API."""

    def __init__(self, read_range: Range) -> None:
        super().__init__(read_range)
        self.rpc = rpcs.TAIL if read_range.follow else rpcs.LIST
        self._filter = read_range.filter.encode()

    def request(self) -> bytes:
        if self.range.follow:
            level = LEVEL_NUMBERS[self.range.level]
            request = public.TailRequest(from_offset=self.next_offset, level=level, filter=self._filter)
            return request.SerializeToString()
        return self._list_request(from_offset=self.next_offset, before_offset=self.range.end)

    def _list_request(self, *, from_offset: int, before_offset: int) -> bytes:
        return public.ListRequest(
            from_offset=from_offset,
            before_offset=before_offset,
            limit=min(self.left or PAGE_RECORDS, PAGE_RECORDS),
            level=LEVEL_NUMBERS[self.range.level],
            filter=self._filter,
            min_offset=self.range.min_offset,
            newest_first=self.range.newest_first,
            scan=self.range.scan,
        ).SerializeToString()

    def _size_in(self, response: Page) -> int:
        """Return the log size that the node reported, or 0 for a tail response, which does not include a size."""
        return response.size if isinstance(response, public.ListResponse) else 0

    def _parse(self, data: bytes) -> Page:
        """Decode a page of search results.

        Raises Unavailable if the node is too old to apply the whole filter, because its results would be wrong.
        """
        page: Page = super()._parse(data)
        check_explained(self._filter, page)
        return page

    def is_empty(self, data: bytes) -> bool:
        return not self._parse(data).records  # the response echoes the query, so its size is no guide

    def _accept(self, data: bytes) -> Page:
        """Decode a page of search results and update the cursor's ``streams``, ``range`` and ``explanation``."""
        page = self._parse(data)
        if self.streams is None:
            self.streams = tuple(page.explanation.streams)
        check_same_streams(page.explanation.streams, earlier=self.streams)
        self.explanation = explanation_of(page.explanation, self.explanation)  # may reject the page
        if isinstance(page, public.ListResponse):
            self.range = self.range.within(page.size)
            self._has_more = page.has_more
        if not self.range.follow:  # a tail will receive the missing records later
            self.explanation = with_stale_hint(self.explanation, page)
        return page

    def _advance(self, data: bytes) -> list[list[Record]]:
        page = self._accept(data)
        for record in page.records:
            self._check_next(record.offset, may_skip=True)
            self.next_offset = record.offset + 1
        self._check_next(page.next_offset, may_skip=True)
        self.next_offset = page.next_offset
        return [list(map(record_of, page.records))]


class SearchBackwards(Search):
    """A search cursor that returns records newest first. ``next_offset`` is the lowest offset processed so far."""

    def __init__(self, read_range: Range) -> None:
        super().__init__(read_range)
        self.next_offset = read_range.end

    @property
    def is_done(self) -> bool:
        return self.left == 0 or self.next_offset <= self.range.from_offset

    def request(self) -> bytes:
        return self._list_request(from_offset=self.range.from_offset, before_offset=self.next_offset)

    def _advance(self, data: bytes) -> list[list[Record]]:
        page = self._accept(data)
        offsets = [self.next_offset, *(record.offset for record in page.records)]
        is_descending = all(higher > lower for higher, lower in pairwise(offsets))
        if not is_descending or page.next_offset > offsets[-1]:
            raise PeerError("gap", f"the node sent records out of order below offset {self.next_offset}")
        self.next_offset = page.next_offset
        return [list(map(record_of, page.records))]
