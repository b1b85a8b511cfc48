"""Tests for `replicad-cli verify` on valid data directories, tampered ones and unrelated paths."""

from __future__ import annotations

import shutil
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from replicad.config.file import load_config
from replicad.dev import DevCluster
from replicad.security.signing_key import generate
from tests.support.commandline import CommandLine
from tests.support.nodes import running_cluster
from tests.support.stored_blocks import corrupt_block, edit_record, execute

LINES = 1000


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    """A cluster whose log has a few batches, all of its nodes stopped."""
    with running_cluster(tmp_path_factory.mktemp("cluster"), settings={"failover": "manual"}) as cluster:
        cli = CommandLine.of(cluster)
        for run in range(3):
            cli.succeeds("post", "-w", "all", "--lines", stdin=b"".join(b"%d %d\n" % (run, n) for n in range(LINES)))
        cluster.stop()
        yield cluster


@pytest.fixture
def cli(tmp_path: Path) -> CommandLine:
    return CommandLine({}, cwd=tmp_path)


@pytest.fixture
def copy(stopped: DevCluster, tmp_path: Path) -> Path:
    """A copy of a worker's data directory, to be tampered with."""
    return Path(shutil.copytree(stopped.nodes[1].data_dir, tmp_path / "copy"))


def change(directory: Path, statement: str, *values: object) -> None:
    with closing(sqlite3.connect(directory / "log.db")) as database, database:
        assert database.execute(statement, values).rowcount == 1


def keys_of(cluster: DevCluster) -> list[str]:
    nodes = load_config(cluster.nodes[0].config_file, env={}).nodes
    return [word for node in nodes for word in ("--key", node.public_key)]


def test_a_valid_directory_verifies_with_only_the_config(cli: CommandLine, stopped: DevCluster) -> None:
    for node in stopped.nodes:
        [told] = cli.objects("verify", "--config", str(node.config_file))
        assert (told["ok"], told["node"], told["cluster"]) == (True, node.name, "dev")
        assert told["commit_size"] <= told["records"] == 3 * LINES + 1
        assert told["bad_offset"] is None


def test_a_copy_verifies_with_only_public_keys(cli: CommandLine, stopped: DevCluster, copy: Path) -> None:
    out = cli.succeeds("verify", str(copy), "--cluster", "dev", *keys_of(stopped)).out
    assert out.startswith(
        "intact but not verified: the copy may be incomplete or rewritten; no checkpoint is embedded\n"
    )
    assert f"\nnode node-2 of cluster dev: {3 * LINES + 1} records in " in out
    assert out.endswith("batch signatures (sampled): node-1 in epoch 1\n")


def flip_a_block(directory: Path) -> int:
    """One bit of one block; gives the block's first offset."""
    return corrupt_block(directory / "log.db", LINES + 500)


def edit_a_payload(directory: Path) -> int:
    """One payload, with a new checksum; gives the first offset of its batch."""
    file, offset = directory / "log.db", LINES + 500
    edit_record(file, offset, payloads=b"forged")
    [(first,)] = execute(file, "SELECT max(first_offset) FROM batches WHERE first_offset <= ?", offset)
    return int(first)


def flip_a_signature(directory: Path) -> int:
    """One bit of the last batch's signature; gives the batch's first offset."""
    with closing(sqlite3.connect(directory / "log.db")) as database:
        first, signature = database.execute("SELECT max(first_offset), signature FROM batches").fetchone()
    changed = bytes([signature[0] ^ 1]) + signature[1:]
    change(directory, "UPDATE batches SET signature = ? WHERE first_offset = ?", changed, first)
    return int(first)


def drop_the_first_batch(directory: Path) -> int:
    change(directory, "DELETE FROM batches WHERE first_offset = 0")
    return 0


@pytest.mark.parametrize("tamper", [flip_a_block, edit_a_payload, flip_a_signature, drop_the_first_batch])
def test_the_first_bad_offset_is_named(
    cli: CommandLine, stopped: DevCluster, copy: Path, tamper: Callable[[Path], int]
) -> None:
    offset = tamper(copy)
    ran = cli.run("verify", str(copy), "--config", str(stopped.nodes[0].config_file), "--output", "json")
    assert ran.code == 10
    [told] = ran.objects
    assert (told["ok"], told["bad_offset"]) == (False, offset)
    assert (ran.error["name"], ran.error["offset"]) == ("VERIFY_FAILED", offset)

    text = cli.run("verify", str(copy), "--config", str(stopped.nodes[0].config_file))
    assert text.code == 10
    assert text.out.startswith("INVALID: ")
    assert f"first bad offset {offset}: " in text.err


def test_verification_fails_with_a_wrong_key(cli: CommandLine, copy: Path, tmp_path: Path) -> None:
    line = generate("node-1", tmp_path / "other.key")
    ran = cli.run("verify", str(copy), "--cluster", "dev", "--key", line, "--output", "json")
    assert ran.code == 10
    assert ran.objects[0]["bad_offset"] == 0


