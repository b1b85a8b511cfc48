"""Free the space of dropped records.

A drop only moves the begin of the log, and reads then ignore all older rows. A *sweep* deletes them. It shares the
writing thread with posts, so it works in short steps, and rests after each.

The *begin* is the oldest offset that a node keeps. The *index of ids* maps the id of each record to its offset.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from replicad.config.tuning import Tuning
from replicad.config.units import DAY_S
from replicad.errors import (
    CorruptionError,
    DiskFullError,
)
from replicad.node.runtime import Runtime
from replicad.process.logger import Logger

T = TypeVar("T")

BUSY_REST = 19.0  # seconds of rest for each second of work while the log grows
IDLE_REST = 1.0  # the same while it does not


class Sweeper:
    """Deletes dropped records after each drop and start, and their ids once a day."""

    def __init__(self, runtime: Runtime, tuning: Tuning, *, log: Logger) -> None:
        self._runtime = runtime
        self._store = runtime.store
        self._tuning = tuning
        self._log = log
        self._records_swept_to = 0  # the begin of the log at the last sweep of records
        self._ids_swept_to = 0  # and at the last sweep of ids
        self._ids_swept_at_s = -math.inf  # by the wall clock

    async def run(self) -> None:
        """Sweep until cancelled."""
        while True:
            try:
                begin = self._store.begin
                await self._sweep_records(begin)
                await self._sweep_ids(begin)
            except CorruptionError as exc:
                self._runtime.damaged(exc)
                await asyncio.sleep(self._tuning.retention_propose_s)  # an early attempt would meet the same damage
            except DiskFullError:
                pass  # the next round tries again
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
        self._log.info("swept", f"the space of the records below offset {begin} is free", took_s=took_s)

    async def _sweep_ids(self, begin: int) -> None:
        """Delete the ids of dropped records, at most once a day: that goes through the whole index of ids."""
        if begin <= self._ids_swept_to or abs(time.time() - self._ids_swept_at_s) < DAY_S:
            return
        last_id: str | None = ""  # each step continues after it; None at the end of the index
        while last_id is not None:
            last_id = await self._step(partial(self._store.sweep_ids, last_id))
        self._ids_swept_to = begin
        self._ids_swept_at_s = time.time()

    async def _step(self, work: Callable[[], T]) -> T:
        """Run ``work`` in the writing thread, rest to leave the disk to posts, and return its result."""

        def timed() -> tuple[T, float] | CorruptionError:
            started_at = time.monotonic()
            try:
                return work(), time.monotonic() - started_at
            except CorruptionError as exc:
                return exc  # raised in the writing thread, it would stop the node

        tip_before = self._runtime.machine.log.tip
        outcome = await self._runtime.disk.written(timed)
        if isinstance(outcome, CorruptionError):
            raise outcome
        result, took_s = outcome
        await asyncio.sleep(IDLE_REST * took_s)
        if self._runtime.machine.log.tip != tip_before:
            await asyncio.sleep((BUSY_REST - IDLE_REST) * took_s)
        return result
