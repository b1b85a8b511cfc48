"""Duplicate detection in memory, so that almost no post needs a read from disk.

The master must know whether a posted id is in the log already. A *ticket* is the number of a post. ``stored_size`` is
the number of records on disk, which are all that the index there knows.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

from replicad.log.record import RESERVED_ID_PREFIX


class RecentIds:
    """The ids of the newest records with their offsets, and the greatest id among all older records.

    An id that is greater, in string order, than every older id cannot be among them. The client library's ids are
    UUIDv7, which increase with time. So only late, user-chosen or retried ids need the index on disk. Reserved ids,
    those of replicad's own records, need it too: they are greater than every UUID, so the greatest id leaves them out.

    1. Every id in the log or admitted to it is in ``_offsets``, or is reserved, or is not greater than ``_floor``.
    2. Between :meth:`hold` and :meth:`release` no id is dropped that the answer from disk may not include.
    """

    __slots__ = ("_floor", "_held", "_limit", "_offsets")

    def __init__(self, *, limit: int, greatest_id: str) -> None:
        self._limit = limit
        self._offsets: dict[str, int] = {}  # in order of admission
        self._floor = greatest_id  # the greatest id that only the disk knows
        self._held: dict[int, int] = {}  # by ticket: the size on disk when the index was queried

    def all_new(self, ids: Sequence[str]) -> bool:
        """Return whether memory alone shows that no id is in the log and that they all differ.

        The ids of one post are all reserved, or none is.
        """
        if ids[0].startswith(RESERVED_ID_PREFIX):
            return False
        return min(ids) > self._floor and self._offsets.keys().isdisjoint(ids) and len(set(ids)) == len(ids)

    def get(self, message_id: str) -> int | None:
        """Return the offset of an id that is in memory."""
        return self._offsets.get(message_id)

    def offsets_of(self, ids: Sequence[str]) -> dict[str, int]:
        """Return the offsets of those ids that are in memory."""
        return {message_id: self._offsets[message_id] for message_id in filter(self._offsets.__contains__, ids)}

    def may_be_older(self, message_id: str) -> bool:
        """Return whether an id that is not in memory may be in the index on disk."""
        return message_id <= self._floor or message_id.startswith(RESERVED_ID_PREFIX)

    def add(self, ids: Sequence[str], first_offset: int) -> None:
        """Remember new ids, which have consecutive offsets."""
        self._offsets.update(zip(ids, range(first_offset, first_offset + len(ids)), strict=True))

    def fetched(self, ids: Sequence[str]) -> None:
        """Record ids that an opening master fetched from a worker: only the disk has their offsets."""
        self._raise_floor(ids)

    def _raise_floor(self, ids: Sequence[str]) -> None:
        """Make sure that these ids, which are not kept in memory, are looked up on disk."""
        greatest = max(ids, default="")
        if greatest.startswith(RESERVED_ID_PREFIX):  # this is rare, so the usual case tests no other id
            ordinary = [message_id for message_id in ids if not message_id.startswith(RESERVED_ID_PREFIX)]
            greatest = max(ordinary, default="")
        self._floor = max(self._floor, greatest)

    def remove(self, ids: Sequence[str]) -> None:
        """Remove ids whose messages were refused after their admission."""
        for message_id in ids:
            del self._offsets[message_id]

    def dropped(self, begin: int) -> None:
        """Forget the ids of the records below ``begin``, which retention has deleted. They may be posted again."""
        self._offsets = {message_id: offset for message_id, offset in self._offsets.items() if offset >= begin}

    def hold(self, ticket: int, *, stored_size: int) -> None:
        """Keep the ids from offset ``stored_size`` on: the answer from disk for this ticket may not include them.

        Suppose that a look-up of id X begins with 100 records on disk, and another post then stores X at offset 100.
        The disk may answer "not found". If memory had forgotten X by then, X would be stored twice.
        """
        self._held[ticket] = stored_size

    def is_held(self, ticket: int) -> bool:
        """Return whether the post is still in its duplicate check, and so has no offsets yet."""
        return ticket in self._held

    def release(self, ticket: int) -> None:
        """End a :meth:`hold`, because the post's duplicate check is over."""
        self._held.pop(ticket, None)

    def trim(self, *, stored_size: int) -> None:
        """Drop the oldest ids beyond the limit, if every pending and future look-up on disk will find them."""
        excess = len(self._offsets) - self._limit
        if excess <= self._limit // 4:  # drop in bulk, which is cheaper than one by one
            return
        known_size = min(self._held.values(), default=stored_size)
        oldest = [message_id for message_id, offset in islice(self._offsets.items(), excess) if offset < known_size]
        self._raise_floor(oldest)
        for message_id in oldest:
            del self._offsets[message_id]
