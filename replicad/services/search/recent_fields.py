"""Find out which fields of a query no recent record has, and which fields the caller may have meant.

A misspelled field matches nothing, and under NOT everything, so its answer looks like any other. The node therefore
searches the newest records for each field. It remembers the results, because each page of a list asks again.

A question that is limited to streams learns only from their records. A small stream may have none among the newest of
the log, so all its records count as recent. A stream without any record may be misspelled, too.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from difflib import get_close_matches
from functools import partial
from typing import NamedTuple

from replicad.log.block import BLOCK_RECORDS
from replicad.log.streams import Streams
from replicad.net.quota import Share
from replicad.node.runtime import Runtime
from replicad.query.conditions import EVERYTHING, HasField, Or
from replicad.query.event import BUILTIN_FIELDS, HEADER_PREFIX
from replicad.query.preconditions import Need, need_of_value
from replicad.services.search.collectors import AnyMatch, FieldSummary, FirstMatch
from replicad.services.search.searching import Searching
from replicad.services.search.threads import in_thread

RECENT_RECORDS = 1 << 18  # fewer count if they are not indexed yet: one search does a bounded amount of work
MAX_REMEMBERED = 3072  # needs; a condition has up to three
MAX_STREAM_SETS = 256  # for which needs are remembered; callers choose them
SAMPLES = 8  # blocks of the recent records from which similar names come
MAX_SIMILAR = 3
MIN_SIMILAR_CHARS = 3  # a shorter name is a part of too many others
COMPARE_AFTER_RECORDS = RECENT_RECORDS // SAMPLES  # or when the log has doubled, similar names are chosen again
# A comparison takes quadratic time, and writers choose the names.
COMPARED_FIELDS = 4  # of a query
COMPARED_NAMES = 500
COMPARED_CHARS = 64


class Unmet(NamedTuple):
    """The needs that none of the newest records meets."""

    needs: Sequence[Need] = ()
    searched_records: int = 0
    similar: Mapping[str, Sequence[str]] = {}  # by the field. For an object, these are fields inside it.


class _Absence(NamedTuple):
    searched: range = range(0)  # none of these records has the field
    similar: Sequence[str] = ()
    compared_size: int = 0  # of the log when the similar names were chosen


class RecentFields:
    """What this node has found out about the fields that queries have named."""

    def __init__(self, runtime: Runtime, searching: Searching) -> None:
        self._runtime = runtime
        self._searching = searching
        self._by_streams: dict[Streams, _FieldsOfStreams] = {}

    async def unmet(self, needs: Sequence[Need], streams: Streams, share: Share) -> Unmet:
        """Return the needs that no recent record of these streams meets. Raises ServiceError."""
        return await self._fields_of(streams).unmet(needs, share)

    async def first_empty_stream(self, streams: Streams, share: Share) -> str:
        """Return a pattern that is known to match no committed record, or "". Raises ServiceError."""
        for pattern in streams.patterns:
            has_records = await self._fields_of(Streams.of([pattern])).has_records(share)
            if has_records is None:  # the search has used up the work of a call
                break
            if not has_records:
                return pattern
        return ""

    def _fields_of(self, streams: Streams) -> _FieldsOfStreams:
        remembered = sum(fields.remembered for fields in self._by_streams.values())
        if remembered > MAX_REMEMBERED or len(self._by_streams) > MAX_STREAM_SETS:
            self._by_streams.clear()
        if streams not in self._by_streams:
            self._by_streams[streams] = _FieldsOfStreams(self._runtime, self._searching, streams)
        return self._by_streams[streams]


class _FieldsOfStreams:
    """Remembers whether one set of streams has records, and which needs they meet."""

    def __init__(self, runtime: Runtime, searching: Searching, streams: Streams) -> None:
        self._runtime = runtime
        self._is_limited = streams.is_limited
        self._collect = partial(searching.collect, streams=streams)
        self._seen_at: dict[Need, int] = {}  # the offset of a record with the field
        self._absences: dict[Need, _Absence] = {}
        self._begin_with_records = -1  # the begin of the log when it was seen to have records of these streams
        self._empty_below = 0  # no kept record below this offset is in them

    @property
    def remembered(self) -> int:
        """The number of needs with a result."""
        return len(self._seen_at) + len(self._absences)

    async def has_records(self, share: Share) -> bool | None:
        """Return whether the streams have a committed record; None if one search cannot tell. Raises ServiceError."""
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

    async def unmet(self, needs: Sequence[Need], share: Share) -> Unmet:
        """Return the needs that no recent record meets. Raises ServiceError."""
        size = await self._runtime.visible_size("committed")
        recent = range(self._runtime.store.begin, size)
        if not self._is_limited:
            recent = recent[-RECENT_RECORDS:]
        missing = [need for need in needs if self._seen_at.get(need, -1) < recent.start]
        if not missing:
            return Unmet()
        absences = {need: self._absences.get(need, _Absence()) for need in missing}
        # A search can end early, at its limit of work. So first come the new records, and then the older ones that
        # earlier searches have not reached.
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
            if field not in similar_by_field and need in (HasField(field), need_of_value(field)):
                # Not for each new record: a tail asks again and again.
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
        return Unmet(missing, len(searched), similar_by_field)

    async def _names_inside(self, parent: HasField, share: Share) -> list[str]:
        """Return the first fields inside an object, from the record in which it was seen."""
        offset = self._seen_at.get(parent)
        if offset is None:  # no record has it
            return []
        summary, _ = await self._collect(FieldSummary(1), EVERYTHING, range(offset, offset + 1), share)
        return list(filter(parent.covers, summary.counts))[:MAX_SIMILAR]

    async def _search(self, needs: list[Need], offsets: range, share: Share) -> tuple[list[Need], range]:
        """Remember the needs that the first records at these offsets meet. Return the others, and the offsets left."""
        while needs and offsets:
            first, offsets = await self._collect(FirstMatch(needs), Or(tuple(needs)), offsets, share)
            if not first.has_enough:
                break
            self._seen_at |= dict.fromkeys([need for need in needs if need in first.met], offsets.start)
            needs = [need for need in needs if need not in first.met]
        return needs, offsets

    async def _sample_names(self, recent: range, share: Share) -> list[str]:
        """Return the most frequent fields in blocks from all over the recent records. Sources often come in runs."""
        counts = Counter[str]()
        newest_first = recent[::-1]
        distance = max(BLOCK_RECORDS, len(recent) // SAMPLES)
        length = distance if self._is_limited else BLOCK_RECORDS  # the records of a stream can be far apart
        for skipped in range(0, len(recent), distance):
            sample = newest_first[skipped : skipped + length]
            summary, _ = await self._collect(FieldSummary(BLOCK_RECORDS), EVERYTHING, sample, share)
            counts.update(summary.counts)
        return [name for name, _ in counts.most_common(COMPARED_NAMES) if len(name) <= COMPARED_CHARS]


def similar_names(field: str, names: Sequence[str]) -> list[str]:
    """Return the names that differ from the field in case, by an "@", in the keys around it, or by a typing error."""
    wanted = field.removeprefix(HEADER_PREFIX)[:COMPARED_CHARS].casefold()
    by_folded = {name.casefold(): name for name in names if name != field}
    with_key = sorted((name for name in by_folded if f".{wanted}." in f".{name}."), key=len)
    own = [name for name in BUILTIN_FIELDS if name.removeprefix("@") == wanted.removeprefix("@")]
    close = get_close_matches(wanted, by_folded, n=MAX_SIMILAR, cutoff=0.7)
    with_text = [name for name in by_folded if wanted in name]
    similar = with_key if len(wanted) < MIN_SIMILAR_CHARS else [*with_key, *close, *with_text]
    return [*own, *(by_folded[name] for name in dict.fromkeys(similar))][:MAX_SIMILAR]
