"""Tests for the decisions of the recover and restore playbooks. The `recovery` Molecule scenario carries them out."""

from __future__ import annotations

import os
import shutil
import socket
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from replicad.storage.bootstrap import mark_new_cluster
from tests.unit.ansible.collection import plugin
from tests.unit.ansible.test_ansible_certificates import CERTIFICATE, install_key
from tests.unit.ansible.test_ansible_preflight import Cluster

filters = plugin("filter.recovery")
fleet = plugin("plugin_utils.fleet")

LOG_ID = f"{1:016x}"


def write_log(directory: Path, *, size: int, epoch: int = 1, partial: bool = False) -> Path:
    shutil.rmtree(directory, ignore_errors=True)
    mark_new_cluster(directory, cluster="c", node="n1")
    with closing(sqlite3.connect(directory / "log.db")) as database, database:
        database.execute("UPDATE state SET log_id = 1, size = ?, partial = ?", (size, partial))
        database.execute("INSERT INTO batches VALUES (0, ?, ?, 1000, x'', 'n1', x'', 0)", (size, epoch))
    return directory / "log.db"


def set_log(cluster: Cluster, name: str, **end: Any) -> None:
    write_log(cluster.hosts[name].path("/srv/log"), **end)


def wipe(cluster: Cluster, *names: str) -> list[str]:
    for name in names:
        shutil.rmtree(cluster.hosts[name].path("/srv/log"))
        cluster.hosts[name].path("/etc/replicad.yaml").unlink()
        for file in cluster.hosts[name].path("/etc/replicad").iterdir():
            file.unlink()
    return list(names)


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    monkeypatch.setattr(plugin("module_utils.files").Files, "_ids", lambda *_: (os.getuid(), os.getgid()))
    cluster = Cluster(tmp_path / "production", tmp_path / "fleet", ["n1", "n2", "n3", "n4", "n5"]).deploy()
    fleet.update_cluster(cluster.fleet, log_id=LOG_ID)
    for name in cluster.hosts:
        set_log(cluster, name, size=10)
    return cluster


def test_only_the_operator_declares_a_host_lost(cluster: Cluster) -> None:
    wipe(cluster, "n1", "n2")
    cluster.rejects("deploy", "recover -e lost=n1,n2")
    cluster.rejects("recover", "Name the hosts")
    cluster.rejects("recover", "typo is not a node", lost=["n1", "typo"])
    cluster.rejects("recover", "n2 is blank", lost=["n1"])
    cluster.rejects("recover", "must not exclude n3", lost=["n1", "n2"], limit=["n1", "n2"])
    cluster.rejects("recover", "restore instead", lost=list(cluster.hosts))
    cluster.rejects("recover", "n3 is running and has its log", lost=["n1", "n2", "n3"])
    cluster.down = {"n3"}
    cluster.rejects("recover", "Cannot reach n3", lost=["n1", "n2"])
    cluster.rejects("recover", "Cannot reach the replacement for n3", lost=["n1", "n2", "n3"])


def test_recovering_survivor_does_not_count_toward_a_majority(cluster: Cluster) -> None:
    lost = wipe(cluster, "n1", "n2")
    assert cluster.check("recover", lost=lost).recovery["has_majority"]
    set_log(cluster, "n3", size=10, partial=True)
    assert not cluster.check("recover", lost=lost).recovery["has_majority"]


def test_later_epoch_beats_a_longer_log(cluster: Cluster) -> None:
    lost = wipe(cluster, "n1", "n2", "n3")
    set_log(cluster, "n5", size=8, epoch=2)
    assert cluster.check("recover", lost=lost).recovery["best"] == "n5"
    cluster.hostvars["n5"]["replicad_voter"] = "false"
    cluster.rejects("recover", "n5 has the most recent log, but is not a voter", lost=lost)
    set_log(cluster, "n1", size=9, epoch=2)
    cluster.rejects("recover", "n1 has a more recent log than any survivor", lost=lost)


def test_rerun_keeps_the_credentials_of_a_replacement(cluster: Cluster) -> None:
    cluster.groups["replicad_journals"] = ["n1", "n2"]
    cluster.install_tokens("deploy")
    old_key = install_key(cluster, "n1")
    cluster.check("deploy")
    principals = cluster.site().wanted_principals()
    lost = wipe(cluster, "n1")

    first = cluster.install_tokens("recover", lost=lost)
    assert [principals[key] for key in first.revoked] == ["journal-n1"]
    assert first.unused_tls_keys == (old_key,)
    cluster.rejects("recover", "Finish it with -e lost=n1,n2", lost=["n2"])

    fleet.record_event(cluster.fleet, "n1", "replaced", {"public_key": "new", "size": 10})
    cluster.install_config()
    install_key(cluster, "n1")
    set_log(cluster, "n1", size=10)
    second = cluster.check("recover", lost=lost)
    assert (second.lost_hosts, second.revoked, second.revoked_tls_keys) == ((), first.revoked, (old_key,))
    assert "A recovery was interrupted" in cluster.check("status").warnings[0]

    fleet.update_cluster(cluster.fleet, recovered=True)
    cluster.rejects("recover", "n1 is running", lost=lost)


def test_provided_tls_key_cannot_be_reused(cluster: Cluster, tmp_path: Path) -> None:
    install_key(cluster, "n1")
    cluster.check("deploy")
    cluster.hostvars["n1"]["replicad_tls_certificate"] = str(
        shutil.copy(cluster.hosts["n1"].path(CERTIFICATE), tmp_path)
    )
    cluster.rejects("recover", "Set a new replicad_tls_key", lost=wipe(cluster, "n1"))


