"""The checks "peers" and "cluster": the problems that the other nodes report, and the verdict on the cluster.

The *verdict* is the condition of the whole cluster, with its most serious problem. A *log id* is a random number from
`init` or `restore`. A *fork* means that two nodes have different committed records.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping

from replicad.admin.doctor.finding import Finding, failed, ok, skipped, warning
from replicad.admin.doctor.probe_results import ProbeResults
from replicad.admin.status import Condition, failover_text, open_master, rows_of, verdict_of
from replicad.client import Status
from replicad.core.health import Reason


def check_peers(answers: ProbeResults) -> Iterator[Finding]:
    """Yield every problem that another node reports. The verdict names only the most serious one."""
    local_name = answers.config.node
    for probe in answers.peers:
        name = probe.node.name
        status = answers.statuses.get(name)
        if status is None:
            yield answers.skip_without_status("peers", probe)
            continue
        problems = status.problems
        reaches_us = answers.is_link_up(caller=name, callee=local_name)
        if reaches_us is None:  # it cannot report a problem with a node that it does not know
            yield failed("peers", f"{name} does not have this node in `nodes`", f"add it, and restart {name}")
        elif not problems:
            yield ok("peers", f"{name} reports no problem")
        for problem in problems:
            text = f"{name}: {problem.text}"
            if problem.reason != Reason.LINK_DOWN or reaches_us is not False:
                yield warning("peers", text, problem.remedy)
            elif answers.has_just_started(local_name) or answers.has_just_started(name):
                remedy = f"a node has just started, so check again; if this remains, {problem.remedy}"
                yield warning("peers", text, remedy)
            else:  # the cause may be this host's firewall
                yield failed("peers", text, problem.remedy)


def check_cluster(answers: ProbeResults) -> Iterator[Finding]:
    """Yield the verdict of ``replicad-cli status``, and a failure if the nodes do not have the same log."""
    if answers.statuses:
        yield _verdict(answers.statuses)
        yield from _different_logs(answers.statuses)
        return
    remedy = ""  # there is one only if a token would help with some node
    for probe in (answers.local, *answers.peers):
        remedy = remedy or answers.skip_without_status("cluster", probe).remedy
    yield skipped("cluster", "no node reports its status", remedy)


def _verdict(statuses: Mapping[str, Status]) -> Finding:
    rows = rows_of(statuses)
    followed = {status.master for status in statuses.values() if status.master}
    silent_masters = followed - statuses.keys()
    if silent_masters and open_master(rows) is None:  # the cluster may be well, and only this host cut off
        return skipped("cluster", f"the master {min(silent_masters)} cannot be asked")

    verdict = verdict_of(rows)
    if verdict.condition is Condition.CRITICAL:
        return failed("cluster", verdict.message, verdict.remedy)
    text = f"{verdict.message}; failover: {failover_text(rows)}"
    if verdict.condition is Condition.OK:
        return ok("cluster", text)
    # A remedy can refer to the notes in the table of `status`, which doctor does not print.
    for row in rows:
        if row.name in statuses and row.condition is not Condition.OK:
            text += f"; {row.name}: {row.note}"
    return warning("cluster", text, verdict.remedy)


def _different_logs(statuses: Mapping[str, Status]) -> Iterator[Finding]:
    """Fail if nodes have records of different logs. A node reports that as a fork only after a master has called it."""
    nodes_by_log_id = defaultdict(list)
    for name, status in statuses.items():
        if status.size:
            nodes_by_log_id[status.log_id].append(name)
    if len(nodes_by_log_id) > 1:
        logs = [f"{log_id} on {', '.join(names)}" for log_id, names in nodes_by_log_id.items()]
        text = f"the nodes have different logs, with the ids {'; '.join(logs)}"
        yield failed("cluster", text, "delete nothing; choose one log: replicad-cli reset --help")
