"""Probe results for all nodes, organized for the checks that evaluate them."""

from __future__ import annotations

from collections.abc import Sequence

from replicad.admin.doctor.finding import Finding, skipped
from replicad.admin.doctor.probe import Probe
from replicad.client import Status
from replicad.config.model import Config
from replicad.errors import Forbidden, Unauthorized

STARTING_MS = 10_000  # grace period for links after startup; nodes contact their peers at least every 5 s


class ProbeResults:
    """The results of probing every node from this host.

    Attributes:
        config: The local node's config.
        local: The probe of the local node.
        peers: The probes of all other nodes.
        statuses: The statuses, keyed by node name. If the wrong node responded at an address, its status is omitted.
        local_status: The local node's status, or None if unavailable.
        is_stopped: Whether the local node is known to be stopped.
    """

    def __init__(self, config: Config, probes: Sequence[Probe], *, runs: bool | None) -> None:
        """Organize the probe results. ``runs`` is whether the local node is running, or None if that is unknown."""
        self.config = config
        [self.local] = [probe for probe in probes if probe.node.name == config.node]
        self.peers = [probe for probe in probes if probe is not self.local]
        self.statuses: dict[str, Status] = {}
        for probe in probes:
            status = probe.status
            if status is not None and status.cluster == config.cluster and status.node == probe.node.name:
                self.statuses[status.node] = status
        self.local_status = self.statuses.get(config.node)
        self.is_stopped = runs is False and self.local_status is None

    def is_link_up(self, *, caller: str, callee: str) -> bool | None:
        """Return whether ``caller`` reports a connection to ``callee``, or None if unknown."""
        if status := self.statuses.get(caller):
            for entry in status.nodes:
                if entry.name == callee:
                    return not entry.link_down
        return None

    def has_just_started(self, name: str) -> bool:
        """Return whether the node started so recently that it may not have connected to its peers yet."""
        return name in self.statuses and self.statuses[name].uptime_ms < STARTING_MS

    def skip_without_status(self, check: str, probe: Probe) -> Finding:
        """Return a SKIPPED finding that explains why the probed node is missing from ``statuses``."""
        name = probe.node.name
        error = probe.error
        is_wrong_node = probe.status is not None
        if is_wrong_node or probe.rejects_certificate or probe.node_address in probe.failed_addresses:
            return skipped(check, f"{name} cannot be queried")  # the "outbound" check reports the cause
        if error is not None and not isinstance(error, Unauthorized | Forbidden):
            return skipped(check, f"{name} did not report its status: {error.message}")
        remedy = "set AUTH_TOKEN to a token with the reader or admin role"
        if error is not None and self.config.auth_token:
            return skipped(check, f"{name} rejected AUTH_TOKEN", remedy)
        return skipped(check, f"{name} requires a token to report its status", remedy)
