"""The state of a node's log on disk, from which the core's state machine starts.

An *epoch* is the number of a master's term. A node's *promise* is the highest epoch (a master's term) that it has
accepted, with the master of that epoch. The *commit size* is the number of records that a majority is known to have.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from replicad.log.tree import Tree


class EpochRecord(NamedTuple):
    """The offset and payload of the first record of the log's last epoch."""

    offset: int
    payload: bytes


@dataclass(frozen=True, slots=True)
class Membership:
    """Which log a node belongs to, and whether its vote counts."""

    log_id: int = 0  # random, below 2**63; generated for each new or restored cluster; 0 in logs from before 0.3
    partial: bool = False  # the disk is new or rolled back, and may lack records that this node once acknowledged
    bootstrap: bool = False  # an operator chose this node to begin the log of a new cluster


#: The membership of a new data directory.
NEW_MEMBER = Membership(partial=True)


@dataclass(frozen=True, slots=True)
class Stamps:
    """What a node stores so that a disk that goes back in time is noticed. :mod:`replicad.core.rollback` has the rules.

    The defaults are those of a new disk. They never cause an alarm, so they also replace stamps that are damaged.
    """

    own: int = 0
    log_id: int = 0  # of the nodes in ``heard``
    heard: Mapping[str, int] = field(default_factory=dict)  # by node: the highest stamp that it has sent
    excused: Mapping[str, int] = field(default_factory=dict)  # by node: up to this, it may remember a former disk
    rollback: str = ""  # describes the rollback from which this node has not recovered yet


NO_STAMPS = Stamps()


@dataclass(frozen=True, slots=True)
class StoreState:
    """The state of a log on disk. commit_size <= size == tree.size, and last_epoch <= promised_epoch."""

    size: int  # records on disk
    last_epoch: int  # of the last record; 0 for an empty log
    promised_epoch: int  # masters with a lower epoch are refused
    promised_to: str  # the one node that may be the master of that epoch; "" for none
    greatest_id: str  # no id in the log is greater in string order, except reserved ones
    commit_size: int  # as last written; the real one may be higher
    epoch_record: EpochRecord | None  # of `last_epoch`; None when the log has none
    tree: Tree  # over all `size` records; the caller may change it
    membership: Membership = Membership()
    begin: int = 0  # the oldest offset that is kept; at most commit_size, and below size unless both are 0
