"""Construct a node's services and wire up their dependencies."""

from __future__ import annotations

from collections.abc import Callable

from replicad.config.model import Config
from replicad.process.metric import Metric
from replicad.security.signing_key import Signer
from replicad.server.daemon.metrics.service import Monitoring
from replicad.server.daemon.reload import Reloader
from replicad.server.node.corruption import KnownCorruption
from replicad.server.node.repair import Fetch
from replicad.server.services.audit.service import AuditService
from replicad.server.services.connections import ConnectionService
from replicad.server.services.consumers.service import ConsumerService
from replicad.server.services.context import NodeContext
from replicad.server.services.control import ControlService
from replicad.server.services.disk import DiskService
from replicad.server.services.erasure.service import ErasureService
from replicad.server.services.firewall import FirewallService
from replicad.server.services.health import HealthService
from replicad.server.services.id_filters import IdFilterService
from replicad.server.services.issuer_keys import IssuerKeyService
from replicad.server.services.keys import KeyService
from replicad.server.services.outcome import OutcomeService
from replicad.server.services.own_records import OwnRecordsService
from replicad.server.services.post.service import PostService
from replicad.server.services.principal import PrincipalService
from replicad.server.services.proofs.service import ProofService
from replicad.server.services.proofs.timestamps import TimestampService
from replicad.server.services.reading.confirmation import ConfirmationService
from replicad.server.services.reading.service import ReadingService
from replicad.server.services.reflection import ReflectionService
from replicad.server.services.repair import RepairClient, RepairService
from replicad.server.services.replication import ReplicationService
from replicad.server.services.restraint import RestraintService
from replicad.server.services.retention.service import RetentionService
from replicad.server.services.search.service import SearchService
from replicad.server.services.service import Service
from replicad.server.services.silence.service import SilenceService
from replicad.server.services.status import StatusService
from replicad.server.transport.call import Methods
from replicad.server.transport.forwarding import Forwarder
from replicad.server.transport.gate import Gate
from replicad.server.transport.peers.dialer import Peers
from replicad.server.transport.tls import NodeTls
from replicad.storage.sqlite import SqliteStore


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
        silence = SilenceService(node)
        post = PostService(node, gate, restraint, silence)
        outcomes = OutcomeService(node)
        retention = RetentionService(node, written_ms=store.written_ms)
        confirmation = ConfirmationService(node, peers)
        search = SearchService(node, confirmation)
        self.keys = KeyService(node, signer)
        self.audit = AuditService(node, gate, self.keys)
        self.monitoring = Monitoring(node, gate, health)
        features = [
            health,
            post,
            restraint,
            silence,
            outcomes,
            OwnRecordsService(node),
            retention,
            reloader,
            self.keys,
            self.audit,
            FirewallService(node),
            IdFilterService(node, store),
            IssuerKeyService(node, gate.access),
            DiskService(node, space_changed=space_changed),
            self.monitoring,
            ConnectionService(node, gate, forwarder),
            PrincipalService(node, store, gate),
            ReflectionService(node),
            ConsumerService(node, gate.access, post.rate_limits, restraint, retention),
            ControlService(node, self.audit.recorder),
            ProofService(node, self.keys, outcomes),
            TimestampService(node),
            confirmation,
            ReadingService(node, confirmation),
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
