"""Rebuild a node's log from the intact parts of a damaged file and from other nodes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from replicad.config.model import Config
from replicad.errors import DamagedError, PeerError, ServiceError
from replicad.log.batch import Append, Batch
from replicad.log.check import check_batch
from replicad.log.keyring import Keyring
from replicad.log.limits import MAX_INT64
from replicad.log.tree import Tree
from replicad.storage.salvage import Salvaged, rebuilding
from replicad.storage.store import Store

#: Return the log size of the named node, which must be the master: no node has acknowledged a record beyond it.
#: Raises ServiceError, PeerError.
End = Callable[[str, int], Awaitable[int]]
#: Return the named node's committed batches between two offsets. Both callables take the log id as their last argument:
#: a restored log begins like this one, so its later records would pass every other check.
FetchOfLog = Callable[[str, int, int, int], Awaitable[Sequence[Batch]]]

_GROUP_BYTES = 8 << 20  # of bodies in one transaction


@dataclass(frozen=True, slots=True)
class Rebuilt:
    """The result of a rebuild. ``own`` and ``fetched`` count the records from the old file and from other nodes."""

    node: str
    size: int
    own: int
    fetched: int
    root: bytes


async def rebuild(config: Config, *, keyring: Keyring, fetch: FetchOfLog, end: End) -> Rebuilt:
    """Rebuild the log of the config's node. ``end`` is called if the old file does not show where its log ended.

    Raises DamagedError if records are damaged here and no reachable node has them committed, and the errors of
    :func:`replicad.storage.salvage.rebuilding`. Then nothing has changed.
    """
    with rebuilding(Path(config.data_dir), cluster=config.cluster, node=config.node) as (
        old,
        store,
    ):
        work = _Rebuild(config, keyring, fetch, old, store)
        size = await _master_size(config, end, old) if old.size is None else old.size
        while work.tree.size < size:
            await work.step(size)
        work.take_rest()
        work.flush()
        return Rebuilt(old.node, work.tree.size, work.own, work.fetched, work.tree.root())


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
    """A rebuild in progress. ``tree`` covers all verified records; those in ``_waiting`` are not in the new log yet."""

    def __init__(self, config: Config, keyring: Keyring, fetch: FetchOfLog, old: Salvaged, store: Store) -> None:
        self._config, self._fetch, self._old, self._store = config, fetch, old, store
        self._check = partial(check_batch, cluster=config.cluster, keyring=keyring)
        self.tree, self._last_epoch = Tree(), 0
        self.own = self.fetched = 0
        self._peers_exhausted = False  # no other node has more committed records
        self._waiting: list[Append] = []
        self._waiting_bytes = 0

    async def step(self, size: int) -> None:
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
            if self.tree.size > start:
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
        for name in _others(self._config):
            try:
                for batch in await self._fetch(name, start, end, self._old.membership.log_id):
                    self._take(batch)
                    self.fetched += batch.count
            except (ServiceError, PeerError) as exc:
                reasons.append(f"{name}: {exc}")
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
            self._take(batch)
        except PeerError:  # intact by its checksum, but not the continuation of the log
            return False
        self.own += batch.count
        return True

    def _take(self, batch: Batch) -> None:
        """Verify and queue a batch. Raises PeerError, and then nothing has changed."""
        append, self.tree = self._check(batch, tree=self.tree, last_epoch=self._last_epoch)
        self._last_epoch = batch.epoch
        self._waiting.append(append)
        self._waiting_bytes += len(batch.body)
        if self._waiting_bytes >= _GROUP_BYTES:
            self.flush()

    def flush(self) -> None:
        """Write the queued batches into the new log."""
        self._store.append(self._waiting, commit_size=0)
        self._waiting, self._waiting_bytes = [], 0
