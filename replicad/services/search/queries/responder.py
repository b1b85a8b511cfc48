"""Fill List, Tail, Count and Fields responses with their matches and an explanation of the query.

The explanation requires additional searches. These run first, before the response occupies any memory.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from replicad.config.digests import EVENT_TIME_GROUP, QUERY_VERSION
from replicad.config.principals import Principal
from replicad.errors import BadRequest, ErrorVariant, OffsetExpired, Unavailable
from replicad.limits.quota import Share
from replicad.log.limits import MAX_INT64
from replicad.log.streams import Streams
from replicad.node.runtime import Runtime
from replicad.query.canonical import canonical_query
from replicad.query.caveats import Caveat, caveats_of
from replicad.query.conditions import (
    Condition,
    During,
    HasField,
    HasId,
    HasText,
    HasValue,
    Leaf,
    all_of,
    flag,
    leaves_of,
    required_parts,
    signed_leaves_of,
)
from replicad.query.event import ASSUMED_YEAR, BUILTIN_FIELDS, EVENT_TIME, FLAGS, STREAM, TIME, UNDATED
from replicad.query.extract import check_extract, group_names
from replicad.query.filters import CLOCK_FIELDS, condition_of, filter_hints, stream_hints, streams_condition
from replicad.query.parser import MAX_QUERY_CHARS, parse_query, query_regexes
from replicad.query.preconditions import Need, need_of_value, needs_of, wrong_type_hint
from replicad.query.regexes import check_regexes
from replicad.query.tokens import excerpt
from replicad.query.values import Equals, EqualsIgnoringCase, Pattern
from replicad.security.roles import ANONYMOUS, authorize_id, authorized_streams, outside_of_streams
from replicad.services.reading.reader import LogReader
from replicad.services.search.engine.collectors import (
    FieldSummary,
    FirstMatch,
    Grouping,
    PageFiller,
    Tally,
    TimelineKeys,
)
from replicad.services.search.engine.execution import CollectorT, SearchLimits
from replicad.services.search.index.catalog import SearchIndex
from replicad.services.search.process.pool import InstallationChanged, ProcessFailed, ProcessPool
from replicad.services.search.queries.caveat_search import CaveatSearch
from replicad.services.search.queries.recent_fields import RecentFields, UnmetPreconditions
from replicad.services.search.queries.runner import SearchRunner
from replicad.services.search.queries.threads import in_thread
from replicad.v1 import log_pb2 as pb
from replicad.wire.filters import CLOCK_NUMBERS
from replicad.wire.hints import Hint, HintCode
from replicad.wire.pages import Page
from replicad.wire.public import ReadRequest

MAX_HINTS = 4  # applies separately to syntax hints and type hints

Response = Page | pb.CountResponse | pb.FieldsResponse


@dataclass(frozen=True, slots=True)
class ParsedRequest:
    """A parsed and authorized request."""

    request: ReadRequest
    streams: Streams  # from the filter, or else the caller's; also restricts the searches for hints
    condition: Condition
    grouping: Grouping
    canonical: str
    needs: list[Need]  # preconditions on the fields that the request refers to
    hints: list[Hint]  # about likely mistakes in the filter
    #: Matches undated records that satisfy the other conditions. None if the result does not depend on event time.
    undated: Condition | None
    query_leaves: list[Leaf]  # from the query string only, excluding other filter options
    may_read_all: bool  # the principal is not stream-limited
    caveats: tuple[Caveat, ...]

    @property
    def inspects_log(self) -> bool:
        """Whether the unknown-field and empty-stream hints depend on records outside the requested offsets."""
        return bool(self.needs) or self.request.filter.streams.is_limited

    @property
    def uses_event_time(self) -> bool:
        """Whether the result can depend on the search.event_time setting."""
        fields = {leaf.field for leaf in self.query_leaves if isinstance(leaf, HasValue | During)}
        fields.update(self.grouping.value_fields, [self.grouping.time_field])
        return self.request.event_order is not None or not fields.isdisjoint([EVENT_TIME, UNDATED, ASSUMED_YEAR])


def parse_search(request: ReadRequest, principal: Principal = ANONYMOUS) -> ParsedRequest:
    """Parse and authorize a request's filter. Raises BadRequest or Forbidden."""
    match = request.filter
    streams = authorized_streams(principal, match.streams)
    condition = condition_of(match)
    _authorize_condition(principal, condition)
    grouping = Grouping(request.by, request.every_ms, CLOCK_FIELDS[match.clock], request.distinct, request.sum)

    query_leaves = list(leaves_of(parse_query(match.query))) if match.query else []
    hints = [*stream_hints(condition, streams), *filter_hints(match)][:MAX_HINTS]
    extracted = group_names(match.extract)
    stored_by = [field for field in grouping.value_fields if field not in extracted]
    leaves = [*map(need_of_value, stored_by), *query_leaves]
    all_needs = dict.fromkeys(need for leaf in leaves for need in needs_of(leaf))
    needs = [need for need in all_needs if need.field not in BUILTIN_FIELDS]

    undated = None
    if request.event_order or _has_event_range(condition) or (grouping.every_ms and grouping.time_field == EVENT_TIME):
        others = [part for part in required_parts(condition) if not _has_event_range(part)]
        undated = all_of([flag(UNDATED, True), *others])
    canonical = canonical_query(all_of([streams_condition(streams), condition]))
    may_read_all = not principal.streams.is_limited
    caveats = caveats_of(condition, by=stored_by, uses_event_time=undated is not None)
    if request.offsets:  # the search that found these offsets has already produced the hints
        return ParsedRequest(
            request, streams, condition, grouping, canonical, [], [], None, query_leaves, may_read_all, ()
        )
    return ParsedRequest(
        request, streams, condition, grouping, canonical, needs, hints, undated, query_leaves, may_read_all, caveats
    )


