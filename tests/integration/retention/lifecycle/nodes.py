"""Run real nodes and CLI commands in a single process, with clocks, retention and erasure driven by the test.

Spawning a process per node and command would add a second to every step. This module patches replicad's modules and
``time`` process-wide, so use it only through ``python -m tests.integration.retention.lifecycle``.
"""

from __future__ import annotations

import asyncio
import io
import os
import shutil
import signal
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import redirect_stderr, redirect_stdout, suppress
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml

from replicad.archive import command as archive_command
from replicad.archive.service import ArchiveService
from replicad.cli import main as cli_main
from replicad.client import Client, ServiceError
from replicad.config.tuning import Tuning
from replicad.daemon import startup
from replicad.daemon.run import run_node
from replicad.dev import DevNode, create
from replicad.dev.layout import ERASURES
from replicad.process.hangup import EarlySighup
from replicad.process.logger import set_up_logging
from replicad.services.erasure.eraser import Eraser
from replicad.services.erasure.service import ErasureService
from replicad.services.retention.retainer import Retainer
from tests.support.commandline import CommandResult
from tests.support.nodes import TOKEN
from tests.support.ports import free_ports
from tests.support.waiting import PATIENCE_S, eventually_true

SETTINGS = {
    "retention": {"keep": "1d", "wait_for": ["archive"]},
    "failover": "manual",
    "limits": {"disk_reserve": 0},
    "log": {"level": "error"},
}
NO_WAITS = {
    "archive.service.ArchiveService": partial(ArchiveService, retry_s=0.001),
    "client.proofs.RETRY_DELAY_S": 0.0,
}
TUNING = Tuning(
    consumer_pace_s=0.0, cosign_every_s=0.005, checkpoint_fresh_s=0.0, retention_propose_s=0.0, retention_settle_s=0.0
)

_node_name: ContextVar[str] = ContextVar("node_name")


class Machine(asyncio.SelectorEventLoop):
    """The event loop that all nodes share, running in a background thread. It also controls the wall clocks."""

    def __init__(self) -> None:
        super().__init__()
        self.passed_s = 0.0  # offset added to every clock
        self.nodes_ahead_s = 0.0  # how far the nodes are ahead of the main thread, where the auditor runs
        self.terminators: dict[str, Callable[[], object]] = {}
        self.retainers: dict[str, Retainer] = {}
        self.reloaders: dict[str, Callable[[], object]] = {}
        self.erasers: dict[str, Eraser] = {}
        real_time = time.time

        def now_s() -> float:
            is_auditor = threading.current_thread() is threading.main_thread()
            return real_time() + self.passed_s + (0 if is_auditor else self.nodes_ahead_s)

        async def wait_for_steps(retainer: Retainer) -> None:
            self.retainers[_node_name.get()] = retainer

        async def wait_for_erasure_steps(service: ErasureService) -> None:
            self.erasers[_node_name.get()] = service._eraser

        patch = pytest.MonkeyPatch()
        patch.setattr(time, "time", now_s)
        patch.setattr(time, "time_ns", lambda: int(now_s() * 1e9))
        patch.setattr(Retainer, "run", wait_for_steps)
        patch.setattr(ErasureService, "run", wait_for_erasure_steps)
        for name, value in NO_WAITS.items():
            patch.setattr(f"replicad.{name}", value)
        set_up_logging("error")
        threading.Thread(target=self.run_forever, daemon=True).start()

    def add_signal_handler(self, sig: int, callback: Callable[..., object], *args: Any) -> None:  # type: ignore[override]
        if sig == signal.SIGTERM:
            self.terminators[_node_name.get()] = lambda: callback(*args)
        elif sig == signal.SIGHUP:
            self.reloaders[_node_name.get()] = lambda: callback(*args)

    def submit(self, work: Coroutine[Any, Any, Any]) -> Future[Any]:
        return asyncio.run_coroutine_threadsafe(work, self)


