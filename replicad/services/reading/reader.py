"""Read batches for a caller: how far it may read, within its memory, and with the right error if that fails.

A read has one of three levels:

- ``local``: all records on this node's disk. A new master may still truncate the last ones.
- ``committed``: the records that this node knows a majority to have. They never change.
- ``linearizable``: as ``committed``, and with every record that was acknowledged before the read began.

Readers see a record as committed (it is *visible*) only when this node's disk has the commit size too, so that a
restart cannot take back what they have seen.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from functools import partial

from replicad.errors import (
    BadRequest,
    DamagedError,
    OffsetExpired,
    StorageError,
    Unavailable,
)
from replicad.log.base import check_kept
from replicad.log.batch import Batch
from replicad.log.limits import LEVELS, MAX_INT64
from replicad.net.quota import Share
from replicad.services.context import NodeContext

POLL_S = 0.1  # between two checks whether a slow or full disk has stored the commit size
TAIL_HEARTBEAT_S = 1.0  # between two empty responses on an idle tail, so that clients detect a dead node soon


class LogReader:
    """Reads this node's log for calls. Its methods raise only ServiceError."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._runtime = node.runtime

    def checked_level(self, level: str, allowed: Sequence[str]) -> str:
        """Return the level that a request asks for, or the default, if this node can be read at it."""
        level = level or "committed"
        if level not in allowed:
            raise BadRequest(f"level {level[:32]!r} is not one of {', '.join(allowed)}")
        self._runtime.check_readable(level)
        return level

    async def readable_size(self, level: str, min_size: int = 0) -> int:
        """Return where a read at this level ends, once that is at least ``min_size``."""
        level = self.checked_level(level, LEVELS)
        if level == "linearizable":
            # Every record that this master has acknowledged, at any write concern, is on its disk.
            min_size = max(min_size, self._runtime.log.stored_size)
            await self._node.confirm_master("a linearizable read", self._node.tuning.read_wait_s)
        return await self._wait_until_visible(level, min_size)

    async def _wait_until_visible(self, level: str, min_size: int) -> int:
        """Return the size that readers see, once it is at least ``min_size``. Raises Unavailable after a while.

        First the records must arrive or commit. Then the disk must store the commit size, which no event announces.
        """
        runtime = self._runtime
        wait_s = self._node.tuning.read_wait_s
        deadline = asyncio.get_running_loop().time() + wait_s
        has_records = min_size == 0 or await runtime.wait_for_size(level, min_size, wait_s)
        while (size := await runtime.visible_size(level)) < min_size:
            if not has_records or asyncio.get_running_loop().time() >= deadline:
                log = runtime.log
                raise Unavailable(
                    f"offset {min_size - 1} cannot be read on {self._node.config.node} after {wait_s:g} s: it has "
                    f"{log.stored_size} records, {log.commit_size} of them committed and {size} readable"
                )
            await asyncio.sleep(POLL_S)
        return size

    def is_stale(self, level: str) -> bool:
        """Return whether other nodes may have more records. Raises Unavailable if their committed ones differ."""
        self._runtime.check_readable(level)
        return not self._runtime.is_in_sync

    def check_kept(self, offset: int) -> None:
        """Raise OffsetExpired if retention has dropped the record on this node."""
        try:
            check_kept(offset, self._runtime.store.begin)
        except OffsetExpired as error:
            raise self._with_consumers(error) from None

    def _with_consumers(self, error: OffsetExpired) -> OffsetExpired:
        """Return the error with the names of the consumers that have the dropped records, such as the archive."""
        retention = self._node.config.retention
        text = error.message
        if retention and retention.consumers:
            noun = "consumer" if len(retention.consumers) == 1 else "consumers"
            text += f"; older records may have gone to the {noun} {', '.join(retention.consumers)}"
        return OffsetExpired(text, offset=error.offset)

    def read(
        self, share: Share, offset: int, stop: int, *, since_ms: int = 0, until_ms: int = MAX_INT64
    ) -> asyncio.Task[list[Batch]]:
        """Start to read about a megabyte of batches. The caller can send the former ones meanwhile.

        Args:
            share: The call's memory. It holds the bodies of the batches until the caller gives them back.
            offset: The first batch is the one with this record.
            stop: No batch begins at or after this offset.
            since_ms: Batches from before this time, in milliseconds since 1970, are skipped.
            until_ms: So are batches from this time on.
        """
        offset = min(offset, MAX_INT64)  # a request can have a larger number than the store takes
        task = asyncio.create_task(self._read(share, offset, stop, since_ms=since_ms, until_ms=until_ms))
        task.add_done_callback(_retrieve_exception)  # a reader may leave while the next part is on its way
        return task

    async def _read(self, share: Share, offset: int, stop: int, *, since_ms: int, until_ms: int) -> list[Batch]:
        if offset >= stop:
            return []
        max_bytes = self._node.tuning.read_bytes
        store = self._runtime.store
        read = partial(store.read, offset, max_bytes=max_bytes, until_offset=stop, since_ms=since_ms, until_ms=until_ms)
        await share.take(max_bytes)  # an estimate, which is corrected below
        try:
            batches = await self._runtime.disk.read(read, share.principal)
        except DamagedError as error:
            raise await self._damage_error(offset, error) from error
        except OffsetExpired as error:
            raise self._with_consumers(error) from None
        share.give(max_bytes - bodies_bytes(batches))
        return batches

    async def missing(self, share: Share, offset: int) -> Unavailable:
        """Return the error for an offset below the end of the log at which nothing was found.

        Either the disk is damaged, or this node has truncated records for a new master, and perhaps taken others. A
        client must never believe that the log ends there.
        """
        is_truncated = offset >= self._runtime.log.stored_size
        if is_truncated or await self.read(share, offset, offset + 1):
            return Unavailable(
                f"{self._node.config.node} has truncated uncommitted records during the read; read again"
            )
        return await self._damage_error(offset, DamagedError(f"no batch holds offset {offset}", offset=offset))

    async def _damage_error(self, offset: int, fault: DamagedError) -> Unavailable:
        """Report the damage at ``offset``, and return an error that tells the client where it can continue."""
        runtime = self._runtime
        error = runtime.damaged(fault)
        try:
            next_intact = await runtime.disk.read(lambda: runtime.store.next_intact(offset))
        except StorageError:
            return error
        others = "other nodes may have them" if len(self._node.config.nodes) > 1 else "there is no other node"
        text = f"offsets {offset} to {next_intact - 1} cannot be read here; {others}: {error.message}"
        return Unavailable(text, offset=next_intact)


def bodies_bytes(batches: Iterable[Batch]) -> int:
    """Return how much of a call's share these batches take."""
    return sum(len(batch.body) for batch in batches)


def _retrieve_exception(task: asyncio.Task[list[Batch]]) -> None:
    """Mark the task's exception as retrieved, so that asyncio does not log it."""
    if not task.cancelled():
        task.exception()
