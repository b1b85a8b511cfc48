"""Tests for the daemon's operator interface: configuration, exit codes, environment, logging and shutdown."""

from __future__ import annotations

import asyncio
import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from grpc import aio

from replicad import __version__
from replicad.client import AsyncClient
from replicad.dev import DevCluster, DevNode, create, layout
from replicad.dev.process import node_command
from replicad.errors import Applied, ExitCode, OutcomeUnknown, ServiceError, Unauthorized, Unavailable
from tests.support.daemon import Daemon, run
from tests.support.ledger import Ledger
from tests.support.nodes import PATIENT, TOKEN, log_lines, raw_logs, running_cluster, wait_in_sync
from tests.support.ports import free_ports
from tests.support.programs import ROOT
from tests.support.rawlog import RawLog, new_id
from tests.support.shared_clusters import SharedClusters
from tests.support.tuned_node import READY_IMMEDIATELY, set_tuning
from tests.support.waiting import PATIENCE_S

pytestmark = pytest.mark.real_startup

EXIT_OK, EXIT_USAGE, EXIT_CONFIG, EXIT_TRY_AGAIN = 0, 2, 3, 7
LONG_S = 3600.0  # a node that waited so long for who waits would be found out by the deadline of a test
ENOUGH = 200  # acknowledged before the node is stopped


@pytest.fixture(scope="module")
def settings() -> dict[str, object]:
    return {"failover": "manual"}


@pytest.fixture
def idle(tmp_path: Path) -> Iterator[DevCluster]:
    """A cluster's directories, of which nothing runs at first."""
    with running_cluster(tmp_path / "cluster", start=(), settings={"tuning": READY_IMMEDIATELY}) as made:
        yield made


@pytest.fixture
def worker(idle: DevCluster) -> DevNode:
    return idle.node("node-2")


def edited(of: DevNode, **changes: object) -> Path:
    """Another config file of the node, with keys changed."""
    path = of.directory / "edited.yaml"
    path.write_text(yaml.safe_dump(yaml.safe_load(of.config_file.read_text()) | changes, sort_keys=False))
    return path


def in_shell(arguments: str) -> tuple[int, str]:
    """Run `replicad ARGUMENTS` in a shell, with redirections. Return the exit status and standard error."""
    done = subprocess.run(
        ["sh", "-c", f"exec {shlex.join(node_command())} {arguments}"],
        cwd=ROOT,
        env=os.environ | {"AUTH_TOKEN": TOKEN},
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        check=False,
    )
    return done.returncode, done.stderr


@pytest.mark.parametrize("stderr", ["2>&-", "2>/dev/full"])
def test_an_error_that_cannot_be_printed_keeps_its_exit_status(stderr: str) -> None:
    assert in_shell(f"--config /nowhere.yaml {stderr}") == (EXIT_CONFIG, "")


def test_check_config_fails_readably_if_it_cannot_print_its_result(worker: DevNode) -> None:
    said = "replicad: cannot write to standard output: No space left on device\n"
    assert in_shell(f"--check-config --config {worker.config_file} >/dev/full") == (11, said)
    assert in_shell(f"--check-config --config {worker.config_file} >&-") == (EXIT_OK, "")


@pytest.mark.parametrize("at", ["net.grpc_tuning.tune", "server.daemon.startup.load_all"])
def test_ctrl_c_while_a_node_starts_ends_it_without_a_traceback(at: str, worker: DevNode) -> None:
    module, _, function = f"replicad.{at}".rpartition(".")
    interrupted = (
        "import os, signal, sys\n"
        f"import replicad.__main__, {module}\n"
        f"go_on = {module}.{function}\n"
        "def asked(*arguments, **named):\n"
        "    os.kill(os.getpid(), signal.SIGINT)\n"
        "    return go_on(*arguments, **named)\n"
        f"setattr({module}, '{function}', asked)\n"
        "sys.exit(replicad.__main__.main())\n"
    )
    with Daemon(worker.config_file, env={"AUTH_TOKEN": TOKEN}, command=[sys.executable, "-c", interrupted]) as daemon:
        daemon.process.wait(PATIENCE_S)
        assert (daemon.process.returncode, "Traceback" in daemon.log) == (130, False)


