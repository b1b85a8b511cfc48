"""Rebuild a node's log from the intact parts of a corrupt file and from its peers.

With the node stopped, a new log is written batch by batch, and every batch is verified regardless of its source. This
node may have acknowledged every record in the old log, so the new log must reach the same size before it replaces the
old file. The only exception is if a later master has already continued the log without the missing records.

If retention has deleted the oldest records, the log starts at a log base. A log base is accepted only together with the
first retained batch, because that batch's signed root is needed to verify it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from replicad.config.model import Config
from replicad.core.messages import InstallBase
from replicad.errors import CorruptionError, OffsetExpired, PeerError, ServiceError
from replicad.log.base import Base
from replicad.log.batch import Batch
from replicad.log.erasure import Order
from replicad.log.keyring import Keyring
from replicad.log.limits import MAX_INT64
from replicad.log.order_book import OrderBook
from replicad.log.tree import Tree
from replicad.progress import Progress, ReportProgress, ignore_progress
from replicad.storage.copying import LogCopy
from replicad.storage.salvage import Salvaged, rebuilding
from replicad.storage.store import Store

# Peer RPCs, which raise ServiceError or PeerError. The first argument is the node name and the last is the log ID. The
# log ID is needed because a log restored from a backup shares a prefix with this one, so its later records would pass
# every other check.

#: Return the node's committed batches between two offsets.
FetchOfLog = Callable[[str, int, int, int], Awaitable[Sequence[Batch]]]
#: Return the node's log base and the batch that follows it.
BaseOf = Callable[[str, int], Awaitable[InstallBase]]

_ALONE = "there is no other node; keep this log and restore from a backup (newer records will be missing)"


@dataclass(frozen=True, slots=True)
class Rebuilt:
    """The result of a rebuild.

    ``kept`` is the number of records copied from the old file, and ``fetched`` is the number copied from other nodes.
    """

    node: str
    size: int
    kept: int
    fetched: int
    root: bytes
    begin: int = 0


async def rebuild(
    config: Config,
    *,
    keyring: Keyring,
    fetch: FetchOfLog,
    base_of: BaseOf,
    peer_orders: Sequence[Order] = (),
    drop_older: bool = False,
    progress: ReportProgress = ignore_progress,
) -> Rebuilt:
    """Rebuild the configured node's log.

    The log normally keeps its start offset. However, if retention on a peer has already deleted the records that are
    corrupt on this node, the new log starts from that peer's log base. If this would also discard intact records,
    ``drop_older`` must be set, because peers must not decide what this node retains. ``peer_orders`` are the other
    nodes' erasure orders, which are needed for records that they erased while this node was stopped.

    Raises CorruptionError if no reachable node has a committed copy of the corrupt records. Errors from
    :func:`replicad.storage.salvage.rebuilding` also propagate. On error, the log is unchanged.
    """
    with rebuilding(Path(config.data_dir), cluster=config.cluster, node=config.node) as (old, store):
        # The node has already obeyed its own orders, so it accepts their result even if their keys are missing now.
        configured = keyring.order_book()
        own = old.orders()
        book = OrderBook(configured.keys, own, obeyed=own).including(peer_orders)
        store.store_orders(book.orders)
        work = _Rebuild(config, keyring.with_order_book(book), old, store, fetch=fetch, base_of=base_of)
        await work.begin()
        while work.tree.size < old.size and not old.is_superseded(size=work.tree.size, last_epoch=work.copy.last_epoch):
            await work.step(drop_older=drop_older)
            size = work.tree.size
            progress(Progress("rebuilding", size - store.begin, max(size, old.size) - store.begin))
        work.take_rest()
        work.copy.flush()
        return Rebuilt(old.node, work.tree.size, work.kept, work.fetched, work.tree.root(), store.begin)


def _other_nodes(config: Config) -> list[str]:
    return [node.name for node in config.nodes if node.name != config.node]


class _Rebuild:
    """A rebuild in progress. Selects the source of each batch, which ``copy`` then verifies and writes."""

    def __init__(
        self, config: Config, keyring: Keyring, old: Salvaged, store: Store, *, fetch: FetchOfLog, base_of: BaseOf
    ) -> None:
        self._config = config
        self._fetch = fetch
        self._base_of = base_of
        self._old = old
        # The start offset of each peer that has deleted the records needed next.
        self._start_offsets: dict[str, int] = {}
        self.copy = LogCopy(store, cluster=config.cluster, keyring=keyring)
        self.kept = 0  # records from the old file
        self.fetched = 0  # records from other nodes
        self._peers_exhausted = False  # no other node has more committed records

    @property
    def tree(self) -> Tree:
        """The Merkle tree of the records copied so far."""
        return self.copy.tree

    async def begin(self) -> None:
        """Start the new log from the old file's log base, if it is intact.

        Verifying the log base requires the first retained batch. If the local copy of that batch is unusable, it is
        fetched from a peer.
        """
        if (base := self._old.base()) is None:
            return
        if self._take_base(base, self._old.batch_at(base.begin)):
            self.kept += self.tree.size - base.begin
            return
        for name in _other_nodes(self._config):
            with suppress(ServiceError, PeerError):
                batches = await self._fetch(name, base.begin, self._old.next_after(base.begin), self._log_id)
                if batches and self._take_base(base, batches[0]):
                    self.fetched += batches[0].count
                    return

    @property
    def _log_id(self) -> int:
        return self._old.membership.log_id

    def _take_base(self, base: Base, first: Batch | None) -> bool:
        """Start the new log at ``base`` if it verifies against the first batch."""
        if first is None or base.begin < self.tree.size:
            return False
        try:
            self.copy.start_at(base, first)
        except PeerError:
            return False
        # Any records copied earlier have been discarded.
        self.kept = 0
        self.fetched = 0
        return True

    async def _take_other_base(self, reasons: list[str], *, drop_older: bool) -> bool:
        """Restart the new log from a peer's log base, and return whether that succeeded.

        This is needed when the peers have deleted the next records to copy. The oldest base is tried first. If using it
        would discard intact records and ``drop_older`` is not set, a remedy is appended to ``reasons`` instead.
        """
        for name in sorted(self._start_offsets, key=lambda node: self._start_offsets[node]):
            with suppress(ServiceError, PeerError):
                offered = await self._base_of(name, self._log_id)
                begin = offered.base.begin
                # Intact records below that base were either copied already or lie between the corruption and the base.
                if not drop_older and (self.kept > 0 or self._old.next_after(self.tree.size) < begin):
                    reasons.append(f"to discard this node's intact records below offset {begin}, pass --drop-older")
                    return False
                if self._take_base(offered.base, offered.batch):
                    self.fetched += offered.batch.count
                    return True
        return False

    async def step(self, *, drop_older: bool) -> None:
        """Copy the next batches from the old file or from a peer.

        Below this node's commit size, local batches are preferred. Above it, the peers' committed batches are
        preferred, because the cluster may have replaced this node's uncommitted batches.
        """
        start = self.tree.size
        commit_size = self._old.commit_size
        is_committed = start < commit_size
        if is_committed and self._take_local():
            return
        reasons: list[str] = []
        if not self._peers_exhausted:
            end = self._old.next_after(start)
            if not is_committed or end > commit_size:
                end = MAX_INT64  # no committed local batch follows, so fetch everything the peer has
            await self._take_from_peers(start, end, reasons)
            if self.tree.size > start or await self._take_other_base(reasons, drop_older=drop_older):
                return  # the next step continues from there
        if not is_committed:
            self._peers_exhausted = True  # no node has committed the following records
            if self._take_local():
                return
        why = "; ".join(reasons) or "no node has a committed copy"
        if not _other_nodes(self._config):
            why = _ALONE
        elif not is_committed:
            why += "; start the other nodes, and promote one of them if this was the master"
        last = min(self._old.next_after(start), self._old.size) - 1
        raise CorruptionError(
            f"offsets {start} to {last} are corrupt, and no other node can currently supply them: {why}"
        )

    async def _take_from_peers(self, start: int, end: int, reasons: list[str]) -> None:
        """Copy batches from the first peer that has any, appending the other peers' errors to ``reasons``."""
        self._start_offsets.clear()
        for name in _other_nodes(self._config):
            try:
                for batch in await self._fetch(name, start, end, self._log_id):
                    self.copy.add(batch)
                    self.fetched += batch.count
            except (ServiceError, PeerError) as exc:
                reasons.append(f"{name}: {exc}")
                if isinstance(exc, OffsetExpired):
                    self._start_offsets[name] = exc.offset or 0
            if self.tree.size > start:
                return

    def take_rest(self) -> None:
        """Copy the remaining batches from the old file, since this node may hold the only copy."""
        while self._take_local():
            pass

    def _take_local(self) -> bool:
        """Copy the next batch from the old file. Return False if it is missing, corrupt or does not extend the log."""
        batch = self._old.batch_at(self.tree.size)
        if batch is None:
            return False
        try:
            self.copy.add(batch)
        except PeerError:  # the checksum is valid, but the batch does not extend the log
            return False
        self.kept += batch.count
        return True
