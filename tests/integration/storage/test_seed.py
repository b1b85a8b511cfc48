"""Tests for ``replicad-cli seed``, on one cluster whose third node is wiped repeatedly."""

from __future__ import annotations

import json
import shutil
import socket
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from replicad.admin.peers import peer_config
from replicad.admin.seed_link import SeedLink, open_link
from replicad.client import Client
from replicad.dev import DevCluster, DevNode
from replicad.dev.status import status_of
from replicad.errors import CommandRejected, ExitCode
from replicad.log.erasure import make_order
from replicad.log.state import Membership, Stamps
from replicad.storage.draft import draft_directory
from replicad.storage.sqlite import SqliteStore
from replicad.storage.sqlite.offline import OfflineLog, editing_log
from tests.support.commandline import CommandLine
from tests.support.erasure import OTHER_KEY, erase_records, wait_finished
from tests.support.nodes import running_cluster, verify_node
from tests.support.storage_log import LogMaker
from tests.support.stored_blocks import edit_record, stored_bytes
from tests.support.waiting import PATIENCE_S, eventually_true

RECORDS = 1000
SPLIT = f"{0:020}-{64:020}-{'a' * 64}"
CLI = CommandLine({})


def client_of(cluster: DevCluster, node: DevNode) -> Client:
    return Client(node.address, token=cluster.layout.token, ca=cluster.layout.ca_file or "", timeout_s=PATIENCE_S)


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    settings = {"failover": "manual", "tuning": {"index_split_records": 256}}
    with running_cluster(tmp_path_factory.mktemp("cluster"), tls=True, settings=settings) as cluster:
        with client_of(cluster, cluster.master) as client:
            client.post("a canary", id="secret")
            list(client.post_many({"number": number} for number in range(RECORDS)))
        peer = cluster.nodes[1]
        eventually_true(lambda: (status_of(cluster.layout, peer).indexed or 0) > RECORDS - 64, what="it is indexed")
        yield cluster


@pytest.fixture
def wiped(shared: DevCluster) -> DevNode:
    node = shared.nodes[2]
    shared.stop(node.name)
    shutil.rmtree(node.data_dir)
    node.data_dir.mkdir(0o700)
    return node


@contextmanager
def receiving(node: DevNode, *options: str) -> Iterator[subprocess.Popen[bytes]]:
    with CLI.started("seed", "--from=node-2", f"--config={node.config_file}", "--output=json", *options) as receiver:
        yield receiver


def seed(cluster: DevCluster, temp_dir: Path, *options: str, others: Iterable[Path] = ()) -> int:
    """Seed the third node from the second, and return the number of splits. ``others`` stay in ``temp_dir``."""
    _, peer, node = cluster.nodes
    with receiving(node, *options) as receiver:
        CLI.succeeds("seed", "--to=node-3", f"--config={peer.config_file}", f"--temp-dir={temp_dir}")
        out, err = receiver.communicate()
    assert (receiver.returncode, err) == (0, b"")
    assert set(temp_dir.iterdir()) == set(others)
    return int(json.loads(out)["splits"])


@contextmanager
def scripted_sender(cluster: DevCluster) -> Iterator[SeedLink]:
    config = peer_config(cluster.nodes[1].config_file)
    with closing(open_link(config, "node-3", listen=False, timeout_s=PATIENCE_S)) as link:
        link.send_header("dev", 1000)
        link.receive_header()
        yield link


def files_of(node: DevNode) -> list[str]:
    return sorted(path.name for path in node.data_dir.rglob("*") if path.is_file())


def test_node_adopts_the_splits_except_those_of_a_later_erasure(
    shared: DevCluster, wiped: DevNode, tmp_path: Path
) -> None:
    assert seed(shared, tmp_path) >= 3
    oldest, second, *_ = sorted((wiped.data_dir / "search").iterdir())
    with client_of(shared, shared.master) as client:
        erase_records(shared, [client.get("secret")])

    epoch = status_of(shared.layout, shared.master).epoch
    shared.start(wiped.name)
    wait_finished(shared)
    assert (oldest.exists(), second.exists()) == (False, True)
    assert b"canary" not in stored_bytes(wiped.data_dir)
    with client_of(shared, wiped) as client:
        assert len(list(client.list(query="number:*"))) == RECORDS
    CommandLine.of(shared).succeeds("post", "-w", "all", "the node counts again")
    assert status_of(shared.layout, wiped).epoch == epoch


