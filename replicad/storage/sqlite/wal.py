"""Inspect SQLite's write-ahead log (WAL) directly, for details that the sqlite3 module does not expose.

These details are the WAL's size, the processes that are reading it, and any commits that SQLite is ignoring.

A WAL consists of a header followed by frames, each containing one modified page. SQLite changes the salts in the header
whenever it restarts the WAL. Every frame contains a copy of the salts, so a frame is stale if its salts differ from the
header's.

Byte positions are taken from https://www.sqlite.org/walformat.html
"""

from __future__ import annotations

import fcntl
import mmap
import os
import struct
from pathlib import Path

# mxFrame and nPage, in native byte order; see "WAL-Index Header", bytes 16 to 23.
_COUNT = struct.Struct("=I")
_FRAMES_AT = 16
_PAGES_AT = 20

# The WAL index bytes that readers lock; see "WAL Locks", WAL_READ_LOCK(0) to (4).
_READ_LOCKS_AT = 123
_READ_LOCKS = 5
_FLOCK = struct.Struct("@hhqqi0q")  # struct flock, fcntl(2): type, whence, start, length, pid

_HEADER = struct.Struct(">16x8sII")  # both salts as one field, then two checksums
_FRAME = struct.Struct(">4xI8s")  # database size for a commit frame (otherwise 0), then the salts
_FRAME_BYTES = 24  # frame header size
_BIG_ENDIAN = 1  # the magic number's lowest bit selects the checksum byte order


class WalIndex:
    """An open database's shared WAL index, memory-mapped so that reads need no system calls.

    Open the index after a connection has read from the database; opening it may raise OSError. Close it only after all
    connections have been closed, because closing any descriptor for the index file releases SQLite's POSIX locks on
    that file.
    """

    def __init__(self, database: Path) -> None:
        self._file = database.with_name(database.name + "-shm").open("rb")
        try:
            self._map = mmap.mmap(self._file.fileno(), mmap.PAGESIZE, prot=mmap.PROT_READ)
        except BaseException:
            self._file.close()
            raise

    def frames(self) -> int:
        """Return the number of committed WAL frames. The result is guaranteed to be exact only in the writer thread."""
        frames: int = _COUNT.unpack_from(self._map, _FRAMES_AT)[0]
        return frames

    def pages(self) -> int:
        """Return the number of pages that the database will have after a WAL checkpoint.

        Return 0 if nothing has been written since startup.
        """
        pages: int = _COUNT.unpack_from(self._map, _PAGES_AT)[0]
        return pages

    def reader_pid(self) -> int:
        """Return the PID of another process that is reading the database, or 0 if there is none."""
        # F_GETLK reports a conflicting lock held by another process without acquiring one.
        request = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, _READ_LOCKS_AT, _READ_LOCKS, 0)
        kind, _, _, _, pid = _FLOCK.unpack(fcntl.fcntl(self._file, fcntl.F_GETLK, request))
        return 0 if kind == fcntl.F_UNLCK else int(pid)

    def close(self) -> None:
        self._map.close()
        self._file.close()


def truncate_wal(wal: Path, frames: int, *, page_bytes: int) -> None:
    """Truncate the WAL to ``frames`` frames and sync it, so that the rest are not replayed on restart.

    Raises OSError.
    """
    handle = os.open(wal, os.O_WRONLY | os.O_CLOEXEC)
    try:
        os.ftruncate(handle, _HEADER.size + frames * (_FRAME_BYTES + page_bytes))
        os.fsync(handle)
    finally:
        os.close(handle)


def ignored_commits(wal: Path, frames: int, *, page_bytes: int) -> int:
    """Count the commits that SQLite ignores because they lie beyond the first ``frames`` valid frames of the WAL.

    The count is 0 after a clean shutdown or if the process was killed. Because each commit is synced before the next is
    written, a power loss can tear at most one commit. A count of 2 or more therefore means that synced data was
    corrupted and that SQLite is silently ignoring everything after it.

    If the WAL header is invalid but is followed by commits, the count is increased by 1 so that it indicates
    corruption, since a torn write cannot produce that state.
    """
    try:
        file = wal.open("rb")
    except FileNotFoundError:
        return 0
    with file:
        header = file.read(_HEADER.size)
        if len(header) < _HEADER.size:
            return 0
        salts, first_checksum, second_checksum = _HEADER.unpack(header)
        header_is_valid = _header_checksums(header) == (first_checksum, second_checksum)
        if not header_is_valid:
            salts = None  # fall back to the first frame's salts
        commits = 0
        position = _HEADER.size + frames * (_FRAME_BYTES + page_bytes)
        while len(head := os.pread(file.fileno(), _FRAME.size, position)) == _FRAME.size:
            pages_after_commit, frame_salts = _FRAME.unpack(head)
            if salts is None:
                salts = frame_salts
            if pages_after_commit and frame_salts == salts:
                commits += 1
            position += _FRAME_BYTES + page_bytes
    if commits and not header_is_valid:
        return commits + 1
    return commits


def _header_checksums(header: bytes) -> tuple[int, int]:
    """Checksum the first six words of a WAL header using SQLite's "Checksum Algorithm"."""
    words = struct.unpack(">6I" if header[3] & _BIG_ENDIAN else "<6I", header[:24])
    first = 0
    second = 0
    for even, odd in zip(words[::2], words[1::2], strict=True):
        first = (first + even + second) & 0xFFFFFFFF
        second = (second + odd + first) & 0xFFFFFFFF
    return first, second
