"""Messages on the local disk that wait to be posted.

The spool is a directory with one file for each process. A process locks its file with flock(2), so a file without a
lock was left by a process that has ended. An entry is one line: a CRC-32 in hex, a space, and the message as JSON.

A file does not record which entries were sent. After a crash some are sent again, and the log recognizes their ids.
"""

from __future__ import annotations

import fcntl
import io
import json
import os
import stat
import zlib
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Self

from replicad.client import NewMessage
from replicad.client.ids import PROCESS_IDS
from replicad.errors import SpoolError
from replicad.files import sync_directory
from replicad.net import os_fork, threads

SUFFIX = ".spool"
READ_BYTES = 256 << 10  # entries of about this size in all are read and posted together


class Rendering(NamedTuple):
    """A text that the formatter has made of a log record. See :mod:`replicad.logging.extras`."""

    text: str
    omitted_extras: int  # how many of the record's extras the formatter did not get


class LogMessage(NamedTuple):
    """A formatted log record."""

    payload: str
    id: str
    headers: Mapping[str, str]
    shorter: Sequence[Rendering] = ()  # the payloads to try, one after another, if this one is too large

    def to_post(self) -> NewMessage:
        """Return the message as the client takes it."""
        return NewMessage(self.payload, self.id, self.headers)


def encode_entry(message: LogMessage) -> bytes:
    """Return the line for a message."""
    fields = message._asdict()
    if not message.shorter:
        del fields["shorter"]
    text = json.dumps(fields, ensure_ascii=False).encode()
    return b"%08x %s\n" % (zlib.crc32(text), text)


def decode_entry(line: bytes) -> LogMessage | None:
    """Return the message of a line, or None if the line is damaged."""
    checksum, _, text = line.rstrip(b"\n").partition(b" ")
    with suppress(ValueError, TypeError):
        if checksum == b"%08x" % zlib.crc32(text):
            message = LogMessage(**json.loads(text))
            # In JSON, each rendering is a plain list.
            return message._replace(shorter=tuple(map(Rendering._make, message.shorter)))
    return None


class SpoolFile:
    """A file of the spool that this process has locked. All methods raise OSError.

    The first ``sent_bytes`` of the file are entries that need not be sent again.
    """

    def __init__(self, path: Path, flags: int) -> None:
        """Open the file, with these flags of ``os.open`` added. The caller must :meth:`lock` it."""
        self.path = path
        self.sent_bytes = 0
        # A forked child inherits the descriptor, and with it the lock. Unless the child closes it, nobody could take
        # the file over after this process has ended. So no fork may happen before that is arranged.
        with os_fork.NO_FORK:
            descriptor = os.open(path, flags | os.O_RDWR | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600)
            self._file = io.FileIO(descriptor, "r+")  # os.fdopen imports, which fails while the interpreter shuts down
            os_fork.reset_in_child(self, SpoolFile.close)

    @classmethod
    def create(cls, directory: Path) -> Self:
        """Create a file. Its name sorts after those of older files."""
        while True:
            file = cls(directory / f"{PROCESS_IDS.one()}{SUFFIX}", os.O_CREAT | os.O_EXCL)
            if file.lock():  # otherwise another process was faster, and deletes it as an empty file
                sync_directory(directory)
                return file

    @classmethod
    def take_over(cls, path: Path) -> Self | None:
        """Lock and return the file if its process has ended.

        A file of another user is left alone: its entries must not be posted with this process's credentials.
        """
        with suppress(FileNotFoundError):  # another process has sent it
            info = path.lstat()
            if info.st_uid == os.geteuid() and stat.S_ISREG(info.st_mode):
                file = cls(path, flags=0)
                if file.lock():
                    return file
        return None

    def lock(self) -> bool:
        """Lock the file. If another process has locked or deleted it, close it and return False."""
        with suppress(BlockingIOError):
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            is_deleted = os.fstat(self._file.fileno()).st_nlink == 0
            if not is_deleted:
                return True
        self.close()
        return False

    @property
    def size_bytes(self) -> int:
        return os.fstat(self._file.fileno()).st_size

    def append(self, data: bytes) -> None:
        """Append entries and sync them to disk. After an error, the file is as it was."""
        before = self.size_bytes
        try:
            while data:
                written_bytes = self._file.write(data)
                data = data[written_bytes:]
            os.fdatasync(self._file.fileno())
        except OSError:
            self._file.truncate(before)
            raise

    def unsent(self, at_most_bytes: int) -> bytes:
        """Return the bytes that follow the sent entries."""
        return os.pread(self._file.fileno(), at_most_bytes, self.sent_bytes)

    def next_lines(self) -> list[bytes]:
        """Return the next entries to send: about READ_BYTES, or one that is larger.

        A last line without its end is left out. Its process died while it wrote, so the logging call never returned.
        """
        read_bytes = READ_BYTES
        data = self.unsent(read_bytes)
        while b"\n" not in data and len(data) == read_bytes:  # the first entry is larger
            read_bytes *= 2
            data = self.unsent(read_bytes)
        complete_lines = data.split(b"\n")[:-1]
        return [line + b"\n" for line in complete_lines]

    def clear(self) -> None:
        """Remove all entries."""
        self._file.truncate(0)
        self.sent_bytes = 0

    def delete(self) -> None:
        """Delete and close the file."""
        try:
            self.path.unlink(missing_ok=True)
        finally:
            self.close()

    def close(self) -> None:
        """Close the file, which releases its lock."""
        self._file.close()


