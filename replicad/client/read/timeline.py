"""The cursor for reads in event time order. See :mod:`replicad.wire.timeline` for the method."""

from __future__ import annotations

from dataclasses import replace
from typing import cast

from replicad.client.cursor import Range
from replicad.client.explanation import explanation_of
from replicad.client.read.cursors import Search
from replicad.client.types import Record
from replicad.errors import BadRequest, OffsetExpired, PeerError
from replicad.v1 import log_pb2 as pb
from replicad.wire.pages import Page
from replicad.wire.public import PAGE_RECORDS, record_of
from replicad.wire.timeline import MAX_KEYS, EventKey, FirstKeys

#: Nodes return records by offset, so a group of them is held until it is complete. A larger group is split.
GROUP_BYTES = 4 << 20


class Timeline(Search):
    """Alternates between a pass that finds the next keys, and fetching their records in groups.

    To continue in another cursor, pass ``last_key`` as ``after`` and use the same ``range``.

    Attributes:
        last_key: The key of the last record that was returned, or that turned out to be erased.
        next_offset: How far the current pass has come.
    """

    def __init__(self, read_range: Range, *, after: EventKey | None = None) -> None:
        if read_range.level == "local":
            raise BadRequest("event order does not support the local level, because uncommitted records can change")
        super().__init__(read_range)
        self.last_key = after
        self._after = after
        self._unfetched: list[EventKey] = []  # in order
        self._is_last_pass = False
        self._group_records = PAGE_RECORDS
        self._group: list[EventKey] = []
        self._missing: list[int] = []  # the ascending offsets of the current group that have not been received
        self._received: dict[int, Record] = {}
        self._received_bytes = 0
        self._start_pass()

    @property
    def is_exhausted(self) -> bool:
        """Whether no record follows ``last_key``."""
        return self._is_last_pass and not self._unfetched

    @property
    def is_done(self) -> bool:
        return self.left == 0 or self.is_exhausted

    def request(self) -> bytes:
        if self._unfetched:
            request = self._list_request(from_offset=self._missing[0], before_offset=self._missing[-1] + 1)
            request.offsets.extend(self._missing)
            request.newest_first = False
            request.limit = len(self._missing)
        else:
            remaining = self._remaining()
            request = self._list_request(from_offset=remaining.start, before_offset=remaining.stop)
            request.event_order.CopyFrom(self._found.encode())
            request.limit = self._found.limit
        return request.SerializeToString()

    def try_skip_deleted(self, error: OffsetExpired) -> bool:
        """Start over from the new start offset, unless that would leave gaps in what has been returned."""
        begin = error.offset or 0
        if self.last_key != self._after or not self.range.from_begin or begin <= self.range.from_offset:
            return False
        self.range = replace(self.range, from_offset=begin)
        self.skipped = error
        self.explanation = None
        self._unfetched = []
        self._is_last_pass = False
        self._start_pass()
        return True

    def _advance(self, data: bytes) -> list[list[Record]]:
        if self._unfetched:
            return [self._add_records(self._parse(data))]
        self._add_keys(cast(pb.ListResponse, self._accept(data)))
        return []

    def _parse(self, data: bytes) -> Page:
        page = super()._parse(data)
        if self.last_key != self._after:  # the first pass has already counted them
            page.explanation.undecided = 0
        return page

    def _remaining(self) -> range:
        if self.range.newest_first:
            return range(self.range.from_offset, min(self.next_offset, self.range.end))
        return range(self.next_offset, self.range.end)

    def _start_pass(self) -> None:
        read_range = self.range
        # One more key than needed shows whether the result continues.
        limit = MAX_KEYS if self.left is None else min(self.left + 1, MAX_KEYS)
        self._found = FirstKeys(limit, read_range.newest_first, self.last_key)
        self.next_offset = read_range.end if read_range.newest_first else read_range.from_offset

    def _add_keys(self, page: pb.ListResponse) -> None:
        remaining = self._remaining()
        is_valid = len(page.key_times_ms) == len(page.key_offsets) and all(at in remaining for at in page.key_offsets)
        if not is_valid or (page.has_more and page.next_offset not in remaining[1:]):
            raise PeerError("gap", f"the node sent invalid keys for offsets {remaining.start} to {remaining.stop}")
        self._found.extend(zip(page.key_times_ms, page.key_offsets, strict=True))
        self.next_offset = page.next_offset
        if not page.has_more:
            self._unfetched = self._found.in_order()
            self._is_last_pass = len(self._unfetched) < self._found.limit
            self._start_group(self.left)

    def _start_group(self, left: int | None) -> None:
        self._group = self._unfetched[: self._group_records][:left]
        self._missing = sorted(offset for _, offset in self._group)
        self._received = {}
        self._received_bytes = 0

    def _add_records(self, page: Page) -> list[Record]:
        """Return the group's records in order once all have been received."""
        explanation_of(page.explanation, self.explanation)  # only to check that the responses can be combined
        if page.next_offset <= self._missing[0]:
            raise PeerError("gap", f"the node did not send the record at offset {self._missing[0]}")
        self._received |= {record.offset: record_of(record) for record in page.records}
        self._received_bytes += page.ByteSize()
        self._missing = [offset for offset in self._missing if offset >= page.next_offset]
        if self._missing:
            if self._received_bytes > GROUP_BYTES:
                self._group_records = max(1, len(self._received) // 2)
                self._start_group(self.left)
            return []

        # A record that has been erased since the pass may no longer match.
        records = [self._received[offset] for _, offset in self._group if offset in self._received]
        self.last_key = self._group[-1]
        del self._unfetched[: len(self._group)]
        if self._received_bytes < GROUP_BYTES // 4:
            self._group_records = min(2 * self._group_records, PAGE_RECORDS)
        self._start_group(None if self.left is None else self.left - len(records))
        if not (self._unfetched or self._is_last_pass):
            self._start_pass()
        return records
