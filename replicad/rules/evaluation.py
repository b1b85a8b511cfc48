"""Find the alerts that a rule raises for a range of offsets.

New records are selected by offset, and windows use event time. A late event then counts toward its own window, and a
shipper's backlog is no attack. However, writers choose event times, so a false one must hide nothing: a threshold is
also applied to arrival times, and a very old match is still reported. Both raise one alert per author.

Whether a record raises an alert depends only on the records up to it, so passes may divide the log in any way.
"""

from __future__ import annotations

import math
import time
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from hashlib import sha256
from typing import Any, NamedTuple

from replicad.client import CountRow, Record
from replicad.client.alert_log import STREAM, AlertLog, Type, groups_of, one_of
from replicad.client.alerts import Alert, Kind
from replicad.client.cursor import Range
from replicad.client.read.cursors import Search
from replicad.client.streams import filter_of
from replicad.errors import BadRequest
from replicad.log.limits import MAX_INT64
from replicad.log.record import HISTORY_HEADER
from replicad.query.canonical import quote_field
from replicad.query.event import EVENT_TIME, Event
from replicad.query.filters import Filter
from replicad.query.times import EPOCH
from replicad.rules.file import MAX_TIME_RANGES, Rule
from replicad.rules.newest import NO_NEWEST, Newest
from replicad.rules.windows import Windows
from replicad.text.json_text import time_text
from replicad.text.units import DAY_S

STEP_MATCHES = 10_000
MAX_EARLIER_MATCHES = 50_000  # in the windows of one step
MAX_VALUE_CHARS = 128  # a longer value is kept as a hash
OLD_MS = int(7000 * DAY_S)  # from event time to arrival; a sender may catch up after a long weekend
AHEAD_MS = int(1000 * DAY_S)  # the other way; more than any time zone accounts for
AUTHOR_QUIET_MS = 3_600_000  # at least, for the alerts that are about an author
SILENCE_LOOK_BACK_MS = int(7000 * DAY_S)  # before the silence, for the groups that are expected

IS_HISTORY = f"@header.{HISTORY_HEADER}:*"
_BY_AUTHOR = (Kind.OLD, Kind.BACKLOG, Kind.UNDECIDED)

Group = tuple[str | None, ...]


class Match(NamedTuple):
    """What evaluation needs of a record."""

    offset: int
    author: str
    arrival_ms: int
    event_ms: int
    groups: Sequence[Group]
    weight: float

    @property
    def is_old(self) -> bool:
        return self.arrival_ms - self.event_ms > OLD_MS

    @property
    def is_misdated(self) -> bool:
        return self.is_old or self.event_ms - self.arrival_ms > AHEAD_MS


def moment(time_ms: float) -> datetime:
    return EPOCH + timedelta(milliseconds=max(0, time_ms))


def filters_of(rule: Rule, condition: str = f"NOT {IS_HISTORY}") -> dict[str, Any]:
    """Return the filters for a rule's records. By default, these exclude one-time imports."""
    query = f"NOT @stream:={STREAM} {condition}"
    return {"query": f"{query} ({rule.query})" if rule.query else query, "stream": rule.stream or False}


def rule_filter(rule: Rule, condition: str = f"NOT {IS_HISTORY}", **options: Any) -> Filter:
    """Like :func:`filters_of`, with further filters."""
    filters: Any = filters_of(rule, condition) | options
    return filter_of(filters, default_stream="")


def step_filter(rule: Rule, condition: str = "") -> Filter:
    """Return the filter for the records that can raise a rule's alerts, including the undecided ones."""
    return rule_filter(rule, f"NOT {IS_HISTORY} {condition}", include_undecided=True)


def _shortened(group: Group) -> Group:
    return tuple(
        sha256(value.encode(errors="replace")).hexdigest() if value and len(value) > MAX_VALUE_CHARS else value
        for value in group
    )


def _weight_of(values: Iterable[str]) -> float:
    """Add up the positive numbers. A negative one would let a forged record cancel out real ones."""
    weight = 0.0
    for value in values:
        with suppress(ValueError):
            if (number := float(value)) > 0:
                weight += number
    return weight


def alert_of(rule: Rule, kind: Kind, name: object, **fields: Any) -> Alert:
    """Return an alert of a rule. ``name`` tells it from the others of its kind."""
    described = {key: getattr(rule, key) for key in ("description", "query", "stream", "by", "show", "notify")}
    return Alert(f"{rule.name}/{kind}/{name}", rule.name, kind, rule.severity, **described, **fields)


