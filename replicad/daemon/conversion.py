"""Run the conversion of a log of release 0.4 at a node's start: report its progress, and end it on a signal."""

from __future__ import annotations

import asyncio
import signal
import time
from contextlib import suppress
from pathlib import Path

from replicad.config.model import Config
from replicad.errors import BusyError, DirectoryInUseError
from replicad.process.logger import get_logger
from replicad.process.systemd import STATUS_S, Notifier, run_extending_timeout
from replicad.storage.conversion import convert_log, needs_conversion

_STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)
_LOG_EVERY_S = 30.0  # a container has no status line
_STATUS = "converting the log of release 0.4"  # the package's postinst waits while the status has this first word

_log = get_logger("replicad")


async def convert_if_needed(config: Config, notifier: Notifier) -> bool:
    """Convert the node's log if it is of release 0.4. Return False if a signal has asked the node to stop.

    Raises BusyError if the directory is in use, and the errors of :func:`replicad.storage.conversion.convert_log`.
    """
    data_dir = Path(config.data_dir)
    if not await run_extending_timeout(lambda: needs_conversion(data_dir), notifier, status=f"opening {data_dir}"):
        return True
    conversion = _Conversion(config, notifier)
    loop = asyncio.get_running_loop()
    # Without a handler, the unfinished file would stay, and the first process of a container would ignore the signal.
    for number in _STOP_SIGNALS:
        loop.add_signal_handler(number, conversion.stop)
    try:
        with suppress(_StoppedError):
            await run_extending_timeout(conversion.run, notifier, status=_STATUS)
    except DirectoryInUseError as exc:
        raise BusyError(str(exc)) from exc
    finally:
        for number in _STOP_SIGNALS:
            loop.remove_signal_handler(number)
    notifier.status("stopped during the conversion of the log" if conversion.is_stopped else f"opening {data_dir}")
    return not conversion.is_stopped


class _StoppedError(Exception):
    """Ends the conversion after a signal."""


class _Conversion:
    """One conversion. A thread calls :meth:`run`, and the event loop may call :meth:`stop` meanwhile."""

    def __init__(self, config: Config, notifier: Notifier) -> None:
        self._config = config
        self._notifier = notifier
        # By time.monotonic():
        self._next_status = 0.0
        self._next_log = 0.0
        self.is_stopped = False

    def run(self) -> None:
        config = self._config
        began = time.monotonic()
        convert_log(Path(config.data_dir), cluster=config.cluster, node=config.node, on_progress=self._report)
        took_ms = int((time.monotonic() - began) * 1000)
        _log.info("converted", "the log is converted; release 0.4 can no longer open it", took_ms=took_ms)

    def stop(self) -> None:
        self.is_stopped = True

    def _report(self, converted: int, total: int) -> None:
        if self.is_stopped:
            raise _StoppedError
        now = time.monotonic()
        if now < self._next_status:
            return
        text = f"{_STATUS}: {100 * converted // total} %, {converted} of {total} records"
        self._notifier.status(text)
        self._next_status = now + STATUS_S
        if now >= self._next_log:
            _log.info("converting", text)
            self._next_log = now + _LOG_EVERY_S