def test_descriptors_of_closed_standard_streams_are_not_reused(worker: DevNode) -> None:
    closed = ["sh", "-c", 'exec "$@" <&- >&- 2>&-', "sh", *node_command()]
    with Daemon(worker.config_file, env={"AUTH_TOKEN": TOKEN}, command=closed) as daemon:
        daemon.wait_ready()
        descriptors = Path(f"/proc/{daemon.process.pid}/fd")
        assert [str((descriptors / each).readlink()) for each in "012"] == ["/dev/null"] * 3
        daemon.terminate()
        assert daemon.process.returncode == EXIT_OK


# --- configs and exit codes -------------------------------------------------------------------------------------------


def test_check_config_accepts_a_valid_config_and_changes_nothing(worker: DevNode) -> None:
    status, out, err = run("--config", str(worker.config_file), "--check-config")

    assert (status, err) == (EXIT_OK, "")
    assert out == f"{worker.config_file}: valid: worker node-2 of cluster dev\n"
    assert not worker.data_dir.exists()


def test_all_config_errors_are_reported_together_with_lines_and_remedies(tmp_path: Path) -> None:
    path = tmp_path / "bad.yaml"
    path.write_text(
        "cluster: Not A Name\n"
        "role: boss\n"
        "listen: 0.0.0.0:50052\n"
        "colour: red\n"
        "key: key\n"
        "data_dir: 7\n"
        "timeouts:\n"
        "  heartbeat: soon\n"
        "token: in-the-file\n"
        "nodes:\n"
        "  - name: node-1\n"
        "    address: nowhere\n"
        "    public_key: none\n"
    )

    status, out, err = run("--config", str(path), env={"PORT": "high"})

    assert (status, out) == (EXIT_CONFIG, "")
    lines = err.splitlines()
    places = {
        "cluster": 1,
        "role": 2,
        "listen": 3,
        "colour": 4,
        "data_dir": 6,
        "timeouts.heartbeat": 8,
        "token": 9,
        "nodes[0].address": 12,
        "nodes[0].public_key": 13,
    }
    for key, number in places.items():
        told = [line for line in lines if line.startswith(f"{path}:{number}: {key}: ")]
        assert len(told) == 1, (key, lines)
        assert ";" in told[0], "what is wrong; the remedy"
    assert any(" node: required key is missing;" in line for line in lines)
    assert any("PORT" in line for line in lines)
    assert "in-the-file" not in err


def test_a_missing_config_is_reported_with_a_remedy(tmp_path: Path) -> None:
    status, _, err = run("--config", str(tmp_path / "none.yaml"))
    assert status == EXIT_CONFIG
    assert "no such file; specify the path with --config" in err


def test_an_unknown_option_is_a_usage_error() -> None:
    assert run("--no-such-option")[0] == EXIT_USAGE


def test_the_version_is_printed() -> None:
    assert run("--version") == (EXIT_OK, f"replicad {__version__}\n", "")


@pytest.mark.parametrize("check", [["--check-config"], []])
def test_an_invalid_key_is_reported_with_a_remedy(worker: DevNode, check: list[str]) -> None:
    """All key errors are tested in unit/security/test_signing_key.py and unit/server/daemon/test_startup.py."""
    (worker.directory / "key").chmod(0o644)
    status, out, err = run("--config", str(worker.config_file), *check)
    assert (status, out) == (EXIT_CONFIG, "")
    assert "chmod 600" in err
    assert "Traceback" not in err
    assert not worker.data_dir.exists()


@pytest.mark.skipif(os.geteuid() != 0, reason="the group of another user may have more members")
def test_files_may_be_accessible_to_the_own_group_as_kubernetes_mounts_them(worker: DevNode) -> None:
    worker.data_dir.mkdir(exist_ok=True)
    worker.data_dir.chmod(0o2770)
    (worker.directory / "key").chmod(0o440)
    assert run("--config", str(worker.config_file), "--check-config")[0] == EXIT_OK


def test_a_node_does_not_start_if_the_name_in_listen_means_loopback(tmp_path: Path) -> None:
    node = layout.create(tmp_path, ports=free_ports(2), mutual_ports=free_ports(2)).nodes[0]
    nodes = yaml.safe_load(node.config_file.read_text())["nodes"]
    nodes[1].update(address="192.0.2.2:50052", mutual_address="192.0.2.2:50152")
    code, _, err = run("--config", str(edited(node, nodes=nodes)), "--check-config")
    assert (code, "warning: " in err, "is a loopback address" in err) == (EXIT_OK, True, True)

    config = edited(node, nodes=nodes, listen=node.address.replace("127.0.0.1", "0x7f000101"))  # a name without DNS
    for arguments, expected in (("--check-config",), EXIT_CONFIG), ((), ExitCode.TRY_AGAIN):
        code, _, err = run("--config", str(config), *arguments)
        assert (code, "resolves to the loopback address 127.0.1.1" in err) == (expected, True), err


