"""Make sure that no other program has a database open when it is replaced.

Such a program keeps the old file, but SQLite finds the write-ahead log by its name. So it would move the commits of the
new database into the old file, where they are lost. Locks do not show the program: a ``sqlite3`` shell takes none
before its first statement.

Linux grants a *write lease* only on a file that is open nowhere else (fcntl(2)). The file's owner needs no privilege
for it, and it also shows processes of root, and those outside of a sandbox or container.

The caller must have no connection to the database. That would count as another program, and would lose its locks.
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

CLOSE_WAIT_S = 10.0  # for programs that only take a look, such as `replicad-cli doctor`
_POLL_S = 0.05


def check_unopened(path: Path) -> None:
    """Raise DirectoryInUseError if another program keeps the file open; DataDirectoryError if it is unreadable."""
    with _open(path) as file:
        if _stays_open_elsewhere(file.fileno()):
            raise DirectoryInUseError(
                f"{path} was not replaced, because another program has it open, and could destroy later records: "
                f"end that program (as root, `fuser -v {path}` shows it), and try again"
            )


@contextmanager
def replacing(path: Path) -> Iterator[None]:
    """Check that no other program has the file open, before and after the block that replaces it.

    Raises:
        DirectoryInUseError: The block has not run.
        DataDirectoryError: A program opened the old file during the block. systemd does not restart the node then.
    """
    check_unopened(path)
    # Holding the lease would not help: a program that waits for its end gets the old file nevertheless.
    with _open(path) as old:
        yield
        if _stays_open_elsewhere(old.fileno()):
            raise DataDirectoryError(
                f"{path} was replaced, but another program has just opened the old file, and could destroy later "
                f"records: do not start the node before it has ended (as root, `lsof | grep {path.name}` shows it)"
            )


def _open(path: Path) -> BinaryIO:
    try:
        return path.open("rb")
    except OSError as exc:
        raise DataDirectoryError(f"{path} cannot be read ({exc.strerror}): check its owner and mode") from exc


def _stays_open_elsewhere(handle: int) -> bool:
    deadline = time.monotonic() + CLOSE_WAIT_S
    if _is_open_elsewhere(handle):
        gc.collect()  # a closed connection keeps its file while the traceback of an error refers to one of its cursors
    while _is_open_elsewhere(handle):
        if time.monotonic() >= deadline:
            return True
        time.sleep(_POLL_S)
    return False


def _is_open_elsewhere(handle: int) -> bool:
    try:
        # Opening a leased file sends a signal to the holder. SIGIO, the default, would end it; SIGURG is ignored.
        fcntl.fcntl(handle, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(handle, fcntl.F_SETLEASE, fcntl.F_WRLCK)
    except BlockingIOError:
        return True
    except OSError:  # the file system has no leases, or the file has another owner
        return _visible_handles(os.fstat(handle)) > 1
    fcntl.fcntl(handle, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    return False


def _visible_handles(file: os.stat_result) -> int:
    """Count the handles of a file in the processes that this one may inspect, including itself."""
    count = 0
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it has ended, or is of another user
            for link in (process / "fd").iterdir():
                with suppress(OSError):  # it was closed
                    count += os.path.samestat(link.stat(), file)
    return count