class Spool:
    """The file of this process. The first entry creates it. The methods are thread-safe, and raise OSError."""

    def __init__(self, directory: Path, max_bytes: int) -> None:
        self.directory = directory
        self._max_bytes = max_bytes
        self._lock = threads.RLock()
        self._file: SpoolFile | None = None  # created by the first write
        self.has_unsent = False  # entries wait to be sent; it keeps its value after close()

    def append(self, message: LogMessage) -> None:
        """Write the message to disk. Raises SpoolError if the file is full."""
        entry = encode_entry(message)
        with self._lock:
            if self._file is None:
                self._file = SpoolFile.create(self.directory)
            file = self._file
            if file.size_bytes + len(entry) > self._max_bytes:
                raise SpoolError(
                    f"a log record of {len(entry)} bytes was dropped: the spool file {file.path} is limited to"
                    f" {self._max_bytes} bytes; check that the cluster accepts posts, or raise max_bytes"
                )
            file.append(entry)
            self.has_unsent = True

    def next_lines(self) -> list[bytes]:
        """See :meth:`SpoolFile.next_lines`."""
        with self._lock:
            return self._file.next_lines() if self._file else []

    def mark_sent(self, size_bytes: int) -> None:
        """Note that the next entries were sent, and free their space if that is cheap."""
        with self._lock:
            if (file := self._file) is None:
                return
            file.sent_bytes += size_bytes
            unsent_bytes = file.size_bytes - file.sent_bytes
            self.has_unsent = bool(unsent_bytes)
            if not unsent_bytes:
                file.clear()
            elif file.sent_bytes >= max(unsent_bytes, self._max_bytes // 4):
                # The file of a busy program is never empty, so it would grow to its limit. Copy the rest to a new
                # file, but only if that frees a good part of the limit, and at least as much as it copies.
                with suppress(OSError):  # a full disk must not stop the sending
                    self._replace(file, file.unsent(unsent_bytes))

    def _replace(self, old: SpoolFile, entries: bytes) -> None:
        """Continue with a new file that has only these entries. The old one goes after they are on disk."""
        new = SpoolFile.create(self.directory)
        try:
            new.append(entries)
        except OSError:
            new.delete()
            raise
        self._file = new
        old.delete()

    def close(self) -> None:
        """Leave the file to another process, or delete it if it is empty."""
        with self._lock:
            file = self._file
            self._file = None
            if file is None:
                return
            if file.size_bytes:
                file.close()
            else:
                file.delete()
