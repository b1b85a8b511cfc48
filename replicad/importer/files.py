"""Find files, and read them without their compression."""

from __future__ import annotations

import bz2
import errno
import lzma
import os
import re
import stat
import zlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from typing import IO

from replicad.errors import BadRequest
from replicad.ingest.compression import Decompressor
from replicad.ingest.stream import PART_BYTES

START_BYTES = 4096  # compared between reads, to notice a file that was truncated and has grown again
#: gzip cannot compress by more than a factor of 1,032. A small file that exceeds this could fill the log.
MAX_RATIO = 2000
MIN_CONTENT_BYTES = 64 << 20  # allowed at any ratio

_Decoder = bz2.BZ2Decompressor | lzma.LZMADecompressor
#: Decompressor reads the other formats.
_DECODERS: dict[re.Pattern[bytes], Callable[[], _Decoder]] = {
    re.compile(rb"BZh[1-9]"): bz2.BZ2Decompressor,
    re.compile(rb"\xfd7zXZ\0"): partial(lzma.LZMADecompressor, lzma.FORMAT_XZ),
}
_ROTATED = "it was rotated during the import; run the command again"

OnBytes = Callable[[int], None]


class BadFile(Exception):
    """A file cannot be imported. The message gives the reason."""


class OtherSettings(BadFile):
    """A file has already been imported with different options."""


class LogFile(ABC):
    """A file or object to import.

    Attributes:
        path: Determines its identity. It is absolute only for a local file, and then has no symbolic links.
        key: Its path within the imported directory, or its key within the bucket.
        name: For messages.
        size_bytes: As of the search. Whatever is appended later has not been checked, and is left for the next run.
        modified_ns: In Unix time.
        may_grow: Its last line may be unfinished.
        is_compressed: Known once :meth:`content` has yielded a part.
        padding_bytes: Likewise. The NULs at its start that are left out, such as those that copytruncate leaves.
    """

    def __init__(self, path: Path, *, key: str, name: str, size_bytes: int, modified_ns: int) -> None:
        self.path = path
        self.key = key
        self.name = name
        self.size_bytes = size_bytes
        self.modified_ns = modified_ns
        self.may_grow = True
        self.is_compressed = False
        self.padding_bytes = 0

    @property
    def modified_s(self) -> float:
        return self.modified_ns / 1e9

    @abstractmethod
    def _open(self) -> AbstractContextManager[IO[bytes]]:
        """Open the file at its start, or after a hole there. Raises OSError or BadFile."""

    def check_content(self, *, size_bytes: int = 0, entries: int = 0) -> None:
        """Raise BadFile if the file must not expand to this much, either by decompression or by conversion."""
        del entries
        if size_bytes > max(MIN_CONTENT_BYTES, MAX_RATIO * self.size_bytes):
            raise BadFile(
                f"it expands to more than {MAX_RATIO:,} times its size; if it is genuine, decompress it first"
            )

    def content(self, on_bytes: OnBytes) -> Iterator[bytes]:
        """Yield the file without any compression, and report how much of it has been read. Raises BadFile."""
        self.padding_bytes = 0
        size_bytes = 0
        for part in self._decompressed(self._decompressed(self._parts(on_bytes))):  # Firehose can compress twice
            if not size_bytes and not part.strip(b"\0"):
                self.padding_bytes += len(part)
                self.check_content(size_bytes=self.padding_bytes if self.is_compressed else 0)
                continue
            size_bytes += len(part)
            self.check_content(size_bytes=size_bytes)
            yield part

    def _parts(self, on_bytes: OnBytes) -> Iterator[bytes]:
        with as_bad_file(), self._open() as file:
            self.padding_bytes = file.tell()
            start = file.read(START_BYTES)
            file.seek(self.padding_bytes)
            parts = _parts_of(file, self.size_bytes)
            for magic, new_decoder in _DECODERS.items():
                if magic.match(start):
                    self.is_compressed = True
                    parts = _decoded(parts, new_decoder)
            for part in parts:
                yield part
                on_bytes(file.tell())

    def _decompressed(self, parts: Iterator[bytes]) -> Iterator[bytes]:
        """Remove one layer of compression, if there is one. Raises BadFile."""
        layer = Decompressor(None, detect=True)
        while not layer.is_done:
            if layer.needs_input:
                layer.add(next(parts, b""))
            try:
                part = layer.read()
            except BadRequest as exc:
                raise BadFile(f"it cannot be decompressed: {exc.message}") from exc
            self.is_compressed |= layer.coding is not None
            if part:
                yield part


