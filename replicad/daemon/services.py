"""Construct a node's services and wire up their dependencies."""

from __future__ import annotations

from collections.abc import Callable

from replicad.config.model import Config
from replicad.daemon.metrics.service import Monitoring
from replicad.daemon.reload import Reloader
from replicad.node.corruption import KnownCorruption
from replicad.node.repair import Fetch
from replicad.process.metric import Metric
from replicad.security.signing_key import Signer
from replicad.services.audit.service import AuditService
from replicad.services.callers import CallerService
from replicad.services.consumers.service import ConsumerService
from replicad.services.context import NodeContext
from replicad.services.control import ControlService
from replicad.services.disk import DiskService
from replicad.services.erasure.service import ErasureService
from replicad.services.health import HealthService
from replicad.services.id_filters import IdFilterService
from replicad.services.keys import KeyService
from replicad.services.outcome import OutcomeService
from replicad.services.post.service import PostService
from replicad.services.proofs.service import ProofService
from replicad.services.proofs.timestamps import TimestampService
from replicad.services.reading.service import ReadingService
from replicad.services.repair import RepairClient, RepairService
from replicad.services.replication import ReplicationService
from replicad.services.restraint import RestraintService
from replicad.services.retention.service import RetentionService
from replicad.services.search.service import SearchService
from replicad.services.service import Service
from replicad.services.status import StatusService
from replicad.storage.sqlite import SqliteStore
from replicad.transport.call import Methods
from replicad.transport.forwarding import Forwarder
from replicad.transport.gate import Gate
from replicad.transport.peers.dialer import Peers
from replicad.transport.tls import NodeTls


class Services:
    """All services of a running node. The ones that the daemon calls directly are exposed as attributes."""

    def __init__(
        self,
        node: NodeContext,
        *,
        store: SqliteStore,
        signer: Signer,
        corruption: KnownCorruption,
        gate: Gate,
        forwarder: Forwarder,
        peers: Peers,
        reloader: Reloader,
        space_changed: Callable[[], None],
    ) -> None:
        health = HealthService(node)
        restraint = RestraintService(node, gate)
        post = PostService(node, gate, restraint)
        outcomes = OutcomeService(node)
        retention = RetentionService(node, written_ms=store.written_ms)
        search = SearchService(node)
        self.keys = KeyService(node, signer)
        self.audit = AuditService(node, gate, self.keys)
        self.monitoring = Monitoring(node, gate, health)
        features = [
            health,
            post,
            restraint,
            outcomes,
            retention,
            reloader,
            self.keys,
            self.audit,
            IdFilterService(node, store),
            DiskService(node, space_changed=space_changed),
            self.monitoring,
            CallerService(node, gate, forwarder),
            ConsumerService(node, gate.access, post.rate_limits, restraint, retention),
            ControlService(node, self.audit.recorder),
            ProofService(node, self.keys, outcomes),
            TimestampService(node),
            ReadingService(node),
            RepairService(node, store, corruption, fetch=same_log_fetcher(node.config, node.tls, store)),
            ReplicationService(node, peers),
            search,
            ErasureService(node, store, search, corruption),
        ]
        self.status = StatusService(node, features)
        self.all = [*features, self.status]

    def methods(self) -> Methods:
        """Return the handlers of all services."""
        return {rpc: handler for service in self.all for rpc, handler in service.methods().items()}


def same_log_fetcher(config: Config, tls: NodeTls | None, store: SqliteStore) -> Fetch:
    """Return a function that fetches batches for repair, but only from nodes with the same log ID.

    A node with a different log ID may store different records at the same offsets.
    """
    client = RepairClient(config, tls=tls)
    return lambda name, start, end: client.batches(name, start, end, store.log_id)


def all_metrics() -> list[Metric]:
    """Return all metric definitions, sorted by name, without running a node. See docs/reference/metrics.md."""
    metrics = [metric for service in Service.__subclasses__() for metric in service.METRICS]
    return sorted(metrics, key=lambda metric: metric.name)
