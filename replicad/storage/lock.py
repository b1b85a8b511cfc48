"""Create, check and lock the data directory: only one daemon may use it."""

from __future__ import annotations

import contextlib
import fcntl
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from replicad.errors import DataDirectoryError, DirectoryInUseError
from replicad.files import access_of_others, exists, our_user, sync_directory

LOCK_NAME = "lock"
ANOTHER_INSTANCE_NAME = "another-instance"  # created by a node that stops because it is a second instance
FORK_NAME = "fork"  # created by a node whose master has other committed records
#: The remedy for a node that has stopped because another process runs under its name.
ONE_INSTANCE = (
    "if this host is a copy, remove it; to use it instead of the other instance, stop that one and run `replicad-cli "
    "reset --follow NODE` here, where NODE is the master"
)


class Owner(NamedTuple):
    """The user and group of a file."""

    uid: int
    gid: int


def prepare_directory(directory: Path) -> None:
    """Check the data directory; create it with mode 0700 if it is missing.

    Its parent must exist: if it does not, the path is probably mistyped or a disk is not mounted. Raises
    DataDirectoryError, with the remedy.
    """
    check_directory(directory)
    try:
        directory.mkdir(mode=0o700, exist_ok=True)
    except OSError as exc:
        raise DataDirectoryError(f"data directory {directory} cannot be created: {exc.strerror}") from exc
    # Sync the directory's name even if it existed: the process that created it may have died before it could. If the
    # parent cannot be read, another user created the directory.
    with contextlib.suppress(PermissionError):
        sync_directory(directory.parent)


def check_directory(directory: Path) -> None:
    """Check that only this user can write to the data directory, or that it can be created.

    Raises DataDirectoryError, with the remedy.
    """
    try:
        status = directory.stat()
    except FileNotFoundError:
        if not exists(directory.parent):
            raise DataDirectoryError(
                f"{directory.parent} does not exist: create it (mkdir -p), or correct data_dir"
            ) from None
        _check_writable(directory.parent, f"install -d -m 0700 -o {our_user()} {directory}")
        return
    except OSError as exc:
        raise DataDirectoryError(
            f"data directory {directory} cannot be read ({exc.strerror}): correct data_dir"
        ) from exc
    if not stat.S_ISDIR(status.st_mode):
        raise DataDirectoryError(f"data directory {directory} is not a directory: correct data_dir")
    if access_of_others(directory, status) & (stat.S_IWGRP | stat.S_IWOTH):
        raise DataDirectoryError(
            f"data directory {directory} has mode {stat.S_IMODE(status.st_mode):04o}, so others may write to it: "
            f"chmod go-w {directory}"
        )
    _check_writable(directory, f"chown -R {our_user()}: {directory}")


def check_one_instance(directory: Path, node: str) -> None:
    """Raise DataDirectoryError, with the remedy, if the node has stopped as a second instance.

    A second instance is another process under the same node name, such as a cloned host. Both could vote as that node.
    """
    marker = directory / ANOTHER_INSTANCE_NAME
    if os.path.exists(marker):  # noqa: PTH110 - never raises
        raise DataDirectoryError(f"{marker} exists: another instance of {node} was running; {ONE_INSTANCE}")


def _check_writable(directory: Path, remedy: str) -> None:
    """Raise DataDirectoryError unless this process may create files there. ``remedy`` is for missing rights."""
    if os.access(directory, os.R_OK | os.W_OK | os.X_OK, effective_ids=True):
        return
    if os.statvfs(directory).f_flag & os.ST_RDONLY:
        raise DataDirectoryError(
            f"{directory} is read-only: under systemd, allow the daemon to write there with ReadWritePaths= in a "
            "drop-in of the unit (systemctl edit); otherwise mount it for writing"
        )
    raise DataDirectoryError(f"user {our_user()} may not write to {directory}: {remedy}")


def owner_for(directory: Path) -> Owner | None:
    """Return the user id and group id for files that root creates in a data directory; None for other users.

    They are those of the directory, or of its parent if it is missing.
    """
    if os.geteuid() == 0:
        for path in (directory, directory.parent):
            with contextlib.suppress(OSError):  # prepare_directory reports it
                status = path.stat()
                return Owner(status.st_uid, status.st_gid)
    return None


def set_owner(owner: Owner | None, *paths: Path) -> None:
    """Set the owner of files, unless it is None. Raises OSError."""
    if owner is not None:
        for path in paths:
            os.chown(path, owner.uid, owner.gid, follow_symlinks=False)  # the daemon's user could link to any file


@contextlib.contextmanager
def as_owner_of(directory: Path) -> Iterator[None]:
    """If this process is root, run the block as the directory's owner, to whom new files then belong."""
    owner = owner_for(directory)
    with contextlib.ExitStack() as stack:
        if owner is not None:
            # Only root may change the group. So it changes first, and is restored last: callbacks run in reverse.
            stack.callback(os.setegid, os.getegid())
            stack.callback(os.seteuid, 0)
            os.setegid(owner.gid)
            os.seteuid(owner.uid)
        yield


class DirectoryLock:
    """The lock of a data directory (flock on DATA/lock), held until :meth:`close` or the end of the process.

    ``shared=True`` is for readers: they may run together, but not while a daemon runs. It writes nothing.
    Raises DirectoryInUseError, with the process that holds the lock, if it is taken; DataDirectoryError if it cannot be
    opened.
    """

    def __init__(self, directory: Path, *, shared: bool = False) -> None:
        self._handle: int | None = None
        path = directory / LOCK_NAME
        try:
            flags = os.O_RDONLY if shared else os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW
            handle = os.open(path, flags | os.O_CLOEXEC, 0o600)
        except FileNotFoundError:
            if shared:
                return  # a copy of a data directory without the lock: no daemon uses it
            raise DataDirectoryError(f"data directory {directory} does not exist") from None
        except OSError as exc:
            raise DataDirectoryError(f"{path} cannot be opened: {exc.strerror}") from exc
        try:
            fcntl.flock(handle, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
        except BlockingIOError as exc:
            holder = _holder(handle)
            os.close(handle)
            text = f"data directory {directory} is in use by {holder}: stop that process first"
            raise DirectoryInUseError(text) from exc
        except OSError as exc:
            os.close(handle)
            raise DataDirectoryError(f"{path} cannot be locked: {exc.strerror}") from exc
        self._handle = handle
        if not shared:
            with contextlib.suppress(OSError):  # the process id is only for error messages, and the disk may be full
                os.ftruncate(handle, 0)
                os.pwrite(handle, f"{os.getpid()}\n".encode(), 0)

    def close(self) -> None:
        """Release the lock. Keep the file: if it were deleted, two daemons could each lock a different one."""
        if self._handle is not None:
            os.close(self._handle)
            self._handle = None


def _holder(handle: int) -> str:
    """Describe the holder of the lock, from the process id in the file. Holders of a shared lock write none."""
    text = os.pread(handle, 32, 0).decode("ascii", "replace").strip()
    if not text.isdigit():
        return "another process"
    with contextlib.suppress(PermissionError):  # it runs as another user
        try:
            os.kill(int(text), 0)  # sends no signal, but checks that the process exists
        except ProcessLookupError:
            return f"another process (the last daemon, process {text}, has ended: a verify may be running)"
    return f"process {text}"
