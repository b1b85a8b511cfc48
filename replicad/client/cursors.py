"""The position of a list or tail: what to ask a node next, and which records of its answer to return.

A read continues on another node if its call fails. No record is skipped or repeated.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import dataclass, replace
from itertools import pairwise

from replicad.client.connection import LIST, LIST_STORED, TAIL, TAIL_STORED
from replicad.client.types import Record
from replicad.errors import OffsetExpired, PeerError, ServiceError, Unavailable
from replicad.log.limits import MAX_INT64
from replicad.log.parsing import parse_peer
from replicad.v1 import log_pb2 as public
from replicad.wire.filters import ALL_RECORDS, Filter
from replicad.wire.public import LEVEL_NUMBERS, PAGE_RECORDS, record_of
from replicad.wire.records import decode_list_response
from replicad.wire.v1 import log_pb2


@dataclass(frozen=True, slots=True)
class Range:
    """The records that a read returns."""

    from_offset: int
    level: str = "committed"
    filter: Filter = ALL_RECORDS
    limit: int | None = None
    min_offset: int | None = None
    end: int = MAX_INT64  # the offset after the last one
    follow: bool = False  # wait for new records
    newest_first: bool = False  # from ``end`` down to ``from_offset``
    scan: bool = False  # without the search index
    from_begin: bool = False  # the caller gave no offset: begin later if ``from_offset`` was dropped


class Cursor(ABC):
    """Returns the records of a range in its order, each once.

    It applies the filter itself, too, because a node ignores a condition that its release does not know.
    """

    method: str
    response: type[log_pb2.ListResponse | public.ListResponse | public.TailResponse]

    def __init__(self, wanted: Range) -> None:
        self.wanted = wanted
        self.next_offset = wanted.from_offset  # all records before it are processed
        self.left = wanted.limit
        self.waits_forever = False  # true for a tail after its first answer
        self.damage: ServiceError | None = None  # from the first node whose copy of the next record is damaged
        self.damaged_at = 0.0  # by the loop's clock
        self.skipped: OffsetExpired | None = None  # why the read does not include ``from_offset``
        self._has_more = True

    @abstractmethod
    def request(self) -> bytes:
        """Return the request with which a call of ``method`` continues the read."""

    @abstractmethod
    def _advance(self, data: bytes) -> list[list[Record]]:
        """Move ``next_offset`` past a response, and return its records."""

    @property
    def is_done(self) -> bool:
        return not self.wanted.follow and (self.left == 0 or not self._has_more or self.next_offset >= self.wanted.end)

    def is_stale(self, data: bytes) -> bool:
        """Return whether a response says that other nodes may have more of the wanted records. Raises PeerError."""
        return self.wanted.level != "local" and parse_peer(self.response, data).stale

    def take(self, data: bytes) -> list[list[Record]]:
        """Return the wanted records of a response. Raises PeerError if it is malformed, or skips or repeats one."""
        wanted, before, taken = self.wanted, self.next_offset, []
        for received in self._advance(data):
            records = wanted.filter.select(received)
            if self.next_offset > wanted.end:
                records = [record for record in records if record.offset < wanted.end]
            if self.left is not None:
                del records[self.left :]
                self.left -= len(records)
            if records:
                taken.append(records)
        if self.next_offset != before:
            self.damage = None
        self.waits_forever = wanted.follow
        return taken

    def call_ended(self, address: str) -> None:
        """Note that the node has ended the call without an error. Raises Unavailable for a tail."""
        if self.wanted.follow:
            raise Unavailable(f"{address} ended the tail")

    def skips(self, error: OffsetExpired) -> bool:
        """Leave out the dropped records, if the caller gave no offset and has not got any older one."""
        wanted, begin = self.wanted, error.offset or 0
        has_begun = not wanted.newest_first and self.next_offset != wanted.from_offset
        if has_begun or not wanted.from_begin or begin <= wanted.from_offset:
            return False
        self.wanted, self.skipped = replace(wanted, from_offset=begin), error
        self.next_offset = self.next_offset if wanted.newest_first else begin
        return True

    def failed(self, error: ServiceError, now: float) -> None:
        """Remember the error if it reports that the next record is damaged."""
        if self.damage is None and isinstance(error, Unavailable) and error.offset is not None:
            self.damage, self.damaged_at = error, now

    def _check_next(self, offset: int, *, may_skip: bool) -> None:
        if offset < self.next_offset or (offset > self.next_offset and not may_skip):
            raise PeerError("gap", f"the next record is {self.next_offset}, but the node sent {offset}")


class Scan(Cursor):
    """Reads the batches as they are stored, which costs a node a tenth of a search. Only a list can skip by time."""

    def __init__(self, wanted: Range) -> None:
        super().__init__(wanted)
        self.method = TAIL_STORED if wanted.follow else LIST_STORED
        self.response = log_pb2.ListResponse
        self.commit_size = 0  # the largest that a node has reported
        self._received = 0  # records, in all calls
        self._requested = MAX_INT64  # at this value of _received, the node ends the call because of its limit

    def request(self) -> bytes:
        wanted, offset = self.wanted, self.next_offset
        if wanted.follow:
            return log_pb2.TailRequest(from_offset=offset, level=wanted.level).SerializeToString()
        request = log_pb2.ListRequest(from_offset=offset, level=wanted.level, min_offset=wanted.min_offset)
        if wanted.end < MAX_INT64:
            request.limit = wanted.end - offset
        elif wanted.limit and self.left:
            # The node also counts its own records, which the filter may omit. Asking for as many more as were omitted
            # gets past a long run of them in few calls.
            omitted = self._received - (wanted.limit - self.left)
            request.limit = min(self.left + omitted, MAX_INT64)
            self._requested = self._received + request.limit
        if wanted.filter.has_times:
            request.since_ms, request.until_ms = wanted.filter.since_ms, wanted.filter.until_ms
        if self.commit_size > offset and wanted.level == "committed":
            # A list that continues on a node that is behind must not end earlier.
            end = offset + request.limit if request.limit and not wanted.filter.has_times else MAX_INT64
            request.min_offset = max(min(end, self.commit_size) - 1, request.min_offset)
        return request.SerializeToString()

    def _advance(self, data: bytes) -> list[list[Record]]:
        commit_size, bodies = decode_list_response(data)
        self.commit_size = max(self.commit_size, commit_size)
        for records in filter(None, bodies):
            self._check_next(records[0].offset, may_skip=self.wanted.filter.has_times)
            self.next_offset = records[-1].offset + 1
            self._received += len(records)
        return bodies

    def call_ended(self, address: str) -> None:
        super().call_ended(address)
        self._has_more = self._received >= self._requested


class Search(Cursor):
    """Reads pages of replicad.v1.Log, in which the node sends only the records that match."""

    def __init__(self, wanted: Range) -> None:
        super().__init__(wanted)
        self.method, self.response = (TAIL, public.TailResponse) if wanted.follow else (LIST, public.ListResponse)
        self._is_exact = True  # the node applies the whole filter; release 0.3 ignores texts

    def request(self) -> bytes:
        wanted, level = self.wanted, LEVEL_NUMBERS[self.wanted.level]
        kind = public.TailRequest if wanted.follow else public.ListRequest
        request = kind(from_offset=self.next_offset, level=level, filter=wanted.filter.encode())
        if isinstance(request, public.ListRequest):
            request.limit = min(self.left, PAGE_RECORDS) if self.left and self._is_exact else PAGE_RECORDS
            request.scan = wanted.scan
            request.before_offset = wanted.end
            if wanted.min_offset is not None:
                request.min_offset = wanted.min_offset
        return request.SerializeToString()

    def _advance(self, data: bytes) -> list[list[Record]]:
        page = parse_peer(public.TailResponse, data) if self.wanted.follow else parse_peer(public.ListResponse, data)
        for record in page.records:
            self._check_next(record.offset, may_skip=True)
            self.next_offset = record.offset + 1
        self._check_next(page.next_offset, may_skip=True)
        self.next_offset = page.next_offset
        self._has_more = isinstance(page, public.TailResponse) or page.has_more
        self._is_exact = isinstance(page, public.ListResponse) and page.HasField("size")
        return [list(map(record_of, page.records))]


class SearchBackwards(Search):
    """Reads pages newest first. ``next_offset`` is the lowest offset that is processed."""

    def __init__(self, wanted: Range) -> None:
        super().__init__(wanted)
        self.next_offset = wanted.end

    @property
    def is_done(self) -> bool:
        return self.left == 0 or self.next_offset <= self.wanted.from_offset

    def request(self) -> bytes:
        request = public.ListRequest.FromString(super().request())
        request.from_offset, request.before_offset, request.newest_first = (
            self.wanted.from_offset,
            self.next_offset,
            True,
        )
        return request.SerializeToString()

    def _advance(self, data: bytes) -> list[list[Record]]:
        page = parse_peer(public.ListResponse, data)
        require_search(page)
        bounds = [self.next_offset, *(record.offset for record in page.records)]
        if any(later <= earlier for later, earlier in pairwise(bounds)) or page.next_offset > bounds[-1]:
            raise PeerError("gap", f"the node sent records that are not in order below offset {self.next_offset}")
        self.next_offset = page.next_offset
        return [list(map(record_of, page.records))]


def require_search(page: public.ListResponse) -> None:
    """Raise Unavailable if the node has ignored the fields of a request that are new in release 0.4."""
    if not page.HasField("size"):
        raise Unavailable("the node runs release 0.3, which cannot search this way; upgrade the nodes")
