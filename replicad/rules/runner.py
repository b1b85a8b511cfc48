"""Make one pass over the new records, or try a rule on past ones."""

from __future__ import annotations

import asyncio
import json
import secrets
import time
from collections import Counter
from collections.abc import Awaitable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from hashlib import sha256
from typing import Any

from replicad.client import AsyncClient, Consumer, Status
from replicad.client.alert_log import CONSUMER, AlertLog, Entry, Type, alert_log_of
from replicad.client.alerts import SEVERITIES, STORED_FIELDS, Alert, Kind
from replicad.config.role import Role
from replicad.errors import (
    BadRequest,
    CommandRejected,
    ExitCode,
    Forbidden,
    IdConflict,
    NotFound,
    OffsetExpired,
    ServiceError,
    Unavailable,
)
from replicad.rules.evaluation import Evaluation, Match, alert_of, moment, step_filter
from replicad.rules.file import UNDECIDED, Rule, RulesFile
from replicad.rules.floods import flooders_in
from replicad.rules.newest import NO_NEWEST, match_newest
from replicad.rules.notify import deliver, pending_for
from replicad.rules.position import flooders_of, note_of, start_of
from replicad.rules.review import summarize_days
from replicad.text.units import period_text
from replicad.wire.consumers import Place

MAX_ALERTS = 10  # per rule and pass, besides the one for all the rest
MAX_FOUND = 50_000  # a rule that has found this many alerts continues in the next pass
READ_S = 20.0  # after this time, the rules read no further records until the next pass
GRACE_S = 20.0  # for evaluating those that they have read
CONCURRENT_RULES = 4
DETAIL_CHARS = 500


@dataclass
class PassResult:
    """What a pass has done.

    Attributes:
        is_first: It has added the consumer.
        alerts: Those that it has recorded.
        failures: Why each of these rules has not evaluated all new records.
        undelivered: Why each of these destinations has not received all alerts.
    """

    is_first: bool = False
    alerts: list[Alert] = field(default_factory=list)
    failures: dict[str, str] = field(default_factory=dict)
    undelivered: dict[str, str] = field(default_factory=dict)


async def run_pass(
    client: AsyncClient, file: RulesFile, environment: Mapping[str, str], *, first_place: Place = "end"
) -> PassResult:
    """Evaluate the new records, and send the alerts. Raises CommandRejected or ReplicadError."""
    status = await client.status()  # first, so that the pass covers everything up to its time
    consumer, is_first = await _own_consumer(client, first_place)
    log = await alert_log_of(client)
    one_pass = _Pass(client, log, file, consumer=consumer, status=status, environment=environment)
    one_pass.result.is_first = is_first
    await one_pass.run()
    return one_pass.result


async def _own_consumer(client: AsyncClient, first_place: Place) -> tuple[Consumer, bool]:
    principal = await client.principal()
    if principal.streams or not {Role.READER, Role.WRITER}.issubset(principal.roles):
        raise CommandRejected(
            f"{principal.name} cannot run rules",
            remedy="set AUTH_TOKEN to a token that has the reader and writer roles, and is not stream-limited",
            exit_code=ExitCode.DENIED,
        )
    is_first = False
    try:
        consumer = await client.consumer(CONSUMER)
    except NotFound as exc:
        if Role.ADMIN not in principal.roles:
            remedy = f"as an admin, run `replicad-cli consumers add {CONSUMER} --from end --owner {principal.name}`"
            raise CommandRejected("the runner has no position", remedy=remedy, exit_code=ExitCode.NOT_FOUND) from exc
        with suppress(IdConflict):  # another runner was faster
            await client.add_consumer(CONSUMER, first_place, owner=principal.name)
        consumer = await client.consumer(CONSUMER)
        is_first = True
    if consumer.owner != principal.name:
        raise CommandRejected(
            f"alerts count only if they come from the owner of the consumer {CONSUMER}, which is not {principal.name}",
            remedy=f"use its token, or run `replicad-cli consumers reset {CONSUMER} --owner {principal.name}`",
            exit_code=ExitCode.DENIED,
        )
    return consumer, is_first


