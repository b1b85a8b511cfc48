"""Tests for the daemon's readiness, status and watchdog notifications to the service manager."""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path

import pytest
import yaml
from grpc.aio import AioRpcError

from replicad.config.file import load_config
from replicad.config.tuning import Tuning
from replicad.core.worker import Worker
from replicad.dev import DevCluster, DevNode, create
from replicad.errors import Applied, ExitCode, OutcomeUnknown, Unavailable
from replicad.log.batch import Append
from replicad.process.systemd import EXTEND_S, STATUS_S, Notifier, run_extending_timeout
from replicad.security import signing_key
from replicad.security.keyring import keyring_of
from replicad.server.daemon.node import Node, machine_settings
from replicad.server.daemon.startup import NodeSetup
from replicad.storage.sqlite import SqliteStore
from replicad.storage.sqlite.database import DATABASE_NAME
from tests.support.daemon import Daemon
from tests.support.nodes import TOKEN, running_cluster
from tests.support.ports import free_ports, held_by_a_connection
from tests.support.rawlog import RawLog, new_id
from tests.support.tuned_node import READY_IMMEDIATELY, set_tuning
from tests.support.waiting import PATIENCE_S

pytestmark = pytest.mark.real_startup

WATCHDOG_S = 2.0
EXAMPLE = Path(__file__).parents[3] / "packaging" / "examples" / "replicad.yaml"


@pytest.fixture
def idle(tmp_path: Path) -> Iterator[DevCluster]:
    """A cluster's directories, of which nothing runs at first. node-1 is ready only when it is open."""
    settings = {"failover": "manual", "tuning": READY_IMMEDIATELY}
    with running_cluster(tmp_path / "cluster", start=(), settings=settings) as made:
        set_tuning(made.master.config_file, {"ready_s": 3600.0})
        yield made


def started(cluster: DevCluster, name: str, *, watchdog_s: float = 0.0) -> Daemon:
    return Daemon(cluster.node(name).config_file, env={"AUTH_TOKEN": TOKEN}, watchdog_s=watchdog_s)


async def test_a_master_is_ready_as_soon_as_it_is_open(idle: DevCluster) -> None:
    with started(idle, "node-1") as master:
        status = await asyncio.to_thread(master.wait_status, "no response")
        assert status == (
            "worker waiting, epoch 0, size 0, committed 0; no master has connected yet; creating a new cluster "
            "requires all configured voters; no response from node-2, node-3"
        )
        async with RawLog(idle.master.address, token=TOKEN) as log:
            with pytest.raises(Unavailable) as caught:
                await log.post(b"too early")
            assert (caught.value.code, caught.value.applied) == (503, Applied.NO)
            assert (await log.status()).state == "waiting"
            assert (await log.list()).records == []  # it reads, though
        assert "READY" not in master.names()

        with started(idle, "node-2") as worker, started(idle, "node-3") as third:
            await asyncio.to_thread(worker.wait_ready)
            await asyncio.to_thread(master.wait_ready)
            async with RawLog(idle.master.address, token=TOKEN) as log:
                assert (await log.post(b"now", w=3, timeout_s=PATIENCE_S)).offset == 1
                await asyncio.to_thread(third.terminate)
                await log.post(b"without the third")
            status = await asyncio.to_thread(master.wait_status, "committed 3")
            assert status.startswith("master open, epoch 1, size 3, committed 3, 1 of 2 workers in sync, lag 1; ")
            status = await asyncio.to_thread(worker.wait_status, "size 3")
            assert status.startswith("worker following, epoch 1, size 3, committed ")

            await asyncio.to_thread(master.terminate)
            assert master.names().count("READY") == 1
            assert set(master.names()[master.names().index("STOPPING") + 1 :]) <= {"EXTEND_TIMEOUT_USEC", "STATUS"}
            status = await asyncio.to_thread(worker.wait_status, "waiting")
            assert "lost connection to node-1" in status


def test_a_start_without_a_majority_becomes_ready_and_names_the_missing_nodes(idle: DevCluster) -> None:
    """A boot must not wait for other hosts."""
    idle.start()
    idle.kill()
    set_tuning(idle.master.config_file, {})
    with started(idle, "node-1") as master:
        master.wait_status("worker waiting", "2 of 3 voters must respond; waiting for node-2, node-3")
        if "READY" not in master.names():
            master.wait_ready()
        idle.start("node-3")
        assert "waiting for" not in master.wait_status("master open,")
        names = master.names()
        assert not {"READY", "EXTEND_TIMEOUT_USEC"} & set(names[names.index("READY") + 1 :])


@pytest.mark.parametrize("name", ["node-1", "node-2"])
def test_the_watchdog_is_notified_also_by_an_idle_node(idle: DevCluster, name: str) -> None:
    """unit/process/test_systemd.py tests the interval."""
    with started(idle, name, watchdog_s=WATCHDOG_S) as daemon:
        for _ in range(2):
            daemon.wait_for(lambda key, _: key == "WATCHDOG", what="a sign of life")


