"""Parse and authorize a search request, and derive what its hints have to look for."""

from __future__ import annotations

from dataclasses import dataclass, replace

from replicad.config.principals import Principal
from replicad.log.streams import Streams
from replicad.query.canonical import canonical_query
from replicad.query.caveats import Caveat, caveats_of
from replicad.query.compiler import CLOCK_FIELDS, condition_of, filter_hints, stream_hints, streams_condition
from replicad.query.conditions import (
    EVERYTHING,
    Condition,
    During,
    HasId,
    HasValue,
    Leaf,
    Not,
    all_of,
    flag,
    leaves_of,
    required_parts,
    signed_leaves_of,
)
from replicad.query.event import (
    ASSUMED_YEAR,
    AUTHOR,
    BUILTIN_FIELDS,
    EVENT_TIME,
    LINE_TIME,
    STREAM,
    UNDATED,
    is_builtin_field,
)
from replicad.query.extract import group_names
from replicad.query.hints import Hint
from replicad.query.mentions import Mentions, mentions_of
from replicad.query.parser import parse_query
from replicad.query.preconditions import Precondition, has_any_value, preconditions_of
from replicad.query.tokens import excerpt
from replicad.query.undecided import outcomes_of
from replicad.query.values import Equals
from replicad.search.engine.collectors import (
    Grouping,
)
from replicad.security.roles import ANONYMOUS, authorize_id, authorized_streams, outside_of_streams
from replicad.wire.public import ReadRequest

MAX_HINTS = 4  # applies separately to syntax hints and type hints


@dataclass(frozen=True, slots=True)
class ParsedRequest:
    """A parsed and authorized request."""

    request: ReadRequest
    streams: Streams  # from the filter, or else the caller's; also restricts the searches for hints
    condition: Condition
    grouping: Grouping
    canonical: str
    preconditions: list[Precondition]  # preconditions on the fields that the request refers to
    hints: list[Hint]  # about likely mistakes in the filter
    #: Matches undated records that satisfy the other conditions. None if the result does not depend on event time.
    undated: Condition | None
    query_leaves: list[Leaf]  # from the query string only, excluding other filter options
    may_read_all: bool  # the principal is not stream-limited
    caveats: tuple[Caveat, ...] = ()
    mentions: Mentions | None = None
    #: Matches the undecided records, if there can be any. Whether ``condition`` does too depends on the filter.
    undecided: Condition | None = None

    @property
    def omitted_undecided(self) -> Condition | None:
        """Matches the undecided records that the result has to count, because it does not include them."""
        request = self.request
        return None if request.filter.include_undecided or request.offsets or request.skip_costly else self.undecided

    @property
    def included_undecided(self) -> Condition | None:
        """Matches the records that the result has to mark as undecided."""
        return self.undecided if self.request.filter.include_undecided else None

    @property
    def inspects_log(self) -> bool:
        """Whether the unknown-field and empty-stream hints depend on records outside the requested offsets."""
        return bool(self.preconditions) or self.request.filter.streams.is_limited

    @property
    def uses_event_time(self) -> bool:
        """Whether the result can depend on the search.event_time setting."""
        fields = {leaf.field for leaf in self.query_leaves if isinstance(leaf, HasValue | During)}
        fields.update(self.grouping.value_fields, [self.grouping.time_field])
        return self.request.event_order is not None or not fields.isdisjoint(
            [EVENT_TIME, UNDATED, ASSUMED_YEAR, LINE_TIME]
        )


def parse_search(request: ReadRequest, principal: Principal = ANONYMOUS) -> ParsedRequest:
    """Parse and authorize a request's filter. Raises BadRequest or Forbidden."""
    match = request.filter
    streams = authorized_streams(principal, match.streams)
    condition = condition_of(match)
    _authorize_condition(principal, condition)
    grouping = Grouping(
        request.by, request.periods, CLOCK_FIELDS[match.clock], request.distinct, request.sum, request.seen
    )
    if request.skip_costly:
        # These conditions come first, so that the skipped records are never parsed.
        condition = all_of([*(Not(HasValue(AUTHOR, Equals(name))) for name in request.skipped_authors), condition])
        if request.only_author:
            condition = all_of([HasValue(AUTHOR, Equals(request.only_author)), condition])
        if grouping.by:
            grouping = replace(grouping, by=(*grouping.by, AUTHOR), ends_with_author=True)

    query = parse_query(match.query, match.timezone) if match.query else EVERYTHING
    query_leaves = list(leaves_of(query))
    hints = [*stream_hints(condition, streams), *filter_hints(match)][:MAX_HINTS]
    extracted = group_names(match.extract)
    stored_by = [field for field in grouping.value_fields if field not in extracted]
    leaves = [*map(has_any_value, stored_by), *query_leaves]
    all_needs = dict.fromkeys(need for leaf in leaves for need in preconditions_of(leaf))
    needs = [need for need in all_needs if need.field not in BUILTIN_FIELDS]

    undated = None
    if request.event_order or _has_event_range(condition) or EVENT_TIME in grouping.fields:
        others = [part for part in required_parts(condition) if not _has_event_range(part)]
        undated = all_of([flag(UNDATED, True), *others])
    canonical = canonical_query(all_of([streams_condition(streams), condition]))
    may_read_all = not principal.streams.is_limited
    outcomes = outcomes_of(condition)
    selected = outcomes.maybe if match.include_undecided else outcomes.sure
    parsed = ParsedRequest(request, streams, selected, grouping, canonical, [], [], None, query_leaves, may_read_all)
    # A match is undecided too if its group or value may be in the part that cannot be read.
    grouped = [has_any_value(field) for field in stored_by if not is_builtin_field(field)]
    parsed = replace(parsed, undecided=(outcomes_of(all_of([condition, *grouped])) if grouped else outcomes).undecided)
    # The search that found the offsets has already produced the hints, and searches for hints skip no costly records.
    if request.offsets or request.skip_costly or request.skip_hints:
        return parsed
    caveats = caveats_of(condition, by=stored_by, uses_event_time=undated is not None, measured=grouping.measured)
    mentions = mentions_of(query, condition=condition)
    return replace(parsed, preconditions=needs, hints=hints, undated=undated, caveats=caveats, mentions=mentions)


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