def test_killed_receiver_leaves_no_log_and_the_next_run_cleans_up(
    shared: DevCluster, wiped: DevNode, tmp_path: Path
) -> None:
    with receiving(wiped) as receiver, scripted_sender(shared) as link:
        link.send_header(SPLIT, 1)
        link.send_header("terms", 0)
        link.send_header("log", 1000)
        eventually_true(lambda: "log.db.restoring" in files_of(wiped), what="it is receiving the log")
        receiver.kill()
        receiver.wait()
    assert files_of(wiped) == ["lock", "log.db.restoring", "terms"]

    assert seed(shared, tmp_path, "--no-index") == 0
    assert files_of(wiped) == ["lock", "log.db"]


@pytest.mark.parametrize(
    "headers",
    [
        [(SPLIT, 1), ("terms", 0), ("log", 1000)],
        [(SPLIT, 1), ("../../log.db", 0)],
        [("..", 1)],
    ],
    ids=["truncated", "file-name", "split-name"],
)
def test_invalid_stream_leaves_nothing(shared: DevCluster, wiped: DevNode, headers: list[tuple[str, int]]) -> None:
    with receiving(wiped) as receiver:
        with scripted_sender(shared) as link:
            for header in headers:
                link.send_header(*header)
        assert receiver.wait() == ExitCode.TRY_AGAIN
    assert files_of(wiped) == ["lock"]


@pytest.mark.parametrize(
    ("headers", "exit_code"),
    [
        ([(SPLIT, 1), ("terms", 10**17)], ExitCode.TRY_AGAIN),
        ([(SPLIT, 10**17)], ExitCode.TRY_AGAIN),
        ([("log", 10**17)], ExitCode.STORAGE),
    ],
    ids=["split-bytes", "split-files", "log"],
)
def test_what_exceeds_the_room_is_rejected_before_it_arrives(
    shared: DevCluster, wiped: DevNode, headers: list[tuple[str, int]], exit_code: ExitCode
) -> None:
    with receiving(wiped) as receiver, scripted_sender(shared) as link:
        for header in headers:
            link.send_header(*header)
        assert receiver.wait(PATIENCE_S) == exit_code
    assert files_of(wiped) == ["lock"]


def test_sender_removes_abandoned_copies_and_ignores_planted_ones(
    shared: DevCluster, wiped: DevNode, tmp_path: Path
) -> None:
    abandoned, in_use, planted = (tmp_path / f"replicad-seed-{name}.unfinished" for name in ("0a", "0b", "dev-node-2"))
    elsewhere = tmp_path / "elsewhere"
    for directory in (abandoned, elsewhere):
        directory.mkdir()
        (directory / "log.db").touch()
    planted.symlink_to(elsewhere)
    with draft_directory(in_use):
        seed(shared, tmp_path, others={in_use, planted, elsewhere})
    assert (elsewhere / "log.db").exists()


def stored_log(node: DevNode) -> AbstractContextManager[OfflineLog]:
    return editing_log(node.data_dir / "log.db", cluster="dev", node=node.name)


def test_node_that_has_booted_is_seeded_until_it_has_recovered(
    shared: DevCluster, wiped: DevNode, tmp_path: Path
) -> None:
    peer = shared.nodes[1]
    shared.stop(peer.name)  # without a majority, the node cannot finish recovering
    shared.start(wiped.name)
    eventually_true(lambda: status_of(shared.layout, wiped).epoch, what="it has made a promise")
    shared.kill(wiped.name)
    shared.start(peer.name)
    cli = CommandLine.of(shared)
    cli.succeeds("post", "the node lacks this")
    assert seed(shared, tmp_path) > 0

    leftover = wiped.data_dir / "log.db.restoring"
    leftover.touch()
    shared.start(wiped.name)
    cli.succeeds("post", "-w", "all", "the node counts again")
    assert not leftover.exists()
    shared.stop(wiped.name)
    verify_node(shared, wiped)
    CLI.fails(ExitCode.CONFIG, "seed", "--from=node-2", f"--config={wiped.config_file}")


