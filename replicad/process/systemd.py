"""systemd notifications: readiness, status line, watchdog and timeout extensions.

Messages use the sd_notify(3) protocol through the sdnotify library; docs/internals/adr/0031 explains when each is
sent. Outside systemd, notifications are no-ops.
"""

from __future__ import annotations

import asyncio
import os
import threading
import time
from collections.abc import Callable, Mapping
from typing import TypeVar

import sdnotify  # type: ignore[import-untyped]

SEND_TIMEOUT_S = 1.0  # systemd normally reads immediately; if it hangs, drop the message rather than block the loop
STATUS_CHARS = 512  # fits on one line of `systemctl status`
STATUS_S = 1.0  # how often the status line is updated
EXTEND_S = 15.0  # once the unit's timeout has passed, startup or shutdown is considered hung after this much silence

T = TypeVar("T")


class Notifier:
    """Sends messages to the service manager at NOTIFY_SOCKET, if there is one. Never raises."""

    def __init__(self) -> None:
        self._systemd = sdnotify.SystemdNotifier()
        if self._systemd.socket is not None:
            self._systemd.socket.settimeout(SEND_TIMEOUT_S)

    def ready(self) -> None:
        """Signal readiness, which lets systemd start dependent units."""
        self._send("READY=1")

    def reloading(self) -> None:
        """Signal the start of a reload; :meth:`ready` signals its completion.

        RELOADING=1 and MONOTONIC_USEC are sent in a single message, as ``Type=notify-reload`` requires.
        """
        microseconds = time.clock_gettime_ns(time.CLOCK_MONOTONIC) // 1000
        self._send(f"RELOADING=1\nMONOTONIC_USEC={microseconds}")

    def status(self, text: str) -> None:
        """Set the line that `systemctl status` shows."""
        # A newline would start another protocol message.
        line = "".join(char if char.isprintable() else " " for char in text[:STATUS_CHARS])
        self._send(f"STATUS={line}")

    def watchdog(self) -> None:
        """Ping the watchdog. Must be called at least every :func:`watchdog_interval_s`."""
        self._send("WATCHDOG=1")

    def stopping(self) -> None:
        """Signal that the daemon is shutting down."""
        self._send("STOPPING=1")

    def extend_timeout(self, seconds: float) -> None:
        """Extend the start or stop timeout to ``seconds`` from now."""
        self._send(f"EXTEND_TIMEOUT_USEC={int(seconds * 1_000_000)}")

    def _send(self, state: str) -> None:
        # sdnotify encodes as Latin-1 but systemd expects UTF-8, so pass the UTF-8 bytes through unchanged.
        self._systemd.notify(state.encode("utf-8", "replace").decode("latin-1"))


def watchdog_interval_s(env: Mapping[str, str]) -> float | None:
    """Return the watchdog ping interval: half of WATCHDOG_USEC, as sd_watchdog_enabled(3) recommends.

    Returns None if the watchdog is disabled or meant for another process, or if the value is not a number.
    """
    if env.get("WATCHDOG_PID", "") not in ("", str(os.getpid())):
        return None
    microseconds = env.get("WATCHDOG_USEC", "")
    if not microseconds.isdecimal() or int(microseconds) == 0:
        return None
    timeout_s = int(microseconds) / 1_000_000
    return timeout_s / 2


class Supervision:
    """Decides when to notify systemd.

    1. READY=1 is sent once when the node declares itself ready, and again after each subsequent reload.
    2. WATCHDOG=1 is sent from the event loop, and is withheld while a disk write is hung. systemd therefore restarts a
       node whose event loop or disk hangs.
    3. Timeouts are extended during startup and shutdown, unless a write is hung.
    """

    def __init__(
        self, notifier: Notifier, *, describe: Callable[[], str], stalled_s: Callable[[], float], hung_write_s: float
    ) -> None:
        """Set up the notifications without sending any.

        Args:
            notifier: Sends the messages to systemd.
            describe: Returns the status line.
            stalled_s: Returns how long the current disk write has been running.
            hung_write_s: The duration after which a write is considered hung and timeouts are no longer extended.
        """
        self._hung_write_s = hung_write_s
        self._notifier = notifier
        self._describe = describe
        self._stalled_s = stalled_s
        self._sent = ""  # the status line last sent to systemd
        self._failure = ""  # overrides the normal status line once set
        self._stopping = False
        self.is_ready = False

    async def run(self) -> None:
        """Send periodic notifications until canceled."""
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
        """Signal readiness, unless it has already been signaled."""
        if not self.is_ready:
            self.is_ready = True
            self._notifier.ready()

    def reloading(self) -> None:
        """Signal the start of a reload.

        This is skipped during startup, because the READY=1 that ends a reload would signal readiness too early.
        """
        if self.is_ready and not self._stopping:
            self._notifier.reloading()

    def reloaded(self) -> None:
        """Signal that the reload is complete and show its result in the status line."""
        self.update_status()
        if self.is_ready and not self._stopping:
            self._notifier.ready()

    def stopping(self) -> None:
        """Signal the start of shutdown and begin extending the stop timeout."""
        self._stopping = True
        self._notifier.stopping()

    def failed(self, text: str) -> None:
        """Pin ``text`` as the status line, so that `systemctl status` shows it after the node exits."""
        self._failure = text
        self.update_status()


async def run_extending_timeout(function: Callable[[], T], notifier: Notifier, *, status: str) -> T:
    """Run a slow ``function`` in a thread, extending systemd's start timeout as long as it makes progress.

    Progress is measured in CPU time, which does not advance while the thread is blocked on a hung disk.

    ``status`` becomes the status line if the function takes longer than STATUS_S.
    """
    loop = asyncio.get_running_loop()
    clock: asyncio.Future[int] = loop.create_future()  # the ID of the thread's CPU-time clock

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
