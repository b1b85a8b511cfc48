"""Process management for a single node.

The PID in a PID file may have been reused. To avoid signaling the wrong process, we open a pidfd first, then check that
the process's command line names the node's config file, and send all signals through the pidfd. The pidfd also becomes
readable when the process exits.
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

DATAGRAM_BYTES = 4096  # maximum size of an sd_notify message from a node
EXIT_TIMEOUT_S = 5.0  # how long to wait for the kernel to tear down an exiting process
LOG_LINES = 15  # lines of node output to include in error messages
REPORT_S = 3.0  # delay before a slow start is reported; doubles after each report

#: Daemon settings that nodes must not inherit from our environment.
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

#: These system call numbers are the same on all architectures (Linux's include/uapi/asm-generic/unistd.h).
_PIDFD_SEND_SIGNAL = 424
_PIDFD_OPEN = 434
_PR_SET_PDEATHSIG = 1  # prctl(2)


class OpenProcess(NamedTuple):
    """A handle to a running node. ``pidfd`` keeps referring to the same process even after it exits."""

    pid: int
    pidfd: int


@contextlib.contextmanager
def open_process(node: DevNode) -> Iterator[OpenProcess | None]:
    """Yield a handle to the node's process, or None if it is not running."""
    with contextlib.ExitStack() as stack:
        process = None
        with contextlib.suppress(OSError, ValueError):  # missing or invalid PID file, or no such process
            pid = int(node.pid_file.read_text())
            pidfd = pidfd_open(pid)
            stack.callback(os.close, pidfd)
            command_line = Path(f"/proc/{pid}/cmdline").read_bytes()
            if not command_line:  # the process is exiting but still holds its port and data directory
                readable([pidfd], timeout_s=EXIT_TIMEOUT_S)
            elif os.fsencode(node.config_file) in command_line.split(b"\0"):
                process = OpenProcess(pid, pidfd)
        yield process


def pidfd_open(pid: int) -> int:
    """Replacement for os.pidfd_open, which is missing from Python builds for older systems, such as conda-forge's."""
    return _system_call(_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(pidfd: int, number: signal.Signals) -> None:
    """Replacement for signal.pidfd_send_signal. See :func:`pidfd_open`."""
    _system_call(_PIDFD_SEND_SIGNAL, pidfd, number, 0, 0)


def _system_call(number: int, *arguments: int) -> int:
    result = int(ctypes.CDLL(None, use_errno=True).syscall(number, *map(ctypes.c_long, arguments)))
    if result < 0:
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error))
    return result


def pid_of(node: DevNode) -> int | None:
    """Return the node's PID, or None if it is not running."""
    with open_process(node) as process:
        return process.pid if process else None


def end(nodes: Iterable[DevNode], *signals: signal.Signals, timeout_s: float) -> list[DevNode]:
    """Signal the nodes and wait for them to exit. Return any that are still running after ``timeout_s``."""
    deadline = time.monotonic() + timeout_s
    with contextlib.ExitStack() as stack:
        running: dict[int, DevNode] = {}  # keyed by pidfd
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
    """Remove the node's PID file unless the node is running."""
    with locked(node.directory):
        if pid_of(node) is None:
            node.pid_file.unlink(missing_ok=True)


def readable(descriptors: Iterable[int], *, timeout_s: float | None) -> set[int]:
    """Wait until at least one descriptor is readable and return the readable ones, or an empty set on timeout.

    A pidfd becomes readable when its process exits.
    """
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
    status: str = ""  # the latest STATUS= notification

    def take_notification(self) -> None:
        """Read one sd_notify(3) message, which consists of NAME=VALUE lines."""
        for line in self.notifications.recv(DATAGRAM_BYTES).decode(errors="replace").splitlines():
            name, _, value = line.partition("=")
            if name == "READY":
                self.ready = value == "1"
            elif name == "STATUS":
                self.status = value

    def failed(self, how: str) -> OperatorError:
        """Build a startup error that includes the last lines that the node has printed since it was launched."""
        with self.node.log_file.open("rb") as file:
            file.seek(self.log_start)
            lines = file.read().decode(errors="replace").splitlines()
        log = "\n".join(f"    {line}" for line in lines[-LOG_LINES:]) or "    (empty)"
        return OperatorError(f"{self.node.name} {how}. End of its log:\n{log}")