class Cluster:
    """A two-node cluster whose second node can switch between voter and non-voter."""

    client: Client

    def __init__(self, machine: Machine, directory: Path) -> None:
        self._machine = machine
        self._running: dict[str, Future[int]] = {}
        self.nodes = create(directory, ports=free_ports(2), token=TOKEN, settings=SETTINGS, with_erasures=True).nodes
        self.order_file = directory / ERASURES
        os.environ.update(REPLICAD_ADDRESS=",".join(node.address for node in self.nodes), AUTH_TOKEN=TOKEN)

    def start(self) -> None:
        async def run(node: DevNode, hangup: EarlySighup) -> int:
            _node_name.set(node.name)
            path = str(node.config_file)
            return await run_node(startup.load_all(path, now_s=time.time()), path, hangup, TUNING)

        self._machine.erasers.clear()
        self._running = {node.name: self._machine.submit(run(node, EarlySighup())) for node in reversed(self.nodes)}
        self.client = Client(timeout_s=PATIENCE_S)
        eventually_true(self._is_ready, what="the nodes are in sync")

    def _is_ready(self) -> bool:
        for running in self._running.values():
            assert not running.done(), running.result()
        with suppress(ServiceError):
            status = self.client.status(self.nodes[0].address)
            if status.origin and status.state == "open" and all(node.ready for node in status.nodes):
                return self.client.policy().count("witness ") == sum(node.voter for node in status.nodes)
        return False

    def stop(self) -> None:
        self.client.close()
        for name in self._running:
            self._machine.call_soon_threadsafe(self._machine.terminators.pop(name))
        stopping, self._running = self._running, {}
        for running in stopping.values():
            assert running.result(PATIENCE_S) == 0

    def edit_nodes(self, change: Callable[[list[dict[str, Any]]], None]) -> None:
        """Apply ``change`` to the ``nodes`` list in every config file."""
        for node in self.nodes:
            config = yaml.safe_load(node.config_file.read_text())
            change(config["nodes"])
            node.config_file.write_text(yaml.safe_dump(config))

    def copy_data(self, source: str, destination: str) -> None:
        """On each node, replace the ``destination`` directory with a copy of ``source``. Nodes must be stopped."""
        for node in self.nodes:
            shutil.rmtree(node.directory / destination, ignore_errors=True)
            shutil.copytree(node.directory / source, node.directory / destination)

    def reload(self) -> None:
        for name in self._running:
            self._machine.call_soon_threadsafe(self._machine.reloaders[name])

    def run_erasure(self) -> None:
        """Step the nodes until they have finished all orders in the file."""
        orders = len(self.order_file.read_bytes().splitlines())
        erasers = self._machine.erasers.values()

        def step() -> bool:
            for eraser in list(erasers):
                self._machine.submit(eraser.step()).result(PATIENCE_S)
            return [eraser.finished for eraser in erasers] == [orders] * len(self.nodes)

        eventually_true(step, what="the nodes have finished their erasures")

    def run_retention(self) -> None:
        """Run a full retention cycle: the nodes mark and vote, the master proposes, and the nodes delete."""
        for _ in range(3):
            self.client.checkpoint()  # ensures that all voters have persisted the commit size
            for name in self._running:
                retainer = self._machine.retainers[name]
                retainer._proposer._poll_at = 0.0
                self._machine.submit(retainer.step()).result(PATIENCE_S)


def cli(*arguments: object) -> CommandResult:
    """Run replicad-cli with JSON output."""
    return _run(cli_main.main, arguments)


def archive(*arguments: object) -> CommandResult:
    """Run replicad-archive with JSON output."""
    return _run(archive_command.main, arguments)


def _run(main: Callable[[list[str]], int], arguments: tuple[object, ...]) -> CommandResult:
    out, err = (io.TextIOWrapper(io.BytesIO(), write_through=True) for _ in range(2))
    with redirect_stdout(out), redirect_stderr(err):
        code = main([*map(str, arguments), "--output=json"])
    ran = CommandResult(code, out.buffer.getvalue().decode(), err.buffer.getvalue().decode())
    assert code != 1, ran  # an internal error
    return ran