def test_a_frozen_node_does_not_notify_the_watchdog(idle: DevCluster) -> None:
    with started(idle, "node-2", watchdog_s=WATCHDOG_S) as daemon:
        daemon.wait_ready()
        daemon.process.send_signal(signal.SIGSTOP)
        daemon.names()
        with pytest.raises(AssertionError, match="no notification within"):
            daemon.wait_for(lambda key, _: key == "WATCHDOG", what="a sign of life", within_s=WATCHDOG_S)
        daemon.process.send_signal(signal.SIGCONT)
        daemon.wait_for(lambda key, _: key == "WATCHDOG", what="a sign of life")


async def test_a_stop_with_pending_posts_extends_the_timeout(idle: DevCluster) -> None:
    await asyncio.to_thread(idle.start, "node-2", "node-3", wait=False)
    with started(idle, "node-1") as master:
        await asyncio.to_thread(master.wait_ready)
        await asyncio.to_thread(idle.kill, "node-3")
        async with RawLog(idle.master.address, token=TOKEN) as log:
            waiting = asyncio.create_task(log.post(b"for all", w=3, timeout_s=3600))
            await asyncio.to_thread(master.wait_status, "size 2")
            master.process.send_signal(signal.SIGTERM)
            await asyncio.to_thread(master.wait_for, lambda name, _: name == "STOPPING", what="that it stops")
            _, microseconds = await asyncio.to_thread(
                master.wait_for, lambda name, _: name == "EXTEND_TIMEOUT_USEC", what="more time"
            )
            assert float(microseconds) == EXTEND_S * 1e6
            await asyncio.to_thread(idle.start, "node-3")
            with suppress(OutcomeUnknown):  # or it was taken, in the last moment
                await waiting


def test_the_daemon_runs_without_a_service_manager(idle: DevCluster) -> None:
    with Daemon(idle.node("node-2").config_file, env={"NOTIFY_SOCKET": "/nowhere/at/all"}) as daemon:
        host, _, port = idle.node("node-2").address.rpartition(":")
        deadline = time.monotonic() + PATIENCE_S
        while True:
            try:
                socket.create_connection((host, int(port))).close()
                break
            except OSError:
                assert time.monotonic() < deadline
        daemon.terminate()
    assert daemon.process.returncode == 0


# --- a start that fails -----------------------------------------------------------------------------------------------


def test_the_status_has_the_number_of_config_errors_and_the_first_one(idle: DevCluster) -> None:
    config = idle.node("node-2").config_file
    config.write_text(f"colour: red\n{config.read_text()}".replace("role: worker", "role: boss"))
    with started(idle, "node-2") as daemon:
        status, last = daemon.wait_for_exit()
        assert daemon.names() == ["STATUS"]
    assert status == ExitCode.CONFIG
    assert last.startswith(f"config: 2 errors, starting with: {config}:1: colour: no such key; ")
    assert len(daemon.log.splitlines()) == 2


def test_the_unedited_example_config_fails_with_one_line_and_a_remedy(idle: DevCluster) -> None:
    idle.node("node-2").config_file.write_bytes(EXAMPLE.read_bytes())
    with started(idle, "node-2") as daemon:
        status, last = daemon.wait_for_exit()
    assert status == ExitCode.CONFIG
    assert daemon.log == f"{last.removeprefix('config: ')}\n"
    assert "example config; create this node's key with `replicad-cli keys generate NODE`" in last


def no_key(node: DevNode) -> None:
    (node.directory / "key").unlink()


def data_of_another_node(node: DevNode) -> None:
    cluster = yaml.safe_load(node.config_file.read_text())["cluster"]
    SqliteStore(node.data_dir, cluster=cluster, node="node-3").close()


def data_that_is_damaged(node: DevNode) -> None:
    node.data_dir.mkdir(mode=0o700)
    (node.data_dir / DATABASE_NAME).write_bytes(b"no database " * 1000)


@pytest.mark.parametrize(
    ("spoil", "code", "words"),
    [
        (
            no_key,
            ExitCode.CONFIG,
            r"config: .*replicad\.yaml: key: .*: no such key file; create one with `replicad-cli",
        ),
        (data_of_another_node, ExitCode.CONFIG, "not started: .*belongs to node 'node-3'"),
        (data_that_is_damaged, ExitCode.STORAGE, "not started: .*log.db"),
    ],
)
def test_a_failed_start_logs_its_status_in_one_line_and_has_a_specific_exit_code(
    idle: DevCluster, spoil: Callable[[DevNode], None], code: ExitCode, words: str
) -> None:
    spoil(idle.node("node-2"))
    with started(idle, "node-2") as daemon:
        status, last = daemon.wait_for_exit()
    assert (status, re.match(words, last) is not None) == (code, True), last
    said = last.removeprefix("config: ") if spoil is no_key else f"replicad: {last.removeprefix('not started: ')}"
    assert daemon.log.splitlines() == [said]


