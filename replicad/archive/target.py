"""The archive storage interface and its local directory implementation. Only erasure ever replaces a file."""

from __future__ import annotations

import errno
import fcntl
import hashlib
import os
import secrets
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from datetime import datetime
from io import BytesIO
from pathlib import Path
from typing import BinaryIO, NamedTuple, Protocol

from replicad.archive.layout import MARKERS
from replicad.errors import TargetError, UnreadableFileError
from replicad.files import close_to_others, is_dir, scratch_root, sync_directory

DRAFT = ".draft"  # suffix of hidden files that are still being written
ASIDE = "_damaged"  # holds files removed from the archive; query engines ignore names that start with _
MAX_DEPTH = 4  # depth limit for listings, which follow symlinks as query engines do

#: Errors that affect a single file rather than the whole directory.
_FILE_ERRORS = (errno.EACCES, errno.EIO, errno.EISDIR, errno.ELOOP, errno.ENOENT, errno.ENXIO)


class StoredFile(NamedTuple):
    """A file in a listing. Files in a local directory have a single version, whose ID is the empty string."""

    path: str
    versions: tuple[str, ...] = ("",)  # oldest first
    current: str | None = ""  # the version that readers see, or None if the file is deleted
    deletions: int = 0  # the number of S3 delete markers
    stamp: str = ""  # fingerprint of the current version (size plus ETag or mtime); changes when it is written to

    @property
    def size_bytes(self) -> int:
        """The size of the current version, or 0 if it is unknown."""
        size, _, _ = self.stamp.partition("-")
        return int(size) if size.isdigit() else 0


class Target(Protocol):
    """The directory or bucket that stores an archive.

    ``str(target)`` returns its location. A pickled copy can be used for reading. Any method may raise TargetError.
    """

    def prepare(self) -> None:
        """Check that files can be created safely, and clean up after interrupted runs."""

    def check_writable(self, directory: str) -> None:
        """Check that a write to this log directory succeeds, without adding a file to the archive."""

    def check_replaceable(self) -> None:
        """Check that :meth:`replace` works, long before an erasure needs it. Call :meth:`prepare` first."""

    def directories(self) -> Sequence[str]:
        """Return the names of all log directories without listing their files."""

    def list(self, prefix: str) -> list[StoredFile]:
        """Return all files whose paths start with ``prefix``."""

    def open(self, path: str, version: str = "") -> AbstractContextManager[BinaryIO]:
        """Open a file version (by default, the current one) for reading. Raises UnreadableFileError."""

    def create(self, path: str, content: BinaryIO) -> bool:
        """Store a file atomically. Return False if it already exists."""

    def replace(self, stored: StoredFile, content: BinaryIO) -> bool:
        """Replace a file atomically and durably. Return False if it has changed since it was listed."""

    def protect(self, path: str) -> datetime | None:
        """Ensure that a file is stored durably, even if another process created it.

        If Object Lock is enabled, also lock the file and return the time at which the lock expires.
        """

    def set_aside(self, stored: StoredFile) -> str:
        """Remove a file from the archive and return the location where its content is preserved."""


def find(target: Target, path: str) -> StoredFile | None:
    """Return the file at ``path``, or None if it is missing or deleted."""
    for stored in target.list(path):
        if stored.path == path and stored.current is not None:
            return stored
    return None


def aside_path(path: str) -> str:
    """Return a unique path for preserving a file that is being removed from the archive.

    The path does not match Parquet glob patterns, so queries ignore the file.
    """
    return f"{ASIDE}/{path}.{secrets.token_hex(4)}"


def sha256_of(file: BinaryIO) -> str:
    """Return the SHA-256 of the whole file, in hex."""
    file.seek(0)
    return hashlib.file_digest(file, "sha256").hexdigest()  # type: ignore[arg-type] # all our files have readinto


@contextmanager
def scratch_file() -> Iterator[BinaryIO]:
    """Yield an anonymous temporary file, which can reach 600 MiB. Raises TargetError."""
    directory = scratch_root()
    remedy = "free some space, or set TMPDIR to another directory"
    with _as_target_error(f"a temporary file in {directory}", remedy), tempfile.TemporaryFile(dir=directory) as file:
        yield file


@contextmanager
def _as_target_error(what: object, remedy: str = "check the path, permissions and free space") -> Iterator[None]:
    """Convert an OSError to a TargetError prefixed with ``what``."""
    try:
        yield
    except OSError as exc:
        raise TargetError(f"{what}: {exc.strerror or exc}; {remedy}") from exc


