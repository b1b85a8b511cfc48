"""Test that the archiver and the packaged weekly check continue after each kind of recovery, with new keys."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest
import yaml

from replicad.dev import DevCluster
from replicad.log.checkpoint import origin_of
from replicad.log.policy import with_origin
from replicad.security import signing_key
from tests.support.archives import (
    ArchiverRound,
    WatchedDirectory,
    archive_module,
    client_of,
    erase_on_nodes,
    policy_for,
    restore_all_nodes,
    unpacked,
    write_file,
)
from tests.support.builders import CLUSTER, LogBuilder
from tests.support.commandline import CommandLine
from tests.support.erasure import KEY, wait_finished
from tests.support.nodes import edit_config, running_cluster
from tests.support.programs import ROOT


def replace_hosts(cluster: DevCluster, names: Sequence[str], *, until: int) -> None:
    """Give these stopped nodes new keys and empty disks."""
    entries = yaml.safe_load(cluster.master.config_file.read_text())["nodes"]
    for entry in entries:
        if entry["name"] in names:
            node = cluster.node(entry["name"])
            shutil.rmtree(node.data_dir)
            (node.directory / "key").unlink()
            entry["former_keys"] = [{"public_key": entry["public_key"], "until": until}]
            entry["public_key"] = signing_key.generate(node.name, node.directory / "key")
    for node in cluster.nodes:
        edit_config(node, nodes=entries)


def run_weekly_check(cluster: DevCluster, directory: Path, former_policies: Sequence[str], *, keep: str = "") -> None:
    (directory / "state").mkdir(exist_ok=True)
    (directory / "policies").mkdir(exist_ok=True)
    for index, policy in enumerate(former_policies):
        (directory / f"policies/{index}.policy").write_text(policy)
    script = (ROOT / "packaging/systemd/replicad-archive-service").read_text()
    script = script.replace("/usr/lib/replicad/bin", str(Path(sys.executable).parent))
    script = script.replace("/etc/replicad-archive", str(directory))
    settings = {
        "STATE_DIRECTORY": str(directory / "state"),
        "REPLICAD_ARCHIVE_TARGET": str(directory / "archive"),
        "REPLICAD_ARCHIVE_VERIFY_KEEP": keep,
        "REPLICAD_ERASURE_KEYS": KEY.public,
    }
    subprocess.run(
        ["bash", "-c", script, "service", "verify"], env=os.environ | cluster.client_env() | settings, check=True
    )


@pytest.mark.slow
@pytest.mark.parametrize("source", ["archive", "backup", "backup and orders", "survivor"])
def test_archiving_and_its_check_continue_after_a_recovery(tmp_path: Path, source: str) -> None:
    root = tmp_path / "archive"
    target = WatchedDirectory(root)
    backup = tmp_path / "backup"
    nodes = 3 if source == "survivor" else 1
    with running_cluster(tmp_path / "cluster", nodes=nodes) as cluster, client_of(cluster) as client:
        cli = CommandLine.of(cluster)
        client.add_consumer("archive", "start")
        policies = [client.policy()]
        (tmp_path / "policy").write_text(policies[0])
        secret = client.post("canary")
        ArchiverRound(client, target)
        client.post("kept", write_concern="all")
        if source == "survivor":
            cluster.kill("node-3")
        elif source != "archive":
            cli.succeeds("backup", f"--config={cluster.master.config_file}", f"--out={backup}")
        erase_on_nodes(cluster, client, secret.offset)
        ArchiverRound(client, target)
        size = client.status().size
        cluster.kill()

        replace_hosts(cluster, ["node-1", "node-2"], until=size)
        if source == "archive":
            archive_module(tmp_path, "convert", target=str(root), cluster="dev", policies=policies, out=str(backup))
        if source == "survivor":
            cluster.start("node-1")  # separately, because no master can be elected yet
            cluster.start("node-2", "node-3")
            assert cli.run("promote", "node-3", "--accept-data-loss", "--yes").code == 0
        else:
            orders = [f"--orders={root}/_erasures/dev"] if source == "backup and orders" else []
            restore_all_nodes(cluster, backup, f"--policy={tmp_path}/policy", *orders)
        assert cli.run("consumers", "reset", "archive", f"--to={client.consumer('archive').position}").code == 0
        ArchiverRound(client, target)
        assert b"canary" not in unpacked(root)
        wait_finished(cluster, 1)

        run_weekly_check(cluster, tmp_path, [with_origin(policies[0], origin_of("dev", 7, "f" * 16)), *policies])
        assert not (root / "_damaged").exists()
        policies.append(client.policy())
        drill = archive_module(
            tmp_path, "drill", target=str(root), cluster="dev", policies=policies, erasure_keys=[KEY.public]
        )
        assert (drill["size"], drill["policy_index"]) == (client.consumer("archive").position, 1)


def test_the_weekly_check_accepts_expired_files_and_histories(tmp_path: Path) -> None:
    old = LogBuilder()  # from 2023
    old.add(2)
    old.add(2)
    write_file(tmp_path / "archive", old, 2, time_s=old.time_ms // 1000)
    with running_cluster(tmp_path / "cluster", nodes=1) as cluster, client_of(cluster) as client:
        client.add_consumer("archive", "start")
        with pytest.raises(subprocess.CalledProcessError, match="status 10"):
            run_weekly_check(cluster, tmp_path, [policy_for()])
        (tmp_path / "state/expired.policy").write_text(policy_for(origin_of(CLUSTER, 7, "f" * 16)))
        run_weekly_check(cluster, tmp_path, [policy_for()], keep="1y")
