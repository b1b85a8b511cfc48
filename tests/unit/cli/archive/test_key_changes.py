"""Test that key rotations and membership changes are not reported as tampering, and retired keys prove nothing."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest
import yaml

pytest.importorskip("pyarrow")

from replicad.archive.keys import BatchKeys, NeededKey
from replicad.cli.archive.command import main as archive_main
from replicad.cli.main import main as cli_main
from replicad.config.file import load_for_tool
from replicad.errors import ExitCode
from replicad.log.state import Membership
from replicad.storage.backup import new_backup
from tests.support.archives import VOTERS, checkpoint_of, policy_for, rewrite, write_file
from tests.support.builders import CLUSTER, LogBuilder, signer


def cli(command: str) -> int:
    return cli_main(command.split())


def archive(command: str) -> int:
    return archive_main(command.split())


def write_backup(name: str, log: LogBuilder) -> None:
    note = f"old {log.size}\n\n{checkpoint_of(log).note}"
    with new_backup(Path(name), cluster=CLUSTER, node="n1", note=note) as store:
        store.set_promise(1, "n1", Membership(1))
        store.append(log.appends, commit_size=log.size)


@pytest.fixture(autouse=True)
def log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> LogBuilder:
    """A log signed with old keys. In the config, n1 and n2 have rotated their keys, and n4 has replaced n3."""
    monkeypatch.chdir(tmp_path)
    log = LogBuilder()
    log.add(3)
    write_file(Path("archive"), log, 0)
    write_backup("old.backup", log)
    Path("old.checkpoint").write_text(checkpoint_of(log).note)
    Path("old.policy").write_text(policy_for())
    Path("new.policy").write_text(policy_for(generation=2))
    retired = {
        name: [{"public_key": signer(name).verifier.line, "until": log.size if name == "n1" else 0}] for name in VOTERS
    }
    nodes = [
        {
            "name": name,
            "address": f"127.0.0.1:{port}",
            "public_key": signer(name, 2).verifier.line,
            "former_keys": retired.get(name, []),
        }
        for port, name in enumerate(("n1", "n2", "n4"), start=1)
    ]
    config = {
        "cluster": CLUSTER,
        "node": "n1",
        "role": "master",
        "listen": "127.0.0.1:1",
        "data_dir": "data",
        "nodes": nodes,
        "former_nodes": [{"name": "n3", "keys": retired["n3"]}],
    }
    Path("config").write_text(yaml.safe_dump(config))
    Path("config").chmod(0o644)
    return log


@pytest.mark.parametrize(
    "trust",
    [
        "--config config",
        "--policy new.policy",
        "--policy new.policy --policy old.policy",
        "--policy old.policy --policy new.policy",
    ],
)
@pytest.mark.extended
def test_new_backup_verifies_against_an_old_checkpoint(
    log: LogBuilder, trust: str, capsys: pytest.CaptureFixture[str]
) -> None:
    old = checkpoint_of(log)
    log.generation = 2
    write_backup("new.backup", log)
    verify = f"verify new.backup --checkpoint old.checkpoint {trust}"
    assert cli(verify) == ExitCode.OK
    assert capsys.readouterr().out.startswith(f"verified up to offset {log.size - 1}")

    for contradiction in (replace(old, root=bytes(32)), replace(old, size=old.size + 1)):
        Path("old.checkpoint").write_text(contradiction.note)
        assert cli(verify) == ExitCode.VERIFY_FAILED


def test_corrupt_signature_of_a_trusted_key_fails(log: LogBuilder) -> None:
    checkpoint = checkpoint_of(log)
    log.add(1)
    Path("bad.checkpoint").write_text(replace(checkpoint, signatures=checkpoint_of(log).signatures).note)
    assert cli("verify old.backup --policy old.policy --checkpoint bad.checkpoint") == ExitCode.VERIFY_FAILED


def test_files_signed_by_retired_keys_need_the_old_policy(capsys: pytest.CaptureFixture[str]) -> None:
    for program, command in (
        (archive, "verify archive"),
        (archive, "restore archive --out restored"),
        (cli, "verify old.backup --checkpoint old.checkpoint"),
        (cli, "restore old.backup --yes"),
    ):
        assert program(f"{command} --config config") == ExitCode.POLICY_OUTDATED, command
        output = capsys.readouterr()
        assert "retired" in output.err
        assert "INVALID" not in output.out
        assert program(f"{command} --config config --policy old.policy") == ExitCode.OK, command


@pytest.mark.parametrize("tampering", ["changed row", "one key", "unknown keys"])
def test_tampering_is_still_reported_after_a_rotation(log: LogBuilder, tampering: str) -> None:
    [file] = Path("archive").rglob("*.parquet")
    if tampering == "changed row":
        rewrite(file, lambda rows: rows[-1].update(text="forged"))
    elif tampering == "one key":
        write_file(Path("archive"), log, 0, cosigners=["n1"])
    else:
        log.generation = 3
        write_file(Path("archive"), log, 0)
    assert archive("verify archive --config config") == ExitCode.VERIFY_FAILED
    assert archive("restore archive --config config --out restored") == ExitCode.VERIFY_FAILED


def test_retired_keys_cannot_extend_the_archive(log: LogBuilder) -> None:
    retired_at = log.size
    log.add(1)
    write_file(Path("archive"), log, retired_at)
    assert archive("verify archive --config config") == ExitCode.VERIFY_FAILED
    assert archive("restore archive --config config --out restored --unproved") == ExitCode.VERIFY_FAILED


def test_cluster_option_is_not_ignored_beside_a_config() -> None:
    assert archive("verify archive --config config --policy old.policy --cluster other") == ExitCode.USAGE


@pytest.mark.parametrize(("generations", "is_uniform"), [((3, 3, 3), True), ((3, 4, 2), False), ((4, 4, 4), False)])
def test_restore_samples_only_batches_between_two_signatures_of_one_known_key(
    log: LogBuilder, generations: tuple[int, ...], is_uniform: bool
) -> None:
    unconfigured = signer("n1", 3).verifier
    keys = BatchKeys(CLUSTER, [unconfigured], load_for_tool(Path("config"), as_node=False))
    run = []
    for generation in generations:
        log.generation = generation
        run.append(log.add().batch)
    assert keys.are_signed_by_one_key(run) == is_uniform
    assert keys.needed == ([NeededKey("n1", unconfigured.line, until=log.size)] if is_uniform else [])


def test_a_short_lived_key_that_the_config_lacks_is_noticed(log: LogBuilder) -> None:
    """Both anchors have valid signatures, but from different keys."""
    for generation in (4, 4, 2):
        log.generation = generation
        log.add()
    write_backup("new.backup", log)
    write_file(Path("other"), log, 0)
    assert cli("verify new.backup --config config --policy old.policy") == ExitCode.VERIFY_FAILED
    assert archive("verify other --config config --policy old.policy") == ExitCode.VERIFY_FAILED
