"""Helpers for files that all programs share.

They test for files without hiding errors, write them atomically, lock them, check who else can access them, and word
the errors. The last ones know where systemd and ``replicad dev`` keep their files.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import grp
import os
import pwd
import re
import stat
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

DEFAULT_CONFIG = "/etc/replicad.yaml"
# The names under which systemd hands the signing key and the TLS key to the daemon: LoadCredential= in the unit.
CREDENTIAL = "node.key"
TLS_CREDENTIAL = "tls.key"

ROOT_UID = 0
KEEP_ID = -1  # as the user id or group id of an owner: chown(2) leaves that id as it is


def exists(path: Path) -> bool:
    """Return whether the path leads to a file of any type. Raises OSError if that is unknown.

    From Python 3.14 on, ``Path.exists``, ``is_dir`` and ``is_file`` return False after any error. A log or a key that
    cannot be reached, for lack of permission or on a failing disk, would count as missing.
    """
    return _file_type(path) is not None


def is_dir(path: Path) -> bool:
    """Return whether the path leads to a directory. Raises OSError as :func:`exists` does."""
    return _file_type(path) == stat.S_IFDIR


def is_file(path: Path) -> bool:
    """Return whether the path leads to a regular file. Raises OSError as :func:`exists` does."""
    return _file_type(path) == stat.S_IFREG


def _file_type(path: Path) -> int | None:
    """Return the type of the file as one of ``stat.S_IF*``, or None if it certainly does not exist."""
    try:
        return stat.S_IFMT(path.stat().st_mode)
    except ValueError:  # no file has such a name, for example one with a NUL
        return None
    except OSError as exc:
        if exc.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
            return None
        raise


def replace_atomically(
    path: Path, content: bytes, *, mode: int, owner: tuple[int, int] | None = None, follow_link: bool = True
) -> None:
    """Create or replace a file. After a crash or power loss it has either the old or the new content.

    Args:
        path: The file.
        content: Its new content.
        mode: Its permissions. It has them before it has content, so a secret is never exposed.
        owner: Its user id and group id. They are ignored if this process may not set them.
        follow_link: If ``path`` is a symbolic link, whether to replace its target instead of the link itself.

    Raises:
        OSError: The file cannot be written.
    """
    path = path.resolve() if follow_link else path
    with _draft(path, content, mode=mode, owner=owner, must_own=False) as draft:
        draft.replace(path)


def write_new(path: Path, content: bytes, *, owner: tuple[int, int] | None = None, mode: int = 0o600) -> None:
    """Create a new file atomically, with ``mode`` and the user id and group id ``owner``.

    Raises:
        FileExistsError: The path exists. It is not changed.
        OSError: The file cannot be written, or cannot be given to ``owner``.
    """
    if not path.name:  # "." or "/"
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(path))
    with _draft(path, content, mode=mode, owner=owner, must_own=True) as draft:
        os.link(draft, path, follow_symlinks=False)  # unlike rename, link does not replace an existing file


@contextlib.contextmanager
def _draft(path: Path, content: bytes, *, mode: int, owner: tuple[int, int] | None, must_own: bool) -> Iterator[Path]:
    """Yield a synced temporary file beside ``path``, for the caller to rename or link. Then sync the directory.

    ``must_own`` says whether it is an error if this process may not give the file to ``owner``.
    """
    draft = path.with_name(f".{path.name}.{os.getpid()}.new")
    try:
        draft.unlink(missing_ok=True)  # left by a killed process with the same pid
        descriptor = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        with os.fdopen(descriptor, "wb") as file:
            try:
                if owner is not None:
                    os.fchown(descriptor, *owner)
            except PermissionError:
                if must_own:
                    raise
            os.fchmod(descriptor, mode)
            file.write(content)
            file.flush()
            os.fsync(descriptor)
        yield draft
    except OSError as exc:
        # The error names the temporary file, or no file. The user knows only ``path``.
        raise OSError(exc.errno, exc.strerror, str(path)) from exc
    finally:
        with contextlib.suppress(OSError):
            draft.unlink()
    sync_directory(path.parent)


def take_lock(path: Path) -> int:
    """Wait for an exclusive lock on a file and return its descriptor. Close the descriptor to release the lock.

    The file is created if it is missing, and is never deleted: two processes could then lock two different files.

    Raises OSError.
    """
    flags = os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW
    try:
        descriptor = os.open(path, flags | os.O_CREAT | os.O_EXCL, 0o600)
        if os.geteuid() == ROOT_UID:  # so that the directory's owner can lock it, too
            directory = path.parent.stat()
            os.fchown(descriptor, directory.st_uid, directory.st_gid)
    except FileExistsError:
        descriptor = os.open(path, flags)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


def read_with_stat(path: Path, *, at_most: int) -> tuple[os.stat_result, bytes]:
    """Return the status and the first ``at_most`` bytes of a file; b"" if it is not a regular file.

    Both come from one open file, so the file can't be exchanged between a check of its mode and the read.

    Raises OSError.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)  # does not wait for a writer if it is a FIFO
    try:
        status = os.fstat(descriptor)
        if not stat.S_ISREG(status.st_mode):
            return status, b""
        return status, os.read(descriptor, at_most)
    finally:
        os.close(descriptor)


