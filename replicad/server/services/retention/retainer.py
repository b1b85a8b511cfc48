"""Delete expired records (docs/internals/adr/0047). This runs on every node.

1. Each node determines which records have expired using its own config and clock (ages.py, clock_watch.py). To do so,
   it stores an hourly mark of its time and commit size.
2. The master appends a retention record with the start offset that a majority of voters allows (proposer.py).
3. A node applies a committed retention record only if it also allows that start offset (dropper.py). It then stores a
   log base in place of the earlier records, whose space is reclaimed later (sweeper.py).

As a result, no single clock, config or master can delete a record on another node.

Deletion also requires the *consent* of the consumers in ``retention.wait_for``, or by default of all archivers. An
archiver consents by approving deletion after it has verified the records in its archive. Consent is valid only within
one origin, which changes when the log is restored or loses data.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

from replicad.config.live import LiveConfig
from replicad.config.model import Retention
from replicad.core.effects import Dropped, State
from replicad.core.master import Master
from replicad.errors import (
    CorruptionError,
    DiskFullError,
    ServiceError,
)
from replicad.log.base import Base
from replicad.log.record import Messages
from replicad.process.logger import Logger
from replicad.server.node.runtime import Runtime, origin_at
from replicad.server.services.consumers.positions import Positions
from replicad.server.services.retention import expiry
from replicad.server.services.retention.ages import Ages, MarkKeeper
from replicad.server.services.retention.blockers import Wait, WaitKind
from replicad.server.services.retention.clock_watch import ClockWatch
from replicad.server.services.retention.dropper import Dropper
from replicad.server.services.retention.expiry import Mark
from replicad.server.services.retention.proposer import Proposer
from replicad.storage.store import head_at


class Retainer:
    """Finds and deletes a node's expired records. On the master, it also proposes deletions to the cluster."""

    def __init__(
        self,
        live: LiveConfig,
        runtime: Runtime,
        *,
        written_ms: int,
        request_vote: Callable[[str], Awaitable[int]],
        append: Callable[[Messages], Awaitable[None]],
        log: Logger,
    ) -> None:
        """Set up the retention components.

        Args:
            live: The node's config.
            runtime: The running node.
            written_ms: The time of the last log write before this process started.
            request_vote: Returns another node's ``allowed_size``. Raises ServiceError or PeerError.
            append: Appends messages and waits for them to commit. Raises ServiceError.
            log: The logger.
        """
        store = runtime.store
        self._live = live
        self._runtime = runtime
        self._request_vote = request_vote
        self._log = log
        self._positions = Positions(store)
        self._last_commit_size = 0  # at the last step
        self._held_offset = 0  # legal holds keep the records from here on
        self.awaited: tuple[str, ...] = ()  # the consumers that retention waited for at the last step

        data_dir = Path(live.config.data_dir)
        read = runtime.disk.read
        is_only_voter = runtime.machine.settings.voters == 1
        last_write = Mark(written_ms, runtime.commit_on_disk)
        self._clock = ClockWatch(data_dir, live.tuning, written_ms=written_ms, is_only_voter=is_only_voter)
        self._marks = MarkKeeper(data_dir, store, live.tuning, read=read, last_write=last_write)
        self._proposer = Proposer(store, self._positions, live.tuning, read=read, vote_of=self._vote_of, append=append)
        self._dropper = Dropper(store, self._clock, settings=lambda: live.config.retention, read=read, drop=self._drop)

    @property
    def ages(self) -> Ages:
        """The record ages according to this node's clock, regardless of consumer progress."""
        return self._dropper.ages

    @property
    def allowed_size(self) -> int:
        """The offset below which this node allows deletion."""
        return self._dropper.allowed_size

    @property
    def overdue_size(self) -> int:
        """The offset below which records should have been deleted by now."""
        return min(self.ages.overdue_size, self._held_offset)

    @property
    def wait(self) -> Wait | None:
        """The condition that is blocking deletion, or None if retention is disabled or not blocked."""
        if self._live.config.retention is None:
            return None
        begin = self._runtime.store.begin
        if self.ages.expired_size > begin and not self._clock.is_trusted:
            return Wait(WaitKind.CLOCK, "ten minutes after startup or a clock jump")
        consent = self._dropper.consent
        # A consumer that blocks all deletion is reported even before any records expire.
        if consent.wait and (consent.size == 0 or consent.size < self.ages.expired_size):
            return consent.wait
        if self.ages.overdue_size <= begin:  # a short wait for other nodes is normal
            return None
        if isinstance(self._runtime.machine, Master):
            return self._proposer.wait
        return Wait(WaitKind.MASTER, "the master's retention record")

    async def run(self) -> None:
        """Run retention periodically until canceled."""
        while True:
            try:
                await self.step()
            except CorruptionError as exc:
                self._runtime.report_corruption(exc)
            except (ServiceError, DiskFullError):
                pass  # the start offset moved, the master changed, or the disk is full; the next step retries
            await asyncio.sleep(self._live.tuning.retention_check_s)

    async def step(self) -> None:
        """Run one retention cycle: update the record ages, propose a deletion and delete records, as needed."""
        runtime = self._runtime
        settings = self._live.config.retention
        if self._are_ages_due():
            await self._update_ages()
        if settings is None:
            return
        commit_size = await self._commit_size_on_disk()
        origin = origin_at(runtime.machine)
        self.awaited = await runtime.disk.read(partial(self._positions.awaited, settings, commit_size))
        read_consent = partial(
            expiry.consent_of,
            self._positions,
            self.awaited,
            origin=origin,
            size=commit_size,
            holds=settings.holds,
        )
        self._dropper.consent = await runtime.disk.read(read_consent)
        self._held_offset = await runtime.disk.read(partial(self._first_held, settings, commit_size))
        machine = runtime.machine
        if isinstance(machine, Master) and machine.state is State.OPEN and origin:
            await self._propose(machine, settings, commit_size)
        await self._dropper.drop_allowed(settings, commit_size=commit_size)

    def _first_held(self, settings: Retention, commit_size: int) -> int:
        """Return the first offset that legal holds keep, given that only whole batches are deleted. Reads from disk."""
        offset = expiry.consent_of(self._positions, settings.holds, origin=None, size=commit_size).size
        store = self._runtime.store
        return head_at(store, offset).first_offset if store.begin < offset < commit_size else offset

    async def _commit_size_on_disk(self) -> int:
        """Return the commit size stored on disk, after bringing it up to date if the log is idle.

        The update is needed because the commit size is normally written only together with new batches.
        """
        commit_size = self._runtime.machine.log.commit_size
        if commit_size == self._last_commit_size:
            await self._runtime.commit_to_disk()
        self._last_commit_size = commit_size
        return self._runtime.commit_on_disk

    def _are_ages_due(self) -> bool:
        """Return whether it is time to store a new time mark and recompute the record ages."""
        computed_at = self.ages.computed_at
        if abs(time.time() - computed_at.time_ms / 1000) >= self._live.tuning.retention_mark_s:
            return True  # the interval has elapsed, or the clock was set back by that much
        if self.ages.settings != self._live.config.retention:
            return True  # a reload changed the settings
        if self._runtime.is_in_sync:
            return not self._marks.has_marks  # the first mark is due as soon as the node has caught up
        # After a long downtime, the master may have deleted the records that this worker needs next. The worker then
        # replaces its log with the master's log base, but only if all its records have expired, so it needs their ages.
        machine = self._runtime.machine
        return machine.state is State.WAITING and computed_at.size != machine.log.commit_size

    async def _update_ages(self) -> None:
        """Store a mark and recompute the ages."""
        settings = self._live.config.retention
        is_in_sync = self._runtime.is_in_sync
        size = await self._runtime.visible_size("committed")
        now = Mark(time.time_ns() // 1_000_000, size)  # the time is read after the size, so no record is newer
        await self._runtime.disk.read(self._clock.check)  # detect a clock jump before using this time for expiry
        ages = await self._marks.update(now, settings, is_in_sync=is_in_sync)
        if settings != self.ages.settings:
            self._proposer.end_pause()  # new settings take effect immediately
        self._dropper.set_ages(ages)
        self._runtime.set_expired(ages.expired_size)

    async def _propose(self, master: Master, settings: Retention, commit_size: int) -> None:
        """Poll the voters if a poll is due, and append a retention record if they allow it.

        Expired deletion approvals are ignored here, although they remain sufficient for applying an existing retention
        record.
        """
        now_ms = time.time_ns() // 1_000_000
        read_consent = partial(
            expiry.consent_of,
            self._positions,
            self.awaited,
            holds=settings.holds,
            origin=origin_at(master),
            size=commit_size,
            now_ms=now_ms,
        )
        consent = await self._runtime.disk.read(read_consent)
        situation = (master, min(self.allowed_size, consent.size), self.ages.computed_at)
        if self._proposer.start_poll_if_due(situation, now_s=time.monotonic()):
            voters = master.settings.voter_list
            await self._proposer.propose(voters, consent, commit_size=commit_size, overdue_size=self.ages.overdue_size)

    async def _vote_of(self, name: str) -> int:
        if name == self._live.config.node:
            return self.allowed_size
        return await self._request_vote(name)

    async def _drop(self, base: Base) -> None:
        """Advance the log's start offset to ``base.begin``, first on disk and then in the state machine."""
        runtime = self._runtime
        count = base.begin - runtime.store.begin
        await runtime.disk.written(partial(runtime.store.drop, base))
        runtime.feed(Dropped(base.begin))
        self._log.info("dropped", f"the log now starts at offset {base.begin}", begin=base.begin, records=count)
