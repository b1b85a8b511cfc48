"""Find the files for ``replicad-cli import``, and check them with the gateway's parser before anything is posted."""

from __future__ import annotations

import bz2
import lzma
import os
import re
import stat
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import BinaryIO

from multidict import MultiDict, MultiMapping

from replicad.errors import BadRequest
from replicad.ingest.compression import Decompressor
from replicad.ingest.entry import Entry, Flaw
from replicad.ingest.options import batch_parser
from replicad.ingest.stream import PART_BYTES, Stream
from replicad.text.units import DAY_S

SAMPLE_ENTRIES = 3
SAMPLE_BYTES = 64 << 10  # per entry, because a directory can have thousands of files
ROTATION_S = 32 * DAY_S  # a log that has not changed for longer than a monthly rotation is considered finished

_Decoder = bz2.BZ2Decompressor | lzma.LZMADecompressor
#: The gateway does not decompress these formats, so they are uploaded uncompressed.
_DECODERS: dict[re.Pattern[bytes], Callable[[], _Decoder]] = {
    re.compile(rb"BZh[1-9]"): bz2.BZ2Decompressor,
    re.compile(rb"\xfd7zXZ\0"): partial(lzma.LZMADecompressor, lzma.FORMAT_XZ),
}
#: The suffixes that logrotate adds, as in auth.log.2.gz and secure-20270103.
_ROTATED = re.compile(r"(?:\.[0-9]{1,3}|[-.][0-9]{4}-?[0-9]{2}-?[0-9-]{2,})?(?:\.(?:gz|zst|xz|bz2))?$")

OnBytes = Callable[[int], None]


class BadFile(Exception):
    """A file cannot be imported. The message gives the reason."""


@dataclass(slots=True)
class LogFile:
    """A file to import.

    Attributes:
        path: Absolute, and without symbolic links.
        status: As of the search. Whatever is appended later has not been checked, and is left for the next run.
        entries: The number of entries, once the file has been checked.
        sample: The first entries.
        flaws: The number of entries that will be stored without being recognized as events.
    """

    path: Path
    status: os.stat_result
    entries: int = 0
    sample: list[Entry] = field(default_factory=list)
    flaws: Counter[Flaw] = field(default_factory=Counter)

    def parameters(self, options: MultiMapping[str]) -> MultiDict[str]:
        """Add the file's name, from which the gateway derives IDs. It must not change between releases."""
        name = os.fsencode(f"{os.uname().nodename}{self.path}").decode(errors="replace")
        return MultiDict(options, file=name)

    def parts(self, on_bytes: OnBytes) -> Iterator[bytes]:
        """Yield the body of the upload, and report how much of the file has been read. Raises BadFile."""
        with _as_bad_file(), self.path.open("rb") as file:
            status = os.fstat(file.fileno())
            if not os.path.samestat(status, self.status) or status.st_size < self.status.st_size:
                raise BadFile("it was rotated during the import; import a copy instead")
            head = file.peek()
            parts = _parts_of(file, self.status.st_size)
            for magic, new_decoder in _DECODERS.items():
                if magic.match(head):
                    parts = _decoded(parts, new_decoder)
            for part in parts:
                yield part
                on_bytes(file.tell())

    def check(self, options: MultiMapping[str], on_bytes: OnBytes) -> None:
        """Parse the entire file as the gateway will, because corruption may show only at the end. Raises BadFile."""
        with _as_bad_file():
            for entry in self._entries(options, on_bytes):
                # Login records such as wtmp contain too few control characters for the gateway to reject them.
                if not self.entries and b"\0" in entry.payload:
                    raise BadFile("it starts with binary data; convert it to text, or omit it")
                self.entries += 1
                if len(self.sample) < SAMPLE_ENTRIES:
                    self.sample.append(entry._replace(payload=entry.payload[:SAMPLE_BYTES]))
                if entry.flaw:
                    self.flaws[entry.flaw] += 1

    def _entries(self, options: MultiMapping[str], on_bytes: OnBytes) -> Iterator[Entry]:
        parts = _decompressed(_decompressed(self.parts(on_bytes)))  # the gateway also removes two layers
        stream = Stream(is_complete=False)
        for entry in batch_parser(self.parameters(options), is_strict=True)(stream):
            if entry is not None:
                yield entry
            elif stream.is_waiting:
                stream.add(next(parts, b""))


@contextmanager
def _as_bad_file() -> Iterator[None]:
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
            raise BadFile("it was truncated during the import; import a copy instead")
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


def _decompressed(parts: Iterator[bytes]) -> Iterator[bytes]:
    """Remove one layer of compression, if there is one. Raises BadFile."""
    layer = Decompressor(None, detect=True)
    while not layer.is_done:
        if layer.needs_input:
            layer.add(next(parts, b""))
        try:
            part = layer.read()
        except BadRequest as exc:
            raise BadFile(f"it cannot be decompressed: {exc.message}") from exc
        if part:
            yield part


def find_files(paths: Sequence[Path], on_error: Callable[[Path, str], None]) -> list[LogFile]:
    """Return the files at and below these paths, least recently modified first.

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
            if stat.S_ISDIR(status.st_mode):
                pending += [(child, False) for child in path.iterdir()]
            elif stat.S_ISREG(status.st_mode):
                files.append(LogFile(path, status))
            elif is_argument:
                on_error(given, "it is not a regular file; to read a pipe, use `replicad-cli post --lines`")
        except OSError as exc:
            on_error(given, exc.strerror or str(exc))
    return sorted(files, key=lambda file: (file.status.st_mtime_ns, file.path))


def rotating_logs(files: Sequence[LogFile], *, now_s: float) -> list[Path]:
    """Return the logs whose files are likely to be renamed by a later rotation, each without its rotation suffix."""
    families = defaultdict[Path, list[LogFile]](list)
    for file in files:
        families[file.path.with_name(_ROTATED.sub("", file.path.name, count=1) or file.path.name)].append(file)
    logs = []
    for log, members in sorted(families.items()):
        is_recent = now_s - max(member.status.st_mtime for member in members) < ROTATION_S
        if is_recent and (len(members) > 1 or _has_other_rotation(log, members) or log.is_relative_to("/var/log")):
            logs.append(log)
    return logs


def _has_other_rotation(log: Path, members: Sequence[LogFile]) -> bool:
    """Return whether only some of a log's files were selected."""
    selected = {member.path for member in members}
    candidates = [log, *(log.with_name(f"{log.name}{suffix}") for suffix in (".1", ".1.gz"))]
    return any(os.path.lexists(path) and path not in selected for path in candidates)
