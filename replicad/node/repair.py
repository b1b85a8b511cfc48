"""Replace damaged records with another node's copy, and repair the end of the log before a start.

A copy is accepted if its batches are signed by their master, continue the local log where the damage begins, and end
where the damage ends. That range of offsets, between two intact batches, is called the *gap*.

A *tree* is the Merkle tree over the records so far. An *append* is a checked batch with the ids and hashes that the
store writes with it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from replicad.config.model import Config
from replicad.errors import CorruptionError, PeerError, PromiseLostError, ServiceError
from replicad.log.batch import Append, Batch
from replicad.log.chain import BatchChain
from replicad.log.keyring import Keyring
from replicad.log.state import StoreState
from replicad.log.tree import Tree
from replicad.process.logger import Logger
from replicad.storage.store import Gap, RepairableStore

#: Return the committed batches of the named node that hold these offsets. Raises ServiceError, PeerError.
Fetch = Callable[[str, int, int], Awaitable[Sequence[Batch]]]


async def fetch_copy(
    gap: Gap,
    tree: Tree,
    *,
    config: Config,
    keyring: Keyring,
    fetch: Fetch,
    accept: Callable[[Tree], bool] = lambda _: True,
) -> tuple[str, list[Append]]:
    """Return the name of a node that has the records of the gap, and its batches as appends.

    ``tree`` covers all records before the gap. ``accept`` gets the tree with the copy, and returns whether the local
    log continues from it. Raises PeerError with the reasons of all nodes.
    """
    reasons = []
    for node in config.nodes:
        if node.name == config.node:
            continue
        try:
            batches = await fetch(node.name, gap.start, gap.end)
            appends, after = await asyncio.to_thread(_verified, batches, gap, tree, config, keyring)
        except (ServiceError, PeerError) as exc:
            reasons.append(f"{node.name}: {exc}")
            continue
        if accept(after):
            return node.name, appends
        reasons.append(f"{node.name}: its records do not match the local log at offset {gap.end}")
    raise PeerError("unrepaired", "; ".join(reasons) or "there is no other node")


def _verified(
    batches: Sequence[Batch], gap: Gap, tree: Tree, config: Config, keyring: Keyring
) -> tuple[list[Append], Tree]:
    """Return the batches as appends, and the tree after them. Raises PeerError if they do not fill the gap."""
    chain = BatchChain(cluster=config.cluster, keyring=keyring, tree=tree, last_epoch=gap.last_epoch)
    appends = [chain.add(batch) for batch in batches]
    if chain.tree.size != gap.end:
        raise PeerError("gap", f"its committed batches end at offset {chain.tree.size}, not at {gap.end}")
    return appends, chain.tree


def with_remedy(error: CorruptionError) -> CorruptionError:
    """Add the remedy to the error of a log that cannot be opened."""
    if isinstance(error, PromiseLostError):  # its text has its own remedy
        return error
    return CorruptionError(
        f"{error}; run `replicad-cli rebuild`: it rebuilds the log from its intact records; damaged records need "
        "another node that has them, or else a backup"
    )


async def repair_and_load(
    store: RepairableStore,
    load: Callable[[], Awaitable[StoreState]],
    *,
    config: Config,
    keyring: Keyring,
    fetch: Fetch,
    journal: Logger,
) -> StoreState:
    """Return the state to start from, as ``load`` reads it from the store.

    A damaged end of the log is repaired first: a node must know where its log ends to be a master or a worker.
    Raises CorruptionError if no other node can help now.
    """
    repaired: set[int] = set()
    while True:
        try:
            return await load()
        except CorruptionError as exc:
            if exc.offset is None:  # not in a record, so no copy of records can mend it
                raise with_remedy(exc) from exc
            if exc.offset in repaired:  # the copy is damaged, too
                raise
            fault = exc
            offset = exc.offset
        repaired.add(offset)
        journal.error(
            "damaged", f"{fault}; the start needs these records, so the node asks other nodes for them", offset=offset
        )
        try:
            gap = await asyncio.to_thread(store.gap_at, offset)
            if gap.start >= gap.end:
                raise CorruptionError("the batches are out of order")
            tree = await asyncio.to_thread(store.tree_at, gap.start)
        except CorruptionError as exc:  # the structure of the file is damaged
            raise with_remedy(CorruptionError(f"{fault}; {exc}")) from exc
        try:
            source, appends = await fetch_copy(gap, tree, config=config, keyring=keyring, fetch=fetch)
            await asyncio.to_thread(store.replace, gap, appends)
        except (PeerError, CorruptionError) as exc:
            text = f"{fault}; no other node can supply a copy now: {exc}"
            if isinstance(exc, PeerError) and len(config.nodes) > 1:
                remedy = "start the other nodes first, and then this one; if they all run, run `replicad-cli rebuild`"
                raise CorruptionError(f"{text}; {remedy}") from exc
            raise with_remedy(CorruptionError(text, offset=offset)) from exc
        text = f"offsets {gap.start} to {gap.end - 1} are repaired from {source}"
        journal.warning("repaired", text, offset=gap.start, records=gap.end - gap.start)