def test_the_key_defaults_to_the_systemd_credential(worker: DevNode, tmp_path: Path) -> None:
    """The file has the mode that LoadCredential=node.key:... gives it: readable by the service's own group."""
    credentials = tmp_path / "credentials"
    credentials.mkdir()
    key = credentials / "node.key"
    shutil.move(worker.directory / "key", key)
    key.chmod(0o440)
    lines = [line for line in worker.config_file.read_text().splitlines() if not line.startswith("key:")]
    config = worker.directory / "no-key.yaml"
    config.write_text("\n".join(lines))
    env = {"CREDENTIALS_DIRECTORY": str(credentials)}

    assert run("--config", str(config), "--check-config", env=env)[0] == EXIT_OK
    status, _, err = run("--config", str(config), "--check-config")
    assert (status, "key: required key is missing" in err) == (EXIT_CONFIG, True)
    with Daemon(config, env=env) as daemon:
        daemon.wait_ready()
        daemon.terminate()
    assert daemon.process.returncode == EXIT_OK


# --- what two can't share ---------------------------------------------------------------------------------------------


def test_second_daemon_on_a_data_directory_is_rejected_and_the_first_keeps_running(worker: DevNode) -> None:
    other_port = free_ports(1)[0]
    with Daemon(worker.config_file) as first:
        first.wait_ready()

        status, _, err = run("--config", str(worker.config_file), env={"PORT": str(other_port)})

        assert status == EXIT_TRY_AGAIN
        assert (
            f"data directory {worker.data_dir} is in use by process {first.process.pid}; stop that process first" in err
        )
        assert first.process.poll() is None
        first.terminate()
    assert first.process.returncode == EXIT_OK


def test_a_busy_port_is_reported_and_the_data_directory_is_released(idle: DevCluster, worker: DevNode) -> None:
    other = idle.node("node-3")
    port = other.address.rpartition(":")[2]
    with Daemon(other.config_file) as holder:
        holder.wait_ready()
        status, _, err = run("--config", str(worker.config_file), env={"PORT": port})
        assert status == EXIT_TRY_AGAIN
        assert f"cannot listen on 127.0.0.1:{port}: the port is already in use, or" in err
        assert "Traceback" not in err

    with Daemon(worker.config_file) as daemon:
        daemon.wait_ready()


def test_data_directory_of_another_cluster_or_node_is_rejected(idle: DevCluster, worker: DevNode) -> None:
    other = idle.node("node-3")
    with Daemon(other.config_file) as first:
        first.wait_ready()
        first.terminate()

    of_another_cluster = run("--config", str(edited(other, cluster="prod")))
    of_another_node = run("--config", str(edited(worker, data_dir=str(other.data_dir))))

    for (status, _, err), told in ((of_another_cluster, "prod"), (of_another_node, "node-3")):
        assert status == EXIT_CONFIG
        assert told in err
        assert "Traceback" not in err


def test_data_directory_writable_by_others_is_rejected(worker: DevNode) -> None:
    worker.data_dir.mkdir()
    worker.data_dir.chmod(0o777)
    status, _, err = run("--config", str(worker.config_file))
    assert status == EXIT_CONFIG
    assert "chmod go-w" in err


# --- the environment --------------------------------------------------------------------------------------------------


async def test_port_machine_id_and_token_come_from_the_environment(idle: DevCluster, worker: DevNode) -> None:
    """All nodes can share one config file: the name, the port and the token come from the environment."""
    port = free_ports(1)[0]
    shared = edited(worker, node="node-3")
    with Daemon(shared, env={"PORT": str(port), "MACHINE_ID": "node-2", "AUTH_TOKEN": TOKEN}) as daemon:
        await asyncio.to_thread(daemon.wait_ready)
        assert " event=short_token " in daemon.log
        async with RawLog(f"127.0.0.1:{port}", token=TOKEN) as log:
            assert (await log.status()).node == "node-2"
        async with RawLog(f"127.0.0.1:{port}", token=f"{TOKEN}2") as log:
            with pytest.raises(Unauthorized):
                await log.status()


