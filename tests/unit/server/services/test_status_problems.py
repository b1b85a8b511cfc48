"""Tests for how a problem reported by a service appears in logs, metrics and the verdict."""

from __future__ import annotations

from unittest.mock import Mock, call

import pytest

from replicad.admin.status import rows_of, verdict_of
from replicad.core.health import Problem, Reason, rejected_files
from replicad.server.services.status import StatusService
from replicad.wire import problems
from tests.unit.cli.test_cli_status import node_status, whole


def test_a_problem_is_logged_once_and_is_in_the_metric() -> None:
    problem = problems.retention_consumer_missing("archive")
    current = [problem, problems.corruption("logged where it is found")]
    node = Mock()
    service = StatusService(node, [Mock(problems=lambda: current)])
    service.log_changes()
    service.log_changes()
    assert service.metrics()["problem"] == {reason: reason in ("damaged", "retention_waits") for reason in Reason}
    current.clear()
    service.log_changes()
    assert node.logger.mock_calls == [
        call.warning("retention_waits", f"{problem.text}; {problem.remedy}"),
        call.info("problem_ended", f"resolved: {problem.text}", reason="retention_waits"),
    ]


@pytest.mark.parametrize("reason", [reason for reason in Reason if reason not in ("link_down", "not_listed")])
def test_a_problem_is_the_verdict(reason: Reason) -> None:
    status = node_status("n2")._replace(problems=(Problem(reason, "text", "remedy"),))
    verdict = verdict_of(rows_of(whole(n2=status)))
    condition = "critical" if reason is Reason.FORK else "warning"
    assert (verdict.condition, verdict.reason, verdict.remedy) == (condition, reason, "remedy")


def test_a_reader_gets_the_values_but_nothing_from_a_file() -> None:
    problem = rejected_files(Reason.RELOAD_REFUSED, "refused", node="n1", errors="secret").with_values(errors=2)
    message = problems.problem_message(problem)
    assert b"secret" not in message.SerializeToString()
    assert problems.problem_of(message) == problem._replace(private_text="")
