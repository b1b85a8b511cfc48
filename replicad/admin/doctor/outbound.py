"""The check "outbound": whether this host can open connections to each node, and if not, the likely cause.

The *local node* is the one whose config doctor was given. A *probe* is the result of calling one node from this host.
With TLS a node has two ports: ``node_address`` for other nodes, and one for clients.
"""

from __future__ import annotations

from collections.abc import Iterator

from replicad.admin.doctor.files import Site
from replicad.admin.doctor.finding import Finding, failed, ok, skipped, warning
from replicad.admin.doctor.probe import Probe
from replicad.admin.doctor.probe_results import ProbeResults
from replicad.core.voters_text import not_listed
from replicad.transport.listeners import host_and_port


def check_outbound(site: Site, answers: ProbeResults) -> Iterator[Finding]:
    """Yield at least one finding for each other node, and for the local one unless it is stopped."""
    if not answers.is_stopped:
        yield from _connections_to(answers.local, site, answers)
    for probe in answers.peers:
        yield from _connections_to(probe, site, answers)


def _connections_to(probe: Probe, site: Site, answers: ProbeResults) -> Iterator[Finding]:
    """Yield the findings for one node. There can be several, because its two ports can fail in different ways."""
    name = probe.node.name
    if probe.unresolved:  # the check "names" has reported the failure
        yield skipped("outbound", f"{name}: the name in {probe.unresolved[0]} does not resolve")
    if probe.closed:
        yield _closed(probe, answers)
    if probe.rejected:
        yield _rejected(probe)

    if probe.status is not None and name not in answers.statuses:
        text = f"{probe.node_address} is not {name}, but {probe.status.node} of cluster {probe.status.cluster}"
        yield failed("outbound", text, "correct its address in `nodes`, or `node` and `cluster` in the config there")
    elif probe.refuses_certificate:
        yield failed("outbound", not_listed([name]), f"add {answers.config.node} to `nodes` on {name}, and restart it")
    elif not probe.failed_addresses:
        yield _reached(probe, site, answers)


def _reached(probe: Probe, site: Site, answers: ProbeResults) -> Finding:
    """Return the finding for a node that this command reaches. The local node may still fail to."""
    name = probe.node.name
    local_name = answers.config.node
    text = f"this host reaches {name} at {' and '.join(probe.addresses)}"
    if answers.is_link_up(caller=local_name, callee=name) is not False:
        return ok("outbound", text)
    text += ", but the running node has no connection to it"
    if answers.has_just_started(local_name) or answers.has_just_started(name):
        return warning("outbound", text, f"a node has just started, so check again; if this remains, {site.read_log}")
    return failed("outbound", text, site.read_log)


def _rejected(probe: Probe) -> Finding:
    """Return the failure for a node that accepts TCP connections, on which TLS or gRPC then fails."""
    name = probe.node.name
    # One port is enough: the other has the same certificate, and usually the same error.
    address = probe.node_address if probe.node_address in probe.rejected else probe.node.address
    if obstacle := probe.rejected[address]:
        remedy = f"check its addresses in `nodes`, and `tls.ca` on both hosts; run replicad-cli doctor on {name}"
        return failed("outbound", f"no usable connection to {name} at {obstacle}", remedy)
    remedy = f"check on its host whether {name} is paused or overloaded, or another program has the port"
    return failed("outbound", f"{name} accepts connections at {address}, but does not answer", remedy)


def _closed(probe: Probe, answers: ProbeResults) -> Finding:
    """Return the finding for a node with a port that accepts no TCP connection from this host."""
    name = probe.node.name
    closed = [address for address in probe.addresses if address in probe.closed]
    text = f"this host cannot reach {name} at {' and '.join(closed)}: {probe.closed[closed[0]]}"
    ports = [f"port {port}" for _, port in map(host_and_port, closed)]
    allow = f"allow TCP {' and '.join(ports)} from this host to {name} in the firewalls"
    if probe is answers.local:
        return failed("outbound", text, f"make its addresses in `nodes` match those that it listens on; {allow}")
    if probe.node_address not in closed:
        return warning("outbound", f"{text}; only clients need this port", allow)

    # From here, a stopped node looks like one behind a firewall. Look for a sign that it runs.
    is_followed = answers.local_status is not None and answers.local_status.master == name
    if is_followed or answers.is_link_up(caller=name, callee=answers.config.node):
        return failed("outbound", f"one-way connection: {name} reaches this node, but {text}", allow)
    for peer in answers.peers:
        if answers.is_link_up(caller=peer.node.name, callee=name):
            return failed("outbound", f"{text}; {peer.node.name} reaches it", f"check its address in `nodes`; {allow}")
    return failed("outbound", text, f"start {name}; if it runs, {allow}")
