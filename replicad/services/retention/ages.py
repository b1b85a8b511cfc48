"""How old the records are by this node's own clock.

The time in a batch is the master's, and may be wrong. So each node notes its own time and its commit size once an hour.
Such a *mark* shows that all records below that size are at least as old as the mark.

A *size* counts records from offset 0, also dropped ones; the *commit size* counts those that a majority has. The
*begin* is the oldest offset that a node keeps.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple, Protocol, TypeVar

from replicad.config.model import Retention
from replicad.config.tuning import Tuning
from replicad.services.retention import expiry
from replicad.services.retention.expiry import Mark
from replicad.storage.store import Readable

T = TypeVar("T")


class ReadInThread(Protocol):
    """Returns the result of a blocking function, which runs outside the event loop."""

    def __call__(self, work: Callable[[], T], /) -> Awaitable[T]: ...


class Ages(NamedTuple):
    """Which records had expired at one moment. The defaults stand for "not computed yet"."""

    settings: Retention | None  # with which the sizes were computed
    computed_at: Mark = Mark(0, 0)
    expired_size: int = 0  # the records below it are older than ``retention.keep``
    overdue_size: int = 0  # the records below it expired so long ago that it is reported


def keep_ms_of(keep_s: float, tuning: Tuning) -> int:
    """Return a period of retention in milliseconds of the wall clock."""
    return round(tuning.retention_ms_per_s * keep_s)


class MarkKeeper:
    """Keeps this node's marks in memory and in their file, and computes the ages of the records from them."""

    def __init__(
        self, data_dir: Path, store: Readable, tuning: Tuning, *, read: ReadInThread, last_write: Mark
    ) -> None:
        """``last_write`` has the time and the commit size of the last write to the log before this process."""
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
        """Whether there is a mark at or after the begin of the log."""
        return bool(self._marks) and self._marks[-1].size >= self._store.begin

    async def update(self, now: Mark, settings: Retention | None, *, is_in_sync: bool) -> Ages:
        """Store the mark ``now``, and return what has expired by then.

        Marks are also stored without ``settings``, so that they exist when retention is turned on.
        """
        if not self._is_loaded:
            await self._load(now)
        # The first mark waits until the node has caught up. If a new node marked size 100 while it copies a million
        # year-old records, the rest would count as written today. Below the first mark, the batches' times count.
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
        """Read the file, and mark the records that the former process committed after its last mark.

        Otherwise these would count as new, however long the node was stopped.
        """
        self._marks = await self._read(partial(expiry.load_marks, self._data_dir, self._store, size=now.size))
        self._is_loaded = True
        if self.has_marks and self._marks[-1].size < self._last_write.size:
            mark = await self._mark_of_last_write(now)
            self._marks = expiry.with_mark(self._marks, mark, begin=self._store.begin)

    async def _mark_of_last_write(self, now: Mark) -> Mark:
        """Return a mark with the time of the last write, or with that of the last batch if that is later."""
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
            with suppress(OSError):  # without a mark, records are only kept longer
                await self._read(partial(expiry.save_marks, self._data_dir, self._store, self._marks))

    async def _size_older_than(self, age_s: float, now: Mark) -> int:
        keep_ms = keep_ms_of(age_s, self._tuning)
        return await self._read(partial(expiry.expired_size, self._store, self._marks, now=now, keep_ms=keep_ms))
