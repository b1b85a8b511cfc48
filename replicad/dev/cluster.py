"""A blocking API to start, stop and kill the nodes of a local cluster.

A node is *ready* once it has signaled readiness through sd_notify, as it would under systemd.
"""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Self

from replicad.dev import layout, process
from replicad.dev.layout import DevNode
from replicad.errors import OperatorError
from replicad.files import exists
from replicad.net import grpc_tuning
from replicad.net.listening import HELD_PORT_S

READY_TIMEOUT_S = 30.0 + HELD_PORT_S  # a node may first wait for a port that an old connection still holds
POLL_S = 0.05  # interval between status requests
STOP_TIMEOUT_S = 10.0  # a node stops within 10 s of SIGTERM unless it hangs


class DevCluster:
    """A local cluster whose files were created or loaded by :mod:`replicad.dev.layout`.

    When used as a context manager, it stops all nodes on exit.

    1. Nodes are located through their PID files, so nodes started by another process are included.
    2. Killed nodes are not restarted automatically.
    """

    def __init__(
        self, files: layout.Layout, *, command: Sequence[str] | None = None, report_s: float = process.REPORT_S
    ) -> None:
        """Attach to a cluster without starting it.

        Args:
            files: The cluster's directory layout.
            command: The command that runs a node, without ``--config FILE``. Defaults to this package's daemon.
            report_s: Delay before a slow start is first reported.
        """
        self.layout = files
        self._command = list(command or process.node_command())
        self._report_s = report_s
        self._children: dict[int, subprocess.Popen[bytes]] = {}  # keyed by PID

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    @property
    def nodes(self) -> tuple[DevNode, ...]:
        return self.layout.nodes

    @property
    def master(self) -> DevNode:
        """The node configured with ``role: master``. It is the initial master but not necessarily the current one."""
        return next(node for node in self.nodes if node.role == "master")

    def node(self, name: str) -> DevNode:
        """Return the named node. Raises OperatorError if it does not exist."""
        for node in self.nodes:
            if node.name == name:
                return node
        names = ", ".join(node.name for node in self.nodes)
        raise OperatorError(f"{self.layout.directory} has no node {name}; its nodes are {names}")

    def client_env(self) -> dict[str, str]:
        """Return the environment variables for clients of this cluster."""
        return self.layout.client_env()

    def pid(self, name: str) -> int | None:
        """Return the node's PID, or None if it is not running."""
        return process.pid_of(self.node(name))

    def running(self) -> dict[str, int]:
        """Return the PIDs of the running nodes, keyed by name."""
        return {node.name: pid for node in self.nodes if (pid := self.pid(node.name)) is not None}

    def start(
        self,
        *names: str,
        timeout_s: float = READY_TIMEOUT_S,
        wait: bool = True,
        interrupt_fd: int | None = None,
        say: Callable[[str], None] = lambda _: None,
    ) -> bool:
        """Start the named nodes (default: all). If ``wait`` is set, block until they are ready.

        If this call starts the initial master and all nodes are then running, it also waits for an active master
        (:meth:`wait_open`). On the cluster's first start, it additionally waits for all nodes to finish recovering.
        ``say`` receives progress messages if startup is slow.

        Returns False if the wait is interrupted by ``interrupt_fd`` becoming readable. Raises OperatorError if a node
        is already running, exits or times out; the other nodes keep running.
        """
        is_first_start = not exists(self.master.log_file)
        nodes = self._named(names)
        starts: list[process.Starting] = []
        try:
            for node in nodes:
                start = process.spawn(node, command=self._command, token=self.layout.token)
                starts.append(start)
                self._children[start.child.pid] = start.child
            if not wait:
                return True
            is_ready = process.wait_ready(
                starts, timeout_s=timeout_s, interrupt_fd=interrupt_fd, say=say, report_s=self._report_s
            )
        finally:
            for start in starts:
                start.notifications.close()
        if is_ready and self.master in nodes and len(self.running()) == len(self.nodes):
            return self.wait_open(whole=is_first_start, timeout_s=timeout_s, interrupt_fd=interrupt_fd, say=say)
        return is_ready

    def wait_open(
        self,
        *,
        whole: bool = False,
        timeout_s: float = READY_TIMEOUT_S,
        interrupt_fd: int | None = None,
        say: Callable[[str], None] = lambda _: None,
    ) -> bool:
        """Wait for an active master and, if ``whole`` is set, for all running nodes to finish recovering.

        Returns False if the wait is interrupted by ``interrupt_fd`` becoming readable. Raises OperatorError if
        ``timeout_s`` expires.
        """
        grpc_tuning.tune(os.environ)
        from replicad.dev.status import why_not_open  # noqa: PLC0415 - gRPC reads the environment when it is imported

        started = time.monotonic()
        report_s = self._report_s
        interrupts = [] if interrupt_fd is None else [interrupt_fd]
        while True:
            running_nodes = [self.node(name) for name in self.running()]
            why = why_not_open(self.layout, running_nodes, whole=whole)
            if not why:
                return True
            waited_s = time.monotonic() - started
            if waited_s >= timeout_s:
                raise OperatorError(f"the cluster is not ready after {timeout_s:g} s: {why}")
            if waited_s >= report_s:
                report_s *= 2
                say(f"the cluster is not ready yet: {why}")
            if process.readable(interrupts, timeout_s=POLL_S):
                return False

    def send_signal(self, name: str, number: signal.Signals) -> None:
        """Send a signal to a node. Raises OperatorError if it is not running."""
        with process.open_process(self.node(name)) as node:
            if node is None:
                raise OperatorError(f"{name} is not running")
            process.pidfd_send_signal(node.pidfd, number)

    def kill(self, *names: str) -> None:
        """Send SIGKILL to the named nodes (default: all) and wait for them to exit."""
        self._end(self._named(names), signal.SIGKILL, timeout_s=STOP_TIMEOUT_S)

    def stop(self, *names: str, timeout_s: float = STOP_TIMEOUT_S, say: Callable[[str], None] | None = None) -> None:
        """Stop the named nodes (default: all), killing any that are still running ``timeout_s`` after SIGTERM.

        The initial master is stopped last, so that it does not hand over to a node that is about to stop.
        """
        nodes = self._named(names)
        for role in ("worker", "master"):
            group = [node for node in nodes if node.role == role]
            # Also send SIGCONT, because a process paused by SIGSTOP cannot handle SIGTERM.
            survivors = self._end(group, signal.SIGTERM, signal.SIGCONT, timeout_s=timeout_s)
            for node in survivors:
                if say:
                    say(f"{node.name} is still running {timeout_s:g} s after SIGTERM; killing it")
                self.kill(node.name)

    def restart(self, name: str, *, timeout_s: float = READY_TIMEOUT_S) -> None:
        """Stop the node if it is running, then start it."""
        self.stop(name)
        self.start(name, timeout_s=timeout_s)

    def describe_exit(self, pid: int) -> str:
        """Describe how the node with this PID exited."""
        child = self._children.get(pid)
        returncode = child.poll() if child else None
        return "has exited" if returncode is None else process.describe_exit(returncode)

    def _named(self, names: Sequence[str]) -> list[DevNode]:
        """Return the named nodes, or all nodes if ``names`` is empty."""
        return [self.node(name) for name in names] if names else list(self.nodes)

    def _end(self, nodes: Sequence[DevNode], *signals: signal.Signals, timeout_s: float) -> list[DevNode]:
        """Signal the nodes and wait for them to exit. Return any that are still running after ``timeout_s``."""
        survivors = process.end(nodes, *signals, timeout_s=timeout_s)
        for child in self._children.values():
            child.poll()  # reap the child if it has exited
        for node in nodes:
            process.remove_pid_file(node)
        return survivors
