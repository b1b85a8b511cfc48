"""Retention as a part of the node."""

from __future__ import annotations

from replicad.log.parsing import parse_peer
from replicad.process.metric import Metric, Values
from replicad.services.context import NodeContext
from replicad.services.retention.expiry import last_retain
from replicad.services.retention.retainer import Retainer, Sweeper
from replicad.services.service import Service, run_together
from replicad.transport.peers.calls import call_node
from replicad.wire import rpcs
from replicad.wire.v1.log_pb2 import StatusResponse


class RetentionService(Service):
    """Drops expired records, and frees their space."""

    METRICS = (
        Metric("begin_offset", "The oldest offset that this node keeps."),
        Metric("overdue_records", "Records that expired more than a day ago, and that retention has not dropped."),
        Metric("disk_reusable_bytes", "Space of dropped records within the log's file. New records use it first."),
    )

    def __init__(self, node: NodeContext, *, written_ms: int) -> None:
        """``written_ms`` is the time of the last write to the log before this process."""
        self._node = node
        self._store = node.runtime.store
        self._retainer = Retainer(
            node.live,
            node.runtime,
            written_ms=written_ms,
            expired_on=self._expired_size_on,
            append=lambda messages: node.append_committed(messages, f"node:{node.config.node}"),
            log=node.logger,
        )

    async def run(self) -> None:
        await run_together(self._retainer.run(), Sweeper(self._node.runtime, log=self._node.logger).run())

    def metrics(self) -> Values:
        return {
            "begin_offset": self._store.begin,
            "overdue_records": self._retainer.state.overdue,
            "disk_reusable_bytes": self._store.reusable_bytes,
        }

    def add_status(self, status: StatusResponse) -> None:
        status.MergeFrom(StatusResponse(begin=self._store.begin, **self._retainer.state._asdict()))

    @property
    def expired_size(self) -> int:
        """The size below which records have expired by this node's clock, whatever the consumers have read."""
        return self._retainer.expired

    def common_begin(self, commit_size: int) -> int:
        """Return the oldest offset that all nodes keep. This reads the disk.

        It can be later than this node's begin: other nodes may have obeyed a retain record before this one.
        """
        retain = last_retain(self._store, size=commit_size)
        return max(self._store.begin, retain.begin if retain else 0)

    async def _expired_size_on(self, name: str) -> int:
        """Return the size below which node ``name`` allows to drop records. Raises ServiceError or PeerError."""
        node = self._node
        response = await call_node(name, rpcs.PEER_STATUS, b"", config=node.config, tls=node.tls)
        status = parse_peer(StatusResponse, response)
        has_this_log = status.node == name and status.log_id == f"{node.runtime.log.membership.log_id:016x}"
        return status.expired_size if has_this_log else 0
