"""Start, signal and stop the process of one node.

The pid in a pid file may belong to another process by now. So a pidfd is opened first, then the process's command line
is compared with the node's configuration file, and signals are sent through the pidfd. A pidfd is Linux's
descriptor of one process; it becomes readable when that process ends.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import os
import secrets
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple

import replicad
from replicad.dev.layout import DevNode
from replicad.errors import OperatorError
from replicad.net.listening import bind_error, is_held

DATAGRAM_BYTES = 4096  # the longest notification that we read from a node
EXIT_TIMEOUT_S = 5.0  # for the kernel to remove a process that is already ending
LOG_LINES = 15  # of the node's output in an error message
REPORT_S = 3.0  # a slow start is reported after this time; the interval doubles each time

#: Variables that configure a daemon: nodes must not inherit them from our environment.
NOT_INHERITED = (
    "PORT",
    "MACHINE_ID",
    "AUTH_TOKEN",
    "CREDENTIALS_DIRECTORY",
    "NOTIFY_SOCKET",
    "WATCHDOG_USEC",
    "WATCHDOG_PID",
    "REPLICAD_CERTIFICATE",
    "REPLICAD_KEY",
    "REPLICAD_GATEWAY_TLS_CERT",
    "REPLICAD_GATEWAY_TLS_KEY",
)

#: System calls with the same number on all processors (Linux's include/uapi/asm-generic/unistd.h).
_PIDFD_SEND_SIGNAL = 424
_PIDFD_OPEN = 434
_PR_SET_PDEATHSIG = 1  # prctl(2)


class OpenProcess(NamedTuple):
    """A node's running process. ``pidfd`` refers to this process even after its end."""

    pid: int
    pidfd: int


@contextlib.contextmanager
def open_process(node: DevNode) -> Iterator[OpenProcess | None]:
    """Open the node's process for the duration of the context; None if it is not running."""
    with contextlib.ExitStack() as stack:
        process = None
        with contextlib.suppress(OSError, ValueError):  # no pid file, no pid in it, or no such process
            pid = int(node.pid_file.read_text())
            pidfd = pidfd_open(pid)
            stack.callback(os.close, pidfd)
            command_line = Path(f"/proc/{pid}/cmdline").read_bytes()
            if not command_line:  # It is ending, but still uses its port and data directory. Wait for its end.
                readable([pidfd], timeout_s=EXIT_TIMEOUT_S)
            elif os.fsencode(node.config_file) in command_line.split(b"\0"):
                process = OpenProcess(pid, pidfd)
        yield process


def pidfd_open(pid: int) -> int:
    """As os.pidfd_open, which a Python built for older systems lacks, for example that of conda-forge."""
    return _system_call(_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(pidfd: int, number: signal.Signals) -> None:
    """As signal.pidfd_send_signal; see :func:`pidfd_open`."""
    _system_call(_PIDFD_SEND_SIGNAL, pidfd, number, 0, 0)


def _system_call(number: int, *arguments: int) -> int:
    result = int(ctypes.CDLL(None, use_errno=True).syscall(number, *map(ctypes.c_long, arguments)))
    if result < 0:
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error))
    return result


def pid_of(node: DevNode) -> int | None:
    """Return the node's pid, None if it is not running."""
    with open_process(node) as process:
        return process.pid if process else None


def end(nodes: Iterable[DevNode], *signals: signal.Signals, timeout_s: float) -> list[DevNode]:
    """Send the signals to the nodes and wait for their end. Returns those that still run after ``timeout_s``."""
    deadline = time.monotonic() + timeout_s
    with contextlib.ExitStack() as stack:
        running: dict[int, DevNode] = {}  # by pidfd
        for node in nodes:
            if process := stack.enter_context(open_process(node)):
                running[process.pidfd] = node
        for pidfd in running:
            for number in signals:
                with contextlib.suppress(ProcessLookupError):
                    pidfd_send_signal(pidfd, number)
        while running:
            left_s = deadline - time.monotonic()
            if left_s <= 0:
                break
            for pidfd in readable(running, timeout_s=left_s):
                del running[pidfd]
        return list(running.values())


