"""The probes of all nodes, arranged for the checks that evaluate them.

The *local node* is the one whose config doctor was given. A *probe* is the result of calling one node from this host.
"""

from __future__ import annotations

from collections.abc import Sequence

from replicad.admin.doctor.finding import Finding, skipped
from replicad.admin.doctor.probe import Probe
from replicad.client import Status
from replicad.config.model import Config
from replicad.errors import Forbidden, Unauthorized

STARTING_MS = 10_000  # links may be down for this long after a start: a node calls the others at least every 5 s


class ProbeResults:
    """What the nodes have answered to this host.

    Attributes:
        config: The content of the local node's config file.
        local: The probe of the local node.
        peers: The probes of all other nodes.
        statuses: By node name. If another node than the expected one answers at an address, it is left out.
        local_status: None if the local node has not reported its status.
        is_stopped: Whether it is certain that the local node does not run.
    """

    def __init__(self, config: Config, probes: Sequence[Probe], *, runs: bool | None) -> None:
        """``runs`` is whether the local node runs, as its ports and its lock show; None if that is unknown."""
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
        """Return whether ``caller`` reports a connection to ``callee``; None if it reports nothing about that node."""
        if status := self.statuses.get(caller):
            for entry in status.nodes:
                if entry.name == callee:
                    return not entry.link_down
        return None

    def has_just_started(self, name: str) -> bool:
        """Return whether the node has run for so short a time that its links may not be up yet."""
        return name in self.statuses and self.statuses[name].uptime_ms < STARTING_MS

    def skip_without_status(self, check: str, probe: Probe) -> Finding:
        """Return that a check is skipped, and why the probed node is not in ``statuses``."""
        name = probe.node.name
        error = probe.error
        is_wrong_node = probe.status is not None
        if is_wrong_node or probe.refuses_certificate or probe.node_address in probe.failed_addresses:
            return skipped(check, f"{name} cannot be asked")  # the check "outbound" says why
        if error is not None and not isinstance(error, Unauthorized | Forbidden):
            return skipped(check, f"{name} does not report its status: {error.message}")
        remedy = "set AUTH_TOKEN to a token with the role reader or admin"
        if error is not None and self.config.auth_token:
            return skipped(check, f"{name} refuses AUTH_TOKEN", remedy)
        return skipped(check, f"{name} reports its status only with a token", remedy)