def spawn(node: DevNode, *, command: Sequence[str], token: str) -> Starting:
    """Start the node's process and write its PID file. Raises OperatorError if it is already running."""
    with locked(node.directory):
        if (pid := pid_of(node)) is not None:
            raise OperatorError(f"{node.name} is already running (pid {pid})")
        _check_ports(node)
        starting = launch(node, [*command, "--config", str(node.config_file)], token=token)
        draft = node.pid_file.with_name(".pid")  # write and rename, so that readers never see an empty PID file
        draft.write_text(f"{starting.child.pid}\n")
        draft.replace(node.pid_file)
    return starting


def launch(node: DevNode, command: Sequence[str], *, token: str = "", ends_with_parent: bool = False) -> Starting:
    """Start a program that writes to the node's log file and reports readiness through sd_notify.

    If ``ends_with_parent`` is set, the program receives SIGTERM when the calling thread exits, even if the parent
    process is killed with SIGKILL.
    """
    # Use an abstract socket address, because socket paths are limited to 107 bytes.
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

    ``say`` receives a message for each node that takes longer than ``report_s``. If a node exits or is not ready after
    ``timeout_s``, raises OperatorError with the tail of its output.
    """
    started = time.monotonic()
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
            # Block until a notification, a node exit, an interrupt, the next progress report or the timeout.
            left_s = max(0.0, started + min(timeout_s, report_s) - time.monotonic())
            ready_fds = readable([*by_socket, *by_pidfd, *interrupts], timeout_s=left_s)
            if interrupt_fd in ready_fds:
                return False
            for descriptor in ready_fds & by_socket.keys():
                by_socket[descriptor].take_notification()
            for descriptor in ready_fds & by_pidfd.keys():
                ended = by_pidfd[descriptor]
                raise ended.failed(f"{describe_exit(ended.child.wait())} before it was ready")
            waited_s = time.monotonic() - started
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
    return f"was killed by {signal.Signals(-returncode).name}" if returncode < 0 else f"exited with status {returncode}"


def node_command(module: str = "replicad") -> list[str]:
    """Return the command that runs ``module`` (default: the daemon), preserving Python's isolated mode (-I)."""
    if sys.flags.isolated:
        return [sys.executable, "-I", "-m", module]
    return [sys.executable, "-m", module]


def node_env(env: Mapping[str, str] = os.environ, *, token: str) -> dict[str, str]:
    """Return the environment for a child process in the cluster."""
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
    """Raise OperatorError if a port is in use, suggesting the ``replicad dev`` options that avoid the conflict."""
    for address in filter(None, (node.address, node.mutual_address, node.metrics_address)):
        host, _, port = address.rpartition(":")
        if is_held(host, int(port)):
            continue  # held by a connection rather than a listener, so the node will wait for it
        if error := bind_error(host, int(port)):
            raise OperatorError(
                f"{node.name} cannot listen on {address}: {os.strerror(error)}; stop the program that uses the port, or"
                " create a cluster in another --dir with another --base-port"
            )


@contextlib.contextmanager
def locked(directory: Path, *, wait: bool = True) -> Iterator[None]:
    """Lock the directory until the ``with`` block exits.

    If another process holds the lock, wait for it, or raise OperatorError if ``wait`` is false.
    """
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB))
        except BlockingIOError as exc:
            raise OperatorError(f"another `replicad dev` is running in {directory}; stop it first") from exc
        yield
    finally:
        os.close(descriptor)