def remove_pid_file(node: DevNode) -> None:
    """Remove the pid file of a node that is not running."""
    with locked(node.directory):
        if pid_of(node) is None:
            node.pid_file.unlink(missing_ok=True)


def readable(descriptors: Iterable[int], *, timeout_s: float | None) -> set[int]:
    """Wait until descriptors are readable (a pidfd: the process has ended) and return them; empty after a timeout."""
    poll = select.poll()  # select() supports only descriptors below 1024
    for descriptor in descriptors:
        poll.register(descriptor, select.POLLIN)
    return {descriptor for descriptor, _ in poll.poll(None if timeout_s is None else timeout_s * 1000)}


@dataclass(slots=True)
class Starting:
    """A started node that may not be ready yet."""

    node: DevNode
    child: subprocess.Popen[bytes]
    notifications: socket.socket
    log_start: int  # size of the log file before this start
    ready: bool = False
    status: str = ""  # its latest STATUS=

    def take_notification(self) -> None:
        """Read one sd_notify(3) message: lines of NAME=VALUE."""
        for line in self.notifications.recv(DATAGRAM_BYTES).decode(errors="replace").splitlines():
            name, _, value = line.partition("=")
            if name == "READY":
                self.ready = value == "1"
            elif name == "STATUS":
                self.status = value

    def failed(self, how: str) -> OperatorError:
        """Return the error, with the last lines that the node has logged since its start."""
        with self.node.log_file.open("rb") as file:
            file.seek(self.log_start)
            lines = file.read().decode(errors="replace").splitlines()
        log = "\n".join(f"    {line}" for line in lines[-LOG_LINES:]) or "    (empty)"
        return OperatorError(f"{self.node.name} {how}. End of its log:\n{log}")


def spawn(node: DevNode, *, command: Sequence[str], token: str) -> Starting:
    """Start the node's process and write its pid file. Raises OperatorError if it is already running."""
    with locked(node.directory):
        if (pid := pid_of(node)) is not None:
            raise OperatorError(f"{node.name} is already running (pid {pid})")
        _check_ports(node)
        starting = launch(node, [*command, "--config", str(node.config_file)], token=token)
        draft = node.pid_file.with_name(".pid")  # renamed, so that no reader sees an empty pid file
        draft.write_text(f"{starting.child.pid}\n")
        draft.replace(node.pid_file)
    return starting


def launch(node: DevNode, command: Sequence[str], *, token: str = "", ends_with_parent: bool = False) -> Starting:
    """Start a program that logs to the node's log file, and notifies us as it would systemd.

    With ``ends_with_parent``, it gets SIGTERM when the calling thread ends, even by SIGKILL.
    """
    # An abstract address, because a socket's path is limited to 107 bytes.
    address = f"replicad-dev-{secrets.token_hex(16)}"
    notifications = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    notifications.bind(f"\0{address}")
    set_death_signal = partial(ctypes.CDLL(None).prctl, _PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGTERM))
    with node.log_file.open("ab") as log:
        log_start = log.tell()
        child = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            cwd=node.directory,
            env=node_env(token=token) | {"NOTIFY_SOCKET": f"@{address}"},
            start_new_session=True,  # Ctrl-C must reach only `replicad dev`, which stops the nodes in order
            preexec_fn=set_death_signal if ends_with_parent else None,  # noqa: PLW1509 - one system call, no locks
        )
    return Starting(node, child, notifications, log_start)


