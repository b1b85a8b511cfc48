"""Invariant 29: all committed sizes of one origin are prefixes of one log.

In some runs, the first history begins in the middle of the log, as it does in logs created before release 0.5. Their
nodes start as *old* ones, which begin no history.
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

UPGRADE_SHARE = 0.25  # of the runs without a drill


class Histories:
    """Knows which nodes are still old, and the committed log of each origin."""

    def __init__(self, world: World, names: list[str], *, may_upgrade: bool) -> None:
        self._world, self.rng = world, Random(f"histories {world.seed}")
        self.old = set(names) if may_upgrade and self.rng.random() < UPGRADE_SHARE else set()
        self.data_loss_accepted = False
        self._roots: dict[tuple[int, str], dict[int, bytes]] = {}  # by origin: of each batch, by its first offset

    def new_history(self, node: Node) -> bytes:
        """Return the random bytes for a master's new history; none if an old master would begin the first one."""
        if node.name in self.old and not node.running.log.history:
            return b""
        return self.rng.randbytes(HISTORY_BYTES)

    def starts(self, node: Node) -> None:
        """A process starts, perhaps of the new release."""
        if node.life and (node.cluster.calm or self.rng.random() < 0.7):
            self.old.discard(node.name)

    def began(self, node: Node, batch: Batch) -> None:
        """A master has sealed the first record of its epoch."""
        lists = parse_lists(decode_records(batch.body).payloads[0])
        if node.name not in self.old and not (lists and lists.history):
            self._fail(f"{node.name} begins epoch {batch.epoch} without a history")

    def committed(self, node: Node, batches: list[Batch]) -> None:
        """A node's commit size has risen; ``batches`` is its log on disk. It could now cosign that size."""
        log = node.running.log
        if log.commit_size <= log.epoch_offset:
            return
        origin = (log.membership.log_id, log.history)
        if origin not in self._roots and node.running.epoch != log.last_epoch:
            return  # it catches up through an earlier epoch, and cosigns only in its own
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
