"""Detect query fields that occur in no recent record, and suggest similar names.

A misspelled field matches nothing, or everything under NOT, and the result still looks valid. The node therefore
searches the newest records for each field. It caches the outcome, because every page of a listing repeats the check.

A stream-limited search considers only records in its streams. All of them count as recent, because a small stream may
have none near the end of the log. Empty streams are detected too, since their names may be misspelled.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from replicad.limits.quota import Share
from replicad.log.block import BLOCK_RECORDS
from replicad.log.streams import Streams
from replicad.query.conditions import EVERYTHING, HasField, Or
from replicad.query.preconditions import Precondition, has_any_value
from replicad.search.engine.collectors import AnyMatch, FieldSummary, FirstMatch
from replicad.search.explanation import (
    COMPARED_CHARS,
    COMPARED_FIELDS,
    COMPARED_NAMES,
    MAX_SIMILAR,
    UnmetPreconditions,
    similar_names,
)
from replicad.server.node.runtime import Runtime
from replicad.server.services.search.runner import SearchRunner, in_thread

RECENT_RECORDS = 1 << 18  # fewer are checked if they are unindexed, because each search does bounded work
MAX_REMEMBERED = 3072  # cached preconditions; each condition has up to three
MAX_STREAM_SETS = 256  # limits the cache, because callers can choose arbitrary sets
SAMPLES = 8  # the number of recent blocks sampled for similar names
COMPARE_AFTER_RECORDS = RECENT_RECORDS // SAMPLES  # suggestions are refreshed after this, or when the log doubles


class _Absence(NamedTuple):
    searched: range = range(0)  # none of these records has the field
    similar: Sequence[str] = ()
    compared_size: int = 0  # the log size when the suggestions were computed


class RecentFields:
    """Checks and caches whether queried fields and streams occur in this node's log."""

    def __init__(self, runtime: Runtime, runner: SearchRunner) -> None:
        self._runtime = runtime
        self._runner = runner
        # By principal too, because a faster check would reveal that someone else has searched for the field.
        self._by_streams: dict[tuple[str, Streams], _FieldsOfStreams] = {}

    async def unmet(self, needs: Sequence[Precondition], streams: Streams, share: Share) -> UnmetPreconditions:
        """Return the preconditions that no recent record in these streams satisfies. Raises ServiceError."""
        return await self._fields_of(share.principal, streams).unmet(needs, share)

    async def first_empty_stream(self, streams: Streams, share: Share) -> str:
        """Return a pattern that is known to match no committed record, or "". Raises ServiceError."""
        for pattern in streams.patterns:
            has_records = await self._fields_of(share.principal, Streams.of([pattern])).has_records(share)
            if has_records is None:  # the search reached its per-request limit
                break
            if not has_records:
                return pattern
        return ""

    def clear(self) -> None:
        self._by_streams.clear()

    def _fields_of(self, principal: str, streams: Streams) -> _FieldsOfStreams:
        remembered = sum(fields.remembered for fields in self._by_streams.values())
        if remembered > MAX_REMEMBERED or len(self._by_streams) > MAX_STREAM_SETS:
            self._by_streams.clear()
        if (principal, streams) not in self._by_streams:
            self._by_streams[principal, streams] = _FieldsOfStreams(self._runtime, self._runner, streams)
        return self._by_streams[principal, streams]


