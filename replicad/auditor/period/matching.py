"""Check that exports omit no record of the period that matches the auditor's query.

Every record of the period and the selected streams is parsed, without an index or a prefilter, so the records that
cannot be searched are counted exactly. A query that cannot match anything would "prove" an empty export, so a field or
stream that no record has makes the result inconclusive.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

from replicad.auditor.exported import ExportedProof
from replicad.auditor.period.options import Selection
from replicad.auditor.period.result import Completeness, OffsetSample
from replicad.client.explanation import explanation_of, unknown_field_hint
from replicad.log.block import Block
from replicad.log.limits import MAX_INT64
from replicad.query.canonical import canonical_query
from replicad.query.compiler import NOT_SYSTEM
from replicad.query.conditions import Condition, HasField, HasValue, flag, required_parts, signed_leaves_of
from replicad.query.event import ENCRYPTED, ERASED, STREAM, UNPARSED, Event
from replicad.query.hints import Hint, HintCode
from replicad.query.preconditions import has_any_value
from replicad.query.record import RecordData
from replicad.search.engine.matching import Matcher
from replicad.search.request import ParsedRequest
from replicad.search.scan import Observations, RecordScan, parse_scan
from replicad.wire.public import ReadRequest

_UNSEARCHABLE = {"erased": flag(ERASED, True), "encrypted": flag(ENCRYPTED, True), "unparsed": flag(UNPARSED, True)}
_SHARED_RECORDS = 256  # how many parsed records are in memory at a time


class Matches(NamedTuple):
    """The result for consecutive records."""

    offsets: list[int]
    unsearchable: dict[str, list[int]]  # the other records that might have matched, by reason
    observations: Observations

    def extend(self, later: Matches) -> None:
        self.offsets.extend(later.offsets)
        for reason, offsets in later.unsearchable.items():
            self.unsearchable.setdefault(reason, []).extend(offsets)
        self.observations.merge(later.observations)


def parse_selection(selection: Selection) -> ParsedRequest:
    """Raises BadRequest if the query is invalid."""
    return parse_scan(ReadRequest(0, "committed", limit=MAX_INT64, min_size=0, filter=selection.filter, scan=True))


def _named_sources(parsed: ParsedRequest, selection: Selection) -> dict[Condition, Hint]:
    """Return the streams in the query and the --event-time fields as probes, each with the hint if no record has it."""
    probes: dict[Condition, Hint] = {}
    for leaf, is_negated in signed_leaves_of(parsed.condition):
        if isinstance(leaf, HasValue) and leaf.field == STREAM and not is_negated:
            text = f"no record of the period matches {canonical_query(leaf)}; check the stream name"
            probes[leaf] = HintCode.EMPTY_STREAM.hint(text)
    for field in selection.event_time if parsed.uses_event_time else ():
        text = f"no record of the period has the --event-time field {field!r}; correct or omit it"
        probes[has_any_value(field)] = HintCode.UNKNOWN_FIELD.hint(text, field=field)
    return probes


class _SharingMatcher(Matcher):
    """Reuses the events that other queries have parsed, because parsing costs more than matching."""

    def __init__(self, condition: Condition, event_time: Sequence[str], events: dict[int, Event]) -> None:
        super().__init__(condition, extract="", event_time=event_time)
        self._events = events

    def event_of(self, record: RecordData) -> Event:
        if record.offset not in self._events:
            self._events[record.offset] = super().event_of(record)
        return self._events[record.offset]


class _SharingScan(RecordScan):
    def __init__(self, parsed: ParsedRequest, event_time: Sequence[str], events: dict[int, Event]) -> None:
        super().__init__(parsed, event_time=event_time)
        self._matcher = _SharingMatcher(parsed.condition, event_time, events)


class Evaluations:
    """Applies several queries with the same ``event_time`` to records, and parses each record once."""

    def __init__(self, selections: Sequence[Selection]) -> None:
        self._events: dict[int, Event] = {}
        self._evaluations = [Evaluation(selection, self._events) for selection in selections]

    def matches(self, block: Block) -> list[Matches]:
        """Return the result of each query. Raises BadRequest, or ValueError if a record is malformed."""
        totals = [Matches([], {}, Observations()) for _ in self._evaluations]
        for start in range(block.first_offset, block.end, _SHARED_RECORDS):
            part = block.cut(start, min(block.end, start + _SHARED_RECORDS))
            for total, evaluation in zip(totals, self._evaluations, strict=True):
                total.extend(evaluation.matches(part))
            self._events.clear()
        return totals


class Evaluation:
    """Applies the query to records. ``events`` caches them by offset, and the caller must clear it."""

    def __init__(self, selection: Selection, events: dict[int, Event]) -> None:
        parsed = parse_selection(selection)
        self._times = range(selection.filter.since_ms, selection.filter.until_ms)
        self._scan = _SharingScan(parsed, selection.event_time, events)
        self._probes = set(_named_sources(parsed, selection))  # that no record has satisfied yet
        self._unsearchable = ({"undecided": parsed.undecided} if parsed.undecided else {}) | _UNSEARCHABLE
        self._skips_system = NOT_SYSTEM in required_parts(parsed.condition)

    def matches(self, block: Block) -> Matches:
        """Raises BadRequest, or ValueError if a record is malformed."""
        offsets = []
        unsearchable = defaultdict(list)
        self._scan.observations = Observations()
        for part in self._within_period(block):
            for event in self._scan.candidates(part):
                for probe in [probe for probe in self._probes if probe.matches(event)]:
                    self._scan.observations.met.add(probe)
                    self._probes.remove(probe)
                if self._scan.match(event):
                    offsets.append(event.record.offset)
                elif not self._skips_system or NOT_SYSTEM.matches(event):
                    reasons = (reason for reason, condition in self._unsearchable.items() if condition.matches(event))
                    if reason := next(reasons, None):
                        unsearchable[reason].append(event.record.offset)
        return Matches(offsets, unsearchable, self._scan.observations)

    def _within_period(self, block: Block) -> Iterator[Block]:
        start = block.first_offset
        for is_within, run in groupby(arrival.time_ms in self._times for arrival in block.arrivals):
            stop = start + len(list(run))
            if is_within:
                yield block.cut(start, stop)
            start = stop


class ExportCheck:
    """Compares the matches with the exports. Receipts do not count, because they do not show a record's content."""

    def __init__(self, selection: Selection, proofs: Sequence[ExportedProof]) -> None:
        """Raises BadRequest if the query is invalid."""
        self._parsed = parse_selection(selection)
        self._scan = RecordScan(self._parsed, event_time=selection.event_time)
        self._probes = _named_sources(self._parsed, selection)
        evidence = [proof for proof in proofs if proof.is_evidence and proof.name in selection.proof_names]
        self._exported = {offset for proof in evidence for offset in proof.leaf_hashes}
        self._result = Completeness(
            proof_names=selection.proof_names,
            unsearchable={reason: OffsetSample() for reason in ("undecided", *_UNSEARCHABLE)},
        )

    def add(self, matches: Matches) -> None:
        result = self._result
        result.matches += len(matches.offsets)
        result.omitted.add(self._not_exported(matches.offsets))
        for reason, offsets in matches.unsearchable.items():
            # An exported entry without content does not show whether it matched.
            result.unsearchable[reason].add(offsets if reason == "erased" else self._not_exported(offsets))
        self._scan.observations.merge(matches.observations)

    def finish(self, misdated: Iterable[int]) -> Completeness:
        """``misdated`` are the records that may have arrived during the period, but claim another time."""
        result = self._result
        result.unsearchable["misdated"] = OffsetSample()
        for offset in misdated:
            result.unsearchable["misdated"].add(self._not_exported([offset]))
        result.mistakes += [hint for probe, hint in self._probes.items() if probe not in self._scan.observations.met]
        message = self._scan.explanation()
        unknown = [unknown_field_hint(field, which="period's") for field in message.unknown_fields]
        message.ClearField("unknown_fields")
        message.ClearField("undecided")  # the result lists those that are not exported
        result.query = message.query
        result.query_version = message.query_version
        result.extra = len(self._exported) - (result.matches - result.omitted.count)
        for hint in [*unknown, *explanation_of(message).hints]:
            (result.mistakes if self._can_hide_matches(hint) else result.caveats).append(hint)
        return result

    def _not_exported(self, offsets: Sequence[int]) -> list[int]:
        return [offset for offset in offsets if offset not in self._exported]

    def _can_hide_matches(self, hint: Hint) -> bool:
        if hint.code not in (HintCode.UNKNOWN_FIELD, HintCode.WRONG_TYPE):
            return hint.code == HintCode.EMPTY_STREAM
        # A mistake under NOT can only add matches.
        leaves = (leaf for leaf, is_negated in signed_leaves_of(self._parsed.condition) if not is_negated)
        return any(isinstance(leaf, HasField | HasValue) and leaf.field == hint.values["field"] for leaf in leaves)
