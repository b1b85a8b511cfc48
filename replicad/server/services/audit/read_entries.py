"""Aggregate read activity into the entries of a "read" audit record (docs/internals/formats.md).

Clients control most of an entry's content, such as the search filter, so its fields are limited in size.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import pairwise
from operator import attrgetter
from typing import Any, NamedTuple, TypeVar

from replicad.config.principals import TOKEN_PATTERN
from replicad.log.limits import MAX_INT64
from replicad.log.record import RESERVED_ID_PREFIX
from replicad.server.transport.trace import FILTER_BYTES, ID_BYTES, Activity, Origin, filter_json, spanning
from replicad.text.json_text import time_text, to_json

CUT_BYTES = 1024  # how much to record of a filter that was rejected as too large
MAX_RANGES = 100
LARGE_FILTER_BYTES = 16 << 10  # a larger filter leaves room for only FEW_RANGES
FEW_RANGES = 16
CLOCK_SLACK_MS = 60_000  # how far a caller's clock may advance relative to ours between two RPCs
MAX_EXAMPLES = 8  # maximum IDs per entry, and maximum addresses in the "other" entry
OTHER_BYTES = 8 << 10  # upper bound on the size of the "other" entry, given the limits above

_Value = TypeVar("_Value")


class EntryKey(NamedTuple):
    """The attributes by which RPCs are grouped into an entry."""

    method: str
    origin: Origin
    filter: str  # as JSON
    is_denial: bool


def key_of(activity: Activity, *, with_id: bool = False) -> EntryKey:
    """Return the key under which this activity is aggregated."""
    text = filter_json(activity.filter, activity.count_by, with_id=with_id)
    # Someone who checks whether a token has leaked must not thereby disclose it to every reader.
    text = re.sub(TOKEN_PATTERN, "[token]", text)
    if len(text) > FILTER_BYTES:
        text = to_json({"cut": _cut(text, CUT_BYTES)})
    return EntryKey(activity.method, activity.origin, text, is_denial=bool(activity.refused))


@dataclass(slots=True, kw_only=True)
class Entry:
    """Aggregated counters for a group of activities."""

    first_ms: int  # times of the first and last activity
    last_ms: int
    since_ms: int  # the widest time bounds of their filters
    until_ms: int
    calls: int
    failed: int
    refused: int
    records: int
    offsets: list[range]
    ids: list[str]
    searched: range
    inspected: range
    conflicts: int
    duplicates: int
    origins: list[Origin]  # holds one more than a record lists, to detect overflow

    @classmethod
    def of(cls, activity: Activity, *, now_ms: int) -> Entry:
        """Create an entry from a single activity."""
        return cls(
            first_ms=now_ms,
            last_ms=now_ms,
            since_ms=activity.filter.since_ms,
            until_ms=activity.filter.until_ms,
            calls=activity.calls,
            failed=activity.failed,
            refused=activity.refused,
            records=activity.records,
            offsets=joined(activity.offsets),
            ids=[_cut(record_id, ID_BYTES) for record_id in activity.ids[:MAX_EXAMPLES]],
            searched=activity.searched,
            inspected=activity.inspected,
            conflicts=activity.conflicts,
            duplicates=activity.duplicates,
            origins=[activity.origin],
        )

    @property
    def memory_bytes(self) -> int:
        """An estimate of the memory that the entry uses, without its key."""
        return 1024 + 120 * len(self.offsets) + sum(map(len, self.ids))

    def add(self, other: Entry) -> None:
        """Merge another entry into this one."""
        self.first_ms = min(self.first_ms, other.first_ms)
        self.last_ms = max(self.last_ms, other.last_ms)
        self.since_ms = min(self.since_ms, other.since_ms)
        self.until_ms = max(self.until_ms, other.until_ms)
        self.calls += other.calls
        self.failed += other.failed
        self.refused += other.refused
        self.records += other.records
        self.ids = _distinct([*self.ids, *other.ids])[:MAX_EXAMPLES]
        self.origins = _distinct([*self.origins, *other.origins])[: MAX_EXAMPLES + 1]
        self.searched = spanning(self.searched, other.searched)
        self.inspected = spanning(self.inspected, other.inspected)
        self.conflicts += other.conflicts
        self.duplicates += other.duplicates
        self.offsets += other.offsets
        if len(self.offsets) > 2 * MAX_RANGES:  # merging ranges on every call would dominate the cost
            self.offsets = joined(self.offsets)

    def exceeds(self, recorded: Entry | None, *, client_records_end: int) -> bool:
        """Return whether this entry's searches extended to client records beyond those in the ``recorded`` entry."""
        searched = range(self.searched.start, min(self.searched.stop, client_records_end))
        inspected = range(self.inspected.start, min(self.inspected.stop, client_records_end))
        if recorded is None:
            return bool(searched or inspected)
        if spanning(recorded.searched, searched) != recorded.searched:
            return True
        if spanning(recorded.inspected, inspected) != recorded.inspected:
            return True
        if any(not record_id.startswith(RESERVED_ID_PREFIX) for record_id in set(self.ids) - set(recorded.ids)):
            return True
        # A time range that merely slides with the clock indicates polling, which must not keep an idle cluster writing.
        slid_until_ms = recorded.until_ms + max(0, self.last_ms - recorded.first_ms) + CLOCK_SLACK_MS
        return bool(searched) and (self.since_ms < recorded.since_ms or self.until_ms > slid_until_ms)

    def fields(self, key: EntryKey | None) -> dict[str, Any]:
        """Return the entry's fields for the audit record. If ``key`` is None, format it as the catch-all entry."""
        fields: dict[str, Any]
        if key is None:
            named = self.origins[:MAX_EXAMPLES]
            fields = {
                "method": "other",
                "from": _distinct(origin.address for origin in named),
                "for": _distinct(origin.client for origin in named if origin.client),
                "more_addresses": len(self.origins) > len(named),
            }
        else:
            origin = key.origin
            fields = {"method": key.method, "from": origin.address, "via": origin.via, "for": origin.client}
            fields["filter"] = json.loads(key.filter)
            if self.since_ms != 0:
                fields["filter"]["since"] = time_text(self.since_ms)
            if self.until_ms != MAX_INT64:
                fields["filter"]["until"] = time_text(self.until_ms)
        max_ranges = FEW_RANGES if key and len(key.filter) > LARGE_FILTER_BYTES else MAX_RANGES
        fields |= {
            "ids": self.ids,
            "first": time_text(self.first_ms),
            "last": time_text(self.last_ms),
            "calls": self.calls,
            "failed": self.failed,
            "refused": self.refused,
            "conflicts": self.conflicts,
            "duplicates": self.duplicates,
            "records": self.records,
            "offsets": [[offsets.start, offsets.stop - 1] for offsets in joined(self.offsets, max_ranges)],
            "searched": [self.searched.start, self.searched.stop - 1] if self.searched else [],
            "inspected": [self.inspected.start, self.inspected.stop - 1] if self.inspected else [],
        }
        return _without_empty(fields)


