"""Run a single daemon as a service manager would, using environment variables, signals and sd_notify(3).

For clusters, see tests/support/nodes.py.
"""

from __future__ import annotations

import os
import secrets
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Self

import replicad
from replicad.dev.process import NOT_INHERITED, node_command, pidfd_open, readable
from tests.support.nodes import TOKEN
from tests.support.tuned_node import NODE_PROGRAM
from tests.support.waiting import PATIENCE_S

DATAGRAM_BYTES = 4096
NO_TOKEN = {"AUTH_TOKEN": "unset"}


def run(*arguments: str, env: Mapping[str, str] | None = None, cwd: Path | None = None) -> tuple[int, str, str]:
    """Run ``replicad`` to completion and return its exit code, standard output and standard error."""
    process = subprocess.run(
        [*node_command(), *arguments],
        env=_environment(env or {}),
        cwd=cwd,
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        check=False,
    )
    return process.returncode, process.stdout, process.stderr


class Daemon:
    """A running ``replicad --config FILE`` process, which is killed when the context exits."""

    def __init__(
        self,
        config_file: Path,
        *,
        env: Mapping[str, str] | None = None,
        watchdog_s: float = 0.0,
        command: Sequence[str] | None = None,
    ) -> None:
        """Start the daemon. If specified, ``command`` replaces ``replicad`` and receives the same arguments."""
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        address = f"replicad-test-{secrets.token_hex(16)}"
        self._socket.bind(f"\0{address}")
        self.notifications: list[tuple[str, str]] = []  # (name, value) pairs, in the order received
        self.log_file = config_file.with_name(f"log-{secrets.token_hex(4)}")
        variables = {"NOTIFY_SOCKET": f"@{address}", **(env or {})}
        if watchdog_s:
            variables["WATCHDOG_USEC"] = str(int(watchdog_s * 1e6))
        with self.log_file.open("wb") as log:
            self.process = subprocess.Popen(
                [*(command or NODE_PROGRAM), "--config", str(config_file)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=_environment(variables),
            )
        self._pidfd = pidfd_open(self.process.pid)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self.process.poll() is None:
            self.process.kill()
        self.process.wait()
        os.close(self._pidfd)
        self._socket.close()

    @property
    def log(self) -> str:
        return self.log_file.read_text()

    def wait_for(
        self, matches: Callable[[str, str], bool], *, within_s: float = PATIENCE_S, what: str
    ) -> tuple[str, str]:
        """Return the next matching notification. Raises AssertionError on timeout or if the daemon exits."""
        deadline = time.monotonic() + within_s
        while (remaining_s := deadline - time.monotonic()) > 0:
            ready_fds = readable([self._socket.fileno(), self._pidfd], timeout_s=remaining_s)
            if self._socket.fileno() not in ready_fds:
                break  # timed out, or the process exited
            for name, value in self._receive():
                if matches(name, value):
                    return name, value
        exit_code = self.process.poll()
        reason = f"no notification within {within_s:g} s" if exit_code is None else f"daemon exited with {exit_code}"
        raise AssertionError(f"{what}: {reason}; last notifications: {self.notifications[-5:]}; log:\n{self.log}")

    def _receive(self) -> list[tuple[str, str]]:
        """Read one datagram, then record and return the notifications in it."""
        received = []
        for line in self._socket.recv(DATAGRAM_BYTES).decode().splitlines():
            name, _, value = line.partition("=")
            received.append((name, value))
        self.notifications += received
        return received

    def wait_ready(self) -> None:
        self.wait_for(lambda name, value: (name, value) == ("READY", "1"), what="ready")

    def wait_hung(self, watchdog_s: float) -> None:
        """Wait until ``watchdog_s`` elapses without a watchdog ping."""
        deadline = time.monotonic() + PATIENCE_S
        while time.monotonic() < deadline:
            try:
                self.wait_for(lambda name, _: name == "WATCHDOG", within_s=watchdog_s, what="a watchdog ping")
            except AssertionError:
                assert self.process.poll() is None, f"daemon exited instead of hanging; log:\n{self.log}"
                return
        raise AssertionError(f"daemon is still pinging the watchdog; last notifications: {self.notifications[-5:]}")

    def wait_status(self, *parts: str) -> str:
        """Return the next status line that contains all these parts."""

        def matches(name: str, value: str) -> bool:
            return name == "STATUS" and all(part in value for part in parts)

        _, status = self.wait_for(matches, what=f"a status containing {parts}")
        return status

    def names(self) -> list[str]:
        """Return the names of all notifications so far."""
        self._receive_pending()
        return [name for name, _ in self.notifications]

    def _receive_pending(self) -> None:
        self._socket.settimeout(0)
        while True:
            try:
                self._receive()
            except BlockingIOError:
                return

    def reload(self) -> None:
        """Trigger a reload and wait for it to finish. Raises AssertionError on timeout."""
        self.process.send_signal(signal.SIGHUP)
        self.wait_for(lambda name, _: name == "RELOADING", what="the start of the reload")
        self.wait_ready()

    def wait_for_exit(self) -> tuple[int, str]:
        """Wait for the daemon to exit, and return its exit code and last status line."""
        self.process.wait(PATIENCE_S)
        self._receive_pending()
        statuses = [value for name, value in self.notifications if name == "STATUS"]
        return self.process.returncode, statuses[-1]

    def terminate(self, number: signal.Signals = signal.SIGTERM) -> None:
        """Send a signal and wait for the daemon to exit. Raises AssertionError on timeout."""
        self.process.send_signal(number)
        try:
            self.process.wait(PATIENCE_S)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"still running {PATIENCE_S:g} s after {number.name}; log:\n{self.log}") from None


def _environment(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the current environment with inherited daemon settings removed and ``variables`` added.

    AUTH_TOKEN defaults to the token of the test clusters. To leave it unset, pass NO_TOKEN.
    """
    package = str(Path(replicad.__file__).resolve().parent.parent)
    inherited = {name: value for name, value in os.environ.items() if name not in NOT_INHERITED}
    environment = inherited | {"PYTHONPATH": package, "AUTH_TOKEN": TOKEN} | dict(variables)
    if NO_TOKEN.items() <= environment.items():
        del environment["AUTH_TOKEN"]
    return environment
