"""Test that files with records are closed to other users, even with the most permissive umask."""

from __future__ import annotations

import os
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

pytest.importorskip("pyarrow", reason="requires the `archive` extra")

from tests.support.archives import archive_program, client_of
from tests.support.commandline import CommandLine
from tests.support.erasure import KEY
from tests.support.nodes import running_cluster


@pytest.fixture
def open_umask() -> Iterator[None]:
    previous = os.umask(0)
    yield
    os.umask(previous)


def open_to_others(directory: Path) -> set[str]:
    return {path.name for path in directory.rglob("*") if path.stat().st_mode & stat.S_IRWXO}


@pytest.mark.usefixtures("open_umask")
def test_files_with_records_are_closed_to_other_users(tmp_path: Path) -> None:
    out = tmp_path / "out"
    out.mkdir()
    settings = {"erasure_keys": [KEY.public]}
    with running_cluster(tmp_path / "cluster", nodes=1, settings=settings) as cluster, client_of(cluster) as client:
        cli = CommandLine(cluster.client_env(), cwd=out)
        archiver = archive_program(cluster, out)

        def redirect(name: str, *arguments: str, module: str = "replicad.cli") -> None:
            with (out / name).open("wb") as file:
                subprocess.run(
                    [sys.executable, "-m", module, *arguments], stdout=file, env=cli.env, cwd=out, check=True
                )
            assert (out / name).stat().st_size

        client.add_consumer("archive", "start")
        cli.succeeds("post", "--id=salary", "--receipt=posted.tlog-proof", "9000")
        archiver.succeeds("run", "--once", "archive")
        cli.succeeds("backup", f"--config={cluster.master.config_file}", "--out=backup", "--checkpoint-out=checkpoint")
        redirect("policy", "policy")
        archiver.succeeds("restore", "archive", "--policy=policy", "--out=archive.backup")
        for output in ("text", "csv", "evidence"):
            redirect(f"list.{output}", "list", f"--output={output}")
        redirect("verified", "verify-receipt", "list.evidence", "--policy=policy")
        redirect("archived", "list", "archive", "--policy=policy", module="replicad.cli.archive")
        (out / "payload").touch()
        redirect("receipt", "receipt", "salary", "--payload-out=payload")
        redirect("preview", "erase", "9000", "--reason=test", f"--signing-key={KEY.write(out / 'key')}", "--yes")

        assert open_to_others(out) == {"policy", "checkpoint"}
        assert not cluster.master.data_dir.stat().st_mode & stat.S_IRWXO

        [file] = out.glob("archive/log=*/*/*.parquet")
        assert file.stat().st_mode & stat.S_IRGRP
        file.parents[1].chmod(0o755)  # as release 0.9 left it
        archiver.run("run", "--once", "archive")
        assert stat.S_IMODE(file.parents[1].stat().st_mode) == 0o750
