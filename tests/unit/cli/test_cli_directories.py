"""Tests for the backup, restore and quarantine commands on an offline data directory."""

from __future__ import annotations

import json
import subprocess
import sys
import tracemalloc
from collections.abc import Sequence
from contextlib import closing, redirect_stdout
from pathlib import Path

import pytest

from replicad.cli.main import main
from replicad.errors import ExitCode
from replicad.log.batch import Append
from replicad.log.erasure import make_order
from replicad.storage.quarantine import write_quarantine
from replicad.storage.sqlite import SqliteStore
from replicad.wire.frames import encode_batch
from tests.support.builders import CLUSTER, LogBuilder, messages, signer
from tests.support.erasure import KEY, OTHER_KEY
from tests.support.programs import ROOT

NODE = "n1"
CONFIG = f"""\
cluster: {CLUSTER}
node: {NODE}
role: master
listen: 127.0.0.1:50052
data_dir: data
key: n1.key
nodes:
  - name: {NODE}
    address: 127.0.0.1:50052
    public_key: {signer(NODE).verifier.line}
"""


@pytest.fixture
def config(tmp_path: Path) -> Path:
    """The config of a node with a log of three records, of which two are in its quarantine."""
    log, path = LogBuilder(NODE), tmp_path / "replicad.yaml"
    log.add_epoch(1)
    log.add(2)
    with closing(SqliteStore(tmp_path / "data", cluster=CLUSTER, node=NODE)) as store:
        store.set_promise(1, NODE)
        store.append(log.appends, commit_size=1)
    quarantine(tmp_path / "data", log.appends[1:])
    path.write_text(CONFIG)
    return path


def quarantine(data_dir: Path, appends: Sequence[Append]) -> None:
    write_quarantine(
        data_dir,
        [append.batch for append in appends],
        cluster=CLUSTER,
        node=NODE,
        reason="left behind",
        encode=encode_batch,
        signer=signer(NODE),
        time_ms=0,
    )


def run_with_full_stdout(config: Path, *arguments: str) -> tuple[int, str]:
    """Return the exit code and standard error of a command that writes its output to a full disk."""
    with Path("/dev/full").open("wb") as full:
        command = [sys.executable, "-m", "replicad.cli", *arguments, "--config", str(config)]
        done = subprocess.run(
            command, stdout=full, stderr=subprocess.PIPE, text=True, check=False, env={"PYTHONPATH": str(ROOT)}
        )
    return done.returncode, done.stderr


@pytest.mark.extended
def test_an_output_failure_reports_that_the_copy_was_made(config: Path, tmp_path: Path) -> None:
    said = "error: cannot write to standard output: No space left on device; "
    copy, data = tmp_path / "copy", tmp_path / "data"
    commands = {
        copy: ("backup", "--out", str(copy)),
        data: ("restore", str(copy), "--yes", "--unproved"),
    }
    for made, command in commands.items():
        if made == data:
            data.rename(tmp_path / "before")
        code, error = run_with_full_stdout(config, *command)
        if made == copy:  # no node runs
            note, _, error = error.partition("\n")
            assert note.startswith("note: the backup has no checkpoint, so `restore` will need --unproved: ")
        assert (code, error.startswith(f"{said}the command has completed: {made}: ")) == (11, True), error
    assert (data / "log.db").exists()


def test_a_backup_without_the_requested_checkpoint_is_kept_and_fails(config: Path, tmp_path: Path) -> None:
    copy, note = tmp_path / "copy", tmp_path / "checkpoint"
    code, error = run_with_full_stdout(config, "backup", "--out", str(copy), "--checkpoint-out", str(note))
    assert f"{copy} is complete, but {note} was not written because the backup has no checkpoint" in error
    assert (code, copy.exists(), note.exists()) == (ExitCode.TRY_AGAIN, True, False)


def test_a_quarantine_entry_is_shown_without_erased_content(
    config: Path, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    config.write_text(f"{CONFIG}erasure_keys: [{KEY.public}]\n")
    with closing(SqliteStore(tmp_path / "data", cluster=CLUSTER, node=NODE)) as store:
        genuine, forged = (
            make_order([(record.offset, record.time_ms)], by="admin", reason="request 17")
            for record in store.records([1, 2])
        )
        store.store_orders([KEY.sign(genuine, CLUSTER), OTHER_KEY.sign(forged, CLUSTER)])
    assert main(["quarantine", "show", "1-1-3-0", "--output", "json", "--config", str(config)]) == 0
    assert [json.loads(line)["erased"] for line in capfd.readouterr().out.splitlines()] == [True, False]


def test_a_quarantine_export_is_closed_to_other_users(config: Path, tmp_path: Path) -> None:
    log = LogBuilder(NODE)
    log.add_messages(messages("m-0"))
    quarantine(tmp_path / "data", log.appends)
    export = tmp_path / "lost.jsonl"
    with export.open("w") as file, redirect_stdout(file):
        export.chmod(0o644)
        assert main(["quarantine", "show", "1-0-1-0", "--output", "json", "--config", str(config)]) == 0
    assert export.stat().st_mode & 0o777 == 0o640


@pytest.mark.slow
def test_a_quarantine_entry_is_shown_one_batch_at_a_time(
    config: Path, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    log = LogBuilder(NODE)
    for number in range(40):
        log.add_messages(messages(f"m-{number}", payloads=[b"x" * (1 << 20)]))
    quarantine(tmp_path / "data", log.appends)
    tracemalloc.start()
    try:
        assert main(["quarantine", "show", "1-0-40-0", "--output", "json", "--config", str(config)]) == 0
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 24 << 20
    shown = capfd.readouterr().out.splitlines()
    assert [json.loads(line)["id"] for line in shown] == [f"m-{number}" for number in range(40)]


def test_a_quarantine_entry_without_a_signature_is_shown_but_never_posted(
    config: Path, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """Anyone who can write to the data directory can create such an entry."""
    manifest = tmp_path / "data/quarantine/1-1-3-0.json"
    manifest.write_text(json.dumps(json.loads(manifest.read_text()) | {"signature": "", "key_id": ""}))
    for command, lines in (("list",), 1), (("show", "1-1-3-0"), 2), (("resubmit", "1-1-3-0"), 0):
        assert main(["quarantine", *command, "--output", "json", "--config", str(config)]) == 10
        out, err = capfd.readouterr()
        assert (len(out.splitlines()), "no valid signature" in err) == (lines, True)