def wait_ready(
    starting: Sequence[Starting],
    *,
    timeout_s: float,
    interrupt_fd: int | None = None,
    say: Callable[[str], None],
    report_s: float = REPORT_S,
) -> bool:
    """Wait until all nodes are ready. Returns False if ``interrupt_fd`` becomes readable first.

    ``say`` gets a message for each node that takes longer than ``report_s``. Raises OperatorError with the end of
    the node's log if it ends or is not ready after ``timeout_s``.
    """
    began = time.monotonic()
    with contextlib.ExitStack() as stack:
        by_pidfd = {}
        for start in starting:
            pidfd = pidfd_open(start.child.pid)
            stack.callback(os.close, pidfd)
            by_pidfd[pidfd] = start
        interrupts = [] if interrupt_fd is None else [interrupt_fd]
        waiting = [start for start in starting if not start.ready]
        while waiting:
            by_socket = {start.notifications.fileno(): start for start in waiting}
            # Sleep until a node notifies us or ends, we are interrupted, or a report or the timeout is due.
            left_s = max(0.0, began + min(timeout_s, report_s) - time.monotonic())
            ready_fds = readable([*by_socket, *by_pidfd, *interrupts], timeout_s=left_s)
            if interrupt_fd in ready_fds:
                return False
            for descriptor in ready_fds & by_socket.keys():
                by_socket[descriptor].take_notification()
            for descriptor in ready_fds & by_pidfd.keys():
                ended = by_pidfd[descriptor]
                raise ended.failed(f"{describe_exit(ended.child.wait())} before it was ready")
            waited_s = time.monotonic() - began
            waiting = [start for start in waiting if not start.ready]
            if waiting and waited_s >= timeout_s:
                late = waiting[0]
                status = f" ({late.status})" if late.status else ""
                raise late.failed(f"(pid {late.child.pid}) is not ready after {timeout_s:g} s{status}")
            if waited_s >= report_s:
                report_s *= 2
                for start in waiting:
                    say(f"{start.node.name} is not ready yet: {start.status or 'starting'}")
    return True


def describe_exit(returncode: int) -> str:
    """Return a description of Popen.returncode."""
    return f"was killed by {signal.Signals(-returncode).name}" if returncode < 0 else f"ended with status {returncode}"


def node_command(module: str = "replicad") -> list[str]:
    """Return the command that runs this package's daemon or another module, isolated (-I) if this process is."""
    if sys.flags.isolated:
        return [sys.executable, "-I", "-m", module]
    return [sys.executable, "-m", module]


def node_env(env: Mapping[str, str] = os.environ, *, token: str) -> dict[str, str]:
    """Return the environment for a program of the cluster."""
    child_env = {name: value for name, value in env.items() if name not in NOT_INHERITED}
    package = str(Path(replicad.__file__).resolve().parent.parent)  # replicad may not be installed
    paths = [package]
    if env.get("PYTHONPATH"):
        paths.append(env["PYTHONPATH"])
    child_env["PYTHONPATH"] = os.pathsep.join(paths)
    if token:
        child_env["AUTH_TOKEN"] = token
    return child_env


def _check_ports(node: DevNode) -> None:
    """Raise OperatorError if a port is in use, with the options of this command as the remedy."""
    for address in filter(None, (node.address, node.mutual_address, node.metrics_address)):
        host, _, port = address.rpartition(":")
        if is_held(host, int(port)):
            continue  # only a connection holds the port, not a listener; the node waits until it is free
        if error := bind_error(host, int(port)):
            raise OperatorError(
                f"{node.name} cannot listen on {address}: {os.strerror(error)}; stop the program that uses the port, or"
                " create a cluster in another --dir with another --base-port"
            )


@contextlib.contextmanager
def locked(directory: Path, *, wait: bool = True) -> Iterator[None]:
    """Lock the directory for the duration of the context. Without ``wait``, raise OperatorError if it is locked."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB))
        except BlockingIOError as exc:
            raise OperatorError(f"another `replicad dev` is running in {directory}; stop it first") from exc
        yield
    finally:
        os.close(descriptor)
