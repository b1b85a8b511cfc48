"""Find IDs that are stored twice. See the package docstring for terminology.

Looking up each record's ID in every generation would take quadratic time. Since equal IDs have the same bucket and tag,
this check instead reads each bucket once, and compares only the records that share a tag. It relies on
:class:`replicad.storage.sqlite.ids.lookup.IndexCheck` to establish that every record has its entry.
"""

from __future__ import annotations

import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import suppress

from replicad.errors import CorruptionError, IdIndexCorruptionError
from replicad.storage.sqlite.ids import schedule
from replicad.storage.sqlite.ids.entries import OF_ID, id_tags
from replicad.storage.sqlite.ids.lookup import EntryList, stored_ids
from replicad.storage.sqlite.ids.waiting import WaitingEntries
from replicad.storage.store import Corruption

_STEP_ENTRIES = 50_000  # about 15 ms


def check_steps(records: int, numbers: range | None = None) -> Iterator[range]:
    """Split these buckets, or all, of a log with this many retained records into ranges that can be checked quickly."""
    count = schedule.SCHEDULE.buckets
    numbers = numbers or range(count)
    step = max(1, count * _STEP_ENTRIES // max(1, records))
    for at in range(0, len(numbers), step):
        yield numbers[at : at + step]


class DuplicateCheck:
    """Checks a range of buckets. Create the object before starting the read transaction, then call :meth:`fetch`."""

    def __init__(self, waiting: WaitingEntries, numbers: range) -> None:
        self._buckets = waiting.buckets
        self._numbers = numbers
        copies = {bucket: waiting.by_bucket[bucket] for bucket in numbers if waiting.by_bucket[bucket]}
        self._size = waiting.size
        self._lists: defaultdict[int, list[EntryList]] = defaultdict(list)  # keyed by bucket
        for bucket, entries in copies.items():
            self._lists[bucket].append(EntryList(entries, self._size))
        self.read_bytes = 0

    def fetch(self, connection: sqlite3.Connection, *, begin: int) -> None:
        """Read the buckets' rows. Raises IdIndexCorruptionError or CorruptionError."""
        flushes = self._buckets.schedule.required_rows(self._numbers, begin=begin, size=self._size)
        for row, entries in self._buckets.fetch(connection, flushes).items():
            if entries is None:
                raise IdIndexCorruptionError(row)
            self._lists[row % self._buckets.schedule.buckets].append(EntryList(entries, flushes[row]))
            self.read_bytes += len(entries)

    def duplicates(self, connection: sqlite3.Connection, *, unique_from: int) -> Iterator[Corruption]:
        """Report each record whose ID duplicates an earlier one. Records below ``unique_from`` are ignored."""
        for offsets in self._sharing_a_tag(begin=unique_from):
            first_offsets: dict[bytes, int] = {}
            with suppress(CorruptionError):  # reported when the corrupt record itself is checked
                for offset, record_id in stored_ids(connection, offsets):
                    first = first_offsets.setdefault(record_id, offset)
                    if first != offset:
                        yield Corruption(offset, f"duplicate ID at offsets {first} and {offset}")

    def _sharing_a_tag(self, *, begin: int) -> Iterator[set[int]]:
        """Yield the offsets of each group of records whose IDs have the same bucket and tag."""
        for lists in self._lists.values():
            counts = Counter(id_tags(b"".join(part.entries for part in lists)))
            for tag in [tag for tag, count in counts.items() if count > 1]:
                yield {offset for part in lists for offset in part.offsets(tag, OF_ID, begin=begin)}
