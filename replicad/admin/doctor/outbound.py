"""The "outbound" check: whether this host can connect to each node and, if not, the likely cause.

With TLS, each node listens on two ports: ``node_address`` for peers and another for clients.
"""

from __future__ import annotations

from collections.abc import Iterator

from replicad.admin.doctor.files import Site
from replicad.admin.doctor.finding import Finding, failed, ok, skipped, warning
from replicad.admin.doctor.probe import Probe
from replicad.admin.doctor.probe_results import ProbeResults
from replicad.core.voters_text import not_listed
from replicad.server.transport.listeners import host_and_port


def check_outbound(site: Site, results: ProbeResults) -> Iterator[Finding]:
    """Yield at least one finding for each node. The local node is skipped if it is stopped."""
    if not results.is_stopped:
        yield from _connections_to(results.local, site, results)
    for probe in results.peers:
        yield from _connections_to(probe, site, results)


def _connections_to(probe: Probe, site: Site, results: ProbeResults) -> Iterator[Finding]:
    """Yield the connectivity findings for one node, whose peer and client ports may fail for different reasons."""
    name = probe.node.name
    if probe.unresolved:  # already reported by the "names" check
        yield skipped("outbound", f"{name}: the name in {probe.unresolved[0]} does not resolve")
    if probe.closed:
        yield _closed(probe, results)
    if probe.rejected:
        yield _rejected(probe)

    if probe.status is not None and name not in results.statuses:
        text = f"{probe.node_address} is not {name} but {probe.status.node} of cluster {probe.status.cluster}"
        yield failed("outbound", text, "correct its address in `nodes`, or `node` and `cluster` in that host's config")
    elif probe.rejects_certificate:
        yield failed("outbound", not_listed([name]), f"add {results.config.node} to `nodes` on {name} and restart it")
    elif not probe.failed_addresses:
        yield _reached(probe, site, results)


def _reached(probe: Probe, site: Site, results: ProbeResults) -> Finding:
    """Return the finding for a node that this host can reach.

    The finding is OK unless the local daemon reports that its own connection to that node is down.
    """
    name = probe.node.name
    local_name = results.config.node
    text = f"this host can reach {name} at {' and '.join(probe.addresses)}"
    if results.is_link_up(caller=local_name, callee=name) is not False:
        return ok("outbound", text)
    text += ", but the running node has no connection to it"
    if results.has_just_started(local_name) or results.has_just_started(name):
        return warning("outbound", text, f"a node has just started, so check again; if this persists, {site.read_log}")
    return failed("outbound", text, site.read_log)


def _rejected(probe: Probe) -> Finding:
    """Return the failure for a node that accepts TCP connections but fails at the TLS or gRPC layer."""
    name = probe.node.name
    # Report only one port, because both use the same certificate and usually fail in the same way.
    address = probe.node_address if probe.node_address in probe.rejected else probe.node.address
    if obstacle := probe.rejected[address]:
        remedy = f"check its addresses in `nodes`, and `tls.ca` on both hosts; run `replicad-cli doctor` on {name}"
        return failed("outbound", f"no usable connection to {name} at {obstacle}", remedy)
    remedy = f"check whether {name} is paused or overloaded, or another program on its host is using the port"
    return failed("outbound", f"{name} accepts connections at {address} but does not respond", remedy)


def _closed(probe: Probe, results: ProbeResults) -> Finding:
    """Return the finding for a failed TCP connection to one of a node's ports."""
    name = probe.node.name
    closed = [address for address in probe.addresses if address in probe.closed]
    text = f"this host cannot reach {name} at {' and '.join(closed)}: {probe.closed[closed[0]]}"
    ports = [f"port {port}" for _, port in map(host_and_port, closed)]
    allow = f"allow TCP {' and '.join(ports)} from this host to {name} in the firewalls"
    if probe is results.local:
        return failed("outbound", text, f"make its addresses in `nodes` match its listen addresses; {allow}")
    if probe.node_address not in closed:
        return warning("outbound", f"{text}; only clients need this port", allow)

    # A stopped node is indistinguishable from a firewalled one, so look for other evidence that it is running.
    is_followed = results.local_status is not None and results.local_status.master == name
    if is_followed or results.is_link_up(caller=name, callee=results.config.node):
        return failed("outbound", f"one-way connection: {name} can reach this node, but {text}", allow)
    for peer in results.peers:
        if results.is_link_up(caller=peer.node.name, callee=name):
            return failed(
                "outbound", f"{text}; {peer.node.name} can reach it", f"check its address in `nodes`; {allow}"
            )
    return failed("outbound", text, f"start {name}; if it is running, {allow}")