def _authorize_condition(principal: Principal, condition: Condition) -> None:
    """Raise Forbidden if the condition selects an ID or stream that the principal cannot read."""
    for leaf, is_negated in signed_leaves_of(condition):
        if is_negated:
            continue
        match leaf:
            case HasId(record_id):
                authorize_id(principal, record_id)
            case HasValue(field, Equals(stream)) if field == STREAM and not principal.streams.includes(stream):
                remedy = "request one of your own streams or use another token"
                raise outside_of_streams(principal, f"{excerpt(stream)!r} is not included; {remedy}")


def _has_event_range(condition: Condition) -> bool:
    return any(isinstance(leaf, During) and leaf.field == EVENT_TIME for leaf in leaves_of(condition))


def _is_exact_value(leaf: Leaf) -> bool:
    return (
        isinstance(leaf, HasValue)
        and isinstance(leaf.test, Equals | EqualsIgnoringCase | Pattern)
        and leaf.field not in FLAGS
    )


def _is_arrival_range(leaf: Leaf) -> bool:
    return isinstance(leaf, During) and leaf.field == TIME


def _needs_shown(response: Response, parsed: ParsedRequest) -> set[Need]:
    """Return the preconditions that the matches in this response are known to satisfy."""
    if isinstance(response, pb.CountResponse):
        columns = zip(parsed.grouping.by, ("value", "second_value"), strict=False)
        with_values = [field for field, column in columns if any(row.HasField(column) for row in response.rows)]
        if any(row.distinct_values or row.not_numbers or row.sum not in ("", "0") for row in response.rows):
            with_values.append(parsed.grouping.measured)
        matches = response.total
    elif isinstance(response, pb.FieldsResponse):
        named = set(response.explanation.fields)
        with_values = [field.name for field in response.fields if field.name in named]
        matches = response.total
    else:
        with_values = []
        matches = len(response.records or getattr(response, "key_offsets", ()))
    if not matches:
        return set()
    return set(needs_of(all_of([parsed.condition, *map(need_of_value, with_values)])))


def _write_hints(
    explanation: pb.Explanation, parsed: ParsedRequest, unmet: UnmetPreconditions, *, shown: set[Need]
) -> None:
    """Set the explanation's hints and unknown fields, omitting the preconditions in ``shown``."""
    unmet_needs = set(unmet.needs)
    type_hints = []
    unknown = {}
    for need in unmet.needs:
        field = need.field
        if need in shown or field in unknown:
            continue
        if hint := wrong_type_hint(need):
            type_hints.append(hint)
        else:
            unknown[field] = pb.UnknownField(
                name=field,
                similar=unmet.similar[field],
                searched_records=unmet.searched_records,
                is_object=HasField(field) not in unmet_needs,
            )
    # If no value of a field is readable, the wrong_type hint says so, with the same values as unreadable_values.
    hints = [hint for hint in parsed.hints if all(hint.values != other.values for other in type_hints)]
    hints += list(dict.fromkeys(type_hints))[:MAX_HINTS]
    explanation.notes[:] = [hint.text for hint in hints]
    del explanation.hints[:]
    for hint in hints:
        explanation.hints.add(code=hint.code, text=hint.text, values=hint.values)
    del explanation.unknown_fields[:]
    explanation.unknown_fields.extend(unknown.values())


