"""Determine the age of records from this node's own clock.

Batch timestamps come from the master's clock, which may be wrong. Each node therefore stores an hourly *time mark*
(``Mark``), consisting of its current time and commit size. The mark shows that all records below that size already
existed at that time.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple, Protocol, TypeVar

from replicad.config.model import Retention
from replicad.config.tuning import Tuning
from replicad.server.services.retention import expiry
from replicad.server.services.retention.expiry import Mark
from replicad.storage.store import Readable

T = TypeVar("T")


class ReadInThread(Protocol):
    """Runs a blocking function outside the event loop and returns its result."""

    def __call__(self, work: Callable[[], T], /) -> Awaitable[T]: ...


class Ages(NamedTuple):
    """The offsets below which records have expired or are overdue for deletion. Both are 0 until first computed."""

    settings: Retention | None  # the settings used to compute the sizes
    computed_at: Mark = Mark(0, 0)
    expired_size: int = 0  # records below this offset are older than ``retention.keep``
    overdue_size: int = 0  # records below this offset expired long enough ago to be reported


def keep_ms_of(keep_s: float, tuning: Tuning) -> int:
    """Convert a retention period to wall-clock milliseconds."""
    return round(tuning.retention_ms_per_s * keep_s)


class MarkKeeper:
    """Computes record ages from this node's hourly (time, commit size) marks, which it keeps in memory and on disk."""

    def __init__(
        self, data_dir: Path, store: Readable, tuning: Tuning, *, read: ReadInThread, last_write: Mark
    ) -> None:
        """``last_write`` holds the time and commit size of the last log write before this process started."""
        self._data_dir = data_dir
        self._store = store
        self._tuning = tuning
        self._read = read
        self._last_write = last_write
        self._marks: list[Mark] = []  # oldest first
        self._is_loaded = False
        self._is_first_update = True

    @property
    def has_marks(self) -> bool:
        """Whether any time mark has a commit size at or above the start offset."""
        return bool(self._marks) and self._marks[-1].size >= self._store.begin

    async def update(self, now: Mark, settings: Retention | None, *, is_in_sync: bool) -> Ages:
        """Store ``now`` as a new time mark and return the record ages as of that time.

        The mark is stored even if retention is disabled (``settings`` is None), in case it is enabled later.
        """
        if not self._is_loaded:
            await self._load(now)
        # Defer the first mark until the node has caught up. Suppose that a new node stored a mark at size 100 while
        # copying year-old records: all later records would appear to have been written today. Records below the first
        # mark are dated by their batch timestamps instead.
        if is_in_sync or self.has_marks:
            await self._add(now)
        ages = Ages(settings, now)
        if settings:
            expired_size = await self._size_older_than(settings.keep_s, now)
            overdue_size = await self._size_older_than(settings.keep_s + self._tuning.retention_overdue_s, now)
            ages = Ages(settings, now, expired_size, overdue_size)
        self._is_first_update = False
        return ages

    async def _load(self, now: Mark) -> None:
        """Load the saved time marks.

        If records were committed after the last saved mark, add a mark for the last write before startup. Otherwise,
        those records would appear new no matter how long the node had been stopped.
        """
        self._marks = await self._read(partial(expiry.load_marks, self._data_dir, self._store, size=now.size))
        self._is_loaded = True
        if self.has_marks and self._marks[-1].size < self._last_write.size:
            mark = await self._mark_of_last_write(now)
            self._marks = expiry.with_mark(self._marks, mark, begin=self._store.begin)

    async def _mark_of_last_write(self, now: Mark) -> Mark:
        """Return a time mark for the last log write before startup.

        The mark uses either the time of the write or the last batch's timestamp, whichever is later.
        """
        time_ms, size = self._last_write
        if batch := await self._read(partial(self._store.find_batch, size - 1)):
            batch_ms = min(batch.time_ms, now.time_ms)  # the master's clock may have been ahead
            time_ms = max(time_ms, batch_ms)
        return Mark(time_ms, size)

    async def _add(self, mark: Mark) -> None:
        before = self._marks
        self._marks = expiry.with_mark(before, mark, begin=self._store.begin)
        # The first update always saves, because loading may have added a mark.
        if self._marks and (self._marks != before or self._is_first_update):
            with suppress(OSError):  # a lost mark only causes records to be retained longer
                await self._read(partial(expiry.save_marks, self._data_dir, self._store, self._marks))

    async def _size_older_than(self, age_s: float, now: Mark) -> int:
        keep_ms = keep_ms_of(age_s, self._tuning)
        return await self._read(partial(expiry.expired_size, self._store, self._marks, now=now, keep_ms=keep_ms))
