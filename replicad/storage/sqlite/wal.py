"""Inspect SQLite's write-ahead log (WAL), which Python's module cannot do: its size, its readers, and lost commits.

The positions are from the file format: https://www.sqlite.org/walformat.html
"""

from __future__ import annotations

import fcntl
import mmap
import os
import struct
from pathlib import Path

# mxFrame and nPage in the machine's byte order: section "WAL-Index Header", bytes 16 to 23.
_COUNT = struct.Struct("=I")
_FRAMES_AT, _PAGES_AT = 16, 20

# The bytes of the index that a connection locks while it reads: section "WAL Locks", WAL_READ_LOCK(0) to (4).
_READ_LOCKS_AT, _READ_LOCKS = 123, 5
_FLOCK = struct.Struct("@hhqqi0q")  # struct flock, fcntl(2): type, whence, start, length, pid

_HEADER = struct.Struct(">8I")  # magic, version, page size, sequence, two salts, two checksums
_FRAME = struct.Struct(">4I")  # page, size of the database if the frame ends a commit (else 0), two salts
_FRAME_BYTES = 24
_BIG_ENDIAN = 1  # the lowest bit of the magic number: the byte order of the checksums' input


class WalIndex:
    """The shared index of an open database's WAL. It is mapped into memory, so that reading it needs no system call.

    Open it after a connection has read from the database, and close it after the last connection: SQLite's POSIX locks
    are on this file, and a process loses them when it closes any handle of it. Raises OSError.
    """

    def __init__(self, database: Path) -> None:
        self._file = database.with_name(database.name + "-shm").open("rb")
        try:
            self._map = mmap.mmap(self._file.fileno(), mmap.PAGESIZE, prot=mmap.PROT_READ)
        except BaseException:
            self._file.close()
            raise

    def frames(self) -> int:
        """Return the number of committed frames in the WAL. It is exact in the thread that writes."""
        frames: int = _COUNT.unpack_from(self._map, _FRAMES_AT)[0]
        return frames

    def pages(self) -> int:
        """Return the database's number of pages after a checkpoint; 0 if nothing was written since the start."""
        pages: int = _COUNT.unpack_from(self._map, _PAGES_AT)[0]
        return pages

    def reader_pid(self) -> int:
        """Return the id of another process that is reading the database; 0 if there is none."""
        asked = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, _READ_LOCKS_AT, _READ_LOCKS, 0)
        kind, _, _, _, pid = _FLOCK.unpack(fcntl.fcntl(self._file, fcntl.F_GETLK, asked))
        return 0 if kind == fcntl.F_UNLCK else int(pid)

    def close(self) -> None:
        self._map.close()
        self._file.close()


def truncate_wal(wal: Path, frames: int, *, page_bytes: int) -> None:
    """Truncate ``wal`` after its first ``frames`` and sync it, so that a restart does not apply the others.

    Raises OSError.
    """
    handle = os.open(wal, os.O_WRONLY | os.O_CLOEXEC)
    try:
        os.ftruncate(handle, _HEADER.size + frames * (_FRAME_BYTES + page_bytes))
        os.fsync(handle)
    finally:
        os.close(handle)


def ignored_commits(wal: Path, frames: int, *, page_bytes: int) -> int:
    """Count the commits in the file ``wal`` after its first ``frames``, which are those that SQLite found to be valid.

    After a clean stop or a kill there are none. After a power loss there may be one, the last, which is torn. Commits
    are synced one by one, so if there are two, the disk has damaged data that was synced, and SQLite silently ignores
    everything after it. A damaged header counts as one more commit: nothing follows a torn header.
    """
    try:
        file = wal.open("rb")
    except FileNotFoundError:
        return 0
    with file:
        header = file.read(_HEADER.size)
        if len(header) < _HEADER.size:
            return 0
        header_is_valid = _header_checksums(header) == _HEADER.unpack(header)[6:]
        salts = _HEADER.unpack(header)[4:6] if header_is_valid else None
        commits = 0
        position = _HEADER.size + frames * (_FRAME_BYTES + page_bytes)
        while len(head := os.pread(file.fileno(), _FRAME.size, position)) == _FRAME.size:
            _, ends, *its_salts = _FRAME.unpack(head)
            salts = salts or tuple(its_salts)
            commits += bool(ends) and tuple(its_salts) == salts
            position += _FRAME_BYTES + page_bytes
    return commits if header_is_valid or not commits else commits + 1


def _header_checksums(header: bytes) -> tuple[int, int]:
    """Return the checksums over the first six words of a WAL's header."""
    words = struct.unpack(">6I" if header[3] & _BIG_ENDIAN else "<6I", header[:24])
    first = second = 0
    for even, odd in zip(words[::2], words[1::2], strict=True):
        first = (first + even + second) & 0xFFFFFFFF
        second = (second + odd + first) & 0xFFFFFFFF
    return first, second
