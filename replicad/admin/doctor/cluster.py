"""The "peers" and "cluster" checks: problems reported by other nodes, and the cluster verdict."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping

from replicad.admin.doctor.finding import Finding, failed, ok, skipped, warning
from replicad.admin.doctor.probe_results import ProbeResults
from replicad.admin.status import Condition, failover_text, open_master, rows_of, verdict_of
from replicad.client import Status
from replicad.core.health import Reason


def check_peers(results: ProbeResults) -> Iterator[Finding]:
    """Yield a finding for each problem that a peer reports.

    This supplements the cluster verdict, which mentions only the most serious problem.
    """
    local_name = results.config.node
    for probe in results.peers:
        name = probe.node.name
        status = results.statuses.get(name)
        if status is None:
            yield results.skip_without_status("peers", probe)
            continue
        problems = status.problems
        reaches_us = results.is_link_up(caller=name, callee=local_name)
        if reaches_us is None:  # a peer cannot report problems with a node that is missing from its config
            yield failed("peers", f"{name} does not list this node in `nodes`", f"add it and restart {name}")
        elif not problems:
            yield ok("peers", f"{name} reports no problems")
        for problem in problems:
            text = f"{name}: {problem.text}"
            if problem.reason != Reason.LINK_DOWN or reaches_us is not False:
                yield warning("peers", text, problem.remedy)
            elif results.has_just_started(local_name) or results.has_just_started(name):
                remedy = f"a node has just started, so check again; if this persists, {problem.remedy}"
                yield warning("peers", text, remedy)
            else:  # the cause may be this host's firewall
                yield failed("peers", text, problem.remedy)


def check_cluster(results: ProbeResults) -> Iterator[Finding]:
    """Yield the ``replicad-cli status`` verdict, plus a failure if the nodes have different log IDs."""
    if results.statuses:
        yield _verdict(results.statuses)
        yield from _different_logs(results.statuses)
        return
    remedy = ""  # stays empty unless a token would help with at least one node
    for probe in (results.local, *results.peers):
        remedy = remedy or results.skip_without_status("cluster", probe).remedy
    yield skipped("cluster", "no node reported its status", remedy)


def _verdict(statuses: Mapping[str, Status]) -> Finding:
    rows = rows_of(statuses)
    followed = {status.master for status in statuses.values() if status.master}
    silent_masters = followed - statuses.keys()
    if silent_masters and open_master(rows) is None:  # the cluster may be healthy and only this host cut off
        return skipped("cluster", f"the master {min(silent_masters)} cannot be queried")

    verdict = verdict_of(rows)
    if verdict.condition is Condition.CRITICAL:
        return failed("cluster", verdict.message, verdict.remedy)
    text = f"{verdict.message}; failover: {failover_text(rows)}"
    if verdict.condition is Condition.OK:
        return ok("cluster", text)
    # Append the per-node notes from the `status` table, because the remedy may refer to them.
    for row in rows:
        if row.name in statuses and row.condition is not Condition.OK:
            text += f"; {row.name}: {row.note}"
    return warning("cluster", text, verdict.remedy)


def _different_logs(statuses: Mapping[str, Status]) -> Iterator[Finding]:
    """Yield a failure if the nodes have different log IDs.

    Doctor compares the IDs itself because a node does not report a mismatch until a master contacts it.
    """
    nodes_by_log_id = defaultdict(list)
    for name, status in statuses.items():
        if status.size:
            nodes_by_log_id[status.log_id].append(name)
    if len(nodes_by_log_id) > 1:
        logs = [f"{log_id} on {', '.join(names)}" for log_id, names in nodes_by_log_id.items()]
        text = f"the nodes have different logs, with IDs {'; '.join(logs)}"
        yield failed(
            "cluster", text, "do not delete anything; choose the log to keep (see `replicad-cli reset --help`)"
        )
