"""Rebuild a node's log from the intact parts of a damaged file and from other nodes.

The node is stopped. A new log is written batch by batch, and each batch is verified, wherever it comes from. The new
log must reach the size of the old one, because this node may have acknowledged all those records, unless a later master
has continued without them. Only then does it replace the old file.

If retention has dropped the oldest records, a log begins at a *base*: the state of the Merkle tree at its first
remaining record. A base is accepted only together with the batch that follows it, whose signed root proves it.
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
from replicad.log.keyring import Keyring
from replicad.log.limits import MAX_INT64
from replicad.log.tree import Tree
from replicad.storage.copying import LogCopy
from replicad.storage.salvage import Salvaged, rebuilding
from replicad.storage.store import Store

# Calls to another node. Each takes the node's name first and the log id last: a log that was restored from a backup
# begins like this one, so its later records would pass every other check. They raise ServiceError or PeerError.

#: Return the node's committed batches between two offsets.
FetchOfLog = Callable[[str, int, int, int], Awaitable[Sequence[Batch]]]
#: Return the node's base, and the batch that follows it.
BaseOf = Callable[[str, int], Awaitable[InstallBase]]

_ALONE = "there is no other node; keep this log, and restore a backup, which lacks the records posted after it"


@dataclass(frozen=True, slots=True)
class Rebuilt:
    """The result of a rebuild. ``kept`` and ``fetched`` count the records from the old file and from other nodes."""

    node: str
    size: int
    kept: int
    fetched: int
    root: bytes
    begin: int = 0


async def rebuild(
    config: Config, *, keyring: Keyring, fetch: FetchOfLog, base_of: BaseOf, drop_older: bool = False
) -> Rebuilt:
    """Rebuild the log of the config's node.

    The log keeps its own base. It takes another node's if that has dropped the records that are damaged here. If
    intact records would go with them, that needs ``drop_older``: other nodes must not decide what this one keeps.

    Raises CorruptionError if records are damaged here and no reachable node has them committed, and the errors of
    :func:`replicad.storage.salvage.rebuilding`. Then nothing has changed.
    """
    with rebuilding(Path(config.data_dir), cluster=config.cluster, node=config.node) as (old, store):
        work = _Rebuild(config, keyring, old, store, fetch=fetch, base_of=base_of)
        await work.begin()
        while work.tree.size < old.size and not old.is_superseded(size=work.tree.size, last_epoch=work.copy.last_epoch):
            await work.step(drop_older=drop_older)
        work.take_rest()
        work.copy.flush()
        return Rebuilt(old.node, work.tree.size, work.kept, work.fetched, work.tree.root(), store.begin)


def _other_nodes(config: Config) -> list[str]:
    return [node.name for node in config.nodes if node.name != config.node]


class _Rebuild:
    """A rebuild in progress. It chooses the source of each batch, and ``copy`` checks and writes it."""

    def __init__(
        self, config: Config, keyring: Keyring, old: Salvaged, store: Store, *, fetch: FetchOfLog, base_of: BaseOf
    ) -> None:
        self._config = config
        self._fetch = fetch
        self._base_of = base_of
        self._old = old
        # The nodes that have dropped the records that are needed next, and the offset at which their logs begin.
        self._begins: dict[str, int] = {}
        self.copy = LogCopy(store, cluster=config.cluster, keyring=keyring)
        self.kept = 0  # records from the old file
        self.fetched = 0  # records from other nodes
        self._peers_exhausted = False  # no other node has more committed records

    @property
    def tree(self) -> Tree:
        """The tree over the records that the new log has so far."""
        return self.copy.tree

    async def begin(self) -> None:
        """Take the base of the old file, if it is intact. Its first batch may come from another node."""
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
        """Begin the new log with this base, if the batch proves it."""
        if first is None or base.begin < self.tree.size:
            return False
        try:
            self.copy.begin_at(base, first)
        except PeerError:
            return False
        # The new log no longer has the records that were copied before.
        self.kept = 0
        self.fetched = 0
        return True

    async def _take_other_base(self, reasons: list[str], *, drop_older: bool) -> bool:
        """Take the oldest base among the nodes that have dropped the next records, or add a remedy to ``reasons``."""
        for name in sorted(self._begins, key=lambda node: self._begins[node]):
            with suppress(ServiceError, PeerError):
                offered = await self._base_of(name, self._log_id)
                begin = offered.base.begin
                # Intact records below that base were copied already, or lie between the damage and the base.
                if not drop_older and (self.kept > 0 or self._old.next_after(self.tree.size) < begin):
                    reasons.append(f"to give up this node's intact records below offset {begin}, pass --drop-older")
                    return False
                if self._take_base(offered.base, offered.batch):
                    self.fetched += offered.batch.count
                    return True
        return False

    async def step(self, *, drop_older: bool) -> None:
        """Take the next batches, from this node or another.

        Below this node's commit size, local batches are preferred. Beyond it, committed batches of other nodes come
        first: the local ones may be an old tail that the cluster has replaced.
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
                end = MAX_INT64  # no committed local batch follows, so take all that the other node has
            await self._take_from_peers(start, end, reasons)
            if self.tree.size > start or await self._take_other_base(reasons, drop_older=drop_older):
                return  # the next step continues from there
        if not is_committed:
            self._peers_exhausted = True  # no node has committed the following records
            if self._take_local():
                return
        why = "; ".join(reasons) or "no node has them committed"
        if not _other_nodes(self._config):
            why = _ALONE
        elif not is_committed:
            why += "; start the other nodes, and promote one of them if this was the master"
        last = min(self._old.next_after(start), self._old.size) - 1
        raise CorruptionError(
            f"offsets {start} to {last} are damaged here, and no other node can supply them now: {why}"
        )

    async def _take_from_peers(self, start: int, end: int, reasons: list[str]) -> None:
        """Take batches from the first node that has any; add the other nodes' reasons to ``reasons``."""
        self._begins.clear()
        for name in _other_nodes(self._config):
            try:
                for batch in await self._fetch(name, start, end, self._log_id):
                    self.copy.add(batch)
                    self.fetched += batch.count
            except (ServiceError, PeerError) as exc:
                reasons.append(f"{name}: {exc}")
                if isinstance(exc, OffsetExpired):
                    self._begins[name] = exc.offset or 0
            if self.tree.size > start:
                return

    def take_rest(self) -> None:
        """Take the remaining batches of the old file: this node may be the only one that has them."""
        while self._take_local():
            pass

    def _take_local(self) -> bool:
        """Copy the next batch from the old file. Return False if it is missing, damaged or does not fit."""
        batch = self._old.batch_at(self.tree.size)
        if batch is None:
            return False
        try:
            self.copy.add(batch)
        except PeerError:  # intact by its checksum, but not the continuation of the log
            return False
        self.kept += batch.count
        return True