class LocalFile(LogFile):
    """A regular file, with its status as of the search."""

    def __init__(self, path: Path, status: os.stat_result, *, key: str = "") -> None:
        super().__init__(path, key=key, name=str(path), size_bytes=status.st_size, modified_ns=status.st_mtime_ns)
        self._status = status
        self._start_checksum: int | None = None

    @contextmanager
    def _open(self) -> Iterator[IO[bytes]]:
        with self.path.open("rb") as file:
            status = os.fstat(file.fileno())
            checksum = zlib.crc32(os.pread(file.fileno(), min(START_BYTES, self.size_bytes), 0))
            if self._start_checksum is None:
                self._start_checksum = checksum
            is_same = os.path.samestat(status, self._status) and checksum == self._start_checksum
            if not is_same or status.st_size < self.size_bytes:
                raise BadFile(_ROTATED)
            try:  # a sparse file such as lastlog can start with terabytes of NULs
                file.seek(min(file.seek(0, os.SEEK_DATA), self.size_bytes))
            except OSError as exc:
                file.seek(self.size_bytes if exc.errno == errno.ENXIO else 0)
            yield file


@contextmanager
def as_bad_file() -> Iterator[None]:
    """Convert the errors of reading and parsing a file to BadFile."""
    try:
        yield
    except OSError as exc:
        raise BadFile(exc.strerror or f"it is corrupt: {exc}") from exc
    except lzma.LZMAError as exc:
        raise BadFile(f"it is corrupt: {exc}") from exc
    except (BadRequest, ValueError) as exc:
        raise BadFile(str(exc)) from exc


def _parts_of(file: IO[bytes], size_bytes: int) -> Iterator[bytes]:
    while left_bytes := size_bytes - file.tell():
        part = file.read(min(left_bytes, PART_BYTES))
        if not part:
            raise BadFile(_ROTATED)
        yield part


def _decoded(parts: Iterator[bytes], new_decoder: Callable[[], _Decoder]) -> Iterator[bytes]:
    """Decompress consecutive bzip2 or xz streams. bz2.open() and lzma.open() silently stop at a corrupt one."""
    decoder = None  # between streams
    for part in parts:
        unread = part
        while unread or (decoder and not decoder.needs_input):
            if decoder is None:
                unread = unread.lstrip(b"\0")  # padding
                if not unread:
                    break
                decoder = new_decoder()
            if content := decoder.decompress(unread, PART_BYTES):
                yield content
            unread = decoder.unused_data
            if decoder.eof:
                decoder = None
    if decoder:
        raise BadFile("it is truncated")


def imported_directory(paths: Sequence[Path]) -> Path:
    """Return the innermost directory that contains all files at and below these paths."""
    real_paths = [Path(os.path.realpath(path)) for path in paths]
    return Path(os.path.commonpath([path if os.path.isdir(path) else path.parent for path in real_paths]))  # noqa: PTH112 - never raises


def find_files(
    paths: Sequence[Path], *, on_error: Callable[[Path, str], None], on_hidden: Callable[[Path], None]
) -> list[tuple[Path, os.stat_result]]:
    """Return the files at and below these paths, least recently modified first, but not those in hidden directories.

    A symbolic link must stay within the paths, because whoever can write to a log directory could otherwise make root
    import /etc/shadow into a stream that they can read.
    """
    roots = {Path(os.path.realpath(path)) for path in paths}
    files = []
    seen = set[Path]()
    pending = [(path, True) for path in paths]
    while pending:
        given, is_argument = pending.pop()
        path = Path(os.path.realpath(given))
        if path in seen:
            continue
        seen.add(path)
        if roots.isdisjoint([path, *path.parents]):
            on_error(given, f"it is a link to {path}; to import that, specify it as well")
            continue
        try:
            status = given.stat() if is_argument else path.lstat()
            if stat.S_ISDIR(status.st_mode) and path.name.startswith(".") and path not in roots:
                on_hidden(path)
            elif stat.S_ISDIR(status.st_mode):
                pending += [(child, False) for child in path.iterdir()]
            elif stat.S_ISREG(status.st_mode):
                files.append((path, status))
            elif is_argument:
                on_error(given, "it is not a regular file; to read a pipe, use `replicad-cli post --lines`")
        except OSError as exc:
            on_error(given, exc.strerror or str(exc))
    return sorted(files, key=lambda file: (file[1].st_mtime_ns, file[0]))
