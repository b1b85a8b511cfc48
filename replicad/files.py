"""File system helpers shared by all programs.

They cover existence checks that do not hide errors, atomic writes, locking, permission checks, error messages, and the
file locations used by systemd and ``replicad dev``.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import grp
import json
import os
import pwd
import re
import stat
import sys
import zlib
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

DEFAULT_CONFIG = "/etc/replicad.yaml"
# Names of the systemd credentials for the signing key and TLS key (LoadCredential= in the unit).
CREDENTIAL = "node.key"
TLS_CREDENTIAL = "tls.key"

ROOT_UID = 0
KEEP_ID = -1  # a UID or GID that tells chown(2) to leave the current value unchanged


def exists(path: Path) -> bool:
    """Return whether ``path`` exists. Raises OSError if that cannot be determined.

    Use this instead of ``Path.exists``. As of Python 3.14, that method (like ``is_dir`` and ``is_file``) returns False
    on any error, so a permission problem or failing disk would make a log or key appear to be missing.
    """
    return _file_type(path) is not None


def is_dir(path: Path) -> bool:
    """Return whether ``path`` is a directory. Raises OSError like :func:`exists`."""
    return _file_type(path) == stat.S_IFDIR


def is_file(path: Path) -> bool:
    """Return whether ``path`` is a regular file. Raises OSError like :func:`exists`."""
    return _file_type(path) == stat.S_IFREG


def _file_type(path: Path) -> int | None:
    """Return the file type as a ``stat.S_IF*`` constant, or None if the file definitely does not exist."""
    try:
        return stat.S_IFMT(path.stat().st_mode)
    except ValueError:  # invalid filename, for example one containing NUL
        return None
    except OSError as exc:
        if exc.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
            return None
        raise


def replace_atomically(
    path: Path, content: bytes, *, mode: int, owner: tuple[int, int] | None = None, follow_link: bool = True
) -> None:
    """Atomically create or replace a file. A crash or power loss leaves either the old or the new content.

    Args:
        path: The file to write.
        content: The new content.
        mode: The permissions, which are set before writing so that secrets are never exposed.
        owner: The UID and GID. Ignored if this process is not permitted to set them.
        follow_link: If ``path`` is a symlink, whether to replace its target instead of the link itself.

    Raises:
        OSError: The file cannot be written.
    """
    path = path.resolve() if follow_link else path
    with _draft(path, content, mode=mode, owner=owner, must_own=False) as draft:
        draft.replace(path)


def replace_with_checksummed_json(path: Path, content: Mapping[str, object]) -> None:
    """Replace a private file with a CRC-32, a space, and the content as JSON. Raises OSError."""
    text = json.dumps(content, separators=(",", ":")).encode()
    replace_atomically(path, b"%08x %s" % (zlib.crc32(text), text), mode=0o600)


def checksummed_json(path: Path) -> Any:
    """Return the content saved by :func:`replace_with_checksummed_json`. Raises OSError or ValueError."""
    checksum, _, text = path.read_bytes().partition(b" ")
    if checksum != b"%08x" % zlib.crc32(text):
        raise ValueError("checksum mismatch")
    return json.loads(text)


def write_new(path: Path, content: bytes, *, owner: tuple[int, int] | None = None, mode: int = 0o600) -> None:
    """Atomically create a new file with the given ``mode`` and ``owner`` (UID and GID).

    Raises:
        FileExistsError: The path already exists and was left unchanged.
        OSError: The file cannot be written, or its owner cannot be set.
    """
    if not path.name:  # "." or "/"
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(path))
    with _draft(path, content, mode=mode, owner=owner, must_own=True) as draft:
        os.link(draft, path, follow_symlinks=False)  # unlike rename, link does not replace an existing file


@contextlib.contextmanager
def _draft(path: Path, content: bytes, *, mode: int, owner: tuple[int, int] | None, must_own: bool) -> Iterator[Path]:
    """Write ``content`` to a temporary file next to ``path``, sync it, and yield its path.

    The caller must rename or link the file into place inside the ``with`` block. The directory is synced when the block
    exits. A permission error while setting ``owner`` is ignored unless ``must_own`` is true.
    """
    draft = path.with_name(f".{path.name}.{os.getpid()}.new")
    try:
        draft.unlink(missing_ok=True)  # may be left over from a killed process with the same PID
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
        # Report ``path``, because the original error names the temporary file or no file at all.
        raise OSError(exc.errno, exc.strerror, str(path)) from exc
    finally:
        with contextlib.suppress(OSError):
            draft.unlink()
    sync_directory(path.parent)


def close_to_others(file: int | Path) -> None:
    """Remove the access of users outside the owner and the group from a file, a descriptor or a directory.

    Pipes and terminals are left alone. So is a file whose mode we cannot change, because its owner has chosen it.
    """
    with contextlib.suppress(OSError):
        mode = os.stat(file).st_mode  # noqa: PTH116 - may be a descriptor
        if mode & stat.S_IRWXO and (stat.S_ISREG(mode) or stat.S_ISDIR(mode)):
            os.chmod(file, stat.S_IMODE(mode) & ~stat.S_IRWXO)  # noqa: PTH101


def private_opener(path: str, flags: int) -> int:
    """An opener for files that contain records. The umask decides only on the group's access."""
    descriptor = os.open(path, flags, 0o660)
    close_to_others(descriptor)  # the file may have existed
    return descriptor


