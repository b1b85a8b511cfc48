"""Resolve a fork by discarding a node's log in favor of another node's (``replicad-cli reset --follow``).

After the reset, the node behaves as if it had a new disk: it receives the log ID and records from the master and cannot
vote until it is in sync. The node's promised epoch is also discarded, because epochs from the two logs are not
comparable.

Records that exist only on the reset node are preserved in its quarantine.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from replicad.config.model import Config
from replicad.core.settings import READ_BYTES
from replicad.errors import OffsetExpired, Unavailable
from replicad.log.batch import Batch
from replicad.log.limits import MAX_INT64
from replicad.server.node.repair import Fetch
from replicad.storage.lock import as_owner_of
from replicad.storage.quarantine import Signing, write_quarantine
from replicad.storage.salvage import OldLog, emptying
from replicad.storage.store import head_at
from replicad.wire.frames import encode_batch


@dataclass(frozen=True, slots=True)
class ResetResult:
    """The result of a reset: how many records the logs had in common, how many were quarantined, and where."""

    common: int
    quarantined: int
    entry: str | None
    are_dropped: bool = False  # all quarantined records are below the other log's start offset


async def follow(config: Config, name: str, *, fetch: Fetch, signer: Signing) -> ResetResult:
    """Quarantine the records that node ``name`` has not committed, then empty the local log.

    Any error, including one from :func:`replicad.storage.salvage.emptying`, leaves the log unchanged.

    Args:
        config: The config of this node, which must be stopped.
        name: The node whose log to keep.
        fetch: Returns a node's committed batches between two offsets.
        signer: Signs the quarantine entry.

    Raises:
        ServiceError, PeerError: No records could be fetched from ``name``.
        CorruptionError: The local records cannot be read.
    """
    data_dir = Path(config.data_dir)
    with emptying(data_dir, cluster=config.cluster, node=config.node) as old:
        begin = await _begin_on(name, fetch)
        common = await _common_size(old, max(begin, old.begin), name, fetch)
        # Never discard this log in favor of an empty one.
        if not common and not begin and not await fetch(name, 0, MAX_INT64):
            raise Unavailable(
                f"cannot follow {name}, because it has no committed records; choose a node that has a copy of the log"
            )
        first = max(common, old.begin)
        size = old.size()
        with as_owner_of(data_dir):
            manifest = write_quarantine(
                data_dir,
                _batches(old, first),
                cluster=config.cluster,
                node=config.node,
                reason=f"an operator chose the log of {name}",
                encode=encode_batch,
                signer=signer,
                time_ms=time.time_ns() // 1_000_000,
            )
    entry = Path(manifest.file).stem if manifest else None
    return ResetResult(common=common, quarantined=size - first, entry=entry, are_dropped=0 < size <= begin)


async def _begin_on(name: str, fetch: Fetch) -> int:
    """Return the start offset of node ``name``.

    This requests offset 0. If that record has been deleted, the resulting OffsetExpired error reports the start offset.
    """
    try:
        await fetch(name, 0, 1)
    except OffsetExpired as error:
        return error.offset or 0
    return 0


async def _common_size(local_log: OldLog, begin: int, name: str, fetch: Fetch) -> int:
    """Return the length of the two logs' common prefix, or 0 if no batch at or after ``begin`` matches.

    This uses a binary search, because if the Merkle roots match at some offset, all earlier records match too.
    """
    common = 0
    low = begin
    high = local_log.size()
    while low < high:
        batch = head_at(local_log, (low + high) // 2)
        remote_batches = await fetch(name, max(begin, batch.first_offset), batch.end)
        if any(remote.root == batch.root for remote in remote_batches):
            common = batch.end
            low = batch.end
        else:
            high = batch.first_offset
    return common


def _batches(log: OldLog, offset: int) -> Iterator[Batch]:
    """Yield the batches from ``offset`` onward without loading them all into memory."""
    while batches := log.read(offset, max_bytes=READ_BYTES):
        yield from batches
        offset = batches[-1].end
