"""The "node" check: the local node's state, and whether it is running the installed version and config.

A running node detects mismatches with its peers, but does not notice when its config file is edited or a new release is
installed. This check therefore compares the config and version on disk with what the node reports. If the node's status
is unavailable, they are compared with what its peers report instead, to predict the problems that the node would
encounter on startup.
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
CAPACITY_WARNING = 0.95  # the fraction of the ID filters' capacity at which to warn

#: Problems that prevent a node from working. All others are warnings.
_FAILURES = (Reason.FORK, Reason.DISK_STALLED, Reason.DISK_FULL, Reason.NOT_CALLABLE, Reason.DAMAGED)
#: Other checks report these in more detail.
_CHECKED_ELSEWHERE = (
    Reason.LINK_DOWN,
    Reason.MISSING_KEY,
    Reason.CERTIFICATE_EXPIRY,
    Reason.NOT_LISTED,
    Reason.DISK_LOW,
)


def check_local_node(site: Site, results: ProbeResults) -> Iterator[Finding]:
    """Yield findings on the local node's state and on any mismatch with the installed version or config file."""
    name = results.config.node
    if status := results.local_status:
        yield from _reported_state(site, status, _local_row(results, status))
        yield from _unapplied_changes(site, results.config, status)
        yield from _memory(status)
        return
    if results.is_stopped:
        remedy = f"start it: {site.start_command(name)}; if it does not start, {site.read_log}"
        yield failed("node", f"{name} is not running or is still starting", remedy)
    else:
        yield results.skip_without_status("node", results.local)
    yield from _differences_from_peers(results)


def _local_row(results: ProbeResults, status: Status) -> Row:
    """Return the local node's ``replicad-cli status`` row, which includes the master's view of the node."""
    rows = {row.name: row for row in rows_of(results.statuses)}
    return rows[status.node]


def _reported_state(site: Site, status: Status, row: Row) -> list[Finding]:
    """Return findings for the node's reported problems and any abnormal state.

    If the node is healthy, return a single OK finding.
    """
    role = "the master" if status.role == "master" else "a worker"
    runs_as = f"{status.node} is running as {role}"
    findings = []
    for problem in row.problems:
        if problem.reason in _FAILURES:
            findings.append(failed("node", f"{runs_as}: {problem.text}", problem.remedy))
        elif problem.reason not in _CHECKED_ELSEWHERE:
            findings.append(warning("node", f"{runs_as}: {problem.text}", problem.remedy))

    if status.state not in NORMAL_STATES or row.partial:
        remarks = replace(row, links_down=()).symptoms()  # links are checked separately
        note = "; ".join(remarks)
        report = failed if status.state in ("waiting", "read-only") else warning
        findings.append(report("node", f"{runs_as}, state {status.state}: {note}", f"{site.read_log}; {SEE_DOCS}"))

    if findings:
        return findings
    if status.state == "following":
        return [ok("node", f"{runs_as}, following {status.master}")]
    return [ok("node", runs_as)]


def _memory(status: Status) -> Iterator[Finding]:
    """Warn before the log outgrows the memory for the ID index's Bloom filters."""
    retained = status.size - status.begin
    if status.id_filter_capacity and retained > CAPACITY_WARNING * status.id_filter_capacity:
        yield warning(
            "node",
            f"{status.node} retains {retained:,} records; with its memory limit, deduplication slows down above "
            f"{status.id_filter_capacity:,}",
            "add memory or raise the unit's MemoryMax and restart the node, or shorten retention.keep",
        )


def _unapplied_changes(site: Site, config: Config, status: Status) -> Iterator[Finding]:
    """Warn if the local node has not been restarted since an upgrade or a change to `nodes`."""
    if status.version != __version__:
        restart = f"systemctl restart {site.unit}" if site.unit else "restart the node"
        yield warning("node", f"{status.node} runs {status.version}; {__version__} is installed", restart)
    if difference := _difference_in_nodes(config, status):
        yield warning("node", difference, "restart it; key changes need only a reload")


def _differences_from_peers(results: ProbeResults) -> Iterator[Finding]:
    """Warn if this host's version, `nodes` setting or clock differs from a peer's."""
    skews = []
    for probe in results.peers:
        name = probe.node.name
        status = results.statuses.get(name)
        if status is None:
            continue
        if status.version != __version__:
            text = f"{__version__} is installed here; {name} runs {status.version}"
            yield warning("node", text, "upgrade the older nodes one at a time, with the master last")
        if difference := _difference_in_nodes(results.config, status):
            remedy = f"make `nodes` identical on all hosts and restart {name}; key changes need only a reload"
            yield warning("node", difference, remedy)
        if abs(probe.ahead_s) - probe.margin_s > MAX_SKEW_S:
            skews.append(f"{skew_text(probe.ahead_s)} {name}")
    if skews:
        remedy = f"on the host with the wrong time: {SYNCHRONIZE}"
        yield warning("node", f"this host's clock is {', '.join(skews)}", remedy)


def _difference_in_nodes(config: Config, status: Status) -> str:
    """Describe how `nodes` differs between the config file and a running node. Return "" if it is the same."""
    running = {entry.name: entry for entry in status.nodes}
    differing = []
    for configured in config.nodes:
        entry = running.pop(configured.name, None)
        if entry is None or not _is_same_entry(configured, entry):
            differing.append(configured.name)
    differing.extend(running)  # the remaining entries are missing from the file
    if not differing:
        return ""
    return f"{status.node} is running with `nodes` entries that differ from this config: {', '.join(differing)}"


def _is_same_entry(configured: NodeEntry, running: NodeStatus) -> bool:
    configured_keys = [(key.key_id, key.until) for key in keys_of(configured)]
    running_keys = [(key.key_id, key.until) for key in running.keys]
    return (
        running.address in (configured.address, configured.mutual_address)
        and running.voter == configured.voter
        and running_keys == configured_keys
    )
