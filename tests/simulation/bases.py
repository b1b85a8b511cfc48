"""Checks for invariants 30 to 32: which records a node may delete, and the log base that replaces them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from replicad.log.base import Base
from replicad.log.batch import Append

if TYPE_CHECKING:
    from tests.simulation.node import Node

ROUNDING_S = 0.002  # clocks have millisecond resolution


def check_begin(node: Node, base: Base, keep_s: float) -> None:
    """Check that a new log base matches a committed retention record and replaces only expired records."""
    checker, storage, begin = node.checker, node.storage, base.begin
    log, last = checker.log_of(node), checker.committed.at(begin - 1)
    if checker.retains.get(begin) != base.retain:
        checker.fail(30, f"{node.name} begins at {begin}, without a committed retain record")
    if last is None or (last.end, last.root) != (begin, base.tree().root()):
        checker.fail(32, f"{node.name} has a base with another root at size {begin}")
    for batch in log.batches if not storage.had_wrong_clock else ():
        age_s = node.world.now - log.stored_at.get(batch.first_offset, float("-inf"))
        if max(storage.first_mark, storage.store.begin) <= batch.first_offset < begin and age_s < keep_s - ROUNDING_S:
            checker.fail(31, f"{node.name} drops offset {batch.first_offset}, which it stored {age_s:.3f} s ago")


def check_replaced(node: Node) -> None:
    """Check that a log base replaces only records that the node knows to be committed."""
    if (size := node.checker.log_of(node).size) > node.running.log.commit_size:
        node.checker.fail(11, f"{node.name} gives up a log of {size} records, whose last ones are in no quarantine")


def installed(node: Node, first: Append) -> None:
    """Record that a node installed a log base. The checker fills in the deleted records from the committed log."""
    checker = node.checker
    log, kept = checker.log_of(node), [each for each in checker.committed.batches if each.end <= first.batch.end]
    if kept[-1:] != [first.batch]:
        checker.fail(32, f"{node.name} begins with a batch that is not committed")
    log.batches, log.starts, log.size = [], [], 0
    for batch in kept:
        log.add(batch, stored_at=float("-inf"))
    log.commit_size, node.storage.first_mark = log.size, float("inf")
