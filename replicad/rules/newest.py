"""Apply all rules to the newest records at once.

A node leaves about a thousand records unindexed, and would parse them again for each rule. The runner has the same
query engine, so it reads them and parses each one once.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextlib import aclosing
from typing import NamedTuple, cast

from replicad.client import AsyncClient, Record
from replicad.client.alert_log import AlertLog
from replicad.config.digests import QUERY_VERSION
from replicad.query.compiler import condition_of
from replicad.query.conditions import Condition, required_parts
from replicad.query.event import Event
from replicad.query.filters import Filter
from replicad.query.parser import query_regexes
from replicad.query.undecided import outcomes_of

MAX_RECORDS = 1500
#: Costly records are left to the nodes, which limit and attribute that work.
MAX_RECORD_BYTES = 64 << 10
MAX_S = 3.0
_GROUP_RECORDS = 100  # that are parsed at a time, which limits memory


class Newest(NamedTuple):
    """The records in a range that match or may match, for each rule that could be applied."""

    offsets: range
    matches: Mapping[str, Sequence[Record]]


NO_NEWEST = Newest(range(0), {})


class _Events:
    """Applies each sequence of conditions once, because many rules begin with the same ones."""

    def __init__(self, records: Sequence[Record], time_fields: Sequence[str]) -> None:
        self._matches: dict[tuple[Condition, ...], list[Event]] = {(): [Event(r, time_fields) for r in records]}

    def matching(self, conditions: tuple[Condition, ...]) -> list[Event]:
        events = self._matches[()]
        for count, condition in enumerate(conditions, 1):
            if not events:
                break
            if conditions[:count] not in self._matches:
                self._matches[conditions[:count]] = list(filter(condition.matches, events))
            events = self._matches[conditions[:count]]
        return events


async def match_newest(client: AsyncClient, log: AlertLog, filters: Mapping[str, Filter], offsets: range) -> Newest:
    """Apply the filters, by rule, to the end of a range if that is cheap. Raises ReplicadError."""
    offsets = offsets[-MAX_RECORDS:]
    if log.query_version != QUERY_VERSION or not offsets:
        return NO_NEWEST
    # Regular expressions need the server extra.
    usable = {name: match for name, match in filters.items() if not query_regexes(match.query)}
    outcomes = {name: outcomes_of(condition_of(match)) for name, match in usable.items()}
    matches: dict[str, list[Record]] = {name: [] for name in usable}
    give_up_at = time.monotonic() + MAX_S
    batches = client.list_batches(
        offsets.start, before_offset=offsets.stop, min_offset=offsets[-1], stream=False, include_system=True
    )
    async with aclosing(batches):
        async for records in batches:
            if any(len(record.payload) > MAX_RECORD_BYTES for record in records):
                return NO_NEWEST
            for start in range(0, len(records), _GROUP_RECORDS):
                events = _Events(records[start : start + _GROUP_RECORDS], log.time_fields)
                for name, (sure, maybe) in outcomes.items():
                    if time.monotonic() > give_up_at:
                        return NO_NEWEST
                    for event in events.matching(tuple(required_parts(maybe))):
                        record = cast("Record", event.record)
                        if usable[name].streams.includes_id(record.id):
                            matches[name].append(record._replace(undecided=not sure.matches(event)))
    return Newest(offsets, matches)
