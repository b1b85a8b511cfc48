"""Run real nodes and CLI commands in a single process, with clocks, retention and erasure driven by the test.

Spawning a process per node, search and command would add a second to every step. This module patches replicad's modules
and ``time`` process-wide, so use it only through ``python -m tests.integration.retention.lifecycle``.
"""

from __future__ import annotations

import asyncio
import io
import os
import pickle
import shutil
import signal
import threading
import time
from collections.abc import Callable, Coroutine, Iterable
from concurrent.futures import Future
from contextlib import redirect_stderr, redirect_stdout, suppress
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import uvloop
import yaml

from replicad.archive.service import ArchiveService
from replicad.cli import main as cli_main
from replicad.cli.archive import command as archive_command
from replicad.client import Client, ServiceError, Status
from replicad.client.loop_thread import LoopThread
from replicad.config.tuning import Tuning
from replicad.dev import DevNode, create
from replicad.errors import ExitCode, ReplicadError
from replicad.process.hangup import EarlySighup
from replicad.process.logger import set_up_logging
from replicad.search.engine.lookup import close_deleted_splits
from replicad.search.index.splits import IndexLimits
from replicad.search.process.pool import ProcessPool
from replicad.server.daemon import startup
from replicad.server.daemon.node import Node
from replicad.server.daemon.run import run_node
from replicad.server.services.retention.retainer import Retainer
from replicad.storage.sqlite import blocks
from tests.support.commandline import CommandResult
from tests.support.nodes import TOKEN, edit_config
from tests.support.ports import free_ports
from tests.support.waiting import PATIENCE_S, eventually_true


class Loop(float):
    """Replaces the delay of a node's background loop, which then waits for :meth:`Cluster.turn` instead."""

    __hash__ = object.__hash__
    __eq__ = object.__eq__


POLL = Loop()  # fetches the peers' orders
COMMIT = Loop()  # reads the erasure records and, on the master, appends new ones
APPLY = Loop()  # erases records and finishes orders
INDEX = Loop()  # builds and deletes splits

CALL_S = 30.0  # a post or read that takes longer is considered blocked
SETTINGS = {
    "retention": {"keep": "1d", "wait_for": ["archive"]},
    "failover": "manual",
    "limits": {"disk_reserve": 0},
    "log": {"level": "error"},
}
PATCHES = {
    "archive.service.ArchiveService": partial(ArchiveService, retry_s=0.001),
    "client.proofs.RETRY_DELAY_S": 0.0,
    "server.daemon.run.GIL_SWITCH_S": 0.005,
    "storage.sqlite.database.WAL_BYTES": 0,  # do not preallocate 16 MiB that every check has to read
    "server.transport.server.STOP_CALLS_S": 0.01,
    "server.services.erasure.orders.POLL_S": 0.0,
    "server.services.erasure.orders.BEHIND_POLL_S": POLL,
    "server.services.erasure.orders.CHECK_S": COMMIT,
    "server.services.erasure.service.CHECK_S": APPLY,
    # Index even a small log.
    "server.services.search.indexer.MIN_BACKLOG": 0,
    "server.services.search.service.IndexLimits": partial(IndexLimits, min_records=8),
    "search.index.writer.HEAP_BYTES": 15_000_000,
    # Negative levels leave literals as they are, so that a canary is visible in a compressed block.
    "storage.sqlite.blocks._ZSTD_LEVEL": -1,
}
TUNING = Tuning(
    audit_flush_s=0.05,
    consumer_pace_s=0.0,
    cosign_every_s=0.005,
    checkpoint_fresh_s=0.0,
    index_idle_s=INDEX,
    reconnect_max_s=0.1,
    retention_propose_s=0.0,
    retention_settle_s=0.0,
)

_node_name: ContextVar[str] = ContextVar("node_name")


class _SharedThread(LoopThread):
    """Runs a blocking client on the nodes' event loop, because every gRPC event wakes every loop in the process."""

    def __init__(self, machine: Machine, close_client: Any, *, is_closed: bool) -> None:
        super().__init__(close_client, is_closed=is_closed)
        self._loop = self._machine = machine
        self._is_started = True

    def close(self) -> None:
        self._machine.submit(self._close_client()).result(PATIENCE_S)