async def test_without_a_token_all_callers_are_admitted_as_anonymous(tmp_path: Path) -> None:
    with DevCluster(create(tmp_path, ports=free_ports(1), token="")) as alone:
        await asyncio.to_thread(alone.start)
        async with RawLog(alone.master.address) as log:
            posted = await log.post(b"by nobody", w="all")
            assert (await log.list(posted.offset)).records[0].author == "anonymous"
        assert "without TLS, on loopback only" in alone.master.log_file.read_text()


def test_invalid_environment_variables_are_reported(worker: DevNode) -> None:
    """All errors of variables are tested in unit/config/test_model.py."""
    wrong = {"PORT": "0", "MACHINE_ID": "node-9", "AUTH_TOKEN": ""}
    status, _, err = run("--config", str(worker.config_file), env=wrong)
    assert status == EXIT_CONFIG
    assert [name for name in wrong if name not in err] == []


# --- logs -------------------------------------------------------------------------------------------------------------


async def test_posts_and_reads_leave_no_line_in_any_log(clusters: SharedClusters) -> None:
    secret = "a payload that is nobody's business"
    for level in ("info", "debug"):
        cluster = clusters.take(settings={**PATIENT, "limits": {"scrub_rate": 0}, "log": {"level": level}})
        async with raw_logs(cluster) as logs:
            await logs["node-1"].post(b"all workers follow", w=3)
            await wait_in_sync(logs)
            before = {node.name: log_lines(node) for node in cluster.nodes}
            for _ in range(50):
                await logs["node-1"].post(secret.encode(), headers={"secret": secret}, w=3)
                for log in logs.values():
                    await log.list(limit=10)
            assert {node.name: log_lines(node) for node in cluster.nodes} == before


async def test_the_json_log_has_one_object_per_line(tmp_path: Path) -> None:
    with DevCluster(create(tmp_path, ports=free_ports(1), token="", settings={"log": {"format": "json"}})) as alone:
        await asyncio.to_thread(alone.start)
    lines = [json.loads(line) for line in log_lines(alone.master)]
    assert all({"time", "level", "event"} <= line.keys() for line in lines)
    told = [line["event"] for line in lines]
    assert told[:2] == ["starting", "listening"]
    assert "stopping" in told
    assert told[-1] == "stopped"  # between the two, what was under way may have its say


# --- leaving ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_worker_exits_with_0_on_a_signal(worker: DevNode, number: signal.Signals) -> None:
    with Daemon(worker.config_file) as daemon:
        daemon.wait_ready()
        daemon.terminate(number)
        assert daemon.process.returncode == EXIT_OK
        assert [name for name in daemon.names() if name not in ("STATUS", "EXTEND_TIMEOUT_USEC")][-1] == "STOPPING"


def test_a_node_that_is_not_ready_exits_with_0_on_a_signal(idle: DevCluster) -> None:
    set_tuning(idle.master.config_file, {"ready_s": LONG_S})
    with Daemon(idle.master.config_file) as daemon:
        daemon.wait_status("a new cluster requires all configured voters")
        daemon.terminate()
        assert daemon.process.returncode == EXIT_OK
        assert "READY" not in daemon.names()


class PostingUntilTheEnd:
    """Clients that post without retries until the node rejects them, recording responses in the ledger."""

    def __init__(self, address: str, ledger: Ledger) -> None:
        self._address, self._ledger = address, ledger
        self._acknowledged = 0
        self.well_under_way = asyncio.Event()

    async def run(self) -> None:
        async with RawLog(self._address, token=TOKEN) as log:
            while await self._post(log):
                pass

    async def _post(self, log: RawLog) -> bool:
        message_id = new_id()
        try:
            posted = await log.post(b"until the end", id=message_id, w=2)
        except ServiceError as error:
            self._ledger.failed(message_id, error)
            return False
        except (aio.AioRpcError, asyncio.CancelledError):  # the request arrived too late for any response
            self._ledger.failed(message_id, None)
            return False
        self._ledger.acknowledged(message_id, posted.offset)
        self._acknowledged += 1
        if self._acknowledged == ENOUGH:
            self.well_under_way.set()
        return True


