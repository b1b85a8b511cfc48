"""Start, stop and kill the nodes of a cluster on one machine. All calls block.

A node is *ready* when it has told us so, as it would tell systemd. A master is *open* when it accepts posts. A new node
is *whole* once it has got the log; only then does it count in a majority.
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
POLL_S = 0.05  # between two requests for the status
STOP_TIMEOUT_S = 10.0  # a node stops within 10 s of SIGTERM unless it hangs


class DevCluster:
    """A cluster on one machine, from ``create`` or ``load`` of :mod:`replicad.dev.layout`.

    As a context manager, it stops all nodes at the end.

    1. Nodes are found by their pid files, so nodes started by another process are included.
    2. A node that was killed is not restarted automatically.
    """

    def __init__(
        self, files: layout.Layout, *, command: Sequence[str] | None = None, report_s: float = process.REPORT_S
    ) -> None:
        """Take charge of a cluster, without starting it.

        Args:
            files: The cluster's directory.
            command: The node's program without ``--config FILE``; by default that of this package.
            report_s: A slow start is first reported after this time.
        """
        self.layout = files
        self._command = list(command or process.node_command())
        self._report_s = report_s
        self._children: dict[int, subprocess.Popen[bytes]] = {}  # by pid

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
        """The node that has ``role: master``. It is the first master; later any node may be elected."""
        return next(node for node in self.nodes if node.role == "master")

    def node(self, name: str) -> DevNode:
        """Return the node ``name``. Raises OperatorError if there is none."""
        for node in self.nodes:
            if node.name == name:
                return node
        names = ", ".join(node.name for node in self.nodes)
        raise OperatorError(f"{self.layout.directory} has no node {name}; its nodes are {names}")

    def client_env(self) -> dict[str, str]:
        """Return the environment variables for clients of this cluster."""
        return self.layout.client_env()

    def pid(self, name: str) -> int | None:
        """Return the node's pid, None if it is not running."""
        return process.pid_of(self.node(name))

    def running(self) -> dict[str, int]:
        """Return the pids of the running nodes by name."""
        return {node.name: pid for node in self.nodes if (pid := self.pid(node.name)) is not None}

    def start(
        self,
        *names: str,
        timeout_s: float = READY_TIMEOUT_S,
        wait: bool = True,
        interrupt_fd: int | None = None,
        say: Callable[[str], None] = lambda _: None,
    ) -> bool:
        """Start the named nodes, or all. With ``wait``, return when all are ready.

        If the first master is one of them and all nodes run, also wait as :meth:`wait_open` does: at the first start,
        until all nodes are whole.

        Returns False if ``interrupt_fd`` becomes readable first. ``say`` gets progress messages of slow starts. Raises
        OperatorError if a node already runs, ends, or is not ready in time; the other nodes keep running.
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
        """Wait until any node is an open master; with ``whole``, until all running nodes count in its quorums.

        Returns False if ``interrupt_fd`` becomes readable first. Raises OperatorError after ``timeout_s``.
        """
        grpc_tuning.tune(os.environ)
        from replicad.dev.status import why_not_open  # noqa: PLC0415 - gRPC reads the environment when it is imported

        began = time.monotonic()
        report_s = self._report_s
        interrupts = [] if interrupt_fd is None else [interrupt_fd]
        while True:
            running_nodes = [self.node(name) for name in self.running()]
            why = why_not_open(self.layout, running_nodes, whole=whole)
            if not why:
                return True
            waited_s = time.monotonic() - began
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
        """Kill the named nodes, or all, with SIGKILL and wait until they have ended."""
        self._end(self._named(names), signal.SIGKILL, timeout_s=STOP_TIMEOUT_S)

    def stop(self, *names: str, timeout_s: float = STOP_TIMEOUT_S, say: Callable[[str], None] | None = None) -> None:
        """Stop the named nodes, or all. A node that still runs ``timeout_s`` after SIGTERM is killed.

        The first master stops last: otherwise it would hand its role over to a node that is about to stop.
        """
        nodes = self._named(names)
        for role in ("worker", "master"):
            group = [node for node in nodes if node.role == role]
            # SIGCONT: a process paused by SIGSTOP does not handle SIGTERM
            survivors = self._end(group, signal.SIGTERM, signal.SIGCONT, timeout_s=timeout_s)
            for node in survivors:
                if say:
                    say(f"{node.name} still runs {timeout_s:g} s after SIGTERM; killing it")
                self.kill(node.name)

    def restart(self, name: str, *, timeout_s: float = READY_TIMEOUT_S) -> None:
        """Stop the node if it is running, and start it."""
        self.stop(name)
        self.start(name, timeout_s=timeout_s)

    def describe_exit(self, pid: int) -> str:
        """Return how the node with this pid ended, for messages."""
        child = self._children.get(pid)
        returncode = child.poll() if child else None
        return "has ended" if returncode is None else process.describe_exit(returncode)

    def _named(self, names: Sequence[str]) -> list[DevNode]:
        """Return the nodes with these names; all nodes if there are no names."""
        return [self.node(name) for name in names] if names else list(self.nodes)

    def _end(self, nodes: Sequence[DevNode], *signals: signal.Signals, timeout_s: float) -> list[DevNode]:
        """Signal all nodes and wait for their end. Returns those that still run after ``timeout_s``."""
        survivors = process.end(nodes, *signals, timeout_s=timeout_s)
        for child in self._children.values():
            child.poll()  # removes an ended process from the process table
        for node in nodes:
            process.remove_pid_file(node)
        return survivors