def joined(ranges: Iterable[range], limit: int = MAX_RANGES) -> list[range]:
    """Merge offset ranges into a sorted list of at most ``limit`` ranges.

    If too many disjoint ranges remain, the ranges separated by the smallest gaps are combined.
    """
    starts: list[int] = []
    stops: list[int] = []
    for offsets in sorted(ranges, key=attrgetter("start")):
        if not stops or offsets.start > stops[-1]:
            starts.append(offsets.start)
            stops.append(offsets.stop)
        elif offsets.stop > stops[-1]:
            stops[-1] = offsets.stop
    if len(starts) <= limit:
        return list(map(range, starts, stops))
    by_gap_before = sorted(range(1, len(starts)), key=lambda index: starts[index] - stops[index - 1], reverse=True)
    borders = [0, *sorted(by_gap_before[: limit - 1]), len(starts)]
    return [range(starts[first], stops[following - 1]) for first, following in pairwise(borders)]


def _distinct(values: Iterable[_Value]) -> list[_Value]:
    """Remove duplicates, preserving order."""
    return list(dict.fromkeys(values))


def _without_empty(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value}


def _cut(text: str, max_bytes: int) -> str:
    """Truncate ``text`` so that its JSON encoding fits in ``max_bytes``.

    Counting characters is not enough, because JSON escaping can expand one character to 12 bytes.
    """
    text = text[:max_bytes]
    while (size_bytes := len(to_json(text))) > max_bytes:
        text = text[: len(text) * max_bytes // size_bytes]
    return text