def access_of_others(path: Path, status: os.stat_result) -> int:
    """Return the permission bits that a file gives to other users than its owner, root and the user of this process.

    The bits of the group do not count if it is this process's own, as in a volume of Kubernetes with ``fsGroup``.

    The checks of key files, the tokens file and the data directory use this to refuse unsafe permissions.
    """
    of_group = status.st_mode & stat.S_IRWXG
    of_world = status.st_mode & stat.S_IRWXO
    if of_group and _is_own_group(status.st_gid) and not _has_acl(path):
        return of_world
    return of_group | of_world


def _is_own_group(gid: int) -> bool:
    """Return whether this process is in the group, and no other user but root is.

    Root runs the tools for the daemon's user, so for root the group of any one user counts, too.
    """
    try:
        members = grp.getgrgid(gid).gr_mem
    except KeyError:  # the group has no entry in /etc/group
        members = []
    member_uids = {user.pw_uid for user in pwd.getpwall() if user.pw_gid == gid or user.pw_name in members}
    is_member = gid == os.getegid() or gid in os.getgroups()
    acts_for_member = os.geteuid() == ROOT_UID and bool(member_uids)
    if not is_member and not acts_for_member:
        return False
    users_with_access = {*member_uids, os.geteuid()} - {ROOT_UID}
    return len(users_with_access) <= 1


def _has_acl(path: Path) -> bool:
    """Return whether the file has an access control list. The bits of its group are then those of all its entries."""
    try:
        return "system.posix_acl_access" in os.listxattr(path)
    except OSError:
        return False


def unreadable(path: Path, exc: OSError, *, remedy: str) -> str:
    """Return the text of an error for a file that can't be read.

    ``remedy`` is used if the owner or mode of the file is wrong. Its {user} is replaced by the user of this process,
    and {path} by the path.
    """
    if not isinstance(exc, PermissionError):
        return f"cannot be read ({exc.strerror}); check the path"
    why = f"cannot be read by user {our_user()}"
    for directory in reversed(path.absolute().parents):
        if not os.access(directory, os.X_OK, effective_ids=True):
            return f"{why}, which has no access to the directory {directory}; move the file to another directory"
    return f"{why}; {remedy.format(user=our_user(), path=path)}"


def unwritable(path: Path, exc: OSError, *, remedy: str) -> str:
    """Return the text of an error for a file that can't be written. ``remedy`` is used unless the disk is full."""
    if exc.errno in (errno.ENOSPC, errno.EDQUOT):
        remedy = "free some space on its disk"
    return f"{path}: cannot be written ({exc.strerror}); {remedy}"


def our_user() -> str:
    """Return the name of the user that this process runs as, or the user id if it has no name."""
    try:
        return pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        return str(os.geteuid())


def sync_directory(directory: Path) -> None:
    """Sync a directory, so that files created, renamed or removed in it stay so after a power loss. Raises OSError."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def unit_of(config_file: Path) -> str:
    """Return the package's systemd unit for a config file, replicad or replicad@NAME; "" if there is none."""
    match = re.fullmatch(r"/etc/replicad(?:/(?P<instance>[^/]+))?\.yaml", str(config_file.absolute()))
    if match is None:
        return ""
    instance = match["instance"]
    return f"replicad@{instance}" if instance else "replicad"


def has_dev_cluster(directory: Path) -> bool:
    """Return whether ``replicad dev`` has created a cluster there. It writes the first node's configuration last."""
    return exists(directory / "node-1" / "replicad.yaml")


def credential_file(env: Mapping[str, str] = os.environ, name: str = CREDENTIAL) -> str:
    """Return the path of a systemd credential (``LoadCredential=node.key:...``), or "" if there is none."""
    directory = env.get("CREDENTIALS_DIRECTORY", "")
    path = Path(directory) / name
    if not directory or not exists(path):
        return ""
    # Before systemd 251, a missing key arrives as a one-byte placeholder; see packaging/systemd/replicad-generator.
    with contextlib.suppress(OSError):
        if path.stat().st_size == 1:
            return ""
    return str(path)


def fill_standard_streams() -> None:
    """Open /dev/null for each standard stream that the parent process has closed (``2>&-``).

    Otherwise the next file or connection would get the descriptor, and with it what libraries write to standard error.
    ``sys.stdin`` stays None, so that a command can refuse to read a closed standard input.
    """
    for descriptor in (0, 1, 2):  # standard input, output and error
        try:
            os.fstat(descriptor)
        except OSError:
            os.open(os.devnull, os.O_RDWR)  # returns the lowest free descriptor: this one
    if sys.stdout is None:
        sys.stdout = Path(os.devnull).open("w", encoding="utf-8")  # noqa: SIM115 - open until the process ends
    if sys.stderr is None:
        sys.stderr = Path(os.devnull).open("w", encoding="utf-8")  # noqa: SIM115
