"""Discard a node's log in favor of another node's, after a fork (``replicad-cli reset --follow``).

The node then behaves as if it had a new disk: it gets the log id and the log from the master, and has no vote until it
is in sync. It keeps no promise, because an epoch may mean different things in the two logs.

A *fork* means that two nodes have different committed records. Those that only this node has are not lost: they go to
the *quarantine*, a signed copy in the data directory.

A *promise* is a node's stored vow to accept no master of a lower epoch. The *begin* is the oldest offset that a log
still keeps.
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
from replicad.node.repair import Fetch
from replicad.storage.lock import as_owner_of
from replicad.storage.quarantine import Signing, write_quarantine
from replicad.storage.salvage import OldLog, emptying
from replicad.storage.store import head_at
from replicad.wire.frames import encode_batch


@dataclass(frozen=True, slots=True)
class ResetResult:
    """The number of records that both nodes had, the number quarantined, and their quarantine entry, if any."""

    common: int
    quarantined: int
    entry: str | None
    are_dropped: bool = False  # the other log begins after all quarantined records


async def follow(config: Config, name: str, *, fetch: Fetch, signer: Signing) -> ResetResult:
    """Copy the records that another node has not committed to quarantine, then empty the local log.

    After an error, including those of :func:`replicad.storage.salvage.emptying`, the log is unchanged.

    Args:
        config: The config of this node, which must be stopped.
        name: The node whose log is kept.
        fetch: Returns a node's committed batches between two offsets.
        signer: Signs the quarantine entry.

    Raises:
        ServiceError, PeerError: That node supplies no records.
        CorruptionError: The local records cannot be read.
    """
    data_dir = Path(config.data_dir)
    with emptying(data_dir, cluster=config.cluster, node=config.node) as old:
        begin = await _begin_on(name, fetch)
        common = await _common_size(old, max(begin, old.begin), name, fetch)
        # Never give up this log for an empty one.
        if not common and not begin and not await fetch(name, 0, MAX_INT64):
            raise Unavailable(f"{name} has no committed records; choose a node that has the log")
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
    """Return the oldest offset that a node keeps. If it has dropped offset 0, its error names that offset."""
    try:
        await fetch(name, 0, 1)
    except OffsetExpired as error:
        return error.offset or 0
    return 0


async def _common_size(local_log: OldLog, begin: int, name: str, fetch: Fetch) -> int:
    """Return the size of the common prefix of both logs, by binary search: a root covers all records before it.

    Return 0 if they have no equal batch from ``begin`` on.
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
    """Yield the batches from ``offset`` to the end, without holding all in memory."""
    while batches := log.read(offset, max_bytes=READ_BYTES):
        yield from batches
        offset = batches[-1].end
