"""The retention service and its status, metrics and problems. See retainer.py for the algorithm."""

from __future__ import annotations

from collections.abc import Iterator

from replicad.core.health import Problem
from replicad.process.metric import Metric, Values
from replicad.server.services.context import NodeContext
from replicad.server.services.retention.ages import keep_ms_of
from replicad.server.services.retention.blockers import Wait, WaitKind
from replicad.server.services.retention.expiry import last_retain
from replicad.server.services.retention.retainer import Retainer
from replicad.server.services.retention.sweeper import Sweeper
from replicad.server.services.service import Service, run_together
from replicad.wire import problems
from replicad.wire.v1.log_pb2 import StatusResponse


class RetentionService(Service):
    """Deletes expired records and reclaims their space."""

    METRICS = (
        Metric("begin_offset", "The start offset: the oldest offset that this node retains."),
        Metric("overdue_records", "Records that expired more than a day ago but have not been deleted."),
        Metric("disk_reusable_bytes", "Space in the log file freed by retention. New records use it first."),
    )

    def __init__(self, node: NodeContext, *, written_ms: int) -> None:
        """``written_ms`` is the time of the last log write before this process started."""
        self._node = node
        self._store = node.runtime.store
        self._retainer = Retainer(
            node.live,
            node.runtime,
            written_ms=written_ms,
            request_vote=self._request_vote,
            append=lambda messages: node.append_committed(messages, f"node:{node.config.node}", uses_reserve=True),
            log=node.logger,
        )

    async def run(self) -> None:
        sweeper = Sweeper(self._node.runtime, self._node.tuning, log=self._node.logger)
        await run_together(self._retainer.run(), sweeper.run())

    def problems(self) -> Iterator[Problem]:
        wait = self.wait
        # Only the master reports a missing consumer, because a worker may not have replicated its creation yet.
        if wait and wait.kind is WaitKind.MISSING_CONSUMER and self._node.acting_master is not None:
            settings = self._node.config.retention
            is_hold = settings is not None and wait.consumer in settings.holds
            yield problems.retention_consumer_missing(wait.consumer, is_hold=is_hold)
        elif overdue := self.overdue_records:
            yield problems.retention_late(overdue, node=self._node.config.node, waits_for=wait.text if wait else "")

    def metrics(self) -> Values:
        return {
            "begin_offset": self._store.begin,
            "overdue_records": self.overdue_records,
            "disk_reusable_bytes": self._store.reusable_bytes,
        }

    def add_status(self, status: StatusResponse) -> None:
        status.begin = self._store.begin
        settings = self._node.config.retention
        if settings is None:
            return
        status.keep_ms = keep_ms_of(settings.keep_s, self._node.tuning)
        status.wait_for.extend(self._retainer.awaited if settings.wait_for is None else settings.consumers)
        status.wait_for_unset = settings.wait_for is None
        status.expired_size = self._retainer.allowed_size  # the master reads it as this node's vote
        status.overdue = self.overdue_records
        if wait := self.wait:
            status.retention_waits = wait.text

    @property
    def wait(self) -> Wait | None:
        """The condition that is blocking deletion, or None if retention is disabled or not blocked."""
        return self._retainer.wait

    @property
    def overdue_records(self) -> int:
        """The number of records still on this node that expired more than a day ago, except for legal holds."""
        if self._node.config.retention is None:
            return 0
        return max(0, self._retainer.overdue_size - self._store.begin)

    @property
    def expired_size(self) -> int:
        """The offset below which records have expired by this node's clock, regardless of consumer progress."""
        return self._retainer.ages.expired_size

    def common_begin(self, commit_size: int) -> int:
        """Return the oldest offset that all nodes retain. Reads from disk.

        The result can exceed the local start offset, because other nodes may apply a retention record before this node
        does. The consumer service uses this offset instead of the local one, since a consumer may read from any node.
        """
        retain = last_retain(self._store, size=commit_size)
        return max(self._store.begin, retain.begin if retain else 0)

    async def _request_vote(self, name: str) -> int:
        """Return the offset below which node ``name`` allows deletion. Raises ServiceError or PeerError."""
        status = await self._node.peer_status(name)
        return status.expired_size
