"""Evaluate a request on records from any source, such as an archive, without a node or an index.

A node finds its hints with additional searches. Here, reading is the expensive part, so one pass collects both the
matches and the :class:`Observations` from which the hints follow. Those of separate scans can be merged.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import islice

from replicad.log.block import BLOCK_RECORDS, Block
from replicad.log.limits import MAX_INT64
from replicad.log.record import ENCRYPTION_HEADER, ERASED_HEADER
from replicad.log.streams import Streams
from replicad.query.compiler import condition_of, streams_condition
from replicad.query.conditions import Condition, During, all_of, required_parts
from replicad.query.event import HEADER_PREFIX, TIME, Event, is_builtin_field
from replicad.query.extract import check_extract
from replicad.query.facts import facts_of
from replicad.query.hints import HintCode
from replicad.query.mentions import any_mention
from replicad.query.parser import parse_query, query_regexes
from replicad.query.preconditions import has_any_value
from replicad.query.regexes import check_regexes
from replicad.query.words import check_texts
from replicad.search.engine.matching import Matcher
from replicad.search.engine.prefilter import BlockBytes, prefilter_of
from replicad.search.explanation import (
    COMPARED_CHARS,
    COMPARED_FIELDS,
    COMPARED_NAMES,
    UnmetPreconditions,
    describe,
    similar_names,
    write_hints,
)
from replicad.search.request import ParsedRequest, parse_search
from replicad.v1 import log_pb2 as pb
from replicad.wire.public import ReadRequest

PASS_RECORDS = 1024  # per pass of the prefilter, which has a fixed cost


@dataclass(slots=True)
class Observations:
    """What a scan has noticed besides its matches."""

    records: int = 0  # in the requested streams
    undecided: int = 0  # not counting those that the filter includes among the matches
    has_skipped: bool = False  # the prefilter ruled out records, so they were not parsed
    met: set[Condition] = field(default_factory=set)  # the probes that some record satisfies
    names: set[str] = field(default_factory=set)  # a sample of field names, to suggest for a misspelled one

    def merge(self, other: Observations) -> None:
        self.records += other.records
        self.undecided += other.undecided
        self.has_skipped |= other.has_skipped
        self.met |= other.met
        self.names.update(sorted(other.names - self.names)[: COMPARED_NAMES - len(self.names)])


def parse_scan(request: ReadRequest) -> ParsedRequest:
    """Parse a request, including the checks that a node makes in its search process. Raises BadRequest."""
    match = request.filter
    check_texts(match.texts)
    parsed = parse_search(request)
    if match.query:
        check_regexes(query_regexes(match.query, match.timezone))
    if match.extract:
        check_extract(match.extract)
    return parsed


def arrival_times(condition: Condition) -> range:
    """Return the Unix milliseconds within which every match must have arrived."""
    periods = [part for part in required_parts(condition) if isinstance(part, During) and part.field == TIME]
    since_ms = max((period.since_ms for period in periods), default=0)
    return range(since_ms, min((period.until_ms for period in periods), default=MAX_INT64))


class RecordScan:
    """Finds the matches of one request in blocks of committed records.

    A *probe* is a condition for which it only matters whether any record satisfies it.

    Attributes:
        observations: What the scan has noticed so far. The caller may replace it in order to start a new part.
        erased, encrypted, unparsed: The probes for records that might have matched if they could be searched.
    """

    def __init__(self, parsed: ParsedRequest, *, event_time: Sequence[str] = ()) -> None:
        match = parsed.request.filter
        self.observations = Observations()
        self._parsed = parsed
        self._event_time = event_time
        self._times = arrival_times(parsed.condition)
        self._matcher = Matcher(
            parsed.condition, extract=match.extract, event_time=event_time, undecided=parsed.included_undecided
        )
        self._undecided = parsed.omitted_undecided
        self._prefilter = prefilter_of(all_of([]) if parsed.request.scan else parsed.condition)
        without_content = replace(match, query="", texts=(), headers={}, since_ms=0, until_ms=MAX_INT64)
        scope = [condition_of(without_content), During(TIME, self._times.start, self._times.stop)]
        self.erased = all_of([has_any_value(HEADER_PREFIX + ERASED_HEADER), *scope])
        self.encrypted = all_of([has_any_value(HEADER_PREFIX + ENCRYPTION_HEADER), *scope])
        self.unparsed = all_of([parse_query(facts_of(match.query).unparsed_query), *scope])
        self._streams = {pattern: streams_condition(Streams.of([pattern])) for pattern in parsed.streams.patterns}
        # These are looked for in all records, until one satisfies them.
        everywhere = [self.erased, self.encrypted, *parsed.preconditions, *self._streams.values()]
        self._probes = {probe: prefilter_of(probe) for probe in everywhere}
        # These need the parsed payload, so they are tested only on the records that may match.
        self._candidate_probes = [caveat.condition for caveat in parsed.caveats]
        if parsed.undated:
            self._candidate_probes.append(parsed.undated)
        if not all(is_builtin_field(need.field) for need in parsed.preconditions):
            self._candidate_probes.append(self.unparsed)
        self._mention_caveats = parsed.mentions.caveats if parsed.mentions else ()
        self._look_for_mentions([caveat.condition for caveat in self._mention_caveats])

    def _look_for_mentions(self, probes: list[Condition]) -> None:
        """These probes are looked for in all records too, but they can share one pass."""
        self._mention_probes = probes
        self._any_mention = any_mention(probes)
        self._mention_prefilter = prefilter_of(self._any_mention)

    def matches(self, block: Block) -> Iterator[Event]:
        """Yield a block's matches in order. Raises BadRequest, or ValueError if a record is malformed."""
        return filter(None, map(self.match, self.candidates(block)))

    def match(self, candidate: Event) -> Event | None:
        """Return the event with its extracted fields if it matches. Raises BadRequest."""
        return self._matcher.match(candidate)

    def candidates(self, block: Block) -> Iterator[Event]:
        """Yield the records in the requested streams that the prefilter does not rule out. Raises ValueError."""
        request = self._parsed.request
        stop = min(block.end, request.before_offset)
        for start in range(max(block.first_offset, request.from_offset or 0), stop, PASS_RECORDS):
            part = block.cut(start, min(stop, start + PASS_RECORDS))
            if any(arrival.time_ms in self._times for arrival in part.arrivals):
                yield from self._candidates_in(BlockBytes(part.encode(), self._parsed.streams))

    def _candidates_in(self, content: BlockBytes) -> Iterator[Event]:
        if not content.included:
            return
        seen = self.observations
        candidates = self._prefilter(content, content.included)
        seen.records += len(content.included)
        seen.has_skipped |= len(candidates) < len(content.included)
        records = dict(zip(candidates, content.records(candidates, MAX_INT64), strict=True))

        def event_at(index: int) -> Event:
            return self._matcher.event_of(records.get(index) or content.records([index], MAX_INT64)[0])

        if self._undecided:
            seen.undecided += sum(
                map(self._undecided.matches, map(event_at, content.maybe_oversized(content.included)))
            )
        for probe, prefilter in list(self._probes.items()):
            if any(probe.matches(event_at(index)) for index in prefilter(content, content.included)):
                seen.met.add(probe)
                del self._probes[probe]
        if any(need in self._probes for need in self._parsed.preconditions):
            for event in map(event_at, content.included[::-BLOCK_RECORDS]):
                names = (name for name in event.fields if len(name) <= COMPARED_CHARS and not is_builtin_field(name))
                seen.names.update(islice(names, COMPARED_NAMES - len(seen.names)))
        mentioning = set(self._mention_prefilter(content, content.included))
        for index in sorted(mentioning.union(candidates)):
            event = event_at(index)
            if index in mentioning and self._any_mention.matches(event):
                seen.met.update(probe for probe in self._mention_probes if probe.matches(event))
                self._look_for_mentions([probe for probe in self._mention_probes if probe not in seen.met])
            if index in records:
                for probe in [probe for probe in self._candidate_probes if probe.matches(event)]:
                    seen.met.add(probe)
                    self._candidate_probes.remove(probe)
                yield event

    def explanation(self) -> pb.Explanation:
        """Explain the result as a node would, based on :attr:`observations`."""
        parsed = self._parsed
        seen = self.observations
        hints = [*parsed.hints, *(caveat.hint for caveat in parsed.caveats if caveat.condition in seen.met)]
        hints += [caveat.hint for caveat in self._mention_caveats if caveat.condition in seen.met]
        if parsed.mentions and not parsed.mentions.has_all_fields:
            hints.append(parsed.mentions.unchecked)
        for pattern, probe in self._streams.items():
            if probe not in seen.met:
                text = f"stream {pattern} contains no records in the searched range; check the stream name"
                hints.append(HintCode.EMPTY_STREAM.hint(text, stream=pattern))
        needs = [need for need in parsed.preconditions if seen.records and need not in seen.met]
        similar: dict[str, list[str]] = {need.field: [] for need in needs}
        for name in list(similar)[:COMPARED_FIELDS]:
            similar[name] = similar_names(name, sorted(seen.names))
        explanation = pb.Explanation(has_undated=parsed.undated in seen.met, undecided=seen.undecided)
        describe(explanation, parsed, event_time=self._event_time, has_erasures=self.erased in seen.met)
        unmet = UnmetPreconditions(needs, seen.records, similar)
        write_hints(explanation, replace(parsed, hints=hints), unmet, shown=set())
        return explanation