class Machine(uvloop.Loop):
    """The event loop that all nodes share, running in a background thread. It also controls the wall clocks."""

    def __init__(self) -> None:
        super().__init__()
        self.passed_s = 0.0  # offset added to every clock
        self.nodes_ahead_s = 0.0  # how far the nodes are ahead of the main thread, where the auditor runs
        self.daemons: dict[str, Node] = {}
        self.retainers: dict[str, Retainer] = {}
        self.reloaders: dict[str, Callable[[], object]] = {}
        self._turns: dict[asyncio.Task[Any], tuple[str, Loop, asyncio.Event]] = {}  # each loop's latest pause
        real_time = time.time
        real_sleep = asyncio.sleep
        search_lock = threading.Lock()

        def now_s() -> float:
            is_auditor = threading.current_thread() is threading.main_thread()
            return real_time() + self.passed_s + (0 if is_auditor else self.nodes_ahead_s)

        async def wait_for_steps(retainer: Retainer) -> None:
            self.retainers[_node_name.get()] = retainer

        def sleep(delay_s: float) -> Coroutine[Any, Any, None]:
            return self._wait_for_turn(delay_s) if isinstance(delay_s, Loop) else real_sleep(delay_s)

        def run_in_process(_: ProcessPool, task: Callable[[], object]) -> object:
            with search_lock:
                close_deleted_splits()
                return pickle.loads(pickle.dumps(task))()  # noqa: S301 - tasks may modify their arguments

        patch = pytest.MonkeyPatch()
        patch.setattr(time, "time", now_s)
        patch.setattr(time, "time_ns", lambda: int(now_s() * 1e9))
        patch.setattr(asyncio, "sleep", sleep)
        patch.setattr(Retainer, "run", wait_for_steps)
        patch.setattr(ProcessPool, "run", run_in_process)
        patch.setattr("replicad.client.sync.LoopThread", partial(_SharedThread, self))
        for name, value in PATCHES.items():
            patch.setattr(f"replicad.{name}", value)
        patch.setattr(blocks, "_CONTEXTS", blocks._Contexts())
        set_up_logging("error")
        threading.Thread(target=self.run_forever, daemon=True).start()

    def add_signal_handler(self, sig: int, callback: Any, *args: Any) -> None:  # type: ignore[override]
        if sig == signal.SIGTERM:
            self.daemons[_node_name.get()] = callback.__self__
        elif sig == signal.SIGHUP:
            self.reloaders[_node_name.get()] = lambda: callback(*args)

    def submit(self, work: Coroutine[Any, Any, Any]) -> Future[Any]:
        return asyncio.run_coroutine_threadsafe(work, self)

    async def _wait_for_turn(self, loop: Loop) -> None:
        task = asyncio.current_task()
        assert task
        if task not in self._turns:
            task.add_done_callback(self._turns.pop)
        turn = asyncio.Event()
        self._turns[task] = (_node_name.get(), loop, turn)
        await turn.wait()

    async def turn(self, names: Iterable[str], loops: Iterable[Loop]) -> None:
        """Let these nodes run one iteration of these loops, concurrently."""
        turns = {task: turn for task, (name, loop, turn) in self._turns.items() if name in names and loop in loops}
        for turn in turns.values():
            turn.set()
        while any(task in self._turns and self._turns[task][-1] is turn for task, turn in turns.items()):  # noqa: ASYNC110
            await asyncio.sleep(0.002)


