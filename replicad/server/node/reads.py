"""Execute a state machine's read effects. The runtime calls this in a thread; the simulation calls it directly."""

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
    """Perform a read and return the resulting event. Raises CorruptionError."""
    try:
        return _read(store, effect)
    except OffsetExpired as exc:
        # Retention deleted the records. The state machine still expects a result, so return an empty or failed one.
        if isinstance(effect, ReadBatches):
            return BatchesRead(effect.peer, effect.session, [])
        if isinstance(effect, ReadRoot):
            return RootRead(effect.peer, effect.session, effect.size, b"")
        if isinstance(effect, ReadBase):
            return perform_read(store, effect)  # the base was replaced during the read, so read the newer one
        return ReadFailed(effect.ticket, f"{exc}; a message with this ID will now be treated as new")


def _read(store: Store, effect: Read) -> Event:
    match effect:
        case ReadBatches():
            batches = store.verified_batches(
                effect.from_offset, max_bytes=effect.max_bytes, until_offset=effect.until_offset
            )
            return BatchesRead(effect.peer, effect.session, batches)
        case ReadRoot():
            if effect.size:  # a root over tampered records would look like a fork to the peer
                store.check_unedited(range(effect.size - 1, effect.size))
            return RootRead(effect.peer, effect.session, effect.size, store.root_at(effect.size))
        case ReadBase():
            return BaseRead(effect.peer, effect.session, read_base(store))
        case FindIds():
            return IdsFound(effect.ticket, store.find_ids(effect.ids))
        case ReadContent():
            return ContentRead(effect.ticket, read_contents(store, effect.offsets))


def read_base(store: Store) -> InstallBase:
    """Return the log base and the first retained batch. The log's start offset must be greater than 0.

    Raises CorruptionError or OffsetExpired.
    """
    if (base := store.base()) is None:
        raise CorruptionError("the log base is missing")
    store.check_unedited(range(base.begin, base.begin + 1))
    return InstallBase(base, batch_at(store, base.begin))


def read_contents(store: Store, offsets: Sequence[int]) -> dict[int, SaltedLeaf]:
    """Return the leaf and salt of each record at ``offsets``, which must be in ascending order."""
    return {record.offset: SaltedLeaf(record.leaf, record.salt, record.is_erased) for record in store.records(offsets)}
