"""Monitor free disk space, SQLite's write-ahead log (WAL), the quarantine and the age of the last backup."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

from replicad.config.limits import Limits
from replicad.core.effects import State
from replicad.core.health import Problem, Reason
from replicad.errors import (
    DiskFullError,
)
from replicad.process.metric import Metric, Values
from replicad.server.services.context import NodeContext
from replicad.server.services.service import Service, run_together
from replicad.storage.last_backup import last_backup_s
from replicad.storage.quarantine import quarantined_records
from replicad.wire import problems
from replicad.wire.v1.log_pb2 import StatusResponse

CHECK_S = 1.0  # polling interval; other programs also use the disk


def shortage_of(usage: os.statvfs_result, limits: Limits, *, reusable_bytes: int) -> str:
    """Describe what the file system is running out of, or return "". ``reusable_bytes`` were freed by retention."""
    size_bytes = (usage.f_blocks - usage.f_bfree + usage.f_bavail) * usage.f_frsize  # without root's blocks, like df
    free_bytes = max(0, usage.f_bavail * usage.f_frsize + reusable_bytes - limits.disk_reserve)
    percent = limits.disk_free_percent
    # Exact figures would tell stream-limited readers how much others post.
    if 100 * free_bytes < percent * size_bytes:
        return f"less than {percent}% of its disk is free"
    if 100 * usage.f_favail < percent * usage.f_files:
        return f"less than {percent}% of its disk's inodes are free"
    return ""


class DiskService(Service):
    """Checks the disk every second.

    The checks continue while the node is idle, because a node must not become the master if its disk is full.
    """

    METRICS = (
        Metric("sync_duration_seconds", "Time to write batches to disk and sync them.", "histogram"),
        Metric("written_bytes_total", "Total size of the batches stored by this node.", "counter"),
        Metric("disk_stalled_seconds", "How long the current write has been stalled; 0 if no write is in progress."),
        Metric("disk_free_bytes", "Free space on the data directory's file system."),
        Metric("disk_size_bytes", "Size of the data directory's file system."),
        Metric(
            "disk_reserve_bytes",
            "The value of limits.disk_reserve. The disk counts as full when free space falls below it.",
        ),
        Metric("disk_full", "1 if this node has no space for records."),
        Metric("quarantined_records", "Records in this node's quarantine."),
        Metric(
            "last_backup_timestamp_seconds", "Start time of this node's last completed backup. Absent if there is none."
        ),
    )

    def __init__(self, node: NodeContext, *, space_changed: Callable[[], None]) -> None:
        """``space_changed`` is called when the disk fills up and when space becomes available again."""
        self._node = node
        self._runtime = node.runtime
        self._data_dir = Path(node.config.data_dir)
        self._space_changed = space_changed
        self._wal_warning = ""  # why the write-ahead log cannot shrink
        self._shortage = ""
        self._quarantined = 0  # records
        self._measured: Values = {}  # cached values of the metrics that require disk access
        # A fast writer could use up the reserve between two checks.
        node.runtime.on_stored(lambda: self._report_full(node.runtime.store.no_space))

    async def run(self) -> None:
        if self._node.config.metrics is None:
            await self._watch()
        else:  # measure in a separate loop, because a hung write blocks _watch()
            await run_together(self._watch(), self._measure())

    def problems(self) -> Iterator[Problem]:
        name = self._node.config.node
        if self._shortage and self._node.tuning.reports_low_disk and not self._runtime.no_space:
            remedy = f"on {name}, enlarge the file system or delete other files; see docs/operate/disk-space.md"
            yield Problem(Reason.DISK_LOW.value, self._shortage, remedy)
        if self._quarantined:
            yield problems.quarantined(self._quarantined, node=name)
        if self._wal_warning:
            text = "the write-ahead log cannot shrink while another process is reading the database"
            remedy = f"on {name}, stop the process named in the checkpoint_blocked log event"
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
            await self._runtime.disk.read(self._check_shortage)
            self._quarantined = await self._runtime.read(lambda: quarantined_records(self._data_dir))
            await asyncio.sleep(CHECK_S)

    async def _shrink_wal(self) -> None:
        """Shrink the write-ahead log. If that is blocked, for example by a long-running read, log a warning once."""
        warning = await self._runtime.disk.written(self._runtime.store.shrink_wal)
        if warning and not self._wal_warning:
            self._node.logger.warning("checkpoint_blocked", warning)
        self._wal_warning = warning

    async def _check_space(self) -> None:
        """Notify the node when the disk fills up or space becomes available again."""
        runtime = self._runtime
        try:
            await runtime.disk.read(runtime.store.check_disk_space)
        except DiskFullError as error:
            self._report_full(str(error))
        else:
            if runtime.no_space:
                runtime.no_space = ""
                self._space_changed()

    def _report_full(self, no_space: str) -> None:
        if no_space and not self._runtime.no_space:
            self._runtime.no_space = no_space
            self._space_changed()
            self._node.logger.warning("disk_full", f"{no_space}; this node cannot be the master until space is freed")

    def _check_shortage(self) -> None:
        with suppress(OSError):  # the disk probe reports a failing disk
            self._shortage = shortage_of(
                os.statvfs(self._data_dir), self._node.config.limits, reusable_bytes=self._runtime.store.reusable_bytes
            )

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
