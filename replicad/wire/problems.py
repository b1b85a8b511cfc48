"""Create the problems that a node reports in its status, and convert them to and from protobuf messages."""

from __future__ import annotations

from replicad.core.health import Problem, Reason
from replicad.errors import HOW_TO_RENEW
from replicad.wire.v1 import log_pb2


def problem_message(problem: Problem) -> log_pb2.Problem:
    """Encode a problem, omitting ``private_text`` because some callers are not allowed to see it."""
    return log_pb2.Problem(reason=problem.reason, text=problem.text, remedy=problem.remedy, values=dict(problem.values))


def problem_of(message: log_pb2.Problem) -> Problem:
    return Problem(message.reason, message.text, message.remedy, tuple(sorted(message.values.items())))


def corruption(text: str) -> Problem:
    """Report the corruption described by ``text``."""
    return Problem(Reason.DAMAGED.value, text, "wait for the automatic repair; if it fails, run: replicad-cli rebuild")


def missing_key(text: str) -> Problem:
    """Return a ``Problem`` for public keys missing from the config. ``text`` includes the config lines to add."""
    return Problem(
        Reason.MISSING_KEY.value, text, "add the keys to the config of every node; then run: replicad-cli doctor"
    )


def quarantined(records: int, *, node: str) -> Problem:
    """Report that a node holds quarantined records."""
    text = "1 record in quarantine" if records == 1 else f"{records} records in quarantine"
    remedy = f"on {node}'s host, run: replicad-cli quarantine list"
    return Problem(Reason.QUARANTINED.value, text, remedy).with_values(records=records)


def certificate_expiry(text: str, *, expires_ms: int) -> Problem:
    """Return a ``Problem`` for a certificate that has expired or will expire soon."""
    remedy = f"renew the certificate {HOW_TO_RENEW}; if its CA expires too, see docs/operate/tls.md"
    return Problem(Reason.CERTIFICATE_EXPIRY.value, text, remedy).with_values(expires_ms=expires_ms)


def not_listed(node: str) -> Problem:
    """Return a ``Problem`` for a new node that is missing from the other nodes' configs."""
    remedy = f"add {node} to `nodes` on the other nodes, and restart them one by one"
    return Problem(Reason.NOT_LISTED.value, "rejected by other nodes because it is not in their configs", remedy)


def retention_consumer_missing(consumer: str, *, is_hold: bool = False) -> Problem:
    """Report that retention.wait_for or retention.holds refers to a nonexistent consumer."""
    text = f"retention is blocked waiting for the consumer {consumer}, which does not exist"
    remedy = f"correct retention.wait_for, or run: replicad-cli consumers add {consumer} --from start"
    if is_hold:
        remedy = f"correct retention.holds, or run: replicad-cli consumers add {consumer} --from start --plain"
    return Problem(Reason.RETENTION_WAITS.value, text, remedy).with_values(missing_consumer=consumer)


def retention_late(overdue: int, *, node: str, waits_for: str) -> Problem:
    """Return a ``Problem`` for overdue retention. ``overdue`` is the number of records affected."""
    text = f"retention is overdue: {node} still holds {overdue} records that expired more than a day ago"
    remedy = f"retention is waiting for {waits_for or 'its next check'}; see docs/operate/retention.md"
    return Problem(Reason.RETENTION_WAITS.value, text, remedy).with_values(overdue=overdue)
