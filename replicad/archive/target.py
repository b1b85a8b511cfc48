"""Where an archive is kept: the interface, and a directory. A file is never replaced or destroyed."""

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
from pathlib import Path
from typing import BinaryIO, NamedTuple, Protocol

from replicad.errors import TargetError, UnreadableFileError
from replicad.files import is_dir, sync_directory

DRAFT = ".draft"  # ends the hidden name of a file that is being written
ASIDE = "_damaged"  # has the files that were taken out of the archive; engines ignore names that begin with _
MAX_DEPTH = 4  # of a listing, which follows links as the engines do

#: Errors that concern one file, not the whole directory.
_FILE_ERRORS = (errno.EACCES, errno.EIO, errno.EISDIR, errno.ELOOP, errno.ENOENT, errno.ENXIO)


class Stored(NamedTuple):
    """A file. Only a bucket with versioning has other versions than ""."""

    path: str
    versions: tuple[str, ...] = ("",)  # the oldest first
    current: str | None = ""  # the version that readers get; None if the file is deleted
    deletions: int = 0
    stamp: str = ""  # changes when the current version is written to: its size, and its ETag or time of modification


class Target(Protocol):
    """A directory or a bucket. ``str()`` names it. All methods raise TargetError."""

    def prepare(self) -> None:
        """Check that files can be created safely, and delete what an interrupted run has left."""

    def folders(self) -> Sequence[str]:
        """Return the names of the folders of all logs, without listing their files."""

    def list(self, prefix: str) -> list[Stored]:
        """Return all files whose paths begin with ``prefix``."""

    def open(self, path: str, version: str = "") -> AbstractContextManager[BinaryIO]:
        """Open a file for reading; by default its current version. Raises UnreadableFileError."""

    def create(self, path: str, content: BinaryIO) -> bool:
        """Store a file atomically. Return False if it exists."""

    def protect(self, path: str) -> datetime | None:
        """Make a file durable, whoever has created it. If locks are configured, lock it, and return until when."""

    def set_aside(self, stored: Stored) -> str:
        """Take a file out of the archive, and return where its content is kept."""


def find(target: Target, path: str) -> Stored | None:
    """Return the file with this path, if readers get one."""
    return next((stored for stored in target.list(path) if stored.path == path and stored.current is not None), None)


def aside_path(path: str) -> str:
    """Return a new path for a file that is set aside. No pattern for Parquet files matches it."""
    return f"{ASIDE}/{path}.{secrets.token_hex(4)}"


def sha256_of(file: BinaryIO) -> str:
    file.seek(0)
    return hashlib.file_digest(file, "sha256").hexdigest()  # type: ignore[arg-type] # all our files have readinto


@contextmanager
def scratch_file() -> Iterator[BinaryIO]:
    """Yield a file without a name. It can have 600 MiB, and /tmp is often in memory. Raises TargetError."""
    directory = os.environ.get("TMPDIR") or "/var/tmp"  # noqa: S108
    remedy = "free some space, or set TMPDIR to another directory"
    with _translated(f"a temporary file in {directory}", remedy), tempfile.TemporaryFile(dir=directory) as file:
        yield file


@contextmanager
def _translated(what: object, remedy: str = "check the path, the permissions and the free space") -> Iterator[None]:
    try:
        yield
    except OSError as exc:
        raise TargetError(f"{what}: {exc.strerror or exc}; {remedy}") from exc


class Directory:
    """A directory whose file system has hard links."""

    def __init__(self, root: Path) -> None:
        self._root = root

    def __str__(self) -> str:
        return str(self._root)

    def prepare(self) -> None:
        with _translated(self):
            _make_directory(self._root)
            if not os.access(self._root, os.W_OK):
                raise PermissionError("this user cannot write to it")
        for draft in self._root.glob(f"log=*/.*{DRAFT}"):
            with suppress(OSError), draft.open("rb") as file:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)  # fails while its writer runs
                draft.unlink()

    def folders(self) -> Sequence[str]:
        with _translated(self):
            return sorted(path.name for path in self._root.iterdir() if path.name.startswith("log="))

    def list(self, prefix: str) -> list[Stored]:
        with _translated(self):
            directory, _, begun = prefix.rpartition("/")
            found = (self._root / directory).iterdir() if not directory or is_dir(self._root / directory) else ()
            tops = [each for each in found if each.name.startswith(begun) and each.name != "lost+found"]
            # A directory of a log that cannot be listed could hide the newest files. Any other one is only foreign.
            files = [file for top in tops for file in _files(top, must_list=(directory or top.name).startswith("log="))]
            return [Stored(str(file.relative_to(self._root)), stamp=_stamp_of(file)) for file in files]

    @contextmanager
    def open(self, path: str, version: str = "") -> Iterator[BinaryIO]:
        with _translated(self._root / path):
            try:
                with open(self._root / path, "rb", opener=_without_waiting) as file:
                    yield file
            except OSError as exc:
                if exc.errno in _FILE_ERRORS:
                    raise UnreadableFileError(f"it cannot be read: {exc.strerror}") from exc
                raise

    def create(self, path: str, content: BinaryIO) -> bool:
        final = self._root / path
        draft = self._root / Path(path).parts[0] / f".{secrets.token_hex(8)}{DRAFT}"
        with _translated(final):
            _make_directory(final.parent)
            try:
                with open(draft, "xb", opener=lambda name, flags: os.open(name, flags, 0o444)) as file:
                    fcntl.flock(file, fcntl.LOCK_EX)
                    content.seek(0)
                    shutil.copyfileobj(content, file)
                    file.flush()
                    os.fsync(file.fileno())
                    os.link(draft, final)
            except FileExistsError:
                return False
            finally:
                draft.unlink(missing_ok=True)
        return True

    def protect(self, path: str) -> None:
        with self.open(path) as file:
            os.fsync(file.fileno())
            for directory in Path(path).parents:
                sync_directory(self._root / directory)

    def set_aside(self, stored: Stored) -> str:
        source = self._root / stored.path
        aside = self._root / aside_path(stored.path)
        with _translated(source):
            _make_directory(aside.parent)
            source.rename(aside)
            sync_directory(aside.parent)
        return str(aside)


def _stamp_of(file: Path) -> str:
    try:
        status = file.stat()
    except OSError:  # a broken link, or the file is gone by now
        return "none"
    return f"{status.st_size}-{status.st_mtime_ns}"


def _make_directory(directory: Path) -> None:
    if not is_dir(directory):
        _make_directory(directory.parent)
        directory.mkdir(exist_ok=True)
        sync_directory(directory.parent)


def _files(path: Path, *, must_list: bool, depth: int = 1) -> Iterator[Path]:
    """Yield the files below a path. A directory with the name of a Parquet file counts as that file."""
    is_directory = depth < MAX_DEPTH and path.suffix != ".parquet" and is_dir(path)
    if is_directory and (must_list or os.access(path, os.R_OK | os.X_OK)):
        for child in path.iterdir():
            yield from _files(child, must_list=must_list, depth=depth + 1)
    else:
        yield path


def _without_waiting(path: str, flags: int) -> int:
    """A FIFO in place of a file must not stop the program."""
    return os.open(path, flags | os.O_NONBLOCK)