class SearchResponder:
    """Executes search requests against this node's log."""

    def __init__(
        self, runtime: Runtime, reader: LogReader, index: SearchIndex, pool: ProcessPool, limits: SearchLimits
    ) -> None:
        self._runtime = runtime
        self._pool = pool
        self._index = index
        self._event_time_fields = index.settings.event_time
        self._runner = SearchRunner(runtime, reader, index, pool, limits)
        # Keep the search for undated records short, because the page may cover only a few of the same offsets.
        brief = replace(
            limits,
            call_work=limits.call_work // 4,
            limited_offsets=max(1, limits.limited_offsets // 4),
        )
        self._brief_runner = SearchRunner(runtime, reader, index, pool, brief)
        # A small stream's records can be far back in the log, and one request may need a dozen of these searches.
        far = replace(limits, limited_offsets=MAX_INT64, limited_s=limits.limited_s / 4)
        self._recent_fields = RecentFields(runtime, self._runner.with_limits(far))
        self._caveat_search = CaveatSearch(self._runner)

    def clear_caches(self) -> None:
        """Forget the field names and hints found in records."""
        self._recent_fields.clear()
        self._caveat_search = CaveatSearch(self._runner)

    async def parse(self, request: ReadRequest, principal: Principal, share: Share) -> ParsedRequest:
        """Parse and authorize a request. Raises BadRequest, Forbidden or Unavailable."""
        match = request.filter
        chars = sum(map(len, [match.id, match.author, *match.headers, *match.headers.values()]))
        # Parsing can block the event loop, because the parser and the Unicode tables are loaded on first use.
        if match.query or match.texts or match.extract or chars > MAX_QUERY_CHARS:
            return await in_thread(self._runtime, partial(self._parse_and_check, request, principal), share.principal)
        return parse_search(request, principal)

    def _parse_and_check(self, request: ReadRequest, principal: Principal) -> ParsedRequest:
        """Parse the request, and block while a search process validates its regular expressions."""
        parsed = parse_search(request, principal)
        match = request.filter
        try:
            if match.query and (regexes := query_regexes(match.query)):
                self._pool.run(partial(check_regexes, regexes))
            if match.extract:
                self._pool.run(partial(check_extract, match.extract))
        except InstallationChanged as exc:
            raise Unavailable("regular expressions are unavailable until this upgraded node is restarted") from exc
        except ProcessFailed as exc:
            raise Unavailable(f"cannot compile the regular expression: {exc}; retry, or simplify it") from exc
        return parsed

    async def fill(self, response: Response, parsed: ParsedRequest, offsets: range, share: Share) -> range:
        """Fill the response from a prefix of ``offsets``, and return the remaining offsets.

        On return, ``share`` holds a memory reservation for the response. Raises ServiceError.
        """
        request = parsed.request
        if parsed.uses_event_time:
            self._check_same_event_time()
        parsed = await self._with_empty_stream_hint(parsed, share)
        parsed = await self._with_caveat_hints(parsed, offsets, share)
        unmet = await self._unmet_needs(parsed, share)
        _write_hints(response.explanation, parsed, unmet, shown=set())  # a page must leave room for them
        explained = await self._explain(response.explanation, parsed, offsets, share)

        async def collect(collector: CollectorT) -> tuple[CollectorT, range]:
            has_id = bool(request.filter.id)
            return await self._runner.collect(
                collector,
                parsed.condition,
                explained,
                share,
                streams=parsed.streams,
                may_read_all=parsed.may_read_all,
                scan=request.scan,
                prefers_exact_id=has_id,
                extract=request.filter.extract,
                only=request.offsets,
            )

        if isinstance(response, pb.CountResponse):
            tally, left = await collect(Tally(parsed.grouping))
            if parsed.streams.is_limited:
                tally.sort()
            tally.write(response)
        elif isinstance(response, pb.FieldsResponse):
            summary, left = await collect(FieldSummary(request.limit))
            summary.write(response)
        elif isinstance(response, pb.ListResponse) and request.event_order:
            timeline, left = await collect(TimelineKeys(request.event_order))
            timeline.write(response)
        else:
            filler = PageFiller(
                response, limit=request.limit, first_offset=offsets.start, is_limited=parsed.streams.is_limited
            )
            filler, left = await collect(filler)
            filler.write(response)
        if unmet.needs:  # the response may include records older than those checked
            _write_hints(response.explanation, parsed, unmet, shown=_needs_shown(response, parsed))
        share.adjust(response.ByteSize())
        return range(left.start, offsets.stop, offsets.step)

    def _check_same_event_time(self) -> None:
        """Raise Unavailable if another node has a different search.event_time setting.

        This includes nodes that are down, because they may have served earlier pages of the same search.
        """
        if others := self._runtime.monitor.nodes_that_differ(EVENT_TIME_GROUP):
            raise Unavailable(
                f"this node and {', '.join(others)} disagree on search.event_time, which affects the result; set the"
                " same list on all nodes and restart them",
                variant=ErrorVariant.EVENT_TIME_DIFFERS,
            )

    async def _with_empty_stream_hint(self, parsed: ParsedRequest, share: Share) -> ParsedRequest:
        """Add a hint if the filter names an empty stream. Streams are implicit, so a typo cannot be rejected."""
        named = parsed.request.filter.streams
        if named.is_limited:
            with suppress(Unavailable, OffsetExpired):  # see _unmet_needs
                if stream := await self._recent_fields.first_empty_stream(named, share):
                    text = f"stream {stream} contains no committed records; check the stream name"
                    hint = HintCode.EMPTY_STREAM.hint(text, stream=stream)
                    parsed = replace(parsed, hints=[hint, *parsed.hints][:MAX_HINTS])
            share.release_all()
        return parsed

    async def _with_caveat_hints(self, parsed: ParsedRequest, offsets: range, share: Share) -> ParsedRequest:
        if parsed.caveats and offsets:
            with suppress(Unavailable, OffsetExpired, BadRequest):  # the page itself may never reach the faulty record
                hints = await self._caveat_search.hints(
                    parsed.caveats, offsets, share, streams=parsed.streams, may_read_all=parsed.may_read_all
                )
                parsed = replace(parsed, hints=[*parsed.hints, *hints])
            share.release_all()
        return parsed

    async def _unmet_needs(self, parsed: ParsedRequest, share: Share) -> UnmetPreconditions:
        unmet = UnmetPreconditions()
        if parsed.needs:
            # Corrupt or expired records outside the requested range must not fail the request.
            with suppress(Unavailable, OffsetExpired):
                unmet = await self._recent_fields.unmet(parsed.needs, parsed.streams, share)
            share.release_all()
        return unmet

    async def _explain(self, explanation: pb.Explanation, parsed: ParsedRequest, offsets: range, share: Share) -> range:
        """Fill the explanation, and return the prefix of ``offsets`` for which it is valid."""
        explanation.query = parsed.canonical
        explanation.query_version = QUERY_VERSION
        explanation.has_erasures = self._index.orders.chain.length > 0
        explanation.streams.extend(parsed.streams.patterns)
        explanation.clock = CLOCK_NUMBERS[parsed.request.filter.clock]
        explanation.has_words = any(isinstance(leaf, HasText) for leaf in leaves_of(parsed.condition))
        explanation.event_time_fields.extend(self._event_time_fields)
        explanation.uses_event_time = parsed.uses_event_time
        explanation.has_exact_values = any(map(_is_exact_value, parsed.query_leaves))
        explanation.has_arrival_range = any(map(_is_arrival_range, parsed.query_leaves))
        explanation.fields.extend(dict.fromkeys(need.field for need in parsed.needs))
        if parsed.undated is None:
            return offsets
        first, left = await self._brief_runner.collect(
            FirstMatch(),
            parsed.undated,
            offsets,
            share,
            streams=parsed.streams,
            may_read_all=parsed.may_read_all,
            scan=parsed.request.scan,
        )
        explanation.has_undated = first.has_enough
        return offsets if first.has_enough else range(offsets.start, left.start, offsets.step)
