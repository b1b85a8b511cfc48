"""Simulated VM snapshots of a node's disk and memory."""

from __future__ import annotations

import copy
from types import CellType, FunctionType
from typing import Any
from unittest.mock import patch

from replicad.log.keyring import Keyring
from replicad.log.seal import Sealer
from tests.simulation.node import Node


class Snapshot:
    """A point-in-time copy of a node's disk, which ``Cluster.restore`` can restore any number of times."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.storage = node.storage.copy()
        self.log = node.checker.log_of(node).copy()

    def has_witness(self, other: Node) -> bool:
        """Return whether ``other`` has stored a rollback counter that would reveal a restore of this snapshot."""
        stamps = self.storage.store.stamps()
        heard = other.storage.store.stamps().heard.get(self.node.name, 0)
        return other.name in stamps.excused and heard > max(stamps.own, stamps.excused[other.name])

    def start(self) -> None:
        """Start the node after its disk was restored."""
        self.node.cluster.start(self.node.name)


class MemorySnapshot(Snapshot):
    """A snapshot that also captures the process, which must be idle. It can be restored only once."""

    def __init__(self, node: Node) -> None:
        super().__init__(node)
        self._streams = [*node.inbound, *node.outbound]
        copiers = {FunctionType: _copy_closure, Keyring: _share, Sealer: _share}
        with patch.dict(vars(copy)["_deepcopy_dispatch"], copiers):
            self._machine, self._monitor = copy.deepcopy((node.running, node.monitor))

    def start(self) -> None:
        self.node.start_from_memory(self._machine, self._monitor, self._streams)


def _share(value: object, _memo: dict[int, Any]) -> object:
    return value


def _copy_closure(function: FunctionType, memo: dict[int, Any]) -> FunctionType:
    """Deep-copy a closure. ``deepcopy`` shares functions, so they would still refer to the original state machine."""
    if not function.__closure__:
        return function
    cells = tuple(CellType(copy.deepcopy(cell.cell_contents, memo)) for cell in function.__closure__)
    return FunctionType(function.__code__, function.__globals__, function.__name__, function.__defaults__, cells)