class Evaluation:
    """Evaluates one rule for consecutive ranges. All methods raise ReplicadError.

    Args:
        rule: One that is not for review.
        log: Provides the records and the recorded alerts.
        is_trial: Disregard the alerts that have been recorded.
        skipped: The authors to leave out.
        skipped_from: The offset up to which their records still count as seen before.

    Attributes:
        alerts: Those that have been found, and are not recorded yet.
        undecided: The records that may match, but are too large to evaluate.
    """

    def __init__(
        self,
        rule: Rule,
        log: AlertLog,
        *,
        is_trial: bool = False,
        skipped: Collection[str] = (),
        skipped_from: int = 0,
    ) -> None:
        self.rule = rule
        self.alerts: list[Alert] = []
        self.undecided: list[Match] = []
        self._log = log
        self._others = f"NOT {one_of('@author', skipped)}" if skipped else ""
        self._skipped_from = skipped_from
        self._has_recalled = is_trial
        self._recorded_keys = set[str]()
        self._summarized: list[range] = []  # the offsets that recorded MORE alerts stand for
        self._raised_ms = defaultdict[tuple[str, object], list[int]](list)  # arrival times, by kind and subject

    async def step(self, offsets: range, *, deadline: float = math.inf, newest: Newest = NO_NEWEST) -> int:
        """Evaluate a prefix of the offsets, and return where it ends. ``deadline`` is in monotonic time."""
        rule = self.rule
        matches: list[Match] = []
        undecided: list[Match] = []

        def add(records: Iterable[Record]) -> None:
            for record in records:
                (undecided if record.undecided else matches).append(self._match_of(record))

        known = newest.offsets if rule.name in newest.matches else range(offsets.stop, offsets.stop)
        if offsets.start < known.start:
            unread = Range(offsets.start, "confirmed", step_filter(rule, self._others), skip_hints=True)
            cursor = Search(replace(unread, end=known.start, min_offset=known.start - 1))
            async with aclosing(self._log.nodes.read(cursor)) as pages:
                async for records in pages:
                    add(records)
                    is_enough = len(matches) + len(undecided) >= STEP_MATCHES or time.monotonic() >= deadline
                    if is_enough and cursor.next_offset < known.start:
                        offsets = range(offsets.start, cursor.next_offset)
                        break
        add(record for record in newest.matches.get(rule.name, ()) if record.offset in offsets)
        if matches:
            await self._recall(since_ms=matches[0].arrival_ms)
            if rule.above is not None:
                await self._apply_threshold(matches, offsets, above=rule.above)
            elif rule.new_s:
                await self._find_new(matches, offsets)
            else:
                for match in self._unless_old(matches):
                    for index in range(len(match.groups)):
                        self._raise(Kind.MATCH, match, index)
        self.undecided += undecided
        return offsets.stop

    async def report_undecided(self, matches: Iterable[Match]) -> None:
        """Raise alerts for the records that other rules could not evaluate."""
        for match in sorted(matches, key=lambda match: match.offset):
            await self._recall(since_ms=match.arrival_ms)
            self._raise(Kind.UNDECIDED, match)

    async def check_silence(self, *, now_ms: int, in_force_ms: int) -> None:
        """Raise an alert for each group whose last match is too old, or one if there is no match at all."""
        rule = self.rule
        silent_ms = round(1000 * rule.silent_s)
        if rule.by:
            since = moment(now_ms - silent_ms - SILENCE_LOOK_BACK_MS)
            counts = await self._log.count(rule_filter(rule, since=since), by=rule.by, seen=True)
            last_ms = {_shortened(row.values): row.last_seen_ms or 0 for row in counts.rows if any(row.values)}
        else:
            last_ms = {}
        if not last_ms:
            newest = [self._match_of(record) async for record in self._log.newest_records(rule_filter(rule), limit=1)]
            last_ms = {group: match.arrival_ms for match in newest for group in match.groups}
        if not last_ms and now_ms - in_force_ms > silent_ms:
            await self._recall(since_ms=in_force_ms)
            self._add(alert_of(rule, Kind.SILENT, f"since-{in_force_ms}", total=0, since_ms=in_force_ms))
        silent = {group: time_ms for group, time_ms in last_ms.items() if now_ms - time_ms > silent_ms}
        # A query for a group would contain its values, so its last record is found by its time.
        for time_ms in sorted(set(silent.values())):
            await self._recall(since_ms=time_ms)
            at_that_time = rule_filter(rule, since=moment(time_ms), until=moment(time_ms + 1))
            async for record in self._log.newest_records(at_that_time):
                match = self._match_of(record)
                for index, group in enumerate(match.groups):
                    if silent.get(group) == time_ms:
                        del silent[group]
                        self._raise(Kind.SILENT, match, index)

    def _match_of(self, record: Record) -> Match:
        rule = self.rule
        event = Event(record, self._log.time_fields)
        groups = [_shortened(group) for group in groups_of(event, rule.by)]
        weight = _weight_of(event.values(rule.sum)) if rule.sum else 1
        return Match(record.offset, record.author, record.time_ms, event.time_ms(EVENT_TIME), groups, weight)

    # --- which findings become alerts ---------------------------------------------------------------------------------

    def _quiet_ms(self, kind: str) -> float:
        quiet_ms = 1000 * self.rule.quiet_s
        return max(quiet_ms, AUTHOR_QUIET_MS) if kind in (*_BY_AUTHOR, Kind.FLOOD) else quiet_ms

    async def _recall(self, *, since_ms: int) -> None:
        """Load the recorded alerts that can affect the records from this arrival time on. Only the first call does."""
        if self._has_recalled:
            return
        since = moment(since_ms - self._quiet_ms(Kind.OLD))
        entries = self._log.entries(Type.ALERT, one_of("rule", [self.rule.name]), since=since)
        for alert in [entry.alert async for entry in entries]:
            self._recorded_keys.add(alert.key)
            if alert.record is None:
                continue
            if alert.last_record is not None:
                self._summarized.append(range(alert.record, alert.last_record + 1))
            elif since_ms - alert.until_ms < self._quiet_ms(alert.kind) > 0:
                for subject in await self._subjects_of(alert):
                    self._raised_ms[alert.kind, subject].append(alert.until_ms)
        self._has_recalled = True

    async def _subjects_of(self, alert: Alert) -> Sequence[object]:
        """Return what a recorded alert keeps quiet, unless that is no longer known."""
        if alert.kind in _BY_AUTHOR:
            return [alert.author]
        if alert.kind == Kind.FLOOD or not self.rule.by:
            return [()]
        event = await self._log.event_at(alert.record)
        return [_shortened(group) for group in groups_of(event, self.rule.by)][alert.group :][:1] if event else []

    def _subject_of(self, kind: Kind, match: Match, index: int) -> object:
        if kind in _BY_AUTHOR:
            return match.author
        return () if kind == Kind.FLOOD else match.groups[index]

    def _is_quiet(self, kind: Kind, match: Match, index: int = 0) -> bool:
        quiet_ms = self._quiet_ms(kind)
        raised_ms = reversed(self._raised_ms.get((kind, self._subject_of(kind, match, index)), ()))
        # A later alert may exist if another evaluation has left out some authors.
        return any(abs(match.arrival_ms - time_ms) < quiet_ms for time_ms in raised_ms)

    def _raise(self, kind: Kind, match: Match, index: int = 0, *, total: int = 1, since_ms: int | None = None) -> None:
        if self._is_quiet(kind, match, index):
            return
        if self._quiet_ms(kind):
            self._raised_ms[kind, self._subject_of(kind, match, index)].append(match.arrival_ms)
        if not any(match.offset in offsets for offsets in self._summarized):
            name = f"{match.offset}.{index}" if index else match.offset
            times = {"since_ms": since_ms or match.arrival_ms, "until_ms": match.arrival_ms}
            origin = {"record": match.offset, "group": index, "author": match.author}
            detail = self.rule.sum if kind in (Kind.THRESHOLD, Kind.BACKLOG) else ""
            self._add(alert_of(self.rule, kind, name, total=total, detail=detail, **origin, **times))

    def _add(self, alert: Alert) -> None:
        if alert.key not in self._recorded_keys:
            self.alerts.append(alert)

    def _unless_old(self, matches: Iterable[Match]) -> Iterator[Match]:
        for match in matches:
            if match.is_old:
                self._raise(Kind.OLD, match)
            else:
                yield match

    # --- new values and thresholds ------------------------------------------------------------------------------------

    async def _find_new(self, matches: Sequence[Match], offsets: range) -> None:
        rule = self.rule
        new_ms = 1000 * rule.new_s
        since = moment(matches[0].arrival_ms - OLD_MS - new_ms)
        count = partial(self._log.count, by=rule.by, seen=True)
        skipped_from = self._skipped_from if self._others else offsets.start
        # Any writer can import, so a later import could make a value known without raising its alert.
        query = f"{quote_field(f'rules.{rule.name}')}:*"
        introduced = min([entry.offset async for entry in self._log.entries(Type.RULES, query, limit=1)] or [MAX_INT64])
        rows: list[CountRow] = []
        for part, condition in (
            (range(skipped_from), f"NOT {IS_HISTORY}"),
            (range(skipped_from, offsets.start), f"NOT {IS_HISTORY} {self._others}"),
            (range(min(introduced, offsets.stop)), IS_HISTORY),
        ):
            if part:
                seen = rule_filter(rule, condition, since=since, clock="event")
                rows += (await count(seen, from_offset=part.start or None, before_offset=part.stop)).rows
        last_ms = defaultdict[Group, float](lambda: -math.inf)
        for row in rows:
            group = _shortened(row.values)
            last_ms[group] = max(last_ms[group], row.last_seen_ms or 0)
        for match in matches:
            for index, group in enumerate(match.groups):
                if any(group) and last_ms[group] < min(match.event_ms, match.arrival_ms) - new_ms:
                    self._raise(Kind.OLD if match.is_old else Kind.NEW, match, index)
                last_ms[group] = max(last_ms[group], match.event_ms)

    async def _apply_threshold(self, matches: Sequence[Match], offsets: range, *, above: int) -> None:
        new_windows = partial(Windows, within_ms=round(1000 * self.rule.within_s), above=above)
        by_event = defaultdict[Group, Windows](new_windows)
        by_arrival = defaultdict[Group, Windows](new_windows)
        nearby = self._nearby(matches)
        if not await self._may_breach(matches, nearby, offsets.start, above=above):
            return
        records = self._log.newest_records(nearby, end=offsets.start, limit=MAX_EARLIER_MATCHES)
        earlier = [self._match_of(record) async for record in records][::-1] if offsets.start else []
        if len(earlier) == MAX_EARLIER_MATCHES:
            self._raise(Kind.FLOOD, matches[0], total=len(earlier), since_ms=earlier[0].arrival_ms)
        for match in (*earlier, *matches):
            for index, group in enumerate(match.groups if match.weight else ()):
                by_arrival[group].add(time_ms=match.arrival_ms, weight=match.weight, arrival_ms=match.arrival_ms)
                if not match.is_misdated:
                    by_event[group].add(time_ms=match.event_ms, weight=match.weight, arrival_ms=match.arrival_ms)
                if match.offset < offsets.start or self._is_quiet(Kind.THRESHOLD, match, index):
                    continue
                if not match.is_misdated and (breach := by_event[group].breach_at(match.event_ms)):
                    self._raise(Kind.THRESHOLD, match, index, total=breach.records, since_ms=breach.since_ms)
                elif not self._is_quiet(Kind.BACKLOG, match) and (
                    breach := by_arrival[group].breach_at(match.arrival_ms)
                ):
                    self._raise(Kind.BACKLOG, match, index, total=breach.records, since_ms=breach.since_ms)

    async def _may_breach(self, matches: Sequence[Match], nearby: Filter, before_offset: int, *, above: int) -> bool:
        """Return False if the earlier matches need not be read, because no group can raise an alert."""
        totals = Counter(group for match in matches for group in match.groups)
        alertable = {
            group
            for match in matches
            for index, group in enumerate(match.groups)
            if not self._is_quiet(Kind.THRESHOLD, match, index)
        }
        if not alertable or self.rule.sum:  # a forged record could lower the index's sum
            return bool(alertable)
        try:
            counts = await self._log.count(nearby, by=self.rule.by or None, before_offset=before_offset)
        except BadRequest:  # there are too many groups
            return True
        # The largest group is a bound for all, however the node spells their values.
        earlier = max((row.count for row in counts.rows), default=counts.total)
        return any(earlier + totals[group] > above for group in alertable)

    def _nearby(self, matches: Sequence[Match]) -> Filter:
        """Return the filter for the matches that can share a window with one of these."""
        within_ms = round(1000 * self.rule.within_s)
        since_ms = max(0, matches[0].arrival_ms - within_ms)
        ranges = _ranges_around([match.event_ms for match in matches if not match.is_misdated], within_ms)
        periods = [f"@event_time:[{time_text(first)} TO {time_text(last)}]" for first, last in ranges]
        condition = f"NOT {IS_HISTORY} {self._others} ({' OR '.join([f'@time:>={time_text(since_ms)}', *periods])})"
        # Without this bound, the search would slow down as the log grows.
        arrived_ms = min([since_ms, *(first - AHEAD_MS for first, _ in ranges)])
        return rule_filter(self.rule, condition, since=moment(arrived_ms))


def _ranges_around(times_ms: Iterable[int], width_ms: int) -> list[tuple[int, int]]:
    """Return at most MAX_TIME_RANGES ranges that include everything within this distance of any of the times."""
    ranges: list[tuple[int, int]] = []
    for time_ms in sorted(times_ms):
        first_ms = max(0, time_ms - width_ms)
        if ranges and (first_ms <= ranges[-1][1] or len(ranges) == MAX_TIME_RANGES):
            first_ms, _ = ranges.pop()
        ranges.append((first_ms, time_ms + width_ms))
    return ranges