def check_retention(rule: Rule, status: Status) -> None:
    """Raise BadRequest if retention deletes records that a rule needs."""
    if 0 < status.keep_ms < 1000 * rule.look_back_s:
        raise BadRequest(
            f"it looks back {period_text(rule.look_back_s)}, but retention keeps records for only"
            f" {period_text(status.keep_ms / 1000)}; shorten its period"
        )


async def _all_of(work: Iterable[Awaitable[None]]) -> None:
    """Finish all of the work, and then raise its first error."""
    for outcome in await asyncio.gather(*work, return_exceptions=True):
        if outcome:
            raise outcome


class _Pass:
    def __init__(
        self,
        client: AsyncClient,
        log: AlertLog,
        file: RulesFile,
        *,
        consumer: Consumer,
        status: Status,
        environment: Mapping[str, str],
    ) -> None:
        self.result = PassResult()
        self._client = client
        self._log = log
        self._file = file
        self._consumer = consumer
        self._status = status
        self._environment = environment
        self._end = consumer.commit_size
        self._slots = asyncio.Semaphore(CONCURRENT_RULES)
        self._recording = asyncio.Lock()  # consecutive alerts of a rule share a notification
        self._newest = NO_NEWEST
        self._lagging: dict[str, int] = {}
        self._undecided: dict[int, Match] = {}

    async def run(self) -> None:
        try:
            is_committed = await self._evaluate()
        except ServiceError:
            await self._deliver()
            raise
        await self._deliver()
        if is_committed:
            now_ms = self._status.time_ms
            await summarize_days(self._log, self._file, now_ms=now_ms, lagging=sorted(self._lagging))

    async def _deliver(self) -> None:
        self.result.undelivered = await deliver(
            self._log, self._file.destinations, self._environment, new_from=self._end
        )

    async def _evaluate(self) -> bool:
        """Record the alerts, and return whether this pass has committed, rather than another runner."""
        in_force = await self._record_rules()
        for name, reason in self._file.invalid.items():
            # The reason quotes the file, where a URL may be misplaced.
            detail = "it is invalid; run `replicad-cli rules test --check` on the file"
            await self._fail(
                Rule(name, notify=self._file.notify), reason, start_of(name, self._consumer), detail=detail
            )
        # Those that are furthest behind go first, so that each gets its turn.
        rules = sorted(self._file.rules, key=lambda rule: start_of(rule.name, self._consumer))
        filters = {rule.name: step_filter(rule) for rule in rules if not (rule.silent_s or rule.review)}
        with suppress(ServiceError):  # the rules will report it
            new = range(self._consumer.position, self._end)
            self._newest = await match_newest(self._client, self._log, filters, new)
        flooders = await self._flooders(rules)
        if flooders:
            deadline = time.monotonic() + READ_S
            await _all_of(self._run_without(flooders, rule, deadline) for rule in rules)
            await self._deliver()
        deadline = time.monotonic() + READ_S
        await _all_of(self._run_rule(rule, in_force, deadline) for rule in rules)
        undecided = Evaluation(Rule(UNDECIDED, notify=tuple(self._file.destinations)), self._log)
        await undecided.report_undecided(self._undecided.values())
        await self._record(undecided)
        try:
            await self._commit(note_of(self._lagging, flooders))
        except IdConflict:
            return False
        return True

    async def _record_rules(self) -> Entry:
        """Return the record of the rules in force, which is added if they have changed."""
        file = self._file
        body = {"rules": file.definitions, "invalid": sorted(file.invalid), "notify": [*file.notify]}
        body["destinations"] = file.destinations
        entry = await self._log.newest(Type.RULES)
        if entry and all(entry.body.get(name) == value for name, value in body.items()):
            return entry
        for variable in sorted(set(entry.body["destinations"] if entry else ()) - set(file.destinations)):
            await self._report_unsent(variable)
        digest = sha256(json.dumps(body, sort_keys=True).encode()).hexdigest()[:16]
        await self._log.put(Type.RULES, f"{entry.offset if entry else self._consumer.position}-{digest}", body)
        entry = await self._log.newest(Type.RULES)
        if entry is None:
            raise Unavailable("the record of the rules cannot be read back; try again")
        return entry

    async def _report_unsent(self, variable: str) -> None:
        """Tell the remaining destinations about the alerts that a removed one has not received."""
        if pending := await pending_for(variable, self._log):
            worst = min(pending, key=lambda alert: SEVERITIES.index(alert.severity))
            rule = Rule(worst.rule, severity=worst.severity, notify=tuple(self._file.destinations))
            detail = (
                f"{variable} was removed before it had received {len(pending):,}, from alert {pending[0].offset} on"
            )
            await self._put(alert_of(rule, Kind.UNSENT, pending[-1].offset, total=len(pending), detail=detail))

    async def _flooders(self, rules: Sequence[Rule]) -> set[str]:
        position = self._consumer.position
        is_behind = any(start_of(rule.name, self._consumer) < position for rule in rules)
        known = flooders_of(self._consumer) if is_behind else []
        unread = range(position, self._newest.offsets.start if self._newest.offsets else self._end)
        try:
            return await flooders_in(self._log.nodes, unread, known=known)
        except ServiceError:
            return set(known)

    async def _run_without(self, flooders: set[str], rule: Rule, deadline: float) -> None:
        """Raise the alerts about other authors early. Whatever this misses, the full evaluation finds later."""
        if rule.silent_s or rule.review:
            return
        skipped_from = start_of(rule.name, self._consumer)
        evaluation = Evaluation(rule, self._log, skipped=flooders, skipped_from=skipped_from)
        start = self._consumer.position
        async with self._slots:
            with suppress(ServiceError, TimeoutError):
                async with asyncio.timeout(deadline + GRACE_S - time.monotonic()):
                    check_retention(rule, self._status)
                    while start < self._end and _may_continue(evaluation, deadline):
                        start = await evaluation.step(range(start, self._end), deadline=deadline)
            alerts, _ = _within_limit(evaluation.alerts)
            await self._put(*alerts)

    async def _run_rule(self, rule: Rule, in_force: Entry, deadline: float) -> None:
        evaluation = Evaluation(rule, self._log)
        start = stop = start_of(rule.name, self._consumer)
        error = None
        async with self._slots:
            try:
                async with asyncio.timeout(deadline + GRACE_S - time.monotonic()):
                    check_retention(rule, self._status)
                    if rule.silent_s:
                        await evaluation.check_silence(now_ms=self._status.time_ms, in_force_ms=in_force.time_ms)
                    if rule.silent_s or rule.review:
                        stop = self._end
                    while stop < self._end and (stop == start or _may_continue(evaluation, deadline)):
                        stop = await self._step(evaluation, stop, deadline)
            except TimeoutError:
                pass
            except ServiceError as exc:
                error = exc
            await self._record(evaluation)
        self._undecided |= {match.offset: match for match in evaluation.undecided}
        if error or stop < self._end:
            # An outage or a burst is usually over by the next pass.
            is_lasting = isinstance(error, BadRequest | Forbidden) or start < self._consumer.position
            reason = error.message if error else f"it is {self._end - stop:,} records behind"
            await self._fail(rule, reason, stop, detail=reason if is_lasting else "")

    async def _step(self, evaluation: Evaluation, start: int, deadline: float) -> int:
        try:
            return await evaluation.step(range(start, self._end), deadline=deadline, newest=self._newest)
        except OffsetExpired as exc:
            if exc.offset is None or exc.offset <= start:
                raise
            detail = f"retention has deleted the offsets {start} to {exc.offset - 1} before they were evaluated"
            await self._put(alert_of(evaluation.rule, Kind.FAILURE, f"deleted-{start}", total=0, detail=detail))
            return exc.offset

    async def _fail(self, rule: Rule, reason: str, continue_at: int, *, detail: str) -> None:
        """Let a rule lag. With a ``detail``, also raise an alert."""
        self._lagging[rule.name] = continue_at
        self.result.failures[rule.name] = reason
        if detail:
            today = moment(self._status.time_ms).date()
            await self._put(alert_of(rule, Kind.FAILURE, today, total=0, detail=detail[:DETAIL_CHARS]))

    async def _record(self, evaluation: Evaluation) -> None:
        alerts, rest = _within_limit(evaluation.alerts)
        if rest:
            first = min(rest, key=lambda alert: alert.record or 0)
            last = max(rest, key=lambda alert: alert.record or 0)
            offsets = {"record": first.record, "last_record": last.record}
            times = {"since_ms": first.since_ms, "until_ms": last.until_ms}
            more = alert_of(evaluation.rule, Kind.MORE, "", total=len(rest), **offsets, **times)
            # With that key, it conflicts with a runner that records the same alerts one by one.
            alerts.append(more._replace(key=first.key))
        await self._put(*alerts)

    async def _put(self, *alerts: Alert) -> None:
        async with self._recording:
            for alert in alerts:
                body = {name: getattr(alert, name) for name in STORED_FIELDS} | {"nonce": secrets.token_hex(8)}
                earlier = await self._log.put(Type.ALERT, alert.key, body)
                if earlier is None:
                    self.result.alerts.append(alert)
                elif earlier.alert.last_record != alert.last_record:
                    # Its alert covers other records, so this pass must not commit. The next one takes it into account.
                    raise Unavailable("another runner is evaluating the same records; try again")

    async def _commit(self, note: str) -> None:
        consumer = await self._client.commit_consumer(CONSUMER, self._end, version=self._consumer.version, note=note)
        if consumer.note != note:  # a commit is ignored unless a record is pending
            await self._log.post(Type.PROGRESS, {})
            await self._client.commit_consumer(CONSUMER, self._end, version=consumer.version, note=note)


