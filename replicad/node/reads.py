"""Perform the reads that a state machine asks for. The runtime calls this in a thread, and the simulation directly.

A *base* has the hashes that stand for the records that retention has dropped. A *root* is the hash of the log at one
size. A record's *leaf* has a hash of its content and its *salt*. With both, the master checks whether a post with a
known id has the same content.
"""

from __future__ import annotations

from collections.abc import Sequence

from replicad.core.effects import (
    BaseRead,
    BatchesRead,
    ContentRead,
    Event,
    FindIds,
    IdsFound,
    Read,
    ReadBase,
    ReadBatches,
    ReadContent,
    ReadFailed,
    ReadRoot,
    RootRead,
    SaltedLeaf,
)
from replicad.core.messages import InstallBase
from replicad.errors import CorruptionError, OffsetExpired
from replicad.storage.store import Store, batch_at


def perform_read(store: Store, effect: Read) -> Event:
    """Return the event that answers a read. Raises CorruptionError."""
    try:
        return _read(store, effect)
    except OffsetExpired as exc:
        # Retention has dropped the records. The machine still needs an answer, so it gets an empty or failed one.
        if isinstance(effect, ReadBatches):
            return BatchesRead(effect.peer, effect.session, [])
        if isinstance(effect, ReadRoot):
            return RootRead(effect.peer, effect.session, effect.size, b"")
        if isinstance(effect, ReadBase):
            return perform_read(store, effect)  # the base was replaced during the read, so read the newer one
        return ReadFailed(effect.ticket, f"{exc}; a message with this id is new from now on")


def _read(store: Store, effect: Read) -> Event:
    match effect:
        case ReadBatches():
            batches = store.verified_batches(
                effect.from_offset, max_bytes=effect.max_bytes, until_offset=effect.until_offset
            )
            return BatchesRead(effect.peer, effect.session, batches)
        case ReadRoot():
            if effect.size:  # the root of edited records would look like a fork to the other node
                store.check_unedited(range(effect.size - 1, effect.size))
            return RootRead(effect.peer, effect.session, effect.size, store.root_at(effect.size))
        case ReadBase():
            return BaseRead(effect.peer, effect.session, read_base(store))
        case FindIds():
            return IdsFound(effect.ticket, store.find_ids(effect.ids))
        case ReadContent():
            return ContentRead(effect.ticket, read_contents(store, effect.offsets))


def read_base(store: Store) -> InstallBase:
    """Return the base and the first batch of a log that begins after 0. Raises CorruptionError, OffsetExpired."""
    if (base := store.base()) is None:
        raise CorruptionError("the base, which says where the log begins, is missing")
    store.check_unedited(range(base.begin, base.begin + 1))
    return InstallBase(base, batch_at(store, base.begin))


def read_contents(store: Store, offsets: Sequence[int]) -> dict[int, SaltedLeaf]:
    """Return leaf and salt of each record at ``offsets``, which must ascend."""
    return {record.offset: SaltedLeaf(record.leaf, record.salt) for record in store.records(offsets)}
