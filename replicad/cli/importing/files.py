"""Find and read the files for ``replicad-cli import``."""

from __future__ import annotations

import bz2
import lzma
import os
import re
import stat
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import BinaryIO

from replicad.errors import BadRequest
from replicad.ingest.compression import Decompressor
from replicad.ingest.stream import PART_BYTES

START_BYTES = 4096  # compared between reads, to notice a file that was truncated and has grown again

_Decoder = bz2.BZ2Decompressor | lzma.LZMADecompressor
#: The gateway does not decompress these formats, so they are uploaded uncompressed.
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


@dataclass(slots=True)
class LogFile:
    """A file to import.

    Attributes:
        path: Absolute, and without symbolic links.
        status: As of the search. Whatever is appended later has not been checked, and is left for the next run.
        is_compressed: Known once :meth:`content` has yielded a part.
    """

    path: Path
    status: os.stat_result
    is_compressed: bool = False
    _start_checksum: int | None = None

    def parts(self, on_bytes: OnBytes) -> Iterator[bytes]:
        """Yield the file in a form that the gateway can read, and report how much has been read. Raises BadFile."""
        with as_bad_file(), self.path.open("rb") as file:
            status = os.fstat(file.fileno())
            start = os.pread(file.fileno(), min(START_BYTES, self.status.st_size), 0)
            if self._start_checksum is None:
                self._start_checksum = zlib.crc32(start)
            is_same = os.path.samestat(status, self.status) and zlib.crc32(start) == self._start_checksum
            if not is_same or status.st_size < self.status.st_size:
                raise BadFile(_ROTATED)
            parts = _parts_of(file, self.status.st_size)
            for magic, new_decoder in _DECODERS.items():
                if magic.match(start):
                    self.is_compressed = True
                    parts = _decoded(parts, new_decoder)
            for part in parts:
                yield part
                on_bytes(file.tell())

    def content(self, on_bytes: OnBytes) -> Iterator[bytes]:
        """Like :meth:`parts`, but without any compression."""
        return self._decompressed(self._decompressed(self.parts(on_bytes)))  # the gateway also removes two layers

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


def _parts_of(file: BinaryIO, size_bytes: int) -> Iterator[bytes]:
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
) -> list[LogFile]:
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
                files.append(LogFile(path, status))
            elif is_argument:
                on_error(given, "it is not a regular file; to read a pipe, use `replicad-cli post --lines`")
        except OSError as exc:
            on_error(given, exc.strerror or str(exc))
    return sorted(files, key=lambda file: (file.status.st_mtime_ns, file.path))
