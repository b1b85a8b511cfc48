"""Test that the disk thread runs requests in order and completes all of them before closing."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Sequence

import pytest

from replicad.limits.fair_scheduling import FairScheduler
from replicad.log.batch import Append
from replicad.log.body import decode_records
from replicad.server.node.disk import Disk
from tests.support.builders import LogBuilder
from tests.support.memory_store import MemoryStore
from tests.support.waiting import eventually


class Recording(MemoryStore):
    """A store that records its writes. An append is recorded as the end of its last batch."""

    def __init__(self) -> None:
        super().__init__(decode_records)
        self.written: list[list[int] | str] = []

    def append(self, appends: Sequence[Append], *, commit_size: int) -> None:
        super().append(appends, commit_size=commit_size)
        self.written.append([append.batch.end for append in appends])

    def note(self, name: str) -> Callable[[], None]:
        return lambda: self.written.append(name)


def disk_of(store: Recording) -> tuple[Disk, list[tuple[int, int]], list[BaseException]]:
    stored: list[tuple[int, int]] = []
    faults: list[BaseException] = []
    disk = Disk(
        store,
        cpu_scheduler=FairScheduler(),
        loop=asyncio.get_running_loop(),
        stored=lambda size, commit_size: stored.append((size, commit_size)),
        failed=lambda *failure: faults.append(AssertionError(failure)),
        fatal=faults.append,
    )
    return disk, stored, faults


async def test_writes_happen_in_request_order() -> None:
    store, log = Recording(), LogBuilder()
    for _ in range(2):
        log.add()
    disk, stored, faults = disk_of(store)
    done: asyncio.Future[object] = asyncio.get_running_loop().create_future()
    disk.append(log.appends[0], commit_size=0)
    disk.write(store.note("promise"), lambda _: None)
    disk.append(log.appends[1], commit_size=1)
    disk.write(store.note("last"), done.set_result)
    await asyncio.wait_for(done, 5)
    assert (store.written, stored, faults) == ([[1], "promise", [2], "last"], [(1, 0), (2, 1)], [])
    disk.close()


async def test_only_a_backlog_waits_for_more_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    store, log = Recording(), LogBuilder()
    for _ in range(3):
        log.add()
    disk, stored, _ = disk_of(store)

    def deliver_last_batch(_delay_s: float) -> None:
        disk.append(log.appends[2], commit_size=1)
        disk.hand_over()

    async def has_stored_all() -> bool:
        return (3, 1) in stored

    monkeypatch.setattr(time, "sleep", deliver_last_batch)
    disk.append(log.appends[0], commit_size=0)
    await disk.written(lambda: None)
    disk.append(log.appends[1], commit_size=1, is_backlog=True)
    await eventually(has_stored_all, what="the last batch is stored")
    disk.close()
    assert store.written == [[1], [2, 3]]


async def test_group_commit_is_limited_by_record_count(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replicad.server.node.disk.GROUP_RECORDS", 4)
    store, log = Recording(), LogBuilder()
    for _ in range(5):
        log.add(2)
    disk, _, faults = disk_of(store)
    all_queued = threading.Event()
    disk.write(all_queued.wait, lambda _: None)
    for append in log.appends:
        disk.append(append, commit_size=0)
    all_queued.set()
    disk.close()
    assert (store.written, faults) == ([[2, 4], [6, 8], [10]], [])


async def test_close_performs_the_pending_writes() -> None:
    store, log = Recording(), LogBuilder()
    log.add()
    disk, _, faults = disk_of(store)
    disk.append(log.appends[0], commit_size=0)
    disk.write(store.note("promise"), lambda _: None)
    disk.close()
    assert (store.written, faults) == ([[1], "promise"], [])


async def test_close_returns_even_if_the_last_writes_fail(monkeypatch: pytest.MonkeyPatch) -> None:
    """They are dequeued together with the stop request."""
    store, log = Recording(), LogBuilder()
    log.add()
    disk, stored, faults = disk_of(store)
    failure = OSError(5, "I/O error")

    def fails(appends: Sequence[Append], *, commit_size: int) -> None:
        raise failure

    def until_all_is_asked() -> None:
        while disk._queue.qsize() < 2:  # the append, and the end
            time.sleep(0.001)

    monkeypatch.setattr(store, "append", fails)
    disk.write(until_all_is_asked, lambda _: None)
    disk.append(log.appends[0], commit_size=0)
    await asyncio.wait_for(asyncio.get_running_loop().run_in_executor(None, disk.close), 5)
    await asyncio.sleep(0)  # deliver the thread's callbacks
    assert (stored, faults) == ([], [failure])


@pytest.mark.parametrize("gets_on", [True, False])
async def test_a_long_write_counts_as_stalled_only_without_progress(gets_on: bool) -> None:
    """The watchdog must not kill a node that quarantines a long tail: the next start would repeat the work."""
    disk, _, faults = disk_of(Recording())
    end = threading.Event()

    def long() -> None:
        while gets_on and not end.is_set():
            sum(range(1000))
        end.wait()

    began = time.monotonic()
    disk.write(long, lambda _: None)

    async def counted_anew() -> bool:
        return time.monotonic() - began - disk.stalled_s() > 0.2

    async def stalled() -> bool:
        return disk.stalled_s() > 0.2

    await eventually(counted_anew if gets_on else stalled, what="the watchdog's figure")
    end.set()
    disk.close()
    assert (disk.stalled_s(), faults) == (0.0, [])


async def test_a_long_running_append_counts_as_stalled(monkeypatch: pytest.MonkeyPatch) -> None:
    store, log, end = Recording(), LogBuilder(), threading.Event()
    log.add()
    disk, _, _ = disk_of(store)

    def append(appends: Sequence[Append], *, commit_size: int) -> None:
        while not end.is_set():
            sum(range(1000))

    monkeypatch.setattr(store, "append", append)
    disk.append(log.appends[0], commit_size=0)

    async def stalled() -> bool:
        return disk.stalled_s() > 0.2

    await eventually(stalled, what="the append under way")
    end.set()
    disk.close()
