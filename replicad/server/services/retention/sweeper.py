"""Reclaim the space used by deleted records.

Retention only advances the start offset, after which reads ignore older rows. A *sweep* physically removes those rows.
Because it shares the writer thread with posts, it works in short steps and pauses after each one.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from replicad.config.tuning import Tuning
from replicad.errors import (
    CorruptionError,
    DiskFullError,
)
from replicad.process.logger import Logger
from replicad.server.node.runtime import Runtime
from replicad.text.units import DAY_S

T = TypeVar("T")

BUSY_REST = 19.0  # seconds of pause per second of work while the log is growing
IDLE_REST = 1.0  # seconds of pause per second of work while the log is idle


class Sweeper:
    """Reclaims the disk space of records that retention has deleted.

    Their rows are removed at startup and after each deletion. Their ID index entries are removed once per day.
    """

    def __init__(self, runtime: Runtime, tuning: Tuning, *, log: Logger) -> None:
        self._runtime = runtime
        self._store = runtime.store
        self._tuning = tuning
        self._log = log
        self._records_swept_to = 0  # the start offset at the last record sweep
        self._ids_swept_to = 0  # the start offset at the last ID sweep
        self._ids_swept_at_s = -math.inf  # wall-clock time

    async def run(self) -> None:
        """Sweep until canceled."""
        while True:
            try:
                begin = self._store.begin
                await self._sweep_records(begin)
                await self._sweep_ids(begin)
            except CorruptionError as exc:
                self._runtime.report_corruption(exc)
                await asyncio.sleep(self._tuning.retention_propose_s)  # an early retry would hit the same corruption
            except DiskFullError:
                pass  # retried in the next iteration
            await asyncio.sleep(self._tuning.retention_check_s)

    async def _sweep_records(self, begin: int) -> None:
        if begin <= self._records_swept_to:
            return
        started_at = time.monotonic()
        has_more = True
        while has_more:
            has_more = await self._step(self._store.sweep)
        self._records_swept_to = begin
        took_s = round(time.monotonic() - started_at, 1)
        self._log.info("swept", f"the space used by records below offset {begin} is free", took_s=took_s)

    async def _sweep_ids(self, begin: int) -> None:
        """Remove the IDs of deleted records. This scans the entire ID index, so it runs at most once per day."""
        if begin <= self._ids_swept_to or abs(time.time() - self._ids_swept_at_s) < DAY_S:
            return
        last_id: str | None = ""  # the cursor for the next step; None at the end of the index
        while last_id is not None:
            last_id = await self._step(partial(self._store.sweep_ids, last_id))
        self._ids_swept_to = begin
        self._ids_swept_at_s = time.time()

    async def _step(self, work: Callable[[], T]) -> T:
        """Run ``work`` in the writer thread and return its result, after a pause that lets posts use the disk."""

        def timed() -> tuple[T, float] | CorruptionError:
            started_at = time.monotonic()
            try:
                return work(), time.monotonic() - started_at
            except CorruptionError as exc:
                return exc  # raising in the writer thread would stop the node

        tip_before = self._runtime.machine.log.tip
        outcome = await self._runtime.disk.written(timed)
        if isinstance(outcome, CorruptionError):
            raise outcome
        result, took_s = outcome
        await asyncio.sleep(IDLE_REST * took_s)
        if self._runtime.machine.log.tip != tip_before:
            await asyncio.sleep((BUSY_REST - IDLE_REST) * took_s)
        return result
