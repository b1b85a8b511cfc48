"""A node's persistent state, used to initialize the core state machine."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from replicad.log.batch import Batch
from replicad.log.tree import Tree


class EpochRecord(NamedTuple):
    """The offset and payload of the record that starts the log's latest epoch."""

    offset: int
    payload: bytes


@dataclass(frozen=True, slots=True)
class Membership:
    """Which log a node belongs to, and whether its vote counts."""

    log_id: int = 0  # random, below 2**63; generated on init or restore; 0 in logs created before 0.3
    partial: bool = False  # recovering: the disk is new or rolled back, so acknowledged records may be missing
    bootstrap: bool = False  # an operator chose this node to bootstrap a new cluster


#: The membership of a new data directory.
NEW_MEMBER = Membership(partial=True)


class StoredPromise(NamedTuple):
    """A node's promise, and the membership that is stored with it."""

    epoch: int
    master: str
    membership: Membership


def seeded_promise(node: str, *, log_id: int, last_batch: Batch) -> StoredPromise:
    """Return the initial promise of a node that is seeded from a backup that ends with ``last_batch``.

    The node may have promised and acknowledged more on its old disk, so it is recovering, as if it had started empty.
    """
    # The batch's signer may still be the master of that epoch. With a promise to anyone else, the node would reject it
    # and force it to step down. A promise to the node itself would make it start as the former master.
    master = "" if last_batch.signer == node else last_batch.signer
    return StoredPromise(last_batch.epoch, master, Membership(log_id, partial=True))


@dataclass(frozen=True, slots=True)
class Stamps:
    """The counters that a node persists to detect disk rollbacks; see :mod:`replicad.core.rollback`.

    The default values represent a new disk. Because they are never reported as a rollback, they also serve as the
    fallback if the stored counters are corrupt.
    """

    own: int = 0
    log_id: int = 0  # log ID of the nodes in ``heard``
    heard: Mapping[str, int] = field(default_factory=dict)  # highest counter received from each peer
    excused: Mapping[str, int] = field(default_factory=dict)  # highest counter each peer may recall from an old disk
    rollback: str = ""  # description of the rollback that this node is still recovering from


NO_STAMPS = Stamps()


@dataclass(frozen=True, slots=True)
class StoreState:
    """The state of a log on disk. commit_size <= size == tree.size, and last_epoch <= promised_epoch."""

    size: int  # records on disk
    last_epoch: int  # epoch of the last record; 0 for an empty log
    promised_epoch: int  # masters with a lower epoch are rejected
    promised_to: str  # the only node allowed to be master in that epoch; "" for none
    greatest_id: str  # lexicographic upper bound on all unreserved IDs in the log
    commit_size: int  # last persisted value; the true commit size may be higher
    epoch_record: EpochRecord | None  # first record of `last_epoch`, if any
    tree: Tree  # covers all `size` records; the caller may modify it
    membership: Membership = Membership()
    begin: int = 0  # start offset; at most commit_size, and less than size unless both are 0
    erasure_offsets: tuple[int, ...] | None = ()  # of each erasure record, 0 if deleted; None if they are unreadable
