"""In-memory duplicate detection, which lets almost all posts avoid a disk read.

The master must determine whether each posted ID is already in the log. The ID index covers only the ``stored_size``
records that are on disk.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice

from replicad.log.record import RESERVED_ID_PREFIX


class RecentIds:
    """The IDs and offsets of the newest records, plus the greatest ID among all older records.

    An ID that sorts after every older ID cannot be one of them. The client library generates UUIDv7 IDs, which increase
    over time, so only late, user-chosen or retried IDs require an index lookup. So do the IDs reserved for replicad's
    own records, which sort after every UUID and are therefore excluded from the greatest ID.

    1. Every stored or admitted ID is in ``_offsets``, is reserved, or is at most ``_floor``.
    2. Between :meth:`hold` and :meth:`release`, no ID is evicted that the disk lookup might miss.
    """

    __slots__ = ("_floor", "_held", "_limit", "_offsets")

    def __init__(self, *, limit: int, greatest_id: str) -> None:
        self._limit = limit
        self._offsets: dict[str, int] = {}  # in order of admission
        self._floor = greatest_id  # the greatest ID that is only on disk
        self._held: dict[int, int] = {}  # by ticket: the size on disk when the index was queried

    def all_new(self, ids: Sequence[str]) -> bool:
        """Return whether the IDs are distinct and known to be new without a disk lookup.

        Only the first ID is checked for the reserved prefix, because a post never mixes reserved and ordinary IDs.
        """
        if ids[0].startswith(RESERVED_ID_PREFIX):
            return False
        return min(ids) > self._floor and self._offsets.keys().isdisjoint(ids) and len(set(ids)) == len(ids)

    def get(self, message_id: str) -> int | None:
        """Return the offset of an ID, or None if it is not cached."""
        return self._offsets.get(message_id)

    def offsets_of(self, ids: Sequence[str]) -> dict[str, int]:
        """Return the offset of each ID that is cached."""
        return {message_id: self._offsets[message_id] for message_id in filter(self._offsets.__contains__, ids)}

    def maybe_older(self, ids: Iterable[str]) -> list[str]:
        """Return those of the uncached IDs that might be in the ID index."""
        floor = self._floor
        return [message_id for message_id in ids if message_id <= floor or message_id.startswith(RESERVED_ID_PREFIX)]

    def add(self, ids: Sequence[str], first_offset: int) -> None:
        """Cache new IDs with consecutive offsets starting at ``first_offset``."""
        self._offsets.update(zip(ids, range(first_offset, first_offset + len(ids)), strict=True))

    def fetched(self, ids: Sequence[str]) -> None:
        """Register the IDs of records fetched from a worker, so that duplicate checks look them up on disk."""
        self._raise_floor(ids)

    def _raise_floor(self, ids: Sequence[str]) -> None:
        """Ensure that these uncached IDs will be looked up on disk."""
        greatest = max(ids, default="")
        if greatest.startswith(RESERVED_ID_PREFIX):  # rare, so the common path avoids testing every ID
            ordinary = [message_id for message_id in ids if not message_id.startswith(RESERVED_ID_PREFIX)]
            greatest = max(ordinary, default="")
        self._floor = max(self._floor, greatest)

    def remove(self, ids: Sequence[str]) -> None:
        """Remove the IDs of messages that were rejected after admission."""
        for message_id in ids:
            del self._offsets[message_id]

    def dropped(self, begin: int) -> None:
        """Forget the IDs of the deleted records below ``begin``, so that they can be reused."""
        self._offsets = {message_id: offset for message_id, offset in self._offsets.items() if offset >= begin}

    def hold(self, ticket: int, *, stored_size: int) -> None:
        """Pin the IDs from offset ``stored_size`` onward, because this ticket's disk lookup may miss them.

        Suppose a lookup of ID X starts with 100 records on disk, and another post then stores X at offset 100. The
        lookup may return "not found". If X had been evicted by then, it would be stored twice.
        """
        self._held[ticket] = stored_size

    def is_held(self, ticket: int) -> bool:
        """Return whether the duplicate check for this ticket's post is still running."""
        return ticket in self._held

    def release(self, ticket: int) -> None:
        """Release a :meth:`hold` once the post's duplicate check has finished."""
        self._held.pop(ticket, None)

    def trim(self, *, stored_size: int) -> None:
        """Evict the oldest IDs if the cache is over its limit, keeping any that a disk lookup could still miss."""
        excess = len(self._offsets) - self._limit
        if excess <= self._limit // 4:  # evicting in bulk is cheaper
            return
        known_size = min(self._held.values(), default=stored_size)
        oldest = [message_id for message_id, offset in islice(self._offsets.items(), excess) if offset < known_size]
        self._raise_floor(oldest)
        for message_id in oldest:
            del self._offsets[message_id]