def test_restore_is_rejected_while_an_old_node_answers(cluster: Cluster) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        record = fleet.fleet_cluster(cluster.fleet)
        record["addresses"]["n1"] = f"127.0.0.1:{server.getsockname()[1]}"
        fleet.write_cluster(cluster.fleet, record)
        cluster.rejects("restore", "still answers")
        cluster.hostvars["n1"] |= {"ansible_host": "127.0.0.1", "replicad_port": server.getsockname()[1]}
        cluster.down = {"n1"}
        cluster.rejects("restore", "still answers", limit=["n2"])
    cluster.down = set()
    cluster.check("restore")


def test_every_distinct_policy_is_kept(tmp_path: Path) -> None:
    policies = ["log a+1\nlog a+2\n", "log a+2\nlog a+1\n", "log a+3\n", "log b+3\n", "log b+4\n"]
    assert [fleet.save_policy(tmp_path, policy) for policy in policies] == [True, False, True, True, True]
    assert [Path(path).name for path in filters.former_policies(tmp_path)] == ["0001.policy", "0002.policy"]


def end(size: int, **fields: Any) -> dict[str, Any]:
    return {
        "log_id": LOG_ID,
        "size": size,
        "last_epoch": 1,
        "newest_ms": 1000,
        "problem": "",
        "retired_keys": False,
    } | fields


def host(log_end: dict[str, Any] | None = None, marker: str = "") -> dict[str, Any]:
    return {"log_id": LOG_ID if log_end else "", "log_end": log_end or {}, "restore_marker": marker.split()}


def restore_plan(hosts: list[Any], archives: dict[str, Any], file: Path, *, from_archive: bool = False) -> Any:
    surveys = {f"n{number}": survey for number, survey in enumerate(hosts, start=1)}
    return filters.restore_plan(
        surveys, archives, file=file, checksum="sum", from_archive=from_archive, policies=["old", "new"]
    )


@pytest.mark.parametrize(
    ("archive", "problem"),
    [
        (end(0), ""),
        (end(10), ""),
        (end(99, log_id="abandoned", newest_ms=999), ""),
        (end(11), "is newer"),
        (end(9, last_epoch=2), "is newer"),
        (end(1, log_id="later", newest_ms=1001), "is newer"),
        (end(1, log_id="later, with a wrong clock", newest_ms=0, last_epoch=1_000_001), "is newer"),
        ({"problem": "no route"}, "cannot be checked"),
    ],
)
def test_archive_is_never_abandoned_unasked(tmp_path: Path, archive: Any, problem: str) -> None:
    plan = {"newly_lost": [], "has_majority": False, "best": "n1"}
    for problems in (
        restore_plan([host()], {"vault": archive}, write_log(tmp_path / "backup", size=10))["problems"],
        filters.recovery_problems(plan, {"n1": end(10)}, [], archives={"vault": archive}, consent="c", cluster="c"),
    ):
        assert [problem in text for text in problems] == ([True] if problem else [])


def test_restore_chooses_the_newest_archive_and_asks_before_trusting_old_keys(tmp_path: Path) -> None:
    archives = {"a": end(5), "b": end(7, retired_keys=True, policy_index=0), "c": end(6)}
    plan = restore_plan([host()], archives, tmp_path / "missing", from_archive=True)
    assert plan["archiver"] == "b"
    assert [text.split()[-1] for text in plan["problems"]] == ["replicad_restore_policy=old"]


@pytest.mark.parametrize(("sizes", "is_allowed"), [([9, 0, 0], True), ([10, 0, 0], False), ([9, 9, 0], False)])
def test_restore_sets_aside_only_an_outdated_minority(tmp_path: Path, sizes: list[int], is_allowed: bool) -> None:
    hosts = [host(end(size)) if size else host() for size in sizes]
    plan = restore_plan(hosts, {"vault": end(10)}, tmp_path / "missing", from_archive=True)
    assert (plan["problems"] == []) == is_allowed


def test_interrupted_restore_continues_with_its_file_although_the_archive_has_grown(tmp_path: Path) -> None:
    file = write_log(tmp_path / "backup", size=10)
    plan = restore_plan([host(end(10), "sum ab"), host()], {"vault": end(12)}, file, from_archive=True)
    assert plan.pop("newest_ms") == filters.log_end_of(file)["newest_ms"]
    assert plan == {"problems": [], "archiver": "", "restored": ["n1"], "log_id": "ab"}


def test_newer_backup_of_the_current_history_is_not_abandoned(tmp_path: Path) -> None:
    fleet.save_policy(tmp_path, "log current+1+key\n")
    (tmp_path / "checkpoints").mkdir()
    for origin, size in (("current", 11), ("current", 12), ("abandoned", 99)):
        (tmp_path / f"checkpoints/{size}.backup.checkpoint").write_text(f"{origin}\n{size}\nroot\n")
    [problem] = filters.backup_problems(end(10), "the archive", tmp_path)
    assert "12.backup is newer" in problem
    assert not filters.backup_problems(end(12), "the archive", tmp_path)


@pytest.mark.parametrize(("archive", "count"), [(end(10), 0), ({"problem": "no route"}, 0), (end(11), 1)])
def test_majority_is_stopped_only_by_proof_of_a_rollback(archive: Any, count: int) -> None:
    plan = {"newly_lost": [], "has_majority": True}
    rows = [end(size, node=f"n{size}", reachable=True) for size in (9, 10)]
    assert len(filters.recovery_problems(plan, {}, rows, archives={"vault": archive}, consent="", cluster="c")) == count