class Cluster:
    """A three-node cluster.

    Attributes:
        client: Connects to the master. Commands try the master first, and then the other healthy nodes.
        stalled: A running node that may be unable to replicate.
    """

    client: Client

    def __init__(self, machine: Machine, directory: Path, erasure_keys: list[str]) -> None:
        self._machine = machine
        self._runs: dict[DevNode, Future[int]] = {}
        self._clients: dict[DevNode, Client] = {}
        settings = {**SETTINGS, "erasure_keys": erasure_keys}
        self.nodes = create(directory, ports=free_ports(3), token=TOKEN, settings=settings).nodes
        self.master = self.nodes[0]
        self.stalled: DevNode | None = None
        os.environ["AUTH_TOKEN"] = TOKEN

    @property
    def running(self) -> list[DevNode]:
        return [node for node in self.nodes if node in self._runs]

    @property
    def healthy(self) -> list[DevNode]:
        return [node for node in self.running if node != self.stalled]

    def client_of(self, node: DevNode) -> Client:
        return self._clients[node]

    def status(self, node: DevNode) -> Status:
        return self._clients[node].status()

    def start(self, *nodes: DevNode) -> None:
        """Start these nodes, or all, and wait until they respond."""

        async def run(node: DevNode, hangup: EarlySighup) -> int:
            _node_name.set(node.name)
            path = str(node.config_file)
            return await run_node(startup.load_all(path, now_s=time.time()), path, hangup, TUNING)

        def has_started(node: DevNode) -> bool:
            assert not self._runs[node].done(), self._runs[node].result()
            return node.name in self._machine.retainers

        for node in sorted(nodes or self.nodes, key=lambda node: node == self.master):
            self._machine.retainers.pop(node.name, None)
            self._runs[node] = self._machine.submit(run(node, EarlySighup()))
            self._clients[node] = Client(node.address, timeout_s=CALL_S)
            eventually_true(partial(has_started, node), what=f"{node.name} has started")

    def wait_in_sync(self) -> None:
        """Wait until the healthy nodes have the master's records, and connect to the master."""
        statuses: dict[DevNode, Status] = {}

        def is_in_sync() -> bool:
            for run in self._runs.values():
                assert not run.done(), run.result()
            statuses.update((node, self.status(node)) for node in self.healthy)
            masters = [node for node in statuses if statuses[node].state == "open" and statuses[node].origin]
            if not masters:
                return False
            self.master = masters[0]
            status = statuses[self.master]
            ready = {node.name for node in status.nodes if node.ready}
            behind = [
                node for node in statuses if node.name not in ready or statuses[node].commit_size < status.commit_size
            ]
            for node in behind:  # it may be waiting for an order, or for its own records to expire
                self.turn([node], [POLL])
                self._step_retention(node)
            voters = sum(node.voter for node in status.nodes)
            return not behind and self._clients[self.master].policy().count("witness ") == voters

        try:
            eventually_true(is_in_sync, what="the nodes are in sync")
        except AssertionError as error:
            for status in statuses.values():
                error.add_note(f"{status.node} is {status.state}: {status.detail} {status.problems}")
            raise
        self.client = self._clients[self.master]
        workers = [node for node in self.healthy if node != self.master]
        os.environ["REPLICAD_ADDRESS"] = ",".join(node.address for node in [self.master, *workers])

    def stop(self) -> None:
        """Stop the workers and then the master, so that it does not switch over."""
        for node in sorted(self.running, key=lambda node: node == self.master):
            assert self._end(node, None) == ExitCode.OK

    def kill(self, node: DevNode, *, after_s: float) -> None:
        """Give all of a node's loops a turn, and stop the node in the middle of it, without a switchover.

        Its files are left as they were before the database was closed, so the write-ahead log remains.
        """
        store = self._machine.daemons[node.name]._store
        close = store.close

        def copy_and_close() -> None:
            copy_data(node, "data", "killed")
            close()

        store.close = copy_and_close  # type: ignore[method-assign]
        self._machine.submit(self._machine.turn([node.name], [POLL, COMMIT, APPLY]))
        time.sleep(after_s)
        self._end(node, ReplicadError("killed by the test"))
        copy_data(node, "killed", "data")

    def _end(self, node: DevNode, fault: ReplicadError | None) -> int:
        self._clients.pop(node).close()
        self._machine.call_soon_threadsafe(self._machine.daemons.pop(node.name)._end, fault)
        return self._runs.pop(node).result(PATIENCE_S)

    def edit_nodes(self, change: Callable[[list[dict[str, Any]]], None]) -> None:
        """Apply ``change`` to the ``nodes`` list in every config file."""
        for node in self.nodes:
            config = yaml.safe_load(node.config_file.read_text())
            change(config["nodes"])
            node.config_file.write_text(yaml.safe_dump(config))

    def set_erasure_keys(self, node: DevNode, keys: list[str]) -> None:
        edit_config(node, erasure_keys=keys)
        if node in self._runs:
            self._machine.call_soon_threadsafe(self._machine.reloaders[node.name])
            eventually_true(lambda: set(self.status(node).erasure_keys) == set(keys), what=f"{node.name} has reloaded")
            if node != self.master:  # which loads the keys before it commits anything
                self.turn([node], [COMMIT])

    def copy_data(self, source: str, destination: str) -> None:
        for node in self.nodes:
            copy_data(node, source, destination)

    def turn(self, nodes: Iterable[DevNode], loops: Iterable[Loop]) -> None:
        self._machine.submit(self._machine.turn([node.name for node in nodes], loops)).result(PATIENCE_S)

    def run_retention(self) -> None:
        """Run a full retention cycle: the nodes mark and vote, the master proposes, and the nodes delete."""
        # Real nodes read an erasure record within a second. If none did before it expired, its link would be lost.
        self.turn([node for node in self.running if node != self.master], [COMMIT])
        for _ in range(3):
            self.client.checkpoint(all_voters=self.healthy == list(self.nodes))  # persists the voters' commit size
            for node in sorted(self.running, key=lambda node: node == self.master):
                self._step_retention(node)

    def _step_retention(self, node: DevNode) -> None:
        retainer = self._machine.retainers[node.name]
        retainer._proposer._poll_at = 0.0
        with suppress(ServiceError):  # as in Retainer.run
            self._machine.submit(retainer.step()).result(PATIENCE_S)


def copy_data(node: DevNode, source: str, destination: str) -> None:
    """Replace a stopped node's ``destination`` directory with a copy of ``source``."""
    shutil.rmtree(node.directory / destination, ignore_errors=True)
    shutil.copytree(node.directory / source, node.directory / destination)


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