def test_directory_of_another_cluster_is_rejected(cli: CommandLine, stopped: DevCluster, copy: Path) -> None:
    error = cli.fails(3, "verify", str(copy), "--cluster", "prod", *keys_of(stopped))
    assert error["name"] == "CONFIG"
    assert "'dev'" in error["message"]


def test_path_that_is_not_a_data_directory_is_rejected(cli: CommandLine, stopped: DevCluster, tmp_path: Path) -> None:
    for directory in (tmp_path, tmp_path / "missing"):
        assert (
            "contains no log"
            in cli.fails(3, "verify", str(directory), "--cluster", "dev", *keys_of(stopped))["message"]
        )


def test_verification_fails_if_the_log_is_not_a_database(cli: CommandLine, stopped: DevCluster, copy: Path) -> None:
    (copy / "log.db").write_bytes(b"garbage " * 1000)
    error = cli.fails(10, "verify", str(copy), "--cluster", "dev", *keys_of(stopped))
    assert (error["name"], "replicad-cli rebuild" in error["remedy"]) == ("VERIFY_FAILED", True)


def test_verify_distinguishes_a_foreign_file_from_a_truncated_backup(
    cli: CommandLine, stopped: DevCluster, tmp_path: Path
) -> None:
    config = ("--config", str(stopped.nodes[1].config_file))
    file = tmp_path / "one.backup"
    assert cli.run("backup", *config, "--out", str(file)).code == 0
    whole = file.read_bytes()
    file.write_bytes(whole[:50_000])
    error = cli.fails(10, "verify", str(file), *config)
    assert "is corrupt or incomplete" in error["message"]
    assert error["remedy"].startswith("use another copy of this backup")
    file.write_bytes(whole)
    offset = corrupt_block(file, LINES + 500)
    ran = cli.run("verify", str(file), *config, "--output", "json")
    assert (ran.code, ran.objects[0]["bad_offset"]) == (10, offset)
    assert ran.error["remedy"].startswith("use another copy of this backup")
    for content in (b"\x89PNG and so on", b""):
        file.write_bytes(content)
        assert "is not a replicad backup" in cli.fails(3, "verify", str(file), *config)["message"]


@pytest.mark.parametrize("key", ["", "node-1+deadbeef+AAAA", "PRIVATE+KEY+node-1+deadbeef+AAAA"])
def test_an_invalid_key_is_reported_without_its_text(cli: CommandLine, copy: Path, key: str) -> None:
    error = cli.fails(2, "verify", str(copy), "--cluster", "dev", "--key", key)
    assert "--key number 1" in error["message"]
    assert not key or key not in error["message"]


def test_each_key_of_a_node_is_valid_up_to_its_limit(
    cli: CommandLine, stopped: DevCluster, copy: Path, tmp_path: Path
) -> None:
    newer, size = generate("node-1", tmp_path / "newer.key"), 3 * LINES + 1
    master, *others = [line for line in keys_of(stopped) if line != "--key"]
    keys = [word for line in (newer, *others) for word in ("--key", line)]
    for until in ("", f"@{size}", f"@{size + 5}"):
        out = cli.succeeds("verify", str(copy), "--cluster", "dev", *keys, "--key", master + until).out
        assert out.startswith("intact but ")
    for end in (0, 1, size - 1):
        ran = cli.run("verify", str(copy), "--cluster", "dev", *keys, "--key", f"{master}@{end}", "--output", "json")
        assert (ran.code, ran.objects[0]["ok"]) == (10, False)
        assert ran.objects[0]["reason"].startswith("revoked: ")
        assert ran.objects[0]["bad_offset"] <= end
    error = cli.fails(2, "verify", str(copy), "--cluster", "dev", *keys, "--key", f"{newer}@5")
    assert (
        "--key number 4: this key for node-1 was already specified with a different @UNTIL offset" in error["message"]
    )
    for wrong in ("", "-1", "ten", "1e3"):
        error = cli.fails(2, "verify", str(copy), "--cluster", "dev", "--key", f"{master}@{wrong}")
        assert f"--key number 1: {wrong!r} is not an offset" in error["message"]


def test_an_invalid_config_is_reported_with_line_numbers(cli: CommandLine, copy: Path, tmp_path: Path) -> None:
    (tmp_path / "bad.yaml").write_text("cluster: c\nrole: boss\n")
    error = cli.fails(3, "verify", str(copy), "--config", str(tmp_path / "bad.yaml"))
    assert "bad.yaml:2: role" in error["message"]


def test_directory_in_use_by_a_daemon_is_rejected(cli: CommandLine, stopped: DevCluster) -> None:
    stopped.start()
    try:
        error = cli.fails(3, "verify", "--config", str(stopped.nodes[0].config_file))
        assert "in use" in error["message"]
    finally:
        stopped.stop()
