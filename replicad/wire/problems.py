"""Build a node's problems, and convert them to and from protobuf messages."""

from __future__ import annotations

from replicad.core.health import Problem, Reason
from replicad.wire.v1 import log_pb2


def problem_message(problem: Problem) -> log_pb2.Problem:
    """Return what every reader may see of a problem: all but its ``private_text``."""
    return log_pb2.Problem(reason=problem.reason, text=problem.text, remedy=problem.remedy, values=dict(problem.values))


def problem_of(message: log_pb2.Problem) -> Problem:
    """Return the problem in a message."""
    return Problem(message.reason, message.text, message.remedy, tuple(sorted(message.values.items())))


def damaged(text: str) -> Problem:
    """Return the problem of a node with the damage that ``text`` describes."""
    return Problem(Reason.DAMAGED.value, text, "wait for the automatic repair; if it fails: replicad-cli rebuild")


def missing_key(text: str) -> Problem:
    """Return the problem of a config that lacks public keys. ``text`` has the lines to add."""
    return Problem(
        Reason.MISSING_KEY.value, text, "add the keys to the config of every node; then run: replicad-cli doctor"
    )


def quarantined(records: int, *, node: str) -> Problem:
    """Return the problem of a node with records in its quarantine."""
    text = "1 record in quarantine" if records == 1 else f"{records} records in quarantine"
    remedy = f"on {node}'s host, run: replicad-cli quarantine list"
    return Problem(Reason.QUARANTINED.value, text, remedy).with_values(records=records)


def certificate_expiry(text: str, *, expires_ms: int) -> Problem:
    """Return the problem of a certificate that expires soon, or has expired."""
    remedy = "renew it, and replace the file; see docs/operate/tls.md"
    return Problem(Reason.CERTIFICATE_EXPIRY.value, text, remedy).with_values(expires_ms=expires_ms)


def not_listed(node: str) -> Problem:
    """Return the problem of a new node that is missing in the configs of other nodes."""
    remedy = f"add {node} to `nodes` on the other nodes, and restart them one by one"
    return Problem(Reason.NOT_LISTED.value, "other nodes refuse it, because their configs lack it", remedy)


def retention_lacks_consumer(consumer: str) -> Problem:
    """Return the problem of a name in retention.wait_for that no consumer has."""
    text = f"retention drops nothing: it waits for the consumer {consumer}, which does not exist"
    remedy = f"correct retention.wait_for, or run: replicad-cli consumers add {consumer} --from start"
    return Problem(Reason.RETENTION_WAITS.value, text, remedy).with_values(missing_consumer=consumer)


def retention_late(overdue: int, *, node: str, waits_for: str) -> Problem:
    """Return the problem of a node that keeps ``overdue`` records too long."""
    text = f"retention is late: {node} has {overdue} records that expired more than a day ago"
    remedy = f"it waits for {waits_for or 'its next check'}; see docs/operate/retention.md"
    return Problem(Reason.RETENTION_WAITS.value, text, remedy).with_values(overdue=overdue)
