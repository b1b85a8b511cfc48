"""Rebuild a node's log from the intact parts of a damaged file and from other nodes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from replicad.config.model import Config
from replicad.core.messages import InstallBase
from replicad.errors import DamagedError, OffsetExpired, PeerError, ServiceError
from replicad.log.base import Base
from replicad.log.batch import Batch
from replicad.log.keyring import Keyring
from replicad.log.limits import MAX_INT64
from replicad.log.tree import Tree
from replicad.storage.copying import LogCopy
from replicad.storage.salvage import Salvaged, rebuilding
from replicad.storage.store import Store

#: Return the log size of the named node, which must be the master: no node has acknowledged a record beyond it.
#: Raises ServiceError, PeerError.
End = Callable[[str, int], Awaitable[int]]
#: Return the named node's committed batches between two offsets. Both callables take the log id as their last argument:
#: a restored log begins like this one, so its later records would pass every other check.
FetchOfLog = Callable[[str, int, int, int], Awaitable[Sequence[Batch]]]
#: Return the base of the named node.
BaseOf = Callable[[str, int], Awaitable[InstallBase]]


@dataclass(frozen=True, slots=True)
class Rebuilt:
    """The result of a rebuild. ``own`` and ``fetched`` count the records from the old file and from other nodes."""

    node: str
    size: int
    own: int
    fetched: int
    root: bytes
    begin: int = 0


async def rebuild(
    config: Config, *, keyring: Keyring, fetch: FetchOfLog, end: End, base_of: BaseOf, drop_older: bool = False
) -> Rebuilt:
    """Rebuild the log of the config's node. ``end`` is called if the old file does not show where its log ended.

    The log keeps its own base. It takes another node's if that has dropped the records that are damaged here. If
    intact records would go with them, that needs ``drop_older``: other nodes must not decide what this one keeps.

    Raises DamagedError if records are damaged here and no reachable node has them committed, and the errors of
    :func:`replicad.storage.salvage.rebuilding`. Then nothing has changed.
    """
    with rebuilding(Path(config.data_dir), cluster=config.cluster, node=config.node) as (
        old,
        store,
    ):
        work = _Rebuild(config, keyring, old, store, fetch=fetch, base_of=base_of)
        size = await _master_size(config, end, old) if old.size is None else old.size
        await work.begin()
        while work.tree.size < size:
            await work.step(size, drop_older=drop_older)
        work.take_rest()
        work.copy.flush()
        return Rebuilt(old.node, work.tree.size, work.own, work.fetched, work.tree.root(), store.begin)


async def _master_size(config: Config, end: End, old: Salvaged) -> int:
    """Return the smallest size that the new log must have: the master's.

    This node is stopped, so no majority can hold a record of it that the master lacks.
    """
    reasons = []
    for name in _others(config):
        try:
            return max(await end(name, old.membership.log_id), old.commit_size)
        except (ServiceError, PeerError) as exc:
            reasons.append(f"{name}: {exc}")
    raise DamagedError(
        f"the end of the log cannot be read here ({old.why}), and no master answers: start the other nodes, and "
        f"promote one of them if this was the master; {'; '.join(reasons)}"
    )


def _others(config: Config) -> list[str]:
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
        self._begins: dict[str, int] = {}  # of the nodes that have dropped the records that are needed next
        self.copy = LogCopy(store, cluster=config.cluster, keyring=keyring)
        self.own = self.fetched = 0
        self._peers_exhausted = False  # no other node has more committed records

    @property
    def tree(self) -> Tree:
        """The tree over the records that the new log has so far."""
        return self.copy.tree

    async def begin(self) -> None:
        """Take the own base, if it is intact. Its first batch may come from another node."""
        if (base := self._old.base()) is None:
            return
        if self._take_base(base, self._old.batch_at(base.begin)):
            self.own += self.tree.size - base.begin
            return
        for name in _others(self._config):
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
        try:
            if first is None or base.begin < self.tree.size:
                return False
            self.copy.begin_at(base, first)
        except PeerError:
            return False
        self.own = self.fetched = 0
        return True

    async def _take_other_base(self, reasons: list[str], *, drop_older: bool) -> bool:
        """Take the oldest base among the nodes that have dropped the next records, or add a remedy to ``reasons``."""
        for name in sorted(self._begins, key=self._begins.__getitem__):
            with suppress(ServiceError, PeerError):
                found = await self._base_of(name, self._log_id)
                begin = found.base.begin
                if not drop_older and (self.own or self._old.next_after(self.tree.size) < begin):
                    reasons.append(f"to give up this node's intact records below offset {begin}, pass --drop-older")
                    return False
                if self._take_base(found.base, found.batch):
                    self.fetched += found.batch.count
                    return True
        return False

    async def step(self, size: int, *, drop_older: bool) -> None:
        """Take the next batches, from this node or another.

        Below this node's commit size, local batches are preferred. Beyond it, committed batches of other nodes come
        first: the local ones may be an old tail that the cluster has replaced.
        """
        start, commit_size = self.tree.size, self._old.commit_size
        is_committed = start < commit_size
        if is_committed and self._take_own():
            return
        reasons: list[str] = []
        if not self._peers_exhausted:
            end = self._old.next_after(start)
            await self._take_from_peers(start, end if is_committed and end <= commit_size else MAX_INT64, reasons)
            if self.tree.size > start or await self._take_other_base(reasons, drop_older=drop_older):
                return  # the next step continues from there
        if not is_committed:
            self._peers_exhausted = True  # no node has committed the following records
            if self._take_own():
                return
        why = "; ".join(reasons) or "no node has them committed"
        raise DamagedError(
            f"offsets {start} to {size - 1} are damaged here, and no other node can supply them now: {why}"
        )

    async def _take_from_peers(self, start: int, end: int, reasons: list[str]) -> None:
        """Take batches from the first node that has any; add the other nodes' reasons to ``reasons``."""
        self._begins.clear()
        for name in _others(self._config):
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
        while self._take_own():
            pass

    def _take_own(self) -> bool:
        batch = self._old.batch_at(self.tree.size)
        if batch is None:
            return False
        try:
            self.copy.add(batch)
        except PeerError:  # intact by its checksum, but not the continuation of the log
            return False
        self.own += batch.count
        return True