def test_each_config_error_is_a_separate_journal_event(idle: DevCluster) -> None:
    """JOURNAL_STREAM declares the test's pipe to be the journal, and journald's socket is missing.

    The unit tests cover the journal fields.
    """
    config = idle.node("node-2").config_file
    config.write_text(f"colour: red\n{config.read_text()}".replace("role: worker", "role: boss"))
    program = (
        "from replicad.process import journal; journal.SOCKET_PATH = '/nonexistent';"
        "from replicad.server.daemon.command import main; raise SystemExit(main())"
    )
    command = shlex.join([sys.executable, "-c", program, "--config", str(config)])
    script = f"export JOURNAL_STREAM=$(stat -Lc %d:%i /dev/fd/2); exec {command}"
    ran = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False)
    assert ran.returncode == ExitCode.CONFIG
    lines = ran.stderr.splitlines()
    assert len(lines) == 2
    assert all(f' level=error event=not_started msg="{config}:' in line for line in lines)


def test_a_node_waits_for_a_port_that_a_connection_holds(idle: DevCluster) -> None:
    address = idle.node("node-2").address
    with ExitStack() as stack:
        with held_by_a_connection(address):
            daemon = stack.enter_context(started(idle, "node-2"))
            daemon.wait_status(f"waiting to start: the port of {address} is in use by an outgoing connection")
        daemon.wait_ready()
        assert daemon.log.count("ip_local_reserved_ports") == 1


def test_a_busy_port_is_the_status_of_the_failed_start(idle: DevCluster) -> None:
    host, _, port = idle.node("node-2").address.rpartition(":")
    with socket.create_server((host, int(port))), started(idle, "node-2") as daemon:
        status, last = daemon.wait_for_exit()
    assert status == ExitCode.TRY_AGAIN
    why = "the port is already in use, or the address does not belong to this host"
    assert last == f"not started: cannot listen on {host}:{port}: {why}; set listen or PORT to a different address"
    assert daemon.log.splitlines()[-1].endswith(last.removeprefix("not started: "))


# --- a write loop that hangs: the watchdog bites ----------------------------------------------------------------------


def hang_the_disk(cluster: DevCluster, daemon: Daemon) -> None:
    del daemon
    (cluster.master.directory / "hang").touch()


def hang_the_loop(cluster: DevCluster, daemon: Daemon) -> None:
    del cluster
    daemon.process.send_signal(signal.SIGUSR1)


@pytest.mark.parametrize("hang", [hang_the_disk, hang_the_loop])
@pytest.mark.slow
async def test_a_hanging_node_is_killed_by_the_watchdog_and_restarts_without_loss(
    idle: DevCluster, hang: Callable[[DevCluster, Daemon], None]
) -> None:
    """The test acts as the service manager of systemd.service(5): SIGABRT, then a restart."""
    await asyncio.to_thread(idle.start, "node-2", "node-3")
    command = [sys.executable, "-m", "tests.support.hanging_node"]
    with Daemon(idle.master.config_file, env={"AUTH_TOKEN": TOKEN}, watchdog_s=WATCHDOG_S, command=command) as daemon:
        await asyncio.to_thread(daemon.wait_status, "master open,")
        async with RawLog(idle.master.address, token=TOKEN) as log:
            assert (await log.post(b"before", id=(before := new_id()), w=2)).offset == 1
            hang(idle, daemon)
            hung = asyncio.create_task(log.post(b"into the void", w=2))
            await asyncio.to_thread(daemon.wait_hung, WATCHDOG_S)
            daemon.process.send_signal(signal.SIGABRT)
            await asyncio.to_thread(daemon.process.wait, PATIENCE_S)
            assert daemon.process.returncode == -signal.SIGABRT
            with pytest.raises((OutcomeUnknown, AioRpcError, Unavailable)):
                await hung

    with started(idle, "node-1") as again:
        await asyncio.to_thread(again.wait_ready)
        async with RawLog(idle.master.address, token=TOKEN) as log:
            assert (await log.post(b"before", id=before, w=2)).duplicate
            assert (await log.post(b"after", w=3)).nodes == 3


# --- a disk that hangs ------------------------------------------------------------------------------------------------


class HangingStore(SqliteStore):
    """The real store on a disk that can be made to hang."""

    disk_goes_on: threading.Event

    def append(self, appends: Sequence[Append], *, commit_size: int) -> None:
        self.disk_goes_on.wait()
        super().append(appends, commit_size=commit_size)


