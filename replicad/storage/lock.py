"""Create and validate the data directory, and lock it so that only one daemon can use it."""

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
ANOTHER_INSTANCE_NAME = "another-instance"  # marker file: the node stopped because it is a duplicate instance
FORK_NAME = "fork"  # marker file: the node's committed records differ from the master's
#: The remedy for a node that stopped because another process is running under the same name.
ONE_INSTANCE = (
    "if this host is a copy, remove it; to use this host instead, stop the other instance and run `replicad-cli "
    "reset --follow NODE` here, where NODE is the master"
)


class Owner(NamedTuple):
    """The user and group of a file."""

    uid: int
    gid: int


def prepare_directory(directory: Path) -> None:
    """Validate the data directory, creating it with mode 0700 if necessary.

    The parent must already exist, because a missing parent usually indicates a typo or an unmounted disk. Raises
    DataDirectoryError with a suggested fix.
    """
    check_directory(directory)
    try:
        directory.mkdir(mode=0o700, exist_ok=True)
    except OSError as exc:
        raise DataDirectoryError(f"data directory {directory} cannot be created: {exc.strerror}") from exc
    # Sync the directory entry even if it already existed, because its creator may have crashed before syncing. An
    # unreadable parent means that another user created the directory.
    with contextlib.suppress(PermissionError):
        sync_directory(directory.parent)


def check_directory(directory: Path) -> None:
    """Check that the data directory is writable only by the current user, or that it can be created.

    Raises DataDirectoryError with a suggested fix.
    """
    try:
        status = directory.stat()
    except FileNotFoundError:
        if not exists(directory.parent):
            raise DataDirectoryError(
                f"{directory.parent} does not exist; create it with `mkdir -p`, or correct data_dir in the config"
            ) from None
        _check_writable(directory.parent, f"install -d -m 0700 -o {our_user()} {directory}")
        return
    except OSError as exc:
        raise DataDirectoryError(
            f"data directory {directory} cannot be read ({exc.strerror}); correct data_dir in the config"
        ) from exc
    if not stat.S_ISDIR(status.st_mode):
        raise DataDirectoryError(f"data directory {directory} is not a directory; correct data_dir in the config")
    if access_of_others(directory, status) & (stat.S_IWGRP | stat.S_IWOTH):
        raise DataDirectoryError(
            f"data directory {directory} has mode {stat.S_IMODE(status.st_mode):04o}, so other users can write to it; "
            f"run `chmod go-w {directory}`"
        )
    _check_writable(directory, f"chown -R {our_user()}: {directory}")


def check_one_instance(directory: Path, node: str) -> None:
    """Raise DataDirectoryError if the node previously shut down because it detected another instance of itself.

    The node must not start again, because two processes with the same node name (for example, after cloning a host)
    could both vote as that node.
    """
    marker = directory / ANOTHER_INSTANCE_NAME
    if os.path.exists(marker):  # noqa: PTH110 - never raises
        raise DataDirectoryError(
            f"{marker} exists: the node stopped earlier because another instance of {node} was running; {ONE_INSTANCE}"
        )


def _check_writable(directory: Path, remedy: str) -> None:
    """Raise DataDirectoryError if the directory is not writable, suggesting ``remedy`` for permission errors."""
    if os.access(directory, os.R_OK | os.W_OK | os.X_OK, effective_ids=True):
        return
    if os.statvfs(directory).f_flag & os.ST_RDONLY:
        raise DataDirectoryError(
            f"{directory} is read-only; under systemd, add it to ReadWritePaths= with `systemctl edit`; "
            "otherwise, remount it read-write"
        )
    raise DataDirectoryError(f"user {our_user()} cannot write to {directory}; run `{remedy}`")


def owner_for(directory: Path) -> Owner | None:
    """Return the owner to assign to new files in ``directory``, or None if not running as root.

    New files are assigned to the directory's owner. If the directory does not exist yet, its parent's owner is used.
    """
    if os.geteuid() == 0:
        for path in (directory, directory.parent):
            with contextlib.suppress(OSError):  # prepare_directory reports it
                status = path.stat()
                return Owner(status.st_uid, status.st_gid)
    return None


def set_owner(owner: Owner | None, *paths: Path) -> None:
    """Change the owner of ``paths``, unless ``owner`` is None. Raises OSError."""
    if owner is not None:
        for path in paths:
            os.chown(path, owner.uid, owner.gid, follow_symlinks=False)  # the daemon's user could plant a symlink


@contextlib.contextmanager
def as_owner_of(directory: Path) -> Iterator[None]:
    """When running as root, temporarily switch to the directory's owner so that new files belong to that user.

    The block must not trigger an import, because that user may be unable to read the Python installation. This includes
    opening a file with an encoding other than UTF-8, since Python imports codecs on first use.
    """
    owner = owner_for(directory)
    with contextlib.ExitStack() as stack:
        if owner is not None:
            # Changing the group requires root, so change it first and restore it last (callbacks run in reverse).
            stack.callback(os.setegid, os.getegid())
            stack.callback(os.seteuid, 0)
            os.setegid(owner.gid)
            os.seteuid(owner.uid)
        yield


class DirectoryLock:
    """An flock on DATA/lock, held until :meth:`close` is called or the process exits.

    Readers pass ``shared=True``. A shared lock does not write to the lock file, and it blocks the daemon but not other
    readers.

    Raises:
        DirectoryInUseError: The lock is already held. The message identifies the holder.
        DataDirectoryError: The lock file cannot be opened.
    """

    def __init__(self, directory: Path, *, shared: bool = False, name: str = LOCK_NAME) -> None:
        self._handle: int | None = None
        path = directory / name
        try:
            flags = os.O_RDONLY if shared else os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW
            handle = os.open(path, flags | os.O_CLOEXEC, 0o600)
        except FileNotFoundError:
            if shared:
                return  # a copied directory may have no lock file, in which case no daemon is using it
            raise DataDirectoryError(f"data directory {directory} does not exist") from None
        except OSError as exc:
            raise DataDirectoryError(f"{path} cannot be opened: {exc.strerror}") from exc
        try:
            fcntl.flock(handle, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
        except BlockingIOError as exc:
            holder = _holder(handle)
            os.close(handle)
            text = f"data directory {directory} is in use by {holder}; stop that process first"
            raise DirectoryInUseError(text) from exc
        except OSError as exc:
            os.close(handle)
            raise DataDirectoryError(f"{path} cannot be locked: {exc.strerror}") from exc
        self._handle = handle
        if not shared:
            with contextlib.suppress(OSError):  # the PID is only for error messages, and the disk may be full
                os.ftruncate(handle, 0)
                os.pwrite(handle, f"{os.getpid()}\n".encode(), 0)

    def close(self) -> None:
        """Release the lock. The file is kept, because deleting it could let two daemons lock different files."""
        if self._handle is not None:
            os.close(self._handle)
            self._handle = None


def _holder(handle: int) -> str:
    """Describe the process that holds the lock. Its PID is available only if it holds an exclusive lock."""
    text = os.pread(handle, 32, 0).decode("ascii", "replace").strip()
    if not text.isdigit():
        return "another process"
    with contextlib.suppress(PermissionError):  # the process belongs to another user
        try:
            os.kill(int(text), 0)  # signal 0 only checks that the process exists
        except ProcessLookupError:
            return f"another process (the last daemon, process {text}, has exited, but `verify` may be running)"
    return f"process {text}"
