"""Inspect SQLite's write-ahead log (WAL), which Python's module cannot do: its size, its readers, and lost commits.

A WAL is a header followed by *frames*, each with one changed page. When SQLite begins the file again, it changes the
*salts* in the header. Each frame repeats them, so frames with other salts are left over from before.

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
_FRAMES_AT = 16
_PAGES_AT = 20

# The bytes of the index that a connection locks while it reads: section "WAL Locks", WAL_READ_LOCK(0) to (4).
_READ_LOCKS_AT = 123
_READ_LOCKS = 5
_FLOCK = struct.Struct("@hhqqi0q")  # struct flock, fcntl(2): type, whence, start, length, pid

_HEADER = struct.Struct(">16x8sII")  # the two salts together, and two checksums
_FRAME = struct.Struct(">4xI8s")  # the size of the database if the frame ends a commit (else 0), and the salts
_FRAME_BYTES = 24  # before its page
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
        # F_GETLK takes no lock. It describes a lock of another process that would prevent this one.
        request = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, _READ_LOCKS_AT, _READ_LOCKS, 0)
        kind, _, _, _, pid = _FLOCK.unpack(fcntl.fcntl(self._file, fcntl.F_GETLK, request))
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
        salts, first_checksum, second_checksum = _HEADER.unpack(header)
        header_is_valid = _header_checksums(header) == (first_checksum, second_checksum)
        if not header_is_valid:
            salts = None  # take those of the first frame instead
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
    """Return the checksums over the first six words of a WAL's header, by SQLite's "Checksum Algorithm"."""
    words = struct.unpack(">6I" if header[3] & _BIG_ENDIAN else "<6I", header[:24])
    first = 0
    second = 0
    for even, odd in zip(words[::2], words[1::2], strict=True):
        first = (first + even + second) & 0xFFFFFFFF
        second = (second + odd + first) & 0xFFFFFFFF
    return first, second
