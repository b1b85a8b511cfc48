"""Status checks for consumers, the archive and retention. Each check returns a warning or None.

Retention does not delete expired records until every consumer listed in retention.wait_for, or by default every
archiver, is done with them. An ordinary consumer only needs to have read the records, whereas an archiver must
explicitly approve their deletion. The checks take consumer information from the master's status, because workers do not
report it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from replicad.admin.status.rows import Condition, Row, newest_master, statuses_of
from replicad.admin.status.verdict import Verdict, warning_of
from replicad.client.types import Status
from replicad.core.health import Reason
from replicad.text.units import period_text


def archive_broken(master: Status, _: Sequence[Row]) -> Verdict | None:
    """Warn if an archiver has reported a fault that it cannot repair."""
    for consumer in master.consumers:
        if consumer.fault:
            summary = f"The archive of consumer {consumer.name} is broken: {consumer.fault}"
            remedy = "check the archiver's log and fix the cause; see docs/use/archive.md"
            return Verdict(Condition.WARNING, "archive_broken", summary, remedy)
    return None


def archive_missing(master: Status, names: Sequence[str]) -> Verdict | None:
    """Warn if one of these consumers does not exist, or has never been used by an archiver."""
    archives = {consumer.name for consumer in master.consumers if consumer.released is not None}
    missing = ", ".join(name for name in names if name not in archives)
    if not missing:
        return None
    summary = f"The archive is missing: no archiver has used the consumer {missing}"
    remedy = "check `replicad-cli consumers`, and `journalctl -u replicad-archive` on the archiver's host"
    return Verdict(Condition.WARNING, "archive_missing", summary, remedy)


def archive_erasure_pending(master: Status, _: Sequence[Row]) -> Verdict | None:
    """Warn if an archive may still contain records that were erased from the log."""
    progress = [
        f"consumer {consumer.name} has finished {consumer.erasures_finished} of {master.erasures}"
        for consumer in master.consumers
        if consumer.released is not None and consumer.erasures_finished < master.erasures
    ]
    if not progress:
        return None
    summary = f"Erasures are pending in the archive: {'; '.join(progress)}"
    remedy = "check that the archiver is running and has the --erasure-key, and read its log"
    return Verdict(Condition.WARNING, Reason.ERASURE_PENDING.value, summary, remedy)


def archiver_down(master: Status, rows: Sequence[Row]) -> Verdict | None:
    """Warn if an archiver has been failing or absent for too long."""
    for row in rows:
        for problem in row.problems:
            if problem.reason == Reason.ARCHIVER_DOWN:
                remedy = problem.remedy + _how_to_release(master, [str(problem.value("consumer"))])
                return warning_of(problem._replace(remedy=remedy))
    return None


def _how_to_release(master: Status, names: Iterable[str]) -> str:
    """Return a clause on how to stop retention from waiting for the slowest of these consumers, if it waits for any."""
    positions = {consumer.name: consumer.position for consumer in master.consumers}
    awaited = [name for name in names if name in master.wait_for]
    name = min(awaited, key=lambda name: positions.get(name, 0), default=None)
    if name is None:
        return ""
    unlist = "" if master.wait_for_unset else "delete it from retention.wait_for and "
    return (
        f"; the disks fill up while retention waits for {name}, so if it is gone for good, {unlist}run: "
        f"replicad-cli consumers remove {name}"
    )


def consumer_late(master: Status, _: Sequence[Row]) -> Verdict | None:
    """Warn if a consumer has exceeded its maximum lag."""
    late = [consumer for consumer in master.consumers if consumer.is_late]
    if not late:
        return None
    names = ", ".join(consumer.name for consumer in late)
    age = period_text(max(consumer.lag_ms for consumer in late) / 1000)
    summary = f"The consumer {names} is late" if len(late) == 1 else f"The consumers {names} are late"
    remedy = "check the consuming program and its log, or remove the consumer if it is no longer used"
    remedy += _how_to_release(master, [consumer.name for consumer in late])
    return Verdict(Condition.WARNING, "consumer_late", f"{summary}: records have waited for {age}", remedy)


def consumer_expired(master: Status, rows: Sequence[Row]) -> Verdict | None:
    """Warn if any node has deleted records that a consumer has not read."""
    begin = max(status.begin for status in statuses_of(rows))
    for consumer in master.consumers:
        if consumer.position < begin:
            offsets = f"offsets {consumer.position} to {begin - 1}"
            summary = f"The consumer {consumer.name} has missed records: {offsets} were deleted"
            remedy = f"to skip them: replicad-cli consumers reset {consumer.name} --to start"
            return Verdict(Condition.WARNING, "consumer_expired", summary, remedy)
    return None


def retention_waits(master: Status, rows: Sequence[Row]) -> Verdict | None:
    """Warn if retention is blocked by a consumer or is overdue for any other reason."""
    # The master comes first, because the workers wait for it.
    ordered = [row for row in rows if row.status is master] + [row for row in rows if row.status is not master]
    problems = [problem for row in ordered for problem in row.problems if problem.reason == Reason.RETENTION_WAITS]

    # Check the most specific causes first, since their remedies are the most useful. First: wait_for lists a consumer
    # that does not exist.
    for problem in problems:
        name = problem.value("missing_consumer")
        was_just_added = any(consumer.name == name for consumer in master.consumers)  # since the last retention run
        if name and not was_just_added:
            return warning_of(problem)

    # Second: the consumer is stream-limited and has skipped records.
    for consumer in master.consumers:
        if consumer.name in master.wait_for and consumer.limited:
            summary = f"Retention is blocked: the consumer {consumer.name} has read only some streams"
            remedy = (
                "leave it out of retention.wait_for, or switch it to a token for all streams and run: "
                f"replicad-cli consumers reset {consumer.name} --to start"
            )
            return Verdict(Condition.WARNING, "retention_waits", summary, remedy)

    # Third: no archiver has reported for the consumer, because none is running or it predates deletion approvals.
    for consumer in master.consumers:
        if consumer.name in master.wait_for and consumer.released is None and not consumer.plain:
            summary = f"Retention is blocked: no archiver has approved deletion for the consumer {consumer.name}"
            remedy = (
                "start or upgrade the archiver; if this consumer is not an archiver: "
                f"replicad-cli consumers reset {consumer.name} --plain{_how_to_release(master, [consumer.name])}"
            )
            return Verdict(Condition.WARNING, "retention_waits", summary, remedy)

    # Last: expired records are overdue for any other reason.
    for problem in problems:
        if not problem.value("missing_consumer"):
            return warning_of(problem)
    return None


def retention_text(rows: Sequence[Row]) -> str:
    """Describe the retention period, the start offset and anything that is delaying deletion.

    Return "" if retention is disabled and no records have been deleted.
    """
    statuses = statuses_of(rows)
    shown = newest_master(statuses) or statuses[0]
    if not shown.keep_ms and not any(status.begin for status in statuses):
        return ""
    setting = f"keep {period_text(shown.keep_ms / 1000)}" if shown.keep_ms else "off"
    text = f"{setting}; the log starts at offset {shown.begin}"
    for status in statuses:
        if status.begin != shown.begin:
            text += f", on {status.node} at {status.begin}"
    if shown.begin and shown.wait_for:
        text += f"; older records may be in {', '.join(shown.wait_for)}"
    if shown.retention_waits:
        text += f"; waiting for {shown.retention_waits}"
    # A more serious verdict, such as one about a full disk, would hide this remedy.
    text += _how_to_release(shown, [consumer.name for consumer in shown.consumers if consumer.is_late])
    return text
