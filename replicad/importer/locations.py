"""The place that an import reads from. This module has the interface and local paths, and bucket.py has S3."""

from __future__ import annotations

import fnmatch
import os
import re
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Generator, Iterator, Sequence
from datetime import date
from pathlib import Path
from typing import NamedTuple

from replicad.errors import BadRequest
from replicad.importer.files import BadFile, LocalFile, LogFile, find_files, imported_directory
from replicad.importer.listener import Listener, some_names
from replicad.importer.rotation import earlier_names, name_of


class Listed(NamedTuple):
    """A file or object in a listing.

    Attributes:
        key: Its path within the imported directory, or its key within the bucket.
        version: Changes whenever the content does, unless a local file keeps its size and modification time.
        changed_ns: When a local file was last written or renamed, which no program can conceal.
    """

    key: str
    version: str
    size_bytes: int
    modified_ns: int
    changed_ns: int = 0


class Excludes:
    """The patterns of --exclude. Each matches a file or directory at any depth, and ``*`` also matches a slash."""

    def __init__(self, patterns: Sequence[str]) -> None:
        globs = [
            f"{parents}{pattern.strip('/')}{children}"
            for pattern in patterns
            for parents in ("", "*/")
            for children in ("", "/*")
        ]
        self._regex = re.compile("|".join(map(fnmatch.translate, globs)) or "(?!)")

    def __contains__(self, key: str) -> bool:
        return bool(self._regex.match(key))


class Location(ABC):
    """A set of files or objects.

    Attributes:
        source: The name that replaces ``directory`` in the identity of each file.
        directory: The common parent of the files' paths.
        prefix: The key of the directory that is imported.
        excludes: What :meth:`listing` leaves out.
        is_local: The files can be renamed and appended to, and every listing is complete.
    """

    source: str
    directory: Path
    prefix = ""
    excludes: Excludes
    is_local: bool

    @abstractmethod
    def listing(self, *, recent: date | None = None) -> Iterator[Listed]:
        """Yield the files. If ``recent`` is set, those in directories for earlier dates may be left out."""

    @abstractmethod
    def path_of(self, key: str) -> Path:
        """Return the path from which a file's identity is derived."""

    @abstractmethod
    def name_of(self, key: str) -> str:
        """Return a file's name for messages."""

    @abstractmethod
    def batches(self, files: Sequence[Listed]) -> Generator[list[LogFile], None, None]:
        """Yield these files in groups. Each group is readable until the next one is requested."""

    @abstractmethod
    def probe(self, file: Listed) -> None:
        """Raise BadFile unless we have permission to read this file, which is not empty."""

    def is_one_batch(self, files: Sequence[Listed]) -> bool:
        """Return whether :meth:`batches` would yield these files together."""
        del files
        return True

    def siblings(self, file: LogFile) -> Sequence[LogFile]:
        """Return the files on which this one's identity depends, including itself."""
        return [file]

    def earlier_names(self, file: LogFile, *, may_be_rotated: bool) -> list[str]:
        """Return the names under which a file may have been uploaded with ``file=``."""
        del file, may_be_rotated
        return []


class LocalPaths(Location):
    """The files at and below some paths. Raises BadRequest if one of those does not exist."""

    is_local = True

    def __init__(self, paths: Sequence[Path], source: str | None, excludes: Excludes, listener: Listener) -> None:
        if missing := [path for path in paths if not os.path.lexists(path)]:
            raise BadRequest(f"cannot access {some_names(missing)}; check the path and its permissions")
        self._paths = paths
        self._listener = listener
        self._files: dict[str, LocalFile] = {}
        self._logs = defaultdict[Path, list[LogFile]](list)
        self.directory = imported_directory(paths)
        self.source = source or f"{os.uname().nodename}{self.directory}"
        self.excludes = excludes

    def listing(self, *, recent: date | None = None) -> Iterator[Listed]:
        def on_error(path: Path, reason: str) -> None:
            key = os.path.relpath(Path(os.path.realpath(path.parent), path.name), self.directory)
            if key not in self.excludes:
                self._listener.skip(path, reason, key=key)

        hidden: list[Path] = []
        found = find_files(self._paths, on_error=on_error, on_hidden=hidden.append)
        self._listener.left_out(hidden, "hidden directories are imported only if you specify them")
        for path, status in found:
            file = LocalFile(path, status, key=str(path.relative_to(self.directory)))
            self._files[file.key] = file
            self._logs[name_of(path).log].append(file)
            if file.key not in self.excludes:
                version = f"{file.size_bytes} {file.modified_ns}"
                yield Listed(file.key, version, file.size_bytes, file.modified_ns, status.st_ctime_ns)

    def path_of(self, key: str) -> Path:
        return self.directory / key

    def name_of(self, key: str) -> str:
        return str(self.path_of(key))

    def batches(self, files: Sequence[Listed]) -> Generator[list[LogFile], None, None]:
        yield [self._files[file.key] for file in files]

    def probe(self, file: Listed) -> None:
        if not os.access(self.path_of(file.key), os.R_OK):
            raise BadFile("Permission denied")

    def siblings(self, file: LogFile) -> Sequence[LogFile]:
        return self._logs[name_of(file.path).log]

    def earlier_names(self, file: LogFile, *, may_be_rotated: bool) -> list[str]:
        return earlier_names(file.path, may_be_rotated=may_be_rotated)
