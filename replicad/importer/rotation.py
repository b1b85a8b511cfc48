"""Give each file a name that stays the same when it is rotated. The IDs are derived from it and the content.

The name consists of the file's source and path, without the parts that rotation adds, and of a hash of its content up
to the first timestamp. That hash distinguishes the files of a log even if they all start with the same comment lines. A
file without timestamps keeps its rotation suffix, because equal lines in such files are probably different events.

Two files of a log can still start alike. Unless one is evidently a copy of the other, the newer one then gets a
different name, so that none of its lines is dropped, and overlap.py asks about those that they share.

These rules must not change between releases, or files would be imported again. They therefore do not use the parsers.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import date
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

from replicad.importer.files import LogFile
from replicad.ingest.options import FILE_NAME_BYTES, MAX_FILE_NAMES
from replicad.query.times import MONTH

START_ENTRIES = 1000  # examined for timestamps
COPY_S = 3600  # files that were modified within this time of each other may have been copied together

#: A date with a time of day in almost any format, or a Unix time.
ANY_TIME = re.compile(
    rf"""
    (?: \d[-/.]\d\d?[-/.]\d{{1,4}} | {MONTH}[-/ ]+\d{{1,4}}(?:,?[ ]\d{{4}})? ) [T ,;\t:_-]{{1,3}} \d\d?:\d\d(?::\d\d)?
    | \b[12]\d{{9}}(?:\d{{3}}){{0,3}}\b
    """.encode(),
    re.VERBOSE,
)

_COMPRESSION = re.compile(r"(?<=.)\.(?:gz|zst|xz|bz2)$")
#: As in secure-20270103, app.2027-01.log, audit-2027-01-03T04-05-06.789.log and app-2027-01-03-1.log.
_DATE = re.compile(
    r"[-._](?P<year>199\d|20\d\d)(?P<dash>[-._]?)(?P<month>0[1-9]|1[0-2])"
    r"(?:(?P=dash)(?P<day>[0-3]\d)(?:[-._T]?\d\d(?:[-._:]?\d\d){0,2}(?:\.\d{3})?Z?|[-.]\d|-1\d{9})?)?(?=[-._]|$)"
)
_NAMED_DAY = re.compile(
    r"(?<!\d)(?P<year>199\d|20\d\d)([-._]?)(?P<month>0[1-9]|1[0-2])\2(?P<day>[0-3]\d)(?:\d\d){0,3}(?!\d)"
)
#: As in auth.log.2, app.2.log, auth.log.2.old, syslog-1798761600 and server.log.old.
_NUMBER = re.compile(r"(?<=.)(?:\.(?P<number>\d{1,3})(?:\.old$|(?=$|\.log$))|-1\d{9}$|\.old$)")
#: A number is a rotation suffix only after such a name, or next to a file without it. Compare 10.0.0.1 and node.2.
_LOG_NAME = re.compile(r".*(?:log|\.(?:txt|out|err|jsonl?|ndjson|[ct]sv))|messages|secure|cron|debug|spooler")
#: The usual values of logrotate's olddir.
_OLD_DIRECTORY = re.compile(r"old(?:[-_]?(?:dir|logs?))?|archived?|rotated")


class Name(NamedTuple):
    """The parts of a file's path."""

    uncompressed: Path
    log: Path  # without a rotation suffix
    number: int  # in that suffix, or 0
    date: date | None  # the first of the month if the name has no day


def name_of(path: Path) -> Name:
    """Split a file's path."""
    uncompressed = _COMPRESSION.sub("", path.name)
    if not path.is_absolute():  # an object, which cannot be renamed
        return Name(path, path, 0, _date_in(uncompressed))
    log = _DATE.sub("", uncompressed, count=1) or uncompressed
    number = 0
    if suffix := _NUMBER.search(log):
        stem = log[: suffix.start()] + log[suffix.end() :]
        is_last = suffix.end() == len(log)
        if (is_last and _LOG_NAME.fullmatch(stem)) or os.path.lexists(path.parent / stem):
            log = stem
            number = int(suffix["number"] or 1)
    directory = path.parent
    if log != uncompressed and _OLD_DIRECTORY.fullmatch(directory.name) and os.path.lexists(directory.parent / log):
        directory = directory.parent
    return Name(path.parent / uncompressed, directory / log, number, _date_in(uncompressed))


def _date_in(name: str) -> date | None:
    if match := _NAMED_DAY.search(name) or _DATE.search(name):
        with suppress(ValueError):
            return date(int(match["year"]), int(match["month"]), int(match["day"] or 1))
    return None


