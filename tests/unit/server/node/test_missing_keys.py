"""Tests for the errors reported when a key that signed a node's log is missing from its config."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import yaml

from replicad.cli.main import main
from replicad.config.model import Config, parse
from replicad.errors import ExitCode
from replicad.security import signing_key
from replicad.security.keyring import keyring_of
from replicad.server.daemon import command
from replicad.server.node.missing_keys import FILE_NAME, missing_keys, record_and_check_keys
from replicad.storage.sqlite import SqliteStore
from replicad.storage.verify import verify_directory
from tests.support.builders import CLUSTER, LogBuilder, signer


def line(node: str, generation: int = 1) -> str:
    return signer(node, generation).verifier.line


def mapping(directory: Path, *nodes: str, **more: Any) -> dict[str, Any]:
    entries = [
        {"name": name, "address": f"127.0.0.1:{5000 + index}", "public_key": line(name)}
        for index, name in enumerate(nodes)
    ]
    own = {"cluster": CLUSTER, "node": "n2", "role": "worker", "listen": "127.0.0.1:5001"}
    return {**own, "data_dir": str(directory), "key": "n2.key", "nodes": entries, **more}


def config(directory: Path, *nodes: str, **more: Any) -> Config:
    return parse(mapping(directory, *nodes, **more), env={})


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """The log of n2: offsets 0 to 3 are signed by n1, 4 and 5 by n3, 6 to 8 by n1 with its next key, 9 by n2."""
    log = LogBuilder()
    log.add_epoch(1)
    log.add(3)
    log.add_epoch(2, node="n3")
    log.add()
    log.generation = 2
    log.add_epoch(3, node="n1")
    log.add(2)
    log.generation = 1
    log.add_epoch(4, node="n2")
    store = SqliteStore(tmp_path / "data", cluster=CLUSTER, node="n2")
    store.set_promise(4, "n2")
    store.append(log.appends, commit_size=log.size)
    store.close()
    return tmp_path / "data"


FORMER = [{"public_key": line("n1"), "until": 4}]
NOW = {"name": "n1", "address": "127.0.0.1:5000", "public_key": line("n1", 2)}


def with_next_key(directory: Path, **more: Any) -> Config:
    """Return the config in which n1 has its next key."""
    nodes = [{**NOW, **more}, *mapping(directory, "n2", "n3")["nodes"]]
    nodes[1]["address"], nodes[2]["address"] = "127.0.0.1:5001", "127.0.0.1:5002"
    return config(directory, nodes=nodes)


def test_the_suggested_lines_for_a_former_node_make_the_log_verify(directory: Path) -> None:
    record_and_check_keys(with_next_key(directory, former_keys=FORMER))  # the node has run with this
    (missing,) = missing_keys(config(directory, "n2", "n3"))
    assert "signed records below offset 9" in missing.fault
    assert "under `former_nodes` in every node's config" in missing.remedy
    entry = yaml.safe_load(missing.remedy.partition("nodes: ")[2])
    assert entry == [
        {"name": "n1", "keys": [{"public_key": line("n1", 2), "until": 9}, {"public_key": line("n1"), "until": 4}]}
    ]
    cured = config(directory, "n2", "n3", former_nodes=entry)
    assert missing_keys(cured) == []
    assert verify_directory(directory, cluster=CLUSTER, keyring=keyring_of(cured)).ok


def test_the_suggested_line_for_a_rotated_key_makes_the_log_verify(directory: Path) -> None:
    record_and_check_keys(config(directory, "n1", "n2", "n3"))
    (missing,) = missing_keys(with_next_key(directory))
    assert "under `former_keys` of n1 in every node's config" in missing.remedy
    entry = yaml.safe_load(missing.remedy.partition("nodes: ")[2])
    assert entry == FORMER
    cured = with_next_key(directory, former_keys=entry)
    assert missing_keys(cured) == []
    assert verify_directory(directory, cluster=CLUSTER, keyring=keyring_of(cured)).ok


def test_a_key_that_the_node_never_knew_must_be_looked_up_elsewhere(directory: Path) -> None:
    (missing,) = missing_keys(config(directory, "n2", "n3"))
    assert "- {name: n1, keys: [{public_key: PUBLIC-LINE, until: 9}]}" in missing.remedy
    assert "PUBLIC-LINE: the former public_key of n1" in missing.remedy


def test_a_key_that_the_config_has_withdrawn_is_not_missing(directory: Path) -> None:
    assert missing_keys(with_next_key(directory, former_keys=[{"public_key": line("n1"), "until": 0}])) == []


def test_invalid_entries_in_the_known_keys_file_are_ignored(directory: Path) -> None:
    (directory / FILE_NAME).write_bytes(b"\xff\n")
    assert len(record_and_check_keys(config(directory, "n2", "n3"))) == 1
    assert (directory / FILE_NAME).read_text().splitlines() == [line("n2"), line("n3")]


def test_check_config_reports_a_key_that_signed_the_log_of_this_host(
    directory: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    for variable in ("AUTH_TOKEN", "PORT", "MACHINE_ID", "CREDENTIALS_DIRECTORY"):
        monkeypatch.delenv(variable, raising=False)
    settings = mapping(directory, "n2", "n3")
    settings["nodes"][0]["public_key"] = signing_key.generate("n2", directory.parent / "n2.key")
    file = directory.parent / "replicad.yaml"
    file.write_text(yaml.safe_dump(settings | {"allow_anonymous": True}))
    assert command.main(["--config", str(file), "--check-config"]) == ExitCode.CONFIG
    faults = capsys.readouterr().err.splitlines()
    assert ["former_nodes" in fault for fault in faults] == [True, False]
    assert "under `former_keys` of n2" in faults[1]


def test_commands_do_not_report_a_missing_key_as_corruption(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    record_and_check_keys(config(directory, "n1", "n2", "n3"))
    file, copy = directory.parent / "replicad.yaml", directory.parent / "copy"
    file.write_text(yaml.safe_dump(mapping(directory, "n2", "n3")))
    assert main(["verify", "--config", str(file)]) == ExitCode.VERIFY_FAILED
    out, err = capsys.readouterr()
    assert out.startswith("not verified, a public key is missing: node n2 ")
    assert "add the following under `former_nodes`" in err

    assert main(["backup", "--config", str(file), "--out", str(copy)]) == ExitCode.CONFIG
    assert "add the following under `former_nodes`" in capsys.readouterr().err
    assert not copy.exists()


def test_corruption_is_reported_even_if_a_key_is_missing_too(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = directory.parent / "replicad.yaml"
    file.write_text(yaml.safe_dump(mapping(directory, "n1", "n2")))
    with closing(sqlite3.connect(directory / "log.db")) as database, database:
        database.execute("DELETE FROM batches WHERE first_offset = 0")
    assert main(["verify", "--config", str(file)]) == ExitCode.VERIFY_FAILED
    out, err = capsys.readouterr()
    assert out.startswith("INVALID: node n2 ")
    assert "former_nodes" not in err