def _may_continue(evaluation: Evaluation, deadline: float) -> bool:
    return time.monotonic() < deadline and len(evaluation.alerts) + len(evaluation.undecided) < MAX_FOUND


def _within_limit(alerts: Sequence[Alert]) -> tuple[list[Alert], list[Alert]]:
    """Split off the alerts beyond the limit. The authors take turns, so that one cannot crowd out the others."""
    counts = Counter[str]()
    turns = {}
    for alert in alerts:
        counts[alert.author] += 1
        turns[alert.key] = counts[alert.author]
    ranked = sorted(alerts, key=lambda alert: turns[alert.key])
    return sorted(ranked[:MAX_ALERTS], key=lambda alert: alert.record or 0), ranked[MAX_ALERTS:]


async def try_rule(client: AsyncClient, log: AlertLog, rule: Rule, *, since: datetime) -> list[Alert]:
    """Return the alerts that the records since an arrival time would raise, without a limit. Raises ReplicadError."""
    status = await client.status()
    check_retention(rule, status)
    evaluation = Evaluation(rule, log, is_trial=True)
    if rule.silent_s:
        await evaluation.check_silence(now_ms=status.time_ms, in_force_ms=0)
    elif not rule.review:
        records: dict[str, Any] = {"since": since, "limit": 1, "stream": rule.stream or False, "include_system": True}
        first = [record.offset async for record in client.list(**records)]
        last = [record.offset async for record in client.list(newest_first=True, **records)]
        offsets = range(first[0], last[0] + 1) if first and last else range(0)
        while offsets:
            offsets = range(await evaluation.step(offsets), offsets.stop)
        await evaluation.report_undecided(evaluation.undecided)
    return evaluation.alerts