def test_recovering_node_keeps_its_state_whether_or_not_seeding_succeeds(
    shared: DevCluster, wiped: DevNode, tmp_path: Path
) -> None:
    seed(shared, tmp_path)
    order = OTHER_KEY.sign(make_order([(1, 1)], by="test", reason="case 17"), "dev")
    with stored_log(wiped) as log:
        log.set_state(log.state()._replace(promised_epoch=999, promised_to="node-2"))
        log.set_stamps(Stamps(heard={"node-1": 7}))
        log.set_orders([order])
        before = log.node_state()
    with receiving(wiped) as receiver:
        with scripted_sender(shared) as link:
            link.send_header("log", 1000)
        assert receiver.wait() == ExitCode.TRY_AGAIN
    assert files_of(wiped) == ["lock", "log.db"]

    CommandLine.of(shared).succeeds("post", "the node lacks this")
    seed(shared, tmp_path)
    with stored_log(wiped) as log:
        state, stamps, orders, _ = log.node_state()
    assert state.size > before.state.size
    assert (state.promised_epoch, state.promised_to, state.membership.partial) == (999, "node-2", True)
    assert (stamps, orders[-1]) == (before.stamps, order)


@pytest.mark.parametrize("records", [3, 2 * RECORDS], ids=["forked", "longer"])
def test_records_that_the_cluster_lacks_are_never_replaced(shared: DevCluster, wiped: DevNode, records: int) -> None:
    with closing(SqliteStore(wiped.data_dir, cluster="dev", node=wiped.name)) as store:
        store.set_promise(1, "node-1")
        store.append(LogMaker().appends(records), commit_size=0)
    log_id = int(status_of(shared.layout, shared.master).log_id, 16)
    with stored_log(wiped) as log:
        log.set_state(log.state()._replace(membership=Membership(log_id, partial=True)))
    error = CLI.fails(ExitCode.CONFIG, "seed", "--from=node-2", f"--config={wiped.config_file}")
    assert "the cluster's log does not have" in error["message"]


def test_forged_log_is_discarded_with_its_splits(shared: DevCluster, wiped: DevNode, tmp_path: Path) -> None:
    forged = tmp_path / "forged"
    CLI.succeeds("backup", f"--config={shared.master.config_file}", f"--out={forged}")
    edit_record(forged, 500, payloads=b"forged")
    with receiving(wiped) as receiver, scripted_sender(shared) as link, forged.open("rb") as file:
        link.send_header(SPLIT, 1)
        link.send_header("terms", 0)
        link.send_file("log", file, lambda _: None)
        assert receiver.wait() == ExitCode.VERIFY_FAILED
    assert files_of(wiped) == ["lock"]


def test_both_sides_check_the_node_name_and_the_receiver_its_space(shared: DevCluster, wiped: DevNode) -> None:
    stranger, sender = (peer_config(node.config_file) for node in shared.nodes[:2])
    with receiving(wiped) as receiver:
        link = open_link(stranger, "node-3", listen=False, timeout_s=PATIENCE_S)
        with closing(link), pytest.raises(CommandRejected):
            link.receive_header()
        misdirected = replace(stranger, nodes=(replace(stranger.nodes[2], name="node-9"),))
        with pytest.raises(CommandRejected, match="not for node node-9"):
            open_link(misdirected, "node-9", listen=False, timeout_s=0)

        with closing(open_link(sender, "node-3", listen=False, timeout_s=PATIENCE_S)) as link:
            link.send_header("dev", 10**17)
            _, err = receiver.communicate()
    assert json.loads(err)["exit_code"] == ExitCode.STORAGE


def test_receiver_ignores_idle_connections_and_cleans_up_on_sigterm(shared: DevCluster, wiped: DevNode) -> None:
    host, port = wiped.mutual_address.split(":")
    with receiving(wiped) as receiver, ExitStack() as stack:

        def connect() -> bool:
            return stack.enter_context(socket.socket()).connect_ex((host, int(port))) == 0

        for _ in range(50):
            eventually_true(connect, what="it is listening")
        with scripted_sender(shared) as link:
            link.send_header("log", 1000)
            eventually_true(lambda: "log.db.restoring" in files_of(wiped), what="it is receiving the log")
            receiver.terminate()
            assert receiver.wait() == 143
    assert files_of(wiped) == ["lock"]


def test_running_node_is_never_seeded(shared: DevCluster) -> None:
    config = f"--config={shared.master.config_file}"
    CLI.fails(ExitCode.CONFIG, "seed", "--from=node-2", config)
    CLI.fails(ExitCode.TRY_AGAIN, "seed", "--to=node-2", "--timeout=0.1s", config)
    CLI.fails(ExitCode.USAGE, "seed", "--to=node-1", config)