def earlier_names(path: Path, *, may_be_rotated: bool) -> list[str]:
    """Return the values of ``file=`` under which this file may have been uploaded, most likely first."""
    name = name_of(path)
    paths = [path, name.uncompressed]
    if may_be_rotated:
        for number in range(name.number - 1, 0, -1):
            paths += [Path(f"{name.log}.{number}{suffix}") for suffix in ("", *_COMPRESSION.findall(path.name))]
        paths = [*paths[: MAX_FILE_NAMES - 1], name.log]
    names = [os.fsencode(f"{os.uname().nodename}{path}").decode(errors="replace") for path in dict.fromkeys(paths)]
    return [name for name in names if "\ufffd" not in name and len(name.encode()) <= FILE_NAME_BYTES]


class Fingerprint:
    """Hashes the first entries of a file.

    Attributes:
        first: Covers the entries up to the first timestamp. Empty if there is none.
        second: Covers the entries up to the first timestamp that differs. Empty if the file ends before that.
    """

    def __init__(self) -> None:
        self._hash = sha256()
        self._entries = 0
        self._first_time = b""
        self.first = b""
        self.second = b""

    @property
    def so_far(self) -> bytes:
        return self._hash.digest()

    def add(self, payload: bytes) -> None:
        """Add the next entry. Call this only while ``second`` is empty."""
        self._hash.update(len(payload).to_bytes(8) + payload)
        self._entries += 1
        match = ANY_TIME.search(payload)
        if match and not self.first:
            self._first_time = match[0]
            self.first = self.so_far
        if (match and match[0] != self._first_time) or self._entries == START_ENTRIES:
            self.second = self.so_far


def age_order(files: Sequence[LogFile]) -> list[int]:
    """Return the indexes of one log's files, from the oldest to the newest."""
    times = [file.modified_s for file in files]
    were_copied = max(times) - min(times) < COPY_S

    def key(index: int) -> tuple[date, float, int, bool]:
        name = name_of(files[index].path)
        is_current = name.uncompressed == name.log
        return name.date or date.max, 0 if were_copied else times[index], -name.number, is_current

    return sorted(range(len(files)), key=key)


class Identity(NamedTuple):
    """The name of a file's log, and an older file that starts alike without being the same, if there is one."""

    log: str
    lookalike: Path | None = None


@dataclass
class Identities:
    """Names the files of one log, which must be passed from the oldest to the newest.

    Attributes:
        source: What replaces the host and ``directory`` in the names.
        directory: The imported directory.
    """

    source: str
    directory: Path
    _by_first: dict[bytes, Path] = field(default_factory=dict)
    _by_second: dict[bytes, Identity] = field(default_factory=dict)
    _by_file: dict[tuple[Path, bytes], Identity] = field(default_factory=dict)

    def next(self, file: LogFile, fingerprint: Fingerprint) -> Identity:
        name = name_of(file.path)
        if not fingerprint.first:
            return Identity(self._log(name.uncompressed))
        # A file is being compressed, or copytruncate has copied the current file but not yet truncated it.
        if original := self._by_file.get((name.uncompressed, fingerprint.so_far)):
            return original
        if name.uncompressed == name.log and (original := self._by_second.get(fingerprint.second)):
            return original

        lookalike = self._by_first.get(fingerprint.first)
        if lookalike is None:
            self._by_first[fingerprint.first] = file.path
            identity = Identity(self._log(name.log, fingerprint.first))
        elif fingerprint.second and fingerprint.second not in self._by_second:
            identity = Identity(self._log(name.log, fingerprint.second), lookalike)
        else:
            version = fingerprint.second or str(file.modified_ns).encode()
            identity = Identity(self._log(name.uncompressed, b"same " + version), lookalike)
        self._by_file[name.uncompressed, fingerprint.so_far] = identity
        if fingerprint.second:
            self._by_second.setdefault(fingerprint.second, identity)
        return identity

    def _log(self, path: Path, version: bytes = b"") -> str:
        source = self.source.rstrip("/")
        if path.is_relative_to(self.directory):
            name = os.fsencode(f"{source}/{path.relative_to(self.directory)}")
        else:  # only the directory with the rotated files is imported
            name = os.fsencode(f"{os.path.dirname(source)}/{path.name}")  # noqa: PTH120 - not a local path
        return sha256(name + b"\0" + version).hexdigest()
