"""Read records for a caller: how far it may read, within its memory, and with the right error if that fails.

A read has one of three levels:

- ``local``: all records on this node's disk. A new master may still truncate the last ones.
- ``committed``: the records that this node knows a majority to have. They never change.
- ``linearizable``: as ``committed``, and with every record that was acknowledged before the read began.

Readers see a record as committed (it is *visible*) only when this node's disk has the commit size too, so that a
restart cannot take back what they have seen.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import TypeVar

from replicad.errors import (
    BadRequest,
    CorruptionError,
    OffsetExpired,
    StorageError,
    Unavailable,
)
from replicad.log.base import check_kept
from replicad.log.batch import Batch
from replicad.log.block import EncodedBlock
from replicad.log.limits import LEVELS
from replicad.net.quota import Share
from replicad.services.context import NodeContext
from replicad.wire.json_text import time_text

T = TypeVar("T")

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

    async def check_kept(self, offset: int) -> None:
        """Raise OffsetExpired if retention has dropped the record on this node."""
        try:
            check_kept(offset, self._runtime.store.begin)
        except OffsetExpired as error:
            raise await self._with_hint(error) from None

    async def _with_hint(self, error: OffsetExpired) -> OffsetExpired:
        return OffsetExpired(f"{error.message}; {await self.retention_hint(error.offset or 0)}", offset=error.offset)

    async def retention_hint(self, begin: int) -> str:
        """Return a text with the date of the oldest kept record, and where to find older ones."""
        config = self._node.config
        parts = []
        with suppress(StorageError, OffsetExpired):  # the hint is still useful without a date
            if batch := await self._runtime.disk.read(partial(self._runtime.store.find_batch, begin)):
                parts.append(f"records are kept from {time_text(batch.time_ms)}")
        consumers = config.retention.consumers if config.retention else ()
        # A token that is limited to streams must not learn the names of other consumers.
        if consumers and not any(principal.streams.is_limited for principal in config.principals):
            noun = "consumer" if len(consumers) == 1 else "consumers"
            parts.append(f"older records may have gone to the {noun} {', '.join(consumers)}")
        parts.append("look for older ones in the archive, if you run replicad-archive")
        return "; ".join(parts)

    async def read(self, share: Share, offset: int, read: Callable[..., T], size_of: Callable[[T], int]) -> T:
        """Read about a megabyte from the store, in a thread.

        Args:
            share: The call's memory. It holds the size of the result until the caller gives that back.
            offset: Where the read begins, for errors.
            read: The function that reads. It gets the keyword argument ``max_bytes``.
            size_of: Returns the size of its result in bytes.
        """
        max_bytes = self._node.tuning.read_bytes
        await share.take(max_bytes)  # an estimate, which is corrected below
        try:
            result = await self._runtime.disk.read(partial(read, max_bytes=max_bytes), share.principal)
        except CorruptionError as error:
            raise await self.damage_error(offset, error) from error
        except OffsetExpired as error:
            raise await self._with_hint(error) from None
        share.give(max_bytes - size_of(result))
        return result

    async def blocks(self, share: Share, offset: int, ranges: Iterable[range]) -> list[EncodedBlock]:
        """:meth:`read` the first blocks of these ranges of offsets."""
        return await self.read(share, offset, partial(self._runtime.store.blocks, ranges), contents_bytes)

    async def missing(self, share: Share, offset: int) -> Unavailable:
        """Return the error for an offset below the end of the log at which nothing was found.

        Either the disk is damaged, or this node has truncated records for a new master, and perhaps taken others. A
        client must never believe that the log ends there.
        """
        is_truncated = offset >= self._runtime.log.stored_size
        if is_truncated or await self.blocks(share, offset, [range(offset, offset + 1)]):
            return Unavailable(
                f"{self._node.config.node} has truncated uncommitted records during the read; read again"
            )
        return await self.damage_error(
            offset, CorruptionError(f"the record at offset {offset} is missing", offset=offset)
        )

    async def damage_error(self, offset: int, fault: CorruptionError) -> Unavailable:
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


def contents_bytes(blocks: Iterable[EncodedBlock]) -> int:
    """Return how much of a call's share these blocks take."""
    return sum(len(block.content) for block in blocks)
