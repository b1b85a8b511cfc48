"""Measure a running node. Everything here runs on the event loop, which owns the node's state."""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import Callable
from pathlib import Path

from replicad import __version__
from replicad.config.live import LiveConfig
from replicad.core.effects import State
from replicad.core.health import Reason
from replicad.core.master import Master
from replicad.core.progress import Health, Phase
from replicad.core.worker import Worker
from replicad.daemon.metrics.catalog import METRICS
from replicad.daemon.server import Server
from replicad.node.runtime import Runtime
from replicad.process.histogram import Histogram
from replicad.process.metric import Values
from replicad.security.roles import REASONS
from replicad.services.audit.auditor import Auditor
from replicad.services.post.service import QUEUE_BYTES
from replicad.services.status import NodeState
from replicad.storage.last_backup import last_backup_s
from replicad.wire.health import POSTS

TICK_S = 0.25  # between two measurements of the event loop's lag
DISK_S = 1.0  # between two checks of the disk

_ABSENT: Values = dict.fromkeys(metric.name for metric in METRICS)


class Meter:
    """Collects the node's metrics. :meth:`values` never waits for the disk: it uses the last values of :meth:`run`."""

    def __init__(
        self, live: LiveConfig, runtime: Runtime, server: Server, audit: Auditor, node_state: Callable[[], NodeState]
    ) -> None:
        self._live, self._runtime, self._server, self._node_state = live, runtime, server, node_state
        self._audit = audit
        self._loop_lag = Histogram()
        self._of_disk: Values = {}

    async def run(self) -> None:
        """Take the measurements that a scrape cannot take, until cancelled."""
        await asyncio.gather(self._tick(), self._watch_disk())

    async def _tick(self) -> None:
        while True:
            due = time.monotonic() + TICK_S
            await asyncio.sleep(TICK_S)
            self._loop_lag.observe(max(0.0, time.monotonic() - due))

    async def _watch_disk(self) -> None:
        data_dir = Path(self._live.config.data_dir)
        while True:
            self._of_disk = await self._runtime.disk.read(lambda: _disk_values(data_dir))
            await asyncio.sleep(DISK_S)

    def _master(self) -> Master | None:
        """Return this node's machine if it is the master. A node that campaigns is not the master yet."""
        machine = self._runtime.machine
        return machine if isinstance(machine, Master) and machine.state not in (State.OPENING, State.DEPOSED) else None

    def values(self) -> Values:
        """Return all metrics at one moment. The result no longer changes, so another thread may read it."""
        master = self._master()
        of_master = self._master_values(master) if master is not None else {}
        return {**_ABSENT, **self._node_values(), **self._client_values(), **self._of_disk, **of_master}

    def _node_values(self) -> Values:
        runtime, config, state = self._runtime, self._live.config, self._node_state()
        machine, is_master = runtime.machine, self._master() is not None
        hears_master = isinstance(machine, Worker) and bool(machine.known_master(asyncio.get_running_loop().time()))
        return {
            "build_info": {__version__: 1},
            "node_info": {config.node: 1},
            "is_master": is_master,
            "has_master": is_master or hears_master,
            "in_sync": runtime.is_in_sync,
            "problem": {**dict.fromkeys(map(str, Reason), 0), **{each.reason: 1 for each in runtime.problems}},
            "epoch": machine.epoch,
            "elections_total": runtime.campaigns,
            "master_changes_total": runtime.master_changes,
            "event_loop_lag_seconds": self._loop_lag.copy(),
            "audit_waiting_events": self._audit.waiting,
            "audit_dropped_total": self._audit.dropped,
            "log_records": machine.log.stored_size,
            "committed_records": machine.log.commit_size,
            "voters": machine.settings.voters,
            "window_limit_bytes": machine.settings.window_bytes,
            "certificate_expiry_timestamp_seconds": state.certificate_expires_ms / 1000 or None,
            "sync_duration_seconds": runtime.disk.syncs.copy(),
            "written_bytes_total": runtime.disk.written_bytes,
            "disk_stalled_seconds": runtime.disk.stalled_s(),
            "disk_reserve_bytes": config.limits.disk_reserve,
            "disk_full": bool(runtime.no_space) or machine.state is State.READ_ONLY,
            "damaged": bool(state.damage),
            "disk_reusable_bytes": runtime.store.reusable_bytes,
            "begin_offset": runtime.store.begin,
            "overdue_records": state.overdue,
            "indexed_records": state.indexed,
            "quarantined_records": runtime.quarantined,
            "last_scrub_timestamp_seconds": state.scrubbed_ms / 1000 or None,
            "scrub_interval_seconds": config.timeouts.scrub_interval_s if config.limits.scrub_rate else None,
        }

    def _client_values(self) -> Values:
        server, posts = self._server, self._server.posting.counts
        return {
            "posts_total": {str(code): count for code, count in posts.by_code.items()},
            "post_duration_seconds": {concern: each.copy() for concern, each in posts.durations.items()},
            "checkpoints_total": server.checkpoints.results,
            "forwarding_failures_total": server.forwarding_failures,
            "queue_limit_bytes": QUEUE_BYTES,
            "connections": server.connections,
            "connections_limit": self._live.config.limits.connections,
            "sockets": server.sockets.count,
            "sockets_limit": server.sockets.limit,
            "limits_reached_total": dict(server.limit_log.counts),
            "authentication_failures_total": {**dict.fromkeys(REASONS, 0), **server.refused_logins},
        }

    def _master_values(self, master: Master) -> Values:
        workers, size, consumers = master.workers.values(), master.log.stored_size, self._server.consumers.latest
        return {
            "archive_broken": {each.name: bool(each.fault) for each in consumers},
            "consumer_lag_records": {each.name: each.lag for each in consumers},
            "consumer_lag_seconds": {each.name: each.lag_ms / 1000 for each in consumers},
            "consumer_warn_after_seconds": {each.name: each.warn_after_ms / 1000 for each in consumers},
            "accepts_posts": not self._server.health.why_not_serving(POSTS),
            "spare_voters": master.spare,
            "queue_bytes": master.posts.queue_bytes,
            "worker_up": {w.name: w.phase is Phase.REPLICATING and w.health is Health.HEALTHY for w in workers},
            "worker_lag_records": {w.name: lag for w in workers if (lag := w.lag_records(size)) is not None},
            "worker_lag_seconds": {w.name: master.lag_s(w) for w in workers},
            "worker_window_bytes": {w.name: w.in_flight_bytes for w in workers},
        }


def _disk_values(data_dir: Path) -> Values:
    try:
        usage = shutil.disk_usage(data_dir)
    except OSError:
        return {}
    return {
        "disk_free_bytes": usage.free,
        "disk_size_bytes": usage.total,
        "last_backup_timestamp_seconds": last_backup_s(data_dir),
    }