@asynccontextmanager
async def node_with_hanging_disk(
    directory: Path, *, hangs: bool = False, hung_write_s: float = 30.0
) -> AsyncIterator[tuple[str, threading.Event]]:
    """A cluster of one, in this process: its address, and the event that is set while its disk works."""
    made = DevCluster(create(directory, ports=free_ports(1), token=""))
    config = load_config(made.master.config_file, env={})
    signer = signing_key.load_signer(config.key_file, config.node)
    store = HangingStore(Path(config.data_dir), cluster=config.cluster, node=config.node)
    store.disk_goes_on = threading.Event()
    if not hangs:
        store.disk_goes_on.set()
    tuning = Tuning(ready_s=3600.0, hung_write_s=hung_write_s)
    settings = machine_settings(config, tuning, start_id=1, started_at=asyncio.get_running_loop().time())
    machine = Worker(settings, store.load(), keyring=keyring_of(config))
    setup, config_file = NodeSetup(config, signer, None), str(made.master.config_file)
    node = Node(
        setup,
        machine,
        store,
        Notifier(),
        tuning=tuning,
        config_file=config_file,
        reload_requested=asyncio.Event(),
    )
    running = asyncio.create_task(node.run())
    try:
        yield made.master.address, store.disk_goes_on
    finally:
        store.disk_goes_on.set()
        os.kill(os.getpid(), signal.SIGTERM)  # to the node's handler, in this very process
        assert await running == 0


class Manager:
    """The service manager of a node in this very process."""

    def __init__(self, listener: socket.socket) -> None:
        self._listener = listener

    async def notified(self, what: bytes, *, within_s: float) -> bool:
        """Return whether the next notification of this kind arrives in time."""
        try:
            async with asyncio.timeout(within_s):
                while not (await asyncio.get_running_loop().sock_recv(self._listener, 4096)).startswith(what):
                    pass
        except TimeoutError:
            return False
        return True


@pytest.fixture
def manager(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Manager]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(tmp_path / "notify"))
        listener.setblocking(False)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        monkeypatch.setenv("WATCHDOG_USEC", str(int(WATCHDOG_S * 1e6)))
        yield Manager(listener)


async def test_watchdog_notifications_stop_while_the_disk_hangs_and_then_resume(
    tmp_path: Path, manager: Manager
) -> None:
    """The loop runs and reads are served. Only the unfinished write shows that the node has failed."""
    loop, notified = asyncio.get_running_loop(), manager.notified
    async with node_with_hanging_disk(tmp_path / "node") as (address, disk_goes_on), RawLog(address) as log:
        assert await notified(b"READY=1", within_s=PATIENCE_S)
        await log.post(b"while it works")
        assert len((await log.list()).records) == 2
        assert await notified(b"WATCHDOG=1", within_s=PATIENCE_S)

        disk_goes_on.clear()
        waiting = asyncio.create_task(log.post(b"while it hangs", timeout_s=3600))
        began = loop.time()
        while await notified(b"WATCHDOG=1", within_s=WATCHDOG_S):
            assert loop.time() - began < PATIENCE_S, "it goes on saying that it is well"
        for level in ("committed", "local", "linearizable"):
            assert len((await log.list(level=level)).records) == 2
        assert not waiting.done()

        disk_goes_on.set()
        assert (await waiting).offset == 2
        assert await notified(b"WATCHDOG=1", within_s=PATIENCE_S)


async def test_the_start_timeout_is_not_extended_while_the_disk_hangs(tmp_path: Path, manager: Manager) -> None:
    async with node_with_hanging_disk(tmp_path / "node", hangs=True, hung_write_s=WATCHDOG_S) as (_, disk_goes_on):
        began = time.monotonic()
        while await manager.notified(b"EXTEND_TIMEOUT_USEC=", within_s=WATCHDOG_S):
            assert time.monotonic() - began < PATIENCE_S, "it goes on asking"
        disk_goes_on.set()
        assert await manager.notified(b"READY=1", within_s=PATIENCE_S)


@pytest.mark.parametrize("gets_on", [True, False])
async def test_the_start_timeout_is_extended_only_while_loading_makes_progress(manager: Manager, gets_on: bool) -> None:
    end = threading.Event()

    def load() -> str:
        while gets_on and not end.is_set():
            sum(range(1000))
        end.wait()
        return "loaded"

    loading = asyncio.create_task(run_extending_timeout(load, Notifier(), status="opening the data directory"))
    assert await manager.notified(b"STATUS=opening the data directory", within_s=PATIENCE_S)
    assert await manager.notified(b"EXTEND_TIMEOUT_USEC=", within_s=PATIENCE_S)
    for _ in range(2):
        within_s = PATIENCE_S if gets_on else 3 * STATUS_S
        assert await manager.notified(b"EXTEND_TIMEOUT_USEC=", within_s=within_s) is gets_on
    end.set()
    assert await loading == "loaded"
