"""Fetch replacements for corrupt records from peers, and repair the log's tail at startup.

The corrupt range between two intact batches is called the *gap*. A copy is accepted if its batches are signed by their
master, extend the local log from the start of the gap, and end exactly where the gap ends.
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

#: Return the named node's committed batches for an offset range. Raises ServiceError, PeerError.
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
    """Fetch replacements for a range of corrupt records. Return the source node's name and the verified batches.

    ``tree`` is the Merkle tree of all records before the range. For each candidate copy, ``accept`` is called with the
    extended tree and must return whether the rest of the local log is consistent with that tree.

    Raises PeerError if no node can supply a copy. The message explains why each node failed.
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
    """Verify the replacement batches and return them along with the extended Merkle tree.

    Raises PeerError if the batches are invalid or do not exactly span the corrupt range.
    """
    chain = BatchChain(cluster=config.cluster, keyring=keyring, tree=tree, last_epoch=gap.last_epoch)
    appends = [chain.add(batch) for batch in batches]
    if chain.tree.size != gap.end:
        raise PeerError(
            "gap", f"the fetched batches end at offset {chain.tree.size}, but the corrupt range ends at {gap.end}"
        )
    return appends, chain.tree


def with_remedy(error: CorruptionError) -> CorruptionError:
    """Add a remedy to an error that prevents the log from being opened."""
    if isinstance(error, PromiseLostError):  # already includes a remedy
        return error
    return CorruptionError(
        f"{error}; run `replicad-cli rebuild` to rebuild the log from its intact records; corrupt records can only "
        "be recovered from another node or a backup"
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
    """Load the node's initial state with ``load``, first repairing the log's tail if it is corrupt.

    The repair cannot be deferred, because a node must know where its log ends before it can act as master or worker.
    Raises CorruptionError if no peer can currently supply the records.
    """
    repaired: set[int] = set()
    while True:
        try:
            return await load()
        except CorruptionError as exc:
            if exc.offset is None:  # not in a record, so a peer's copy cannot repair it
                raise with_remedy(exc) from exc
            if exc.offset in repaired:  # the replacement is corrupt too
                raise
            fault = exc
            offset = exc.offset
        repaired.add(offset)
        journal.error(
            "damaged", f"{fault}; these records are required at startup; fetching them from other nodes", offset=offset
        )
        try:
            gap = await asyncio.to_thread(store.gap_at, offset)
            if gap.start >= gap.end:
                raise CorruptionError("the stored batches are out of order")
            tree = await asyncio.to_thread(store.tree_at, gap.start)
        except CorruptionError as exc:  # the file structure is corrupt
            raise with_remedy(CorruptionError(f"{fault}; {exc}")) from exc
        try:
            source, appends = await fetch_copy(gap, tree, config=config, keyring=keyring, fetch=fetch)
            await asyncio.to_thread(store.replace, gap, appends)
        except (PeerError, CorruptionError) as exc:
            text = f"{fault}; no other node can currently supply a copy: {exc}"
            if isinstance(exc, PeerError) and len(config.nodes) > 1:
                remedy = "start the other nodes first; if they are all running, run `replicad-cli rebuild`"
                raise CorruptionError(f"{text}; {remedy}") from exc
            raise with_remedy(CorruptionError(text, offset=offset)) from exc
        text = f"offsets {gap.start} to {gap.end - 1} were repaired from {source}"
        journal.warning("repaired", text, offset=gap.start, records=gap.end - gap.start)