async def test_sigterm_under_load_completes_pending_posts_without_loss(
    cluster: DevCluster, logs: dict[str, RawLog]
) -> None:
    there = (await logs["node-1"].list()).records
    ledger = Ledger({record.id: record.offset for record in there if not record.id.startswith("replicad:")})
    for _ in range(3):
        load = PostingUntilTheEnd(cluster.master.address, ledger)
        posting = [asyncio.create_task(load.run()) for _ in range(30)]
        await asyncio.wait_for(load.well_under_way.wait(), PATIENCE_S)
        await stopped_by_itself(cluster, "node-1")
        await asyncio.to_thread(cluster.start, "node-1")
        # A call that came after the end has waited for the node, which now takes it: end those by hand.
        for task in posting:
            task.cancel()
        await asyncio.gather(*posting)

    await wait_in_sync(logs)
    ledger.check({name: (await log.list()).records for name, log in logs.items()})


async def stopped_by_itself(cluster: DevCluster, name: str) -> None:
    """Stop the node. It ends with status 0, though some may wait for longer than this would."""
    pid = cluster.pid(name)
    assert pid is not None
    await asyncio.to_thread(cluster.stop, name, timeout_s=PATIENCE_S)
    assert cluster.describe_exit(pid) == "exited with status 0"


@pytest.mark.slow
async def test_sigterm_ends_posts_that_wait_for_a_dead_node_as_unknown(
    clusters: SharedClusters,
) -> None:
    cluster = clusters.take(settings={"failover": "manual", "tuning": {"stop_s": 1.0}})
    await asyncio.to_thread(cluster.kill, "node-3")
    message_id = new_id()
    async with RawLog(cluster.master.address, token=TOKEN) as log, log.post_stream() as stream:
        waiting = asyncio.create_task(log.post(b"for all", id=message_id, w=3, timeout_s=LONG_S))
        sequence = await stream.send([new_id()], w=3, timeout_s=LONG_S)
        await log.post(b"behind them", w=2)
        await stopped_by_itself(cluster, "node-1")

        with pytest.raises(OutcomeUnknown) as caught:
            await waiting
        assert caught.value.applied is Applied.UNKNOWN
        result = await stream.result()
        assert (result.sequence, type(result.error)) == (sequence, OutcomeUnknown)

    await asyncio.to_thread(cluster.start, "node-1", "node-3")
    async with RawLog(cluster.master.address, token=TOKEN) as log:
        again = await log.post(b"for all", id=message_id, w=3, timeout_s=LONG_S)
        assert again.duplicate


async def test_stopping_node_rejects_new_posts(clusters: SharedClusters) -> None:
    """The node keeps running only to complete pending posts."""
    cluster = clusters.take(settings={"failover": "manual"})
    await asyncio.to_thread(cluster.kill, "node-3")
    async with RawLog(cluster.master.address, token=TOKEN) as log, log.post_stream() as stream:
        await stream.send([new_id()], w=3, timeout_s=LONG_S)
        await log.post(b"behind it", w=1)
        cluster.send_signal("node-1", signal.SIGTERM)
        refused: ServiceError | None = None
        while refused is None:
            try:
                await log.post(b"too late?", w=1)
            except ServiceError as error:
                refused = error
        assert isinstance(refused, Unavailable)
        assert "stopping" in refused.message
        assert refused.applied is Applied.NO
        await asyncio.to_thread(cluster.start, "node-3")  # which ends the wait
    await asyncio.to_thread(cluster.stop, "node-1", timeout_s=PATIENCE_S)  # else the next test may take it for running


@pytest.mark.parametrize("settings", [{"failover": "automatic"}], ids=["automatic"])
async def test_the_library_does_not_notice_a_restart_of_the_master(cluster: DevCluster) -> None:
    async with AsyncClient(cluster.client_env()["REPLICAD_ADDRESS"], token=TOKEN, timeout_s=PATIENCE_S) as client:
        posting = [asyncio.create_task(_post_many(client, 100)) for _ in range(10)]
        await client.post("first")
        await asyncio.to_thread(cluster.restart, "node-1")
        offsets = [offset for each in await asyncio.gather(*posting) for offset in each]
    assert len(set(offsets)) == 1000


async def _post_many(client: AsyncClient, count: int) -> list[int]:
    return [(await client.post("whatever happens")).offset for _ in range(count)]