class Directory:
    """A :class:`Target` backed by a directory. The file system must support hard links."""

    def __init__(self, root: Path) -> None:
        self._root = root

    def __str__(self) -> str:
        return str(self._root)

    def __reduce__(self) -> tuple[object, ...]:
        return Directory, (self._root.absolute(),)  # a Spark executor has another working directory

    def prepare(self) -> None:
        with _as_target_error(self):
            _make_directory(self._root)
            if not os.access(self._root, os.W_OK):
                raise PermissionError("directory is not writable by the current user")
        # This also protects files that were copied here, or that an earlier release wrote.
        for directory in (*self._root.glob("log=*"), self._root / ASIDE, self._root / MARKERS):
            close_to_others(directory)
        for draft in self._root.glob(f"log=*/.*{DRAFT}"):
            with suppress(OSError), draft.open("rb") as file:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)  # fails if the writer is still running
                draft.unlink()

    def check_writable(self, directory: str) -> None:
        with _as_target_error(self._root / directory):
            # Never create the directory here, because its absence shows that a disk is not mounted.
            if is_dir(self._root / directory):
                with self._draft(directory, BytesIO(b"\0")):
                    pass

    def check_replaceable(self) -> None:
        with _as_target_error(self, "the file system must support locks"), _locked(self._root):
            pass

    def directories(self) -> Sequence[str]:
        with _as_target_error(self):
            return sorted(path.name for path in self._root.iterdir() if path.name.startswith("log="))

    def list(self, prefix: str) -> list[StoredFile]:
        with _as_target_error(self):
            parent, _, name_prefix = prefix.rpartition("/")
            if parent and not is_dir(self._root / parent):  # only a missing root is an error
                return []
            files: list[Path] = []
            for child in (self._root / parent).iterdir():
                if child.name.startswith(name_prefix) and child.name != "lost+found":
                    # Fail if a log directory cannot be listed, because it could contain the newest files. Any other
                    # unlistable directory is just reported as an unknown file.
                    is_of_log = (parent or child.name).startswith("log=")
                    files += _files(child, must_list=is_of_log)
            return [StoredFile(str(file.relative_to(self._root)), stamp=_fingerprint_of(file)) for file in files]

    @contextmanager
    def open(self, path: str, version: str = "") -> Iterator[BinaryIO]:
        with _as_target_error(self._root / path):
            try:
                with open(self._root / path, "rb", opener=_without_waiting) as file:
                    yield file
            except OSError as exc:
                if exc.errno in _FILE_ERRORS:
                    raise UnreadableFileError(f"file cannot be read: {exc.strerror}") from exc
                raise

    def create(self, path: str, content: BinaryIO) -> bool:
        """Write a temporary file and hard-link it into place. Unlike renaming, linking fails if the name exists."""
        final = self._root / path
        with _as_target_error(final):
            _make_directory(final.parent)
            with self._draft(path, content) as draft:
                try:
                    os.link(draft, final)
                except FileExistsError:
                    return False
        return True

    def replace(self, stored: StoredFile, content: BinaryIO) -> bool:
        final = self._root / stored.path
        # The lock keeps other archivers out between the check and the rename.
        with _as_target_error(final), self._draft(stored.path, content) as draft, _locked(final.parent) as directory:
            if _fingerprint_of(final) != stored.stamp:
                return False
            draft.replace(final)
            os.fsync(directory)
        return True

    @contextmanager
    def _draft(self, path: str, content: BinaryIO) -> Iterator[Path]:
        """Yield a hidden, synced copy of ``content`` on the same file system as ``path``."""
        draft = self._root / Path(path).parts[0] / f".{secrets.token_hex(8)}{DRAFT}"
        try:
            with open(draft, "xb", opener=_create_read_only) as file:
                fcntl.flock(file, fcntl.LOCK_EX)  # stops another archiver's prepare() from deleting the draft
                content.seek(0)
                shutil.copyfileobj(content, file)
                file.flush()
                os.fsync(file.fileno())
                yield draft
        finally:
            draft.unlink(missing_ok=True)

    def protect(self, path: str) -> None:
        with self.open(path) as file:
            os.fsync(file.fileno())
            for directory in Path(path).parents:
                sync_directory(self._root / directory)

    def set_aside(self, stored: StoredFile) -> str:
        source = self._root / stored.path
        aside = self._root / aside_path(stored.path)
        with _as_target_error(source):
            _make_directory(aside.parent)
            source.rename(aside)
            sync_directory(aside.parent)
        return str(aside)


@contextmanager
def _locked(directory: Path) -> Iterator[int]:
    """Lock a directory, and yield its descriptor."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield descriptor
    finally:
        os.close(descriptor)


def _fingerprint_of(file: Path) -> str:
    """Return a string that changes whenever the file is written to."""
    try:
        status = file.stat()
    except OSError:  # a broken symlink, or the file was deleted concurrently
        return "none"
    return f"{status.st_size}-{status.st_mtime_ns}"


def _make_directory(directory: Path) -> None:
    """Create a directory and its parents so that they survive a power failure."""
    if not is_dir(directory):
        _make_directory(directory.parent)
        directory.mkdir(mode=0o770, exist_ok=True)
        sync_directory(directory.parent)


def _files(path: Path, *, must_list: bool, depth: int = 1) -> Iterator[Path]:
    """Recursively yield the files under ``path``.

    If a directory has a .parquet suffix, is nested too deeply or cannot be listed, it is yielded as if it were a file.
    If ``must_list`` is set, a directory that cannot be listed raises OSError instead.
    """
    is_directory = depth < MAX_DEPTH and path.suffix != ".parquet" and is_dir(path)
    if is_directory and (must_list or os.access(path, os.R_OK | os.X_OK)):
        for child in path.iterdir():
            yield from _files(child, must_list=must_list, depth=depth + 1)
    else:
        yield path


def _create_read_only(path: str, flags: int) -> int:
    return os.open(path, flags, 0o440)


def _without_waiting(path: str, flags: int) -> int:
    """Open a file in non-blocking mode, so that the program does not hang if the path turns out to be a FIFO."""
    return os.open(path, flags | os.O_NONBLOCK)
