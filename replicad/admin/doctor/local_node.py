"""The check "node": the state of this host's node, and whether it runs with what is on this host's disk.

A running node compares itself with the other nodes, but it does not notice that its config file or the installed
release has changed. So this host is compared with its node. If the node gives no status, this host is compared with
the other nodes instead, which shows the problems that the node will have when it starts.

A *partial* node has a new or restored disk, and counts in no majority until it has caught up. `nodes` is the list of
the cluster's nodes in the config.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from replicad import __version__
from replicad.admin.doctor.files import Site
from replicad.admin.doctor.finding import Finding, failed, ok, warning
from replicad.admin.doctor.probe_results import ProbeResults
from replicad.admin.status import NORMAL_STATES, Row, rows_of
from replicad.client import NodeStatus, Status
from replicad.config.model import Config, NodeEntry
from replicad.core.health import MAX_SKEW_S, SYNCHRONIZE, Reason
from replicad.core.monitor import skew_text
from replicad.security.keyring import keys_of

SEE_DOCS = "see /usr/share/doc/replicad/docs/operate/troubleshooting.md"

#: With these problems a node cannot do its work. All others are warnings.
_FAILURES = (Reason.FORK, Reason.DISK_STALLED, Reason.DISK_FULL, Reason.NOT_CALLABLE, Reason.DAMAGED)
#: Other checks report these in more detail.
_CHECKED_ELSEWHERE = (Reason.LINK_DOWN, Reason.MISSING_KEY, Reason.CERTIFICATE_EXPIRY, Reason.NOT_LISTED)


def check_local_node(site: Site, answers: ProbeResults) -> Iterator[Finding]:
    """Yield the state of the local node, and then each difference between this host and what runs."""
    name = answers.config.node
    if status := answers.local_status:
        yield from _reported_state(site, status, _local_row(answers, status))
        yield from _unapplied_changes(site, answers.config, status)
        return
    if answers.is_stopped:
        remedy = f"start it: {site.start_command(name)}; if it does not start, {site.read_log}"
        yield failed("node", f"{name} is not running, or is still starting", remedy)
    else:
        yield answers.skip_without_status("node", answers.local)
    yield from _differences_from_peers(answers)


def _local_row(answers: ProbeResults, status: Status) -> Row:
    """Return the local node's row in the table of ``replicad-cli status``, which includes the master's view of it."""
    rows = {row.name: row for row in rows_of(answers.statuses)}
    return rows[status.node]


def _reported_state(site: Site, status: Status, row: Row) -> list[Finding]:
    """Return a finding for each problem that the node reports, and one for an unusual state; else that all is well."""
    role = "the master" if status.role == "master" else "a worker"
    runs_as = f"{status.node} runs as {role}"
    findings = []
    for problem in row.problems:
        if problem.reason in _FAILURES:
            findings.append(failed("node", f"{runs_as}: {problem.text}", problem.remedy))
        elif problem.reason not in _CHECKED_ELSEWHERE:
            findings.append(warning("node", f"{runs_as}: {problem.text}", problem.remedy))

    if status.state not in NORMAL_STATES or row.partial:
        remarks = replace(row, links_down=()).symptoms()  # links have a check of their own
        note = "; ".join(remarks)
        report = failed if status.state in ("waiting", "read-only") else warning
        findings.append(report("node", f"{runs_as}, state {status.state}: {note}", f"{site.read_log}; {SEE_DOCS}"))

    if findings:
        return findings
    if status.state == "following":
        return [ok("node", f"{runs_as}, and follows {status.master}")]
    return [ok("node", runs_as)]


def _unapplied_changes(site: Site, config: Config, status: Status) -> Iterator[Finding]:
    """Warn if the local node was not restarted after an upgrade, or after a change of `nodes`."""
    if status.version != __version__:
        restart = f"systemctl restart {site.unit}" if site.unit else "restart the node"
        yield warning("node", f"{status.node} runs {status.version}; {__version__} is installed", restart)
    if difference := _difference_in_nodes(config, status):
        yield warning("node", difference, "restart it; for keys, a reload is enough")


def _differences_from_peers(answers: ProbeResults) -> Iterator[Finding]:
    """Warn if this host's release, `nodes` or clock differs from that of another node."""
    skews = []
    for probe in answers.peers:
        name = probe.node.name
        status = answers.statuses.get(name)
        if status is None:
            continue
        if status.version != __version__:
            text = f"{__version__} is installed here; {name} runs {status.version}"
            yield warning("node", text, "upgrade the older nodes, one at a time, the master last")
        if difference := _difference_in_nodes(answers.config, status):
            remedy = f"make `nodes` equal on all hosts, and restart {name}; for keys, a reload is enough"
            yield warning("node", difference, remedy)
        if abs(probe.ahead_s) - probe.margin_s > MAX_SKEW_S:
            skews.append(f"{skew_text(probe.ahead_s)} {name}")
    if skews:
        remedy = f"on the host with the wrong time: {SYNCHRONIZE}"
        yield warning("node", f"this host's clock is {', '.join(skews)}", remedy)


def _difference_in_nodes(config: Config, status: Status) -> str:
    """Describe which entries of `nodes` differ between the config file and a running node; "" if none does."""
    running = {entry.name: entry for entry in status.nodes}
    differing = []
    for configured in config.nodes:
        entry = running.pop(configured.name, None)
        if entry is None or not _is_same_entry(configured, entry):
            differing.append(configured.name)
    differing.extend(running)  # those that are left are not in the file
    if not differing:
        return ""
    return f"{status.node} runs with other entries in `nodes` than this config has: {', '.join(differing)}"


def _is_same_entry(configured: NodeEntry, running: NodeStatus) -> bool:
    configured_keys = [(key.key_id, key.until) for key in keys_of(configured)]
    running_keys = [(key.key_id, key.until) for key in running.keys]
    return (
        running.address in (configured.address, configured.mutual_address)
        and running.voter == configured.voter
        and running_keys == configured_keys
    )
