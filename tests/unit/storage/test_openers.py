"""Test that a log file is not replaced while another program has it open."""

from __future__ import annotations

import errno
import fcntl
import os
import signal
import sqlite3
import time
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from replicad.errors import DataDirectoryError, DirectoryInUseError
from replicad.storage import openers
from replicad.storage.salvage import emptying, rebuilding
from replicad.storage.sqlite import SqliteStore
from tests.support.storage_log import CLUSTER, NODE
from tests.support.waiting import PATIENCE_S


@pytest.fixture(params=["leases", "no leases"])
def log(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    SqliteStore(tmp_path, cluster=CLUSTER, node=NODE).close()
    monkeypatch.setattr(openers, "CLOSE_WAIT_S", 0)
    if request.param == "leases":
        monkeypatch.setattr(openers, "_visible_handles", lambda _: 1)  # as in a sandbox
    else:
        monkeypatch.setattr(fcntl, "fcntl", Mock(side_effect=OSError(errno.EINVAL, "Invalid argument")))
    return tmp_path / "log.db"


@pytest.mark.parametrize("replacement", [rebuilding, emptying])
@pytest.mark.extended
def test_a_connection_without_a_lock_prevents_the_swap_and_the_next_attempt(log: Path, replacement: Any) -> None:
    inode = log.stat().st_ino
    with ExitStack() as shell:
        with pytest.raises(DirectoryInUseError, match="fuser"), replacement(log.parent, cluster=CLUSTER, node=NODE):
            shell.enter_context(closing(sqlite3.connect(log)))
        with pytest.raises(DirectoryInUseError, match="fuser"), replacement(log.parent, cluster=CLUSTER, node=NODE):
            pytest.fail("the work has begun")
    assert log.stat().st_ino == inode
    with replacement(log.parent, cluster=CLUSTER, node=NODE):
        pass
    assert log.stat().st_ino != inode


def test_a_program_that_closes_the_file_soon_is_waited_for(log: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(openers, "CLOSE_WAIT_S", PATIENCE_S)
    with log.open("rb") as file:
        monkeypatch.setattr(time, "sleep", lambda _: file.close())
        openers.check_unopened(log)
        assert file.closed


def test_a_program_that_opens_the_file_during_the_swap_is_reported(log: Path) -> None:
    def swap(shell: ExitStack) -> None:
        with openers.replacing(log):
            shell.enter_context(log.open("rb"))
            log.unlink()

    with ExitStack() as shell, pytest.raises(DataDirectoryError, match="do not start the node") as caught:
        swap(shell)
    assert not isinstance(caught.value, DirectoryInUseError)  # systemd would start the node again


def test_a_program_that_breaks_the_lease_causes_no_sigio(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "log.db"
    file.touch()
    real_fcntl = fcntl.fcntl

    def break_lease(handle: int, command: int, argument: int) -> None:
        real_fcntl(handle, command, argument)
        if (command, argument) == (fcntl.F_SETLEASE, fcntl.F_WRLCK):
            with pytest.raises(BlockingIOError):
                os.open(file, os.O_RDONLY | os.O_NONBLOCK)

    monkeypatch.setattr(fcntl, "fcntl", break_lease)
    handler = Mock()
    former_handler = signal.signal(signal.SIGIO, handler)
    try:
        openers.check_unopened(file)
    finally:
        signal.signal(signal.SIGIO, former_handler)
    handler.assert_not_called()
