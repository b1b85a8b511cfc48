"""Notify systemd: ready, status line, watchdog, requests for more time.

The protocol is sd_notify(3), through the sdnotify library; docs/understand/adr/0015 explains when each message is sent.
Without systemd nothing is sent.
"""

from __future__ import annotations

import asyncio
import os
import threading
import time
from collections.abc import Callable, Mapping
from typing import TypeVar

import sdnotify  # type: ignore[import-untyped]

SEND_TIMEOUT_S = 1.0  # systemd reads at once; if it hangs, losing a message is better than blocking the event loop
STATUS_CHARS = 512  # fits a line of `systemctl status`
STATUS_S = 1.0  # how often the status line is updated
EXTEND_S = 15.0  # after the unit's timeout, a start or stop that is silent for this long counts as hung

T = TypeVar("T")


class Notifier:
    """Sends messages to the service manager at NOTIFY_SOCKET, if there is one. Never raises."""

    def __init__(self) -> None:
        self._systemd = sdnotify.SystemdNotifier()
        if self._systemd.socket is not None:
            self._systemd.socket.settimeout(SEND_TIMEOUT_S)

    def ready(self) -> None:
        """Report that the node works, so that systemd starts the units that wait for it."""
        self._send("READY=1")

    def reloading(self) -> None:
        """Report that a reload has begun; :meth:`ready` reports its end.

        ``Type=notify-reload`` needs both lines in one message.
        """
        microseconds = time.clock_gettime_ns(time.CLOCK_MONOTONIC) // 1000
        self._send(f"RELOADING=1\nMONOTONIC_USEC={microseconds}")

    def status(self, text: str) -> None:
        """Set the line that `systemctl status` shows."""
        # A line break would begin another message of the protocol.
        line = "".join(char if char.isprintable() else " " for char in text[:STATUS_CHARS])
        self._send(f"STATUS={line}")

    def watchdog(self) -> None:
        """Report that the node works; needed at least every :func:`watchdog_interval_s`."""
        self._send("WATCHDOG=1")

    def stopping(self) -> None:
        """Report that the daemon has begun to stop."""
        self._send("STOPPING=1")

    def extend_timeout(self, seconds: float) -> None:
        """Request ``seconds`` from now before a start or stop counts as hung."""
        self._send(f"EXTEND_TIMEOUT_USEC={int(seconds * 1_000_000)}")

    def _send(self, state: str) -> None:
        # sdnotify encodes as latin-1 and systemd expects UTF-8; this keeps the UTF-8 bytes
        self._systemd.notify(state.encode("utf-8", "replace").decode("latin-1"))


def watchdog_interval_s(env: Mapping[str, str]) -> float | None:
    """Return how often to call :meth:`Notifier.watchdog`: half of WATCHDOG_USEC, as sd_watchdog_enabled(3) recommends.

    None if no watchdog is set, or it is meant for another process, or the value is not a number.
    """
    if env.get("WATCHDOG_PID", "") not in ("", str(os.getpid())):
        return None
    microseconds = env.get("WATCHDOG_USEC", "")
    if not microseconds.isdecimal() or int(microseconds) == 0:
        return None
    timeout_s = int(microseconds) / 1_000_000
    return timeout_s / 2


class Supervision:
    """Decides when systemd is notified.

    1. READY=1 is sent once, when the node asks for it, and after each later reload.
    2. WATCHDOG=1 is sent by the event loop, and only while no write to the disk hangs. So systemd restarts a node
       whose loop or disk hangs.
    3. More time is requested during a start and a stop, unless a write hangs.
    """

    def __init__(
        self, notifier: Notifier, *, describe: Callable[[], str], stalled_s: Callable[[], float], hung_write_s: float
    ) -> None:
        """``describe`` returns the status line; ``stalled_s`` returns the duration of the current write so far.

        Once that reaches ``hung_write_s``, no more time is requested.
        """
        self._hung_write_s = hung_write_s
        self._notifier = notifier
        self._describe = describe
        self._stalled_s = stalled_s
        self._sent = ""  # the status line that systemd has
        self._failure = ""  # once set, it replaces the usual status line
        self._stopping = False
        self.is_ready = False

    async def run(self) -> None:
        """Send what is due, until cancelled."""
        watchdog_s = watchdog_interval_s(os.environ)
        while True:
            self.update_status()
            stalled_s = self._stalled_s()
            if watchdog_s is not None and stalled_s < watchdog_s:
                self._notifier.watchdog()
            if (self._stopping or not self.is_ready) and stalled_s < self._hung_write_s:
                self._notifier.extend_timeout(EXTEND_S)
            await asyncio.sleep(min(STATUS_S, watchdog_s or STATUS_S))

    def update_status(self) -> None:
        """Send the status line if it has changed."""
        line = self._failure or self._describe()
        if line != self._sent:
            self._notifier.status(line)
            self._sent = line

    def ready(self) -> None:
        """Report that the node works, once."""
        if not self.is_ready:
            self.is_ready = True
            self._notifier.ready()

    def reloading(self) -> None:
        """Report that a reload has begun, but only if the node is ready: a reload ends with READY=1."""
        if self.is_ready and not self._stopping:
            self._notifier.reloading()

    def reloaded(self) -> None:
        """Report that the reload has ended; the status line shows its result."""
        self.update_status()
        if self.is_ready and not self._stopping:
            self._notifier.ready()

    def stopping(self) -> None:
        """Report that the node has begun to stop, and request more time for that from now on."""
        self._stopping = True
        self._notifier.stopping()

    def failed(self, text: str) -> None:
        """Keep ``text`` as the status line: `systemctl status` shows it after the node has stopped."""
        self._failure = text
        self.update_status()


async def run_extending_timeout(function: Callable[[], T], notifier: Notifier, *, status: str) -> T:
    """Run a slow ``function`` in a thread, and extend systemd's start timeout while it makes progress.

    Progress is processor time: a thread that waits for a hung disk uses none.

    ``status`` becomes the status line if the function takes longer than STATUS_S.
    """
    loop = asyncio.get_running_loop()
    clock: asyncio.Future[int] = loop.create_future()  # the id of the clock of the thread's processor time

    def run() -> T:
        loop.call_soon_threadsafe(clock.set_result, time.pthread_getcpuclockid(threading.get_ident()))
        return function()

    running = asyncio.ensure_future(asyncio.to_thread(run))
    previous_cpu_s: float | None = None
    while True:
        ended, _ = await asyncio.wait([running], timeout=STATUS_S)
        if ended:
            return await running
        cpu_s = time.clock_gettime(await clock)
        if previous_cpu_s is None:
            notifier.status(status)
        if previous_cpu_s is None or cpu_s > previous_cpu_s:
            notifier.extend_timeout(EXTEND_S)
        previous_cpu_s = cpu_s
