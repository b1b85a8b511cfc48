"""Read records on behalf of a caller, enforcing its read level and memory quota and translating errors.

There are four read levels:

- ``local``: all records on this node's disk. A new master may still truncate the most recent ones.
- ``committed``: the records that this node knows to be committed, which never change.
- ``confirmed``: like ``committed``, but including all that a majority had acknowledged when the read started; see
  :mod:`replicad.server.services.reading.confirmation`.
- ``linearizable``: like ``confirmed``, but for any write concern, so it may have to wait for records to commit.

A committed record becomes *visible* only after this node has also persisted the commit size, so that a restart cannot
retract records that readers have already seen.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import TypeVar

from replicad.core.worker import Worker
from replicad.errors import (
    BadRequest,
    CorruptionError,
    OffsetExpired,
    StorageError,
    Unavailable,
)
from replicad.limits.quota import Share
from replicad.log.base import check_kept
from replicad.log.batch import Batch
from replicad.log.block import EncodedBlock, contents_bytes
from replicad.server.services.context import NodeContext
from replicad.text.json_text import time_text

T = TypeVar("T")

POLL_S = 0.1  # how often to check whether a slow or full disk has persisted the commit size
TAIL_HEARTBEAT_S = 1.0  # interval between empty responses on an idle tail, so clients detect a dead node quickly


class LogReader:
    """Reads this node's log for RPC handlers. Methods raise only ServiceError."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._runtime = node.runtime

    def checked_level(self, level: str, allowed: Sequence[str]) -> str:
        """Return the requested or default read level, after checking that this node can serve it."""
        level = level or "committed"
        if level not in allowed:
            raise BadRequest(f"level {level[:32]!r} is not one of {', '.join(allowed)}")
        self._runtime.check_readable(level)
        return level

    async def readable_size(self, level: str, min_size: int = 0) -> int:
        """Wait until at least ``min_size`` records are readable at this level, and return the readable size."""
        level = self.checked_level(level, ("committed", "linearizable", "local"))
        if level == "linearizable":
            # Every record that this master has acknowledged, at any write concern, is on its disk.
            min_size = max(min_size, self._runtime.log.stored_size)
            await self._node.confirm_master("a linearizable read", self._node.tuning.read_wait_s)
        return await self._wait_until_visible(level, min_size)

    async def _wait_until_visible(self, level: str, min_size: int) -> int:
        """Wait until ``min_size`` records are visible to readers, and return the number of visible records.

        First wait for the records to arrive or commit, depending on ``level``. Then poll until the commit size has been
        written to disk, because there is no notification for that write. Raises Unavailable on timeout.
        """
        runtime = self._runtime
        node = self._node.config.node
        fault = runtime.monitor.observed.disk_of(node)
        # The other nodes are ahead of such a worker, so waiting for it would be worse than finding it dead.
        if fault and isinstance(runtime.machine, Worker) and await runtime.visible_size(level) < min_size:
            raise Unavailable(
                f"offset {min_size - 1} is not readable on {node}, whose disk is {fault}; try another node"
            )
        wait_s = self._node.tuning.read_wait_s
        deadline = asyncio.get_running_loop().time() + wait_s
        has_records = min_size == 0 or await runtime.wait_for_size(level, min_size, wait_s)
        while (size := await runtime.visible_size(level)) < min_size:
            if not has_records or asyncio.get_running_loop().time() >= deadline:
                log = runtime.log
                raise Unavailable(
                    f"timed out after {wait_s:g} s waiting for offset {min_size - 1} to become readable on "
                    f"{node}: the node has {log.stored_size} records ({log.commit_size} committed, "
                    f"{size} readable)"
                )
            await asyncio.sleep(POLL_S)
        return size

    def is_stale(self, level: str) -> bool:
        """Return whether the result may lack records. Raises Unavailable if the committed logs have forked."""
        self._runtime.check_readable(level)
        return level != "confirmed" and not self._runtime.is_in_sync

    async def check_kept(self, offset: int) -> None:
        """Raise OffsetExpired if retention has deleted the record on this node."""
        try:
            check_kept(offset, self._runtime.store.begin)
        except OffsetExpired as error:
            raise await self._with_hint(error) from None

    async def _with_hint(self, error: OffsetExpired) -> OffsetExpired:
        return OffsetExpired(f"{error.message}; {await self.retention_hint(error.offset or 0)}", offset=error.offset)

    async def retention_hint(self, begin: int) -> str:
        """Return a hint that states the date of the oldest retained record and where to find older ones."""
        config = self._node.config
        parts = []
        with suppress(StorageError, OffsetExpired):  # the hint is still useful without a date
            if batch := await self._runtime.disk.read(partial(self._runtime.store.find_batch, begin)):
                parts.append(f"the oldest retained record is from {time_text(batch.time_ms)}")
        consumers = config.retention.consumers if config.retention else ()
        # Stream-limited tokens must not learn the names of other consumers.
        if consumers and not any(entry.streams.is_limited or entry.jwt for entry in config.principals):
            noun = "consumer" if len(consumers) == 1 else "consumers"
            parts.append(f"older records may have been delivered to {noun} {', '.join(consumers)}")
        parts.append("if you have an archive, search it with `replicad-archive list` or `count`")
        return "; ".join(parts)

    async def read(self, share: Share, offset: int, read: Callable[..., T], size_of: Callable[[T], int]) -> T:
        """Read about a megabyte from the store in a thread.

        Args:
            share: The RPC's memory quota. The result stays charged to it until the caller releases it.
            offset: The first offset to be read, for error messages.
            read: The read function, called with a ``max_bytes`` keyword argument.
            size_of: Returns the size of the result in bytes.
        """
        max_bytes = self._node.tuning.read_bytes
        await share.acquire(max_bytes)  # an estimate, which is corrected below
        try:
            result = await self._runtime.disk.read(partial(read, max_bytes=max_bytes), share.principal)
        except CorruptionError as error:
            raise await self.corruption_error(offset, error) from error
        except OffsetExpired as error:
            raise await self._with_hint(error) from None
        share.adjust(size_of(result) - max_bytes)
        return result

    async def blocks(self, share: Share, offset: int, ranges: Iterable[range]) -> list[EncodedBlock]:
        """Read about a megabyte of blocks from the start of ``ranges``. See :meth:`read` for the other arguments."""
        return await self.read(share, offset, partial(self._runtime.store.blocks, ranges), contents_bytes)

    async def missing(self, share: Share, offset: int) -> Unavailable:
        """Return the error for a record that could not be found even though its offset is within the log.

        This happens if the disk is corrupt, or if this node truncated (and possibly replaced) records after a master
        change. It must be reported as an error, or the client could mistake the gap for the end of the log.
        """
        is_truncated = offset >= self._runtime.log.stored_size
        if is_truncated or await self.blocks(share, offset, [range(offset, offset + 1)]):
            return Unavailable(f"{self._node.config.node} truncated uncommitted records during the read; try again")
        return await self.corruption_error(
            offset, CorruptionError(f"the record at offset {offset} is missing", offset=offset)
        )

    async def corruption_error(self, offset: int, fault: CorruptionError) -> Unavailable:
        """Report corruption at ``offset`` and return an error that tells the client where to resume."""
        runtime = self._runtime
        error = runtime.report_corruption(fault)
        try:
            next_intact = await runtime.disk.read(lambda: runtime.store.next_intact(offset))
        except StorageError:
            return error
        others = "other nodes may have them" if len(self._node.config.nodes) > 1 else "there is no other node"
        text = f"offsets {offset} to {next_intact - 1} cannot be read here; {others}: {error.message}"
        return Unavailable(text, offset=next_intact)


def bodies_bytes(batches: Iterable[Batch]) -> int:
    """Return the number of bytes charged to the RPC's memory quota for these batches."""
    return sum(len(batch.body) for batch in batches)
