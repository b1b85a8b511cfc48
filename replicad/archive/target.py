"""Where an archive is kept: the interface, and a directory. A file is created once, and never replaced."""

from __future__ import annotations

import fcntl
import hashlib
import os
import secrets
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, NamedTuple, Protocol

from replicad.errors import TargetError
from replicad.files import is_dir, sync_directory

DRAFT = ".draft"  # ends the hidden name of a file that is being written
MAX_DEPTH = 4  # of a listing, which follows links as the engines do


class Stored(NamedTuple):
    """A file. Only a bucket with versioning has other versions than ""."""

    path: str
    versions: tuple[str, ...] = ("",)  # the oldest first
    current: str | None = ""  # the version that readers get; None if the file is deleted
    deletions: int = 0


class Target(Protocol):
    """A directory or a bucket. ``str()`` names it. All methods raise TargetError."""

    def prepare(self) -> None:
        """Check that files can be created safely, and delete what an interrupted run has left."""

    def list(self, prefix: str) -> list[Stored]:
        """Return all files whose paths begin with ``prefix``."""

    def open(self, path: str, version: str = "") -> AbstractContextManager[BinaryIO]:
        """Open a file for reading; by default its current version."""

    def create(self, path: str, content: BinaryIO) -> bool:
        """Store a file atomically. Return False if it exists."""

    def protect(self, path: str) -> None:
        """Make a file durable, and lock it if that is configured, whoever has created it."""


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

    def list(self, prefix: str) -> list[Stored]:
        with _translated(self):
            directory, _, begun = prefix.rpartition("/")
            found = (self._root / directory).iterdir() if not directory or is_dir(self._root / directory) else ()
            tops = [each for each in found if each.name.startswith(begun) and each.name != "lost+found"]
            return [Stored(str(file.relative_to(self._root))) for top in tops for file in _files(top)]

    @contextmanager
    def open(self, path: str, version: str = "") -> Iterator[BinaryIO]:
        with _translated(self._root / path), open(self._root / path, "rb", opener=_without_waiting) as file:
            yield file

    def create(self, path: str, content: BinaryIO) -> bool:
        final = self._root / path
        draft = final.parent.with_name(f".{secrets.token_hex(8)}{DRAFT}")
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


def _make_directory(directory: Path) -> None:
    if not is_dir(directory):
        _make_directory(directory.parent)
        directory.mkdir(exist_ok=True)
        sync_directory(directory.parent)


def _files(path: Path, depth: int = 1) -> Iterator[Path]:
    if depth < MAX_DEPTH and is_dir(path):
        for each in path.iterdir():
            yield from _files(each, depth + 1)
    else:
        yield path


def _without_waiting(path: str, flags: int) -> int:
    """A FIFO in place of a file must not stop the program."""
    return os.open(path, flags | os.O_NONBLOCK)
