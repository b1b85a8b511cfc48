"""The position of a list or tail: what to ask a node next, and which records of its answer to return.

A read can take many calls, and continues on another node if one fails. A cursor holds all that must survive from one
call to the next, so that no record is skipped or repeated. It does no I/O: ``Nodes.read`` sends its ``request()``, and
gives each response to ``take()``.

There are two ways to read. A :class:`Scan` downloads all records, and can only leave out system records and other times
of arrival. A :class:`Search` has the node filter them. A token that is limited to streams can only search.

A list stops at the end of the log; a tail waits for new records. Retention drops old records, and the "begin" is the
oldest offset that a node still keeps. The "commit size" is the number of records that a majority has stored; only the
level "local" reads beyond it. An ``end`` of MAX_INT64 means no limit.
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
    with_stale_note,
)
from replicad.client.types import Record
from replicad.errors import OffsetExpired, PeerError, ServiceError, Unavailable
from replicad.log.limits import MAX_INT64
from replicad.log.parsing import parse_peer
from replicad.log.record import RESERVED_ID_PREFIX
from replicad.v1 import log_pb2 as public
from replicad.wire import rpcs
from replicad.wire.filters import ALL_RECORDS, Filter
from replicad.wire.public import LEVEL_NUMBERS, PAGE_RECORDS, Page, record_of
from replicad.wire.records import decode_list_response
from replicad.wire.v1 import log_pb2

EMPTY_BYTES = 64  # a response of a scan without records is smaller


@dataclass(frozen=True, slots=True)
class Range:
    """The records that a read returns."""

    from_offset: int
    level: str = "committed"
    filter: Filter = ALL_RECORDS
    limit: int | None = None
    min_offset: int | None = None  # the node first waits until it has this offset
    end: int = MAX_INT64  # the offset after the last one
    follow: bool = False  # wait for new records
    newest_first: bool = False  # from ``end`` down to ``from_offset``
    scan: bool = False  # without the search index
    from_begin: bool = False  # the caller gave no offset: begin later if ``from_offset`` was dropped
    knows_log_size: bool = False  # within() has fixed its end

    def within(self, log_size: int) -> Range:
        """Return the part of the range that a log of this size has.

        A read of that part ends even if posts are faster than it. If it continues on a node that is behind, that node
        waits for the records, instead of ending the read early. It waits for the whole log, not only for the range: a
        later record with an exact id decides whether earlier ones match that id. The first size counts.

        For example, a search for the id ``a`` returns ``a~1`` at offset 5 only if no record has the id ``a``. A node
        that still lacks ``a`` at offset 90 would wrongly return it.
        """
        if self.knows_log_size:
            return self
        last_offset = log_size - 1 if log_size else None
        return replace(self, end=min(self.end, log_size), min_offset=last_offset, follow=False, knows_log_size=True)


class Cursor(ABC):
    """Returns the records of a range in its order, each once."""

    rpc: rpcs.Rpc[Any, Any]  # the method that takes its requests

    def __init__(self, read_range: Range) -> None:
        self.range = read_range
        self.next_offset = read_range.from_offset  # all records before it are processed
        self.left = read_range.limit  # how many more records to return; None without a limit
        self.waits_forever = False  # true for a tail after its first answer
        self.damage: ServiceError | None = None  # from the first node whose copy of the next record is damaged
        self.damaged_at = 0.0  # when that error came, by the loop's clock
        self.skipped: OffsetExpired | None = None  # why the read does not include ``from_offset``
        self.explanation: Explanation | None = None  # of all responses so far; a scan has none
        self.streams: tuple[str, ...] | None = None  # that the responses cover; None before the first one
        self._has_more = True

    @abstractmethod
    def request(self) -> bytes:
        """Return the request with which a call of ``rpc`` continues the read."""

    @abstractmethod
    def _advance(self, data: bytes) -> list[list[Record]]:
        """Move ``next_offset`` past a response, and return those of its records that match."""

    @abstractmethod
    def is_empty(self, data: bytes) -> bool:
        """Return whether a response has no records."""

    def _parse(self, data: bytes) -> Any:
        """Return the message of a response. Raises PeerError."""
        return parse_peer(self.rpc.response, data)

    @property
    def is_done(self) -> bool:
        if self.range.follow:
            return False
        return self.left == 0 or not self._has_more or self.next_offset >= self.range.end

    def stale_size(self, data: bytes) -> int | None:
        """Return the node's commit size if other nodes may have more of the wanted records. Raises PeerError."""
        if self.range.level == "local":
            return None
        response = self._parse(data)
        return self._size_in(response) if response.stale else None

    def _size_in(self, response: Any) -> int:
        """Return how many committed records the node of a response has."""
        return int(response.commit_size)

    def take(self, data: bytes) -> list[list[Record]]:
        """Return the wanted records of a response. Raises PeerError if it is malformed, or skips or repeats one."""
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
            self.damage = None
        self.waits_forever = read_range.follow
        return taken

    def call_ended(self, address: str) -> None:
        """Note that the node has ended the call without an error. Raises Unavailable for a tail."""
        if self.range.follow:
            raise Unavailable(f"{address} ended the tail")

    def try_skip_dropped(self, error: OffsetExpired) -> bool:
        """Move past the records that retention has dropped, and return True; or return False if the read must fail.

        They may be left out only if the caller has not asked for a certain offset, and if that leaves no gap after
        records that it has already got.
        """
        read_range = self.range
        begin = error.offset or 0
        has_begun = not read_range.newest_first and self.next_offset != read_range.from_offset
        if has_begun or not read_range.from_begin or begin <= read_range.from_offset:
            return False
        self.range = replace(read_range, from_offset=begin)
        self.skipped = error
        if not read_range.newest_first:
            self.next_offset = begin
        return True

    def failed(self, error: ServiceError, now: float) -> None:
        """Remember the error if it reports that the next record is damaged."""
        if self.damage is None and isinstance(error, Unavailable) and error.offset is not None:
            self.damage = error
            self.damaged_at = now

    def _check_next(self, offset: int, *, may_skip: bool) -> None:
        """Raise PeerError if the node has gone back, or has left out records although it must send all."""
        if offset < self.next_offset or (offset > self.next_offset and not may_skip):
            raise PeerError("gap", f"the next record is {self.next_offset}, but the node sent {offset}")


