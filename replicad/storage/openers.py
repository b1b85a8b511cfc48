"""Ensure that no other program has a database open while it is being replaced.

Such a program would keep the old file open, but SQLite locates the write-ahead log by name. The program would therefore
checkpoint the new database's commits into the old file, and those commits would be lost. Checking for locks is not
enough, because a ``sqlite3`` shell takes no lock until it runs its first statement.

Instead, we request a write lease, which Linux grants only if the file is not open anywhere else (fcntl(2)). The file's
owner needs no privileges to do so, and the check works even if the other program runs as root or outside our sandbox or
container.

The caller must close its own connections first. Otherwise, the check would mistake them for another program and release
their locks.
"""

from __future__ import annotations

import fcntl
import gc
import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from replicad.errors import DataDirectoryError, DirectoryInUseError

CLOSE_WAIT_S = 10.0  # grace period for brief readers such as `replicad-cli doctor`
_POLL_S = 0.05


def check_unopened(path: Path) -> None:
    """Check that no other program has the file open.

    Raises DirectoryInUseError if the file remains open elsewhere, or DataDirectoryError if the file is unreadable.
    """
    with _open(path) as file:
        if _stays_open_elsewhere(file.fileno()):
            raise DirectoryInUseError(
                f"{path} was not replaced because another program has it open, and replacing an open file could cause "
                f"future writes to be lost; stop that program (find it with `fuser -v {path}` as root) and try again"
            )


@contextmanager
def replacing(path: Path) -> Iterator[None]:
    """Check that no other program has the file open, both before and after the caller replaces it.

    Raises:
        DirectoryInUseError: The file was open on entry, so the ``with`` block did not run.
        DataDirectoryError: A program opened the old file during the replacement. systemd does not restart the node
            after this error.
    """
    check_unopened(path)
    # Holding the lease throughout would not help, because a program blocked on it would still open the old file.
    with _open(path) as old:
        yield
        if _stays_open_elsewhere(old.fileno()):
            raise DataDirectoryError(
                f"{path} was replaced, but another program has just opened the old file, which could cause future "
                "writes to be lost; do not start the node until that program exits "
                f"(find it with `lsof | grep {path.name}` as root)"
            )


def _open(path: Path) -> BinaryIO:
    try:
        return path.open("rb")
    except OSError as exc:
        raise DataDirectoryError(f"{path} cannot be read ({exc.strerror}); check its owner and mode") from exc


def _stays_open_elsewhere(handle: int) -> bool:
    deadline = time.monotonic() + CLOSE_WAIT_S
    if _is_open_elsewhere(handle):
        gc.collect()  # a closed connection holds the file open while a traceback references one of its cursors
    while _is_open_elsewhere(handle):
        if time.monotonic() >= deadline:
            return True
        time.sleep(_POLL_S)
    return False


def _is_open_elsewhere(handle: int) -> bool:
    try:
        # Opening a leased file signals the holder. The default, SIGIO, would kill us, whereas SIGURG is ignored.
        fcntl.fcntl(handle, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(handle, fcntl.F_SETLEASE, fcntl.F_WRLCK)
    except BlockingIOError:
        return True
    except OSError:  # leases are unsupported, or another user owns the file
        return _visible_handles(os.fstat(handle)) > 1
    fcntl.fcntl(handle, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    return False


def _visible_handles(file: os.stat_result) -> int:
    """Count the file's open descriptors in all processes that we can inspect, including this one."""
    count = 0
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # the process exited or belongs to another user
            for link in (process / "fd").iterdir():
                with suppress(OSError):  # the descriptor was closed
                    count += os.path.samestat(link.stat(), file)
    return count