class _FieldsOfStreams:
    """Caches whether one set of streams contains records, and which preconditions they satisfy."""

    def __init__(self, runtime: Runtime, runner: SearchRunner, streams: Streams) -> None:
        self._runtime = runtime
        self._is_limited = streams.is_limited
        self._collect = partial(runner.collect, streams=streams)
        self._seen_at: dict[Precondition, int] = {}  # the offset of a record with the field
        self._absences: dict[Precondition, _Absence] = {}
        self._begin_with_records = -1  # the log's start offset when these streams were last found to be non-empty
        self._empty_below = 0  # these streams contain no retained record below this offset

    @property
    def remembered(self) -> int:
        """The number of cached preconditions."""
        return len(self._seen_at) + len(self._absences)

    async def has_records(self, share: Share) -> bool | None:
        """Return whether the streams contain a committed record, or None if still unknown. Raises ServiceError."""
        begin = self._runtime.store.begin
        if self._begin_with_records == begin:
            return True
        size = await self._runtime.visible_size("committed")
        matches, left = await self._collect(AnyMatch(), EVERYTHING, range(max(begin, self._empty_below), size), share)
        if matches.total:
            self._begin_with_records = begin
            return True
        self._empty_below = left.start
        return None if left else False

    async def unmet(self, needs: Sequence[Precondition], share: Share) -> UnmetPreconditions:
        """Return the preconditions that no recent record satisfies. Raises ServiceError."""
        size = await self._runtime.visible_size("committed")
        recent = range(self._runtime.store.begin, size)
        if not self._is_limited:
            recent = recent[-RECENT_RECORDS:]
        missing = [need for need in needs if self._seen_at.get(need, -1) < recent.start]
        if not missing:
            return UnmetPreconditions()
        absences = {need: self._absences.get(need, _Absence()) for need in missing}
        # A search can stop early at its work limit, so check new records first, and then any older ones that previous
        # searches did not reach.
        known_start = max(recent.start, *(absence.searched.start for absence in absences.values()))
        known_stop = max(known_start, min(absence.searched.stop for absence in absences.values()))
        missing, left = await self._search(missing, range(known_stop, size)[::-1], share)
        if not left:
            missing, left = await self._search(missing, range(recent.start, known_start)[::-1], share)
        searched = range(left.start + 1, size)

        names = None
        similar_by_field: dict[str, Sequence[str]] = {}
        for need in missing:
            field = need.field
            _, similar, compared_size = absences[need]
            if field not in similar_by_field and need in (HasField(field), has_any_value(field)):
                # Refresh only occasionally, because a tail repeats this check for every page.
                is_outdated = size - compared_size >= min(compared_size, COMPARE_AFTER_RECORDS)
                if is_outdated and len(similar_by_field) < COMPARED_FIELDS:
                    if isinstance(need, HasField):
                        names = names or await self._sample_names(recent, share)
                        similar = await in_thread(self._runtime, partial(similar_names, field, names), share.principal)
                    else:
                        similar = await self._names_inside(HasField(field), share)
                    compared_size = size
                similar_by_field[field] = similar
            self._absences[need] = _Absence(searched, similar, compared_size)
        return UnmetPreconditions(missing, len(searched), similar_by_field)

    async def _names_inside(self, parent: HasField, share: Share) -> list[str]:
        """Return the first few nested fields of an object, from the record in which it was found."""
        offset = self._seen_at.get(parent)
        if offset is None:  # no record has it
            return []
        summary, _ = await self._collect(FieldSummary(1), EVERYTHING, range(offset, offset + 1), share)
        return list(filter(parent.covers, summary.counts))[:MAX_SIMILAR]

    async def _search(
        self, needs: list[Precondition], offsets: range, share: Share
    ) -> tuple[list[Precondition], range]:
        """Cache the preconditions satisfied in a prefix of ``offsets``. Return the others and the remaining offsets."""
        while needs and offsets:
            first, offsets = await self._collect(FirstMatch(needs), Or(tuple(needs)), offsets, share)
            if not first.has_enough:
                break
            self._seen_at |= dict.fromkeys([need for need in needs if need in first.met], offsets.start)
            needs = [need for need in needs if need not in first.met]
        return needs, offsets

    async def _sample_names(self, recent: range, share: Share) -> list[str]:
        """Return the most common field names. Samples are spread out, because a source's records tend to cluster."""
        counts = Counter[str]()
        newest_first = recent[::-1]
        distance = max(BLOCK_RECORDS, len(recent) // SAMPLES)
        length = distance if self._is_limited else BLOCK_RECORDS  # the records of a stream can be far apart
        for skipped in range(0, len(recent), distance):
            sample = newest_first[skipped : skipped + length]
            summary, _ = await self._collect(FieldSummary(BLOCK_RECORDS), EVERYTHING, sample, share)
            counts.update(summary.counts)
        return [name for name, _ in counts.most_common(COMPARED_NAMES) if len(name) <= COMPARED_CHARS]
