"""Check invariant 29: all committed logs with the same origin are prefixes of a single log.

In logs created before release 0.5, the first history starts partway through the log. To simulate this, some runs start
with *old* nodes, which do not create a history until they are upgraded.
"""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING

from replicad.log.batch import Batch
from replicad.log.body import decode_records
from replicad.log.voters import HISTORY_BYTES, parse_lists

if TYPE_CHECKING:
    from tests.simulation.node import Node
    from tests.simulation.world import World

UPGRADE_SHARE = 0.25  # fraction of non-drill runs that start with old nodes


class Histories:
    """Tracks which nodes are still old, and the committed log for each origin."""

    def __init__(self, world: World, names: list[str], *, may_upgrade: bool) -> None:
        self._world, self.rng = world, Random(f"histories {world.seed}")
        self.old = set(names) if may_upgrade and self.rng.random() < UPGRADE_SHARE else set()
        self.data_loss_accepted = False
        self._roots: dict[tuple[int, str], dict[int, bytes]] = {}  # batch roots, by origin and first offset

    def new_history(self, node: Node) -> bytes:
        """Return random bytes for a new history, or empty bytes if an old master would start the first history."""
        if node.name in self.old and not node.running.log.history:
            return b""
        return self.rng.randbytes(HISTORY_BYTES)

    def starts(self, node: Node) -> None:
        """Possibly upgrade the node as it restarts."""
        if node.life and (node.cluster.calm or self.rng.random() < 0.7):
            self.old.discard(node.name)

    def began(self, node: Node, batch: Batch) -> None:
        """Check that the first record of an epoch names a history, unless its master is old."""
        lists = parse_lists(decode_records(batch.body).payloads[0])
        if node.name not in self.old and not (lists and lists.history):
            self._fail(f"{node.name} begins epoch {batch.epoch} without a history")

    def committed(self, node: Node, batches: list[Batch]) -> None:
        """Check a node's new commit size, which it could now cosign. ``batches`` is its on-disk log."""
        log = node.running.log
        if log.commit_size <= log.epoch_offset:
            return
        origin = (log.membership.log_id, log.history)
        if origin not in self._roots and node.running.epoch != log.last_epoch:
            return  # still catching up through an earlier epoch, for which it does not cosign
        if self._roots and origin not in self._roots and not self.data_loss_accepted:
            longest = max(max(roots) for roots in self._roots.values())
            if log.history or log.commit_size > longest:
                self._fail(f"the origin has changed from {[*self._roots]} to {origin} without data loss")
        if not log.history:
            return
        roots = self._roots.setdefault(origin, {})
        for batch in (each for each in reversed(batches) if each.end <= log.commit_size):
            if batch.first_offset in roots:
                if roots[batch.first_offset] != batch.root:
                    self._fail(f"{node.name} has another record at offset {batch.first_offset} of {origin}")
                return
            roots[batch.first_offset] = batch.root

    def _fail(self, text: str) -> None:
        self._world.fail(f"invariant 29: {text}")
