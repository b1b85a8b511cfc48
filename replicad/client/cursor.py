"""The state of a ``list`` or ``tail``, which decides what to request next and which records to return.

A read can span many RPCs and fail over to another node. The cursor holds the state that carries over between RPCs, so
that no record is skipped or repeated. It performs no I/O: ``Nodes.read`` sends the result of ``request()`` and passes
each response to ``take()``. The implementations are in :mod:`replicad.client.read.cursors`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import dataclass, replace
from typing import Any

from replicad.client.explanation import Explanation
from replicad.client.types import Record
from replicad.errors import OffsetExpired, PeerError, ServiceError, Unavailable
from replicad.log.limits import MAX_INT64
from replicad.log.parsing import parse_peer
from replicad.query.filters import ALL_RECORDS, Filter
from replicad.wire import rpcs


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
    order: str = "arrival"  # by offset, or "event" for event time
    skip_hints: bool = False  # the search for them reads other records, including those that the filter excludes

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
        self.reported_skip: OffsetExpired | None = None  # the value of ``skipped`` that was last reported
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
