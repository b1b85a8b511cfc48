"""Perform a state machine's writes, other than appends.

The state machine waits for each of these writes to complete, and there is no event to report a failure. A write that
fails on a full disk is therefore retried until it succeeds or the state machine is replaced.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from replicad.core.effects import (
    BaseStored,
    DropTail,
    PromiseStored,
    StampsStored,
    StoreBase,
    StorePromise,
    StoreStamps,
    TailDropped,
)
from replicad.errors import DiskFullError
from replicad.log.state import StoreState
from replicad.process.logger import Logger
from replicad.server.node.host import Host
from replicad.server.node.sizes import DurableCommit


class MachineWrites:
    """Stores promises, rollback counters and log bases, and truncates the log."""

    def __init__(
        self, host: Host, commit: DurableCommit, *, quarantine: Callable[[int, str], None], retry_s: float, log: Logger
    ) -> None:
        self._host = host
        self._commit = commit
        self._quarantine = quarantine
        self._retry_s = retry_s
        self._log = log
        self._loop = asyncio.get_running_loop()
        self._latest_promise: StorePromise | None = None

    def store_promise(self, effect: StorePromise) -> None:
        """Persist a promise, then deliver PromiseStored."""
        machine = self._host.machine
        self._latest_promise = effect

        def on_result(result: object) -> None:
            if not isinstance(result, DiskFullError):
                self._host.feed(PromiseStored(effect.epoch, effect.membership))
            elif self._host.is_current(machine):  # the master receives no response until the promise is stored
                self._loop.call_later(self._retry_s, retry)

        def retry() -> None:
            if effect is self._latest_promise:  # an older promise must not replace a newer one
                self._host.retry(machine, effect)

        self._host.disk.write(
            lambda: self._host.store.set_promise(effect.epoch, effect.master, effect.membership), on_result
        )

    def store_stamps(self, effect: StoreStamps) -> None:
        """Persist the rollback counters, then deliver StampsStored.

        If the disk is full, the event reports the failure and the monitor is responsible for retrying.
        """
        self._host.disk.write(
            lambda: self._host.store.set_stamps(effect.stamps, makes_partial=effect.makes_partial),
            lambda result: self._host.feed(StampsStored(no_space=isinstance(result, DiskFullError))),
        )

    def drop_tail(self, effect: DropTail) -> None:
        """Move the records from ``effect.size`` onward to quarantine, then deliver TailDropped."""
        machine = self._host.machine

        def truncate() -> StoreState:
            self._quarantine(effect.size, effect.reason)
            self._host.store.truncate(effect.size)
            return self._host.store.load()

        def on_result(result: StoreState | DiskFullError) -> None:
            if isinstance(result, DiskFullError):  # the master waits or reconnects
                self._log.warning("disk_full", f"cannot move records to quarantine: {result}")
                self._loop.call_later(self._retry_s, self._host.retry, machine, effect)
            else:
                self._host.feed(TailDropped(result.tree, result.last_epoch, result.epoch_record))

        self._host.disk.write(truncate, on_result)

    def store_base(self, effect: StoreBase) -> None:
        """Replace the log with a log base, then deliver BaseStored."""
        machine = self._host.machine

        def install() -> StoreState:
            self._host.store.install(effect.base, effect.append)
            return self._host.store.load()

        def on_result(result: StoreState | DiskFullError) -> None:
            if isinstance(result, DiskFullError):
                self._log.warning("disk_full", f"cannot store the log base: {result}")
                self._loop.call_later(self._retry_s, self._host.retry, machine, effect)
            else:
                self._commit.size = result.commit_size
                self._host.feed(BaseStored(result))

        self._host.disk.write(install, on_result)