def take_lock(path: Path, *, protects: Path) -> int:
    """Acquire an exclusive lock on a file, waiting if necessary. Close the returned descriptor to release the lock.

    The file is created if it does not exist. It is never deleted; otherwise two processes could each lock a different
    file at the same path.

    Raises OSError. If the lock file cannot be created, the error names ``protects``, the path that the user knows.
    """
    flags = os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW
    try:
        descriptor = os.open(path, flags | os.O_CREAT | os.O_EXCL, 0o600)
        if os.geteuid() == ROOT_UID:  # so that the directory's owner can lock it, too
            directory = path.parent.stat()
            os.fchown(descriptor, directory.st_uid, directory.st_gid)
    except FileExistsError:
        descriptor = os.open(path, flags)
    except OSError as exc:
        raise OSError(exc.errno, exc.strerror, str(protects)) from exc
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


def read_with_stat(path: Path, *, at_most: int) -> tuple[os.stat_result, bytes]:
    """Return a file's stat result and its first ``at_most`` bytes (empty if it is not a regular file).

    Both come from the same descriptor, so the file cannot be swapped between a permission check and the read.

    Raises OSError.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)  # avoid blocking on a FIFO
    try:
        status = os.fstat(descriptor)
        if not stat.S_ISREG(status.st_mode):
            return status, b""
        return status, os.read(descriptor, at_most)
    finally:
        os.close(descriptor)


def access_of_others(path: Path, status: os.stat_result) -> int:
    """Return the permission bits granted to users other than the file's owner, root and the current user.

    Group bits are ignored if the group is private to this process, as on a Kubernetes volume with ``fsGroup``.

    Used to reject unsafe permissions on key files, the tokens file and the data directory.
    """
    of_group = status.st_mode & stat.S_IRWXG
    of_world = status.st_mode & stat.S_IRWXO
    if of_group and _is_own_group(status.st_gid) and not _has_acl(path):
        return of_world
    return of_group | of_world


def _is_own_group(gid: int) -> bool:
    """Return whether this process belongs to the group and no other non-root user does.

    If this process runs as root, it need not be a member: any group with a single user qualifies, because root runs
    tools on behalf of the daemon's user.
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
    """Return whether the file has an ACL. If so, its group permission bits represent the ACL mask instead."""
    try:
        return "system.posix_acl_access" in os.listxattr(path)
    except OSError:
        return False


def unreadable(path: Path, exc: OSError, *, remedy: str) -> str:
    """Format the error message for an unreadable file.

    ``remedy`` is included if the file's owner or mode is the cause. It can contain {user} and {path} placeholders for
    the current user and the path.
    """
    if not isinstance(exc, PermissionError):
        return f"cannot be read ({exc.strerror}); check the path"
    why = f"cannot be read by user {our_user()}"
    for directory in reversed(path.absolute().parents):
        if not os.access(directory, os.X_OK, effective_ids=True):
            return f"{why}, which has no access to the directory {directory}; move the file to another directory"
    return f"{why}; {remedy.format(user=our_user(), path=path)}"


def unwritable(path: Path, exc: OSError, *, remedy: str) -> str:
    """Format the error message for an unwritable file. ``remedy`` is included unless the disk is full."""
    if exc.errno in (errno.ENOSPC, errno.EDQUOT):
        remedy = "free some space on its disk"
    return f"{path}: cannot be written ({exc.strerror}); {remedy}"


def our_user() -> str:
    """Return the effective user's name, or the numeric UID if it has no name."""
    try:
        return pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        return str(os.geteuid())


def sync_directory(directory: Path) -> None:
    """Sync a directory so that file creations, renames and deletions survive a power loss. Raises OSError."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def unit_of(config_file: Path) -> str:
    """Return the packaged systemd unit that uses a config file (replicad or replicad@NAME), or "" if none does."""
    match = re.fullmatch(r"/etc/replicad(?:/(?P<instance>[^/]+))?\.yaml", str(config_file.absolute()))
    if match is None:
        return ""
    instance = match["instance"]
    return f"replicad@{instance}" if instance else "replicad"


def has_dev_cluster(directory: Path) -> bool:
    """Return whether ``directory`` contains a complete ``replicad dev`` cluster.

    Checking for node-1's config is enough, because that file is written last.
    """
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

    Otherwise, the next file or socket would reuse the descriptor and receive whatever libraries write to standard
    error. ``sys.stdin`` remains None so that commands can detect a closed standard input.
    """
    for descriptor in (0, 1, 2):  # standard input, output and error
        try:
            os.fstat(descriptor)
        except OSError:
            os.open(os.devnull, os.O_RDWR)  # allocates the lowest free descriptor, which is this one
    if sys.stdout is None:
        sys.stdout = Path(os.devnull).open("w", encoding="utf-8")  # noqa: SIM115 - stays open until exit
    if sys.stderr is None:
        sys.stderr = Path(os.devnull).open("w", encoding="utf-8")  # noqa: SIM115


def scratch_root() -> str:
    """Return the directory for large temporary files. The default is /var/tmp, because /tmp is often memory-backed."""
    return os.environ.get("TMPDIR") or "/var/tmp"  # noqa: S108
