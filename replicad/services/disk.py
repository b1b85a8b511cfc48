"""Watch the node's disk: its free space, the write-ahead log, the quarantine, and the age of the last backup.

The write-ahead log (WAL) is SQLite's file of recent writes, not the replicated log. The *quarantine* keeps copies of
records that were truncated after a change of the master.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

from replicad.core.effects import State
from replicad.core.health import Problem, Reason
from replicad.errors import (
    DiskFullError,
)
from replicad.process.metric import Metric, Values
from replicad.services.context import NodeContext
from replicad.services.service import Service, run_together
from replicad.storage.last_backup import last_backup_s
from replicad.storage.quarantine import quarantined_records
from replicad.wire import problems
from replicad.wire.v1.log_pb2 import StatusResponse

CHECK_S = 1.0  # between two checks; other programs use the disk too


class DiskService(Service):
    """Checks the disk each second, even if nothing is written: a node without space must not become the master."""

    METRICS = (
        Metric("sync_duration_seconds", "Time to write batches to disk and sync them.", "histogram"),
        Metric("written_bytes_total", "Bytes of batches that this node has stored.", "counter"),
        Metric("disk_stalled_seconds", "How long the current write has made no progress; 0 if there is none."),
        Metric("disk_free_bytes", "Free space on the file system of the data directory."),
        Metric("disk_size_bytes", "Size of the file system of the data directory."),
        Metric(
            "disk_reserve_bytes", "The value of limits.disk_reserve: with less free space, the node stores no records."
        ),
        Metric("disk_full", "1 if this node has no space for records."),
        Metric("quarantined_records", "Records in this node's quarantine."),
        Metric(
            "last_backup_timestamp_seconds", "When the last complete backup of this node began. Absent without one."
        ),
    )

    def __init__(self, node: NodeContext, *, space_changed: Callable[[], None]) -> None:
        """``space_changed`` is called when the disk becomes full, and when it has space again."""
        self._node = node
        self._runtime = node.runtime
        self._data_dir = Path(node.config.data_dir)
        self._space_changed = space_changed
        self._wal_warning = ""  # why the write-ahead log cannot shrink
        self._quarantined = 0  # records
        self._measured: Values = {}  # the metrics that need the disk, from the last check

    async def run(self) -> None:
        if self._node.config.metrics is None:
            await self._watch()
        else:  # a loop of its own, because the other one waits behind a write that hangs
            await run_together(self._watch(), self._measure())

    def problems(self) -> Iterator[Problem]:
        name = self._node.config.node
        if self._quarantined:
            yield problems.quarantined(self._quarantined, node=name)
        if self._wal_warning:
            text = "its write-ahead log cannot shrink while another process reads the database"
            remedy = f"on {name}, stop the process that its log names in the event checkpoint_blocked"
            yield Problem(Reason.CHECKPOINT_BLOCKED.value, text, remedy, private_text=self._wal_warning)

    def metrics(self) -> Values:
        runtime = self._runtime
        return {
            "sync_duration_seconds": runtime.disk.syncs.copy(),
            "written_bytes_total": runtime.disk.written_bytes,
            "disk_stalled_seconds": runtime.disk.stalled_s(),
            "disk_reserve_bytes": self._node.config.limits.disk_reserve,
            "disk_full": bool(runtime.no_space) or runtime.machine.state is State.READ_ONLY,
            "quarantined_records": self._quarantined,
            **self._measured,
        }

    def add_status(self, status: StatusResponse) -> None:
        status.quarantined = self._quarantined

    async def _watch(self) -> None:
        while True:
            await self._shrink_wal()  # first, because it may free space
            await self._check_space()
            self._quarantined = await self._runtime.read(lambda: quarantined_records(self._data_dir))
            await asyncio.sleep(CHECK_S)

    async def _shrink_wal(self) -> None:
        """Free the space of the write-ahead log. If something prevents that, such as a long read, warn once."""
        warning = await self._runtime.disk.written(self._runtime.store.shrink_wal)
        if warning and not self._wal_warning:
            self._node.logger.warning("checkpoint_blocked", warning)
        self._wal_warning = warning

    async def _check_space(self) -> None:
        """Tell the node when the disk becomes full, and when it has space again."""
        runtime = self._runtime
        try:
            await runtime.disk.read(runtime.store.check_disk_space)
        except DiskFullError as error:
            if not runtime.no_space:
                runtime.no_space = str(error)
                self._space_changed()
                text = f"{error}; until there is free space, this node cannot be the master"
                self._node.logger.warning("disk_full", text)
        else:
            if runtime.no_space:
                runtime.no_space = ""
                self._space_changed()

    async def _measure(self) -> None:
        while True:
            self._measured = await self._runtime.disk.read(self._read_metrics)
            await asyncio.sleep(CHECK_S)

    def _read_metrics(self) -> Values:
        try:
            usage = shutil.disk_usage(self._data_dir)
        except OSError:
            return {}
        return {
            "disk_free_bytes": usage.free,
            "disk_size_bytes": usage.total,
            "last_backup_timestamp_seconds": last_backup_s(self._data_dir),
        }