class Scan(Cursor):
    """Reads the records as they are stored, which costs a node far less than a search. Only a list can skip by time."""

    def __init__(self, read_range: Range) -> None:
        super().__init__(read_range)
        self.rpc = rpcs.TAIL_STORED if read_range.follow else rpcs.LIST_STORED
        self.commit_size = 0  # the largest that a node has reported
        self._received = 0  # records, in all calls
        self._requested = MAX_INT64  # at this value of _received, the node ends the call because of its limit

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
            # The node also counts its own records, which the filter may omit. Asking for as many more as were omitted
            # gets past a long run of them in few calls.
            omitted = self._received - (read_range.limit - self.left)
            request.limit = min(self.left + omitted, MAX_INT64)
            self._requested = self._received + request.limit
        if read_range.filter.has_times:
            request.since_ms = read_range.filter.since_ms
            request.until_ms = read_range.filter.until_ms
        if self.commit_size > offset and read_range.level == "committed":
            # A list that continues on a node that is behind must not end earlier. So that node must wait for the
            # requested records that an earlier node had. With times, the limit does not say where they end.
            needed_size = self.commit_size
            if request.limit and not read_range.filter.has_times:
                needed_size = min(needed_size, offset + request.limit)
            request.min_offset = max(needed_size - 1, request.min_offset)
        return request.SerializeToString()

    def _advance(self, data: bytes) -> list[list[Record]]:
        commit_size, runs = decode_list_response(data)
        self.streams = ()  # a node refuses the scans of a limited token
        self.commit_size = max(self.commit_size, commit_size)
        for records in runs:
            self._check_next(records[0].offset, may_skip=self.range.filter.has_times)
            self.next_offset = records[-1].offset + 1
            self._received += len(records)
        return list(map(self._matches, runs))

    def _matches(self, records: list[Record]) -> list[Record]:
        match = self.range.filter
        if match.has_times:  # the node may also send records of other times
            records = [record for record in records if match.since_ms <= record.time_ms < match.until_ms]
        if not match.include_system:
            records = [record for record in records if not record.id.startswith(RESERVED_ID_PREFIX)]
        return records

    def is_empty(self, data: bytes) -> bool:
        return len(data) < EMPTY_BYTES

    def call_ended(self, address: str) -> None:
        super().call_ended(address)
        # If the node has sent fewer records than were requested, it has reached the end of its log.
        self._has_more = self._received >= self._requested


class Search(Cursor):
    """Reads pages of the public API, in which the node sends only the records that match."""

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
        """The response of a tail has no size, so all stale nodes are equally good for it."""
        return response.size if isinstance(response, public.ListResponse) else 0

    def _parse(self, data: bytes) -> Page:
        """Raises Unavailable if the node has ignored the query, before anything of its response is used."""
        page: Page = super()._parse(data)
        check_explained(self._filter, page)
        return page

    def is_empty(self, data: bytes) -> bool:
        return not self._parse(data).records  # its size says nothing: it has the query

    def _accept(self, data: bytes) -> Page:
        """Return the page of a response, and keep what it says about the whole read."""
        page = self._parse(data)
        if self.streams is None:
            self.streams = tuple(page.explanation.streams)
        check_same_streams(page.explanation.streams, earlier=self.streams)
        if isinstance(page, public.ListResponse):
            self.range = self.range.within(page.size)
            self._has_more = page.has_more
        self.explanation = explanation_of(page.explanation, self.explanation)
        if not self.range.follow:  # a tail gets the missing records later
            self.explanation = with_stale_note(self.explanation, page)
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
    """Reads pages newest first. ``next_offset`` is the lowest offset that is processed."""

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
            raise PeerError("gap", f"the node sent records that are not in order below offset {self.next_offset}")
        self.next_offset = page.next_offset
        return [list(map(record_of, page.records))]
