"""Drop the records that have expired (docs/understand/adr/0047). This runs on every node.

1. Each node computes which records have expired, from its own config and its own clock.
2. The master appends a retain record for the size that a majority of the voters allows.
3. A node obeys a committed retain record only if it allows that size itself.

So no single clock, config or master deletes a record on another node.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple, TypeVar

from replicad.config.live import LiveConfig
from replicad.config.model import Config
from replicad.config.units import DAY_S, period_text
from replicad.core.effects import Dropped, State
from replicad.core.master import Master
from replicad.errors import (
    DamagedError,
    DataDirectoryError,
    DiskFullError,
    OffsetExpired,
    PeerError,
    ServiceError,
    StorageError,
)
from replicad.files import exists, sync_directory
from replicad.log.record import Messages
from replicad.node.runtime import Runtime, origin_at
from replicad.process.logger import Logger
from replicad.services.consumers.positions import Positions
from replicad.services.retention import expiry as retention
from replicad.services.retention.expiry import Consent, Mark

T = TypeVar("T")

MS_PER_S = 1000  # of retention.keep
CHECK_S = 1.0  # between two looks at the clock and the log
MARK_S = 3600.0  # between two marks, by the wall clock
PROPOSE_S = 600.0  # at least between two retain records
SETTLE_S = 600.0  # a node allows no drop for this time after its clock has jumped by more than MARK_S
OVERDUE_S = DAY_S  # an expired record that is still kept after this time is reported
BUSY_REST, IDLE_REST = 19.0, 1.0  # for each second of a sweep, while the log grows and while it does not


class RetentionState(NamedTuple):
    """The fields of StatusResponse in proto/replicad/wire/v1/log.proto."""

    keep_ms: int = 0
    wait_for: tuple[str, ...] = ()
    expired_size: int = 0
    overdue: int = 0
    retention_waits: str = ""
    wait_for_unset: bool = False


class ClockWatch:
    """Distrusts the wall clock for SETTLE_S after it has jumped ahead, so that a wrong time can be corrected.

    A long stop since the last write, at ``written_ms``, looks like a jump. A file carries the wait over a restart.
    """

    def __init__(self, data_dir: Path, *, written_ms: int, is_only_voter: bool) -> None:
        self._file = data_dir / "clock-jumped"
        self._offset_s = (written_ms / 1000 or time.time()) - time.monotonic()
        # No other clock protects the log of the only voter.
        must_wait = is_only_voter or exists(self._file)
        self._trusted_at = time.monotonic() + SETTLE_S if must_wait else 0.0

    @property
    def is_trusted(self) -> bool:
        return time.monotonic() >= self._trusted_at

    def look(self) -> None:
        """Compare the wall clock with the monotonic one. This blocks."""
        before_s = self._offset_s
        self._offset_s = time.time() - time.monotonic()
        with suppress(OSError):  # this process waits without the file, too
            if self._offset_s - before_s > MARK_S:
                self._trusted_at = time.monotonic() + SETTLE_S
                self._file.touch(mode=0o600)
                sync_directory(self._file.parent)
            elif self.is_trusted:
                self._file.unlink(missing_ok=True)


class Retainer:
    """Marks, proposes and drops. ``expired_on`` asks another node for its ``expired_size``, and ``append`` returns when
    a majority has the messages; both raise ServiceError or PeerError. ``written_ms`` is the time of the last write
    before this process.
    """

    def __init__(
        self,
        live: LiveConfig,
        runtime: Runtime,
        *,
        written_ms: int,
        expired_on: Callable[[str], Awaitable[int]],
        append: Callable[[Messages], Awaitable[None]],
        log: Logger,
    ) -> None:
        self._live, self._runtime, self._store, self._log = live, runtime, runtime.store, log
        self._expired_on, self._append, self._positions = expired_on, append, Positions(runtime.store)
        self._data_dir = Path(live.config.data_dir)
        self._last_write = Mark(written_ms, runtime.commit_on_disk)
        self._marks: list[Mark] | None = None  # until the file is read
        self._settings = live.config.retention  # with which the next three were computed
        self._computed = Mark(0, 0)
        self._expired = self._overdue = 0
        self._consent = Consent(0)  # this and the next: at the last step
        self._commit_size = 0
        self._refusing = ""  # on the master: the voters that do not agree
        self._asked: object = None  # the state in which the master last asked the voters
        self._ask_at, self._ask_wait_s, self._propose_at = 0.0, CHECK_S, 0.0
        self._clock = ClockWatch(
            self._data_dir, written_ms=written_ms, is_only_voter=runtime.machine.settings.voters == 1
        )

    @property
    def state(self) -> RetentionState:
        """The state for Status. After a reload, nothing is allowed until the new settings are applied."""
        if (settings := self._live.config.retention) is None:
            return RetentionState()
        begin = self._store.begin
        waits = self._consent.holder if self._consent.size < max(1, self._expired) else ""
        if self._expired > begin and not self._clock.is_trusted:
            waits = "ten minutes after its start or a jump of its clock"
        elif self._expired > begin and not origin_at(self._runtime.machine):
            waits = "all nodes to run release 0.4"
        elif self._overdue > begin and not waits:
            waits = self._refusing if isinstance(self._runtime.machine, Master) else "the master's retain record"
        keep_ms = round(MS_PER_S * settings.keep_s)
        return RetentionState(
            keep_ms, settings.consumers, self._allowed, max(0, self._overdue - begin), waits, settings.wait_for is None
        )

    @property
    def expired(self) -> int:
        """The size below which records have expired by this node's clock, whatever the consumers have read."""
        return self._expired

    @property
    def _allowed(self) -> int:
        is_valid = self._settings == self._live.config.retention and self._clock.is_trusted
        return min(self._expired, self._consent.size) if is_valid else 0

    async def run(self) -> None:
        """Work until cancelled."""
        while True:
            try:
                await self._step()
            except DamagedError as exc:
                self._runtime.damaged(exc)
            except (ServiceError, DiskFullError):  # the begin has moved, the master has changed, or the disk is full
                pass
            await asyncio.sleep(CHECK_S)

    async def _step(self) -> None:
        runtime, settings = self._runtime, self._live.config.retention
        if self._is_due():
            await self._compute()
        if settings is None:
            return
        if self._commit_size == (commit_size := runtime.machine.log.commit_size):  # else the next batch writes it
            await runtime.commit_to_disk()
        self._commit_size, size, origin = commit_size, runtime.commit_on_disk, origin_at(runtime.machine)
        self._consent = await self._read(
            retention.consent_of, self._positions, settings.consumers, origin=origin, size=size
        )
        if isinstance(master := runtime.machine, Master) and master.state is State.OPEN and origin:
            await self._propose(master, size, settings.consumers)
        base = await self._read(retention.base_to_drop, self._store, self._allowed, size=size)
        if base and settings == self._live.config.retention and base.begin <= self._allowed:
            count = base.begin - self._store.begin
            await runtime.disk.written(partial(self._store.drop, base))
            runtime.feed(Dropped(base.begin))
            self._log.info("dropped", f"the log now begins at offset {base.begin}", begin=base.begin, records=count)

    async def _read(self, function: Callable[..., T], *arguments: object, **options: object) -> T:
        return await self._runtime.disk.read(partial(function, *arguments, **options))

    # --- this node's clock ----------------------------------------------------------------------------------------

    @property
    def _has_marks(self) -> bool:
        return bool(self._marks and self._marks[-1].size >= self._store.begin)

    def _is_due(self) -> bool:
        runtime, (time_ms, size) = self._runtime, self._computed
        if abs(time.time() - time_ms / 1000) >= MARK_S or self._settings != self._live.config.retention:
            return True
        if runtime.is_in_sync:
            return not self._has_marks
        return runtime.machine.state is State.WAITING and size != runtime.machine.log.commit_size  # for a base

    async def _compute(self) -> None:
        """Store a mark, and compute what has expired."""
        store, settings, is_in_sync = self._store, self._live.config.retention, self._runtime.is_in_sync
        size = await self._runtime.visible_size("committed")
        now = Mark(time.time_ns() // 1_000_000, size)  # the time is read last, so the records are not newer
        await self._read(self._clock.look)  # before anything expires by this time
        if self._marks is None:
            self._marks = await self._read(retention.load_marks, self._data_dir, store, size=size)
            if self._has_marks and self._marks[-1].size < self._last_write.size:  # by the records of up to an hour
                self._marks = retention.with_mark(self._marks, await self._last_mark(now), begin=store.begin)
        if is_in_sync or self._has_marks:
            before, self._marks = self._marks, retention.with_mark(self._marks, now, begin=store.begin)
            if self._marks and (self._marks != before or not self._computed.time_ms):
                with suppress(OSError):  # without a mark, records are only kept longer
                    await self._read(retention.save_marks, self._data_dir, store, self._marks)
        sizes = [0, 0]
        if settings:
            expired = partial(self._read, retention.expired_size, store, self._marks, now=now)
            sizes = [await expired(keep_ms=round(MS_PER_S * (settings.keep_s + more_s))) for more_s in (0, OVERDUE_S)]
        if settings != self._settings:
            self._consent = Consent(0)
            self._propose_at = 0.0
        self._settings, self._computed, (self._expired, self._overdue) = settings, now, sizes
        self._runtime.set_expired(self._expired)

    async def _last_mark(self, now: Mark) -> Mark:
        """Return the mark that the last process did not store. The later of the file's and the batch's time counts."""
        time_ms, size = self._last_write
        batches = await self._read(self._store.read, size - 1, max_bytes=1)
        return Mark(max([time_ms, *(min(each.time_ms, now.time_ms) for each in batches)]), size)

    # --- the master -----------------------------------------------------------------------------------------------

    async def _propose(self, master: Master, size: int, wait_for: tuple[str, ...]) -> None:
        """Append a retain record if the voters allow more than the last one. Ask them less often while they do not."""
        now_ms = time.time_ns() // 1_000_000
        recent = await self._read(
            retention.consent_of, self._positions, wait_for, origin=origin_at(master), size=size, now_ms=now_ms
        )
        if (state := (master, min(self._allowed, recent.size), self._computed)) != self._asked:
            self._asked, self._ask_at, self._ask_wait_s = state, 0.0, CHECK_S
        if time.monotonic() < max(self._ask_at, self._propose_at):
            return
        self._ask_at, self._ask_wait_s = time.monotonic() + self._ask_wait_s, min(2 * self._ask_wait_s, PROPOSE_S)
        voters = master.settings.voter_list
        sizes = dict(zip(voters, await asyncio.gather(*map(self._size_on, voters)), strict=True))
        self._refusing = ", ".join(name for name in voters if sizes[name] < self._overdue)
        self._refusing = self._refusing and f"the voters {self._refusing}"
        if recent.size < self._overdue:
            self._refusing = recent.holder
        allowed = min(recent.size, retention.majority_size(sizes, voters))
        retain = await self._read(retention.next_retain, self._store, allowed, size=size)
        if retain:
            for consumer in await self._read(self._positions.renewed, retain.begin, size):
                await self._append(consumer.message())
            await self._append(retain.message())
            self._propose_at = time.monotonic() + PROPOSE_S

    async def _size_on(self, name: str) -> int:
        with suppress(ServiceError, PeerError):
            return self._allowed if name == self._live.config.node else await self._expired_on(name)
        return 0


class Sweeper:
    """Deletes dropped records after each drop and start, and their ids once a day."""

    def __init__(self, runtime: Runtime, *, log: Logger) -> None:
        self._runtime, self._store, self._log = runtime, runtime.store, log
        self._begin = self._ids_begin = 0  # up to which each was swept
        self._ids_at_s = -math.inf

    async def run(self) -> None:
        """Sweep until cancelled."""
        while True:
            try:
                await self._sweep()
            except DamagedError as exc:
                self._runtime.damaged(exc)
                await asyncio.sleep(PROPOSE_S)
            except DiskFullError:
                pass
            await asyncio.sleep(CHECK_S)

    async def _sweep(self) -> None:
        store, began = self._store, time.monotonic()
        if (begin := store.begin) > self._begin:
            while await self._step(store.sweep):
                pass
            self._begin = begin
            took_s = round(time.monotonic() - began, 1)
            self._log.info("swept", f"the space of the records below offset {begin} is free", took_s=took_s)
        if begin > self._ids_begin and abs(time.time() - self._ids_at_s) >= DAY_S:
            after: str | None = ""
            while after is not None:
                after = await self._step(partial(store.sweep_ids, after))
            self._ids_begin, self._ids_at_s = begin, time.time()

    async def _step(self, work: Callable[[], T]) -> T:
        """Return ``work()`` from the writing thread, after a rest that leaves the disk to posts."""

        def timed() -> tuple[T, float] | DamagedError:
            began = time.monotonic()
            try:
                return work(), time.monotonic() - began
            except DamagedError as exc:  # otherwise the node would stop
                return exc

        size = self._runtime.machine.log.tip
        if isinstance(done := await self._runtime.disk.written(timed), DamagedError):
            raise done
        result, took_s = done
        await asyncio.sleep(IDLE_REST * took_s)
        if self._runtime.machine.log.tip != size:
            await asyncio.sleep((BUSY_REST - IDLE_REST) * took_s)
        return result


def preview_text(config: Config) -> str:
    """Return how many records the config's retention lets this node drop now; "" without retention or a log."""
    if (settings := config.retention) is None:
        return ""
    keep_ms, now_ms = round(MS_PER_S * settings.keep_s), time.time_ns() // 1_000_000
    with suppress(StorageError, DataDirectoryError, OffsetExpired, OSError):
        found = retention.preview(Path(config.data_dir), keep_ms=keep_ms, wait_for=settings.consumers, now_ms=now_ms)
        text = f"keep {period_text(settings.keep_s)} lets this node drop {found.allowed - found.begin}"
        text += f" of its {found.size - found.begin} records now"
        if found.allowed < found.expired:
            text += f", and {found.expired - found.allowed} more wait for {found.waits_for}"
        elif found.waits_for:
            text += f"; it waits for {found.waits_for}"
        if settings.wait_for is None:
            text += "; without wait_for, it does not wait for an archive"
        return text
    return ""
