"""The on-disk queue of messages waiting to be posted.

The spool is a directory with one file per process. Each process locks its file with flock(2), so an unlocked file
belongs to a process that has exited. Each entry is one line: a hex CRC-32, a space and the message as JSON.

With encryption, a Fernet token takes the place of the JSON. An entry is encrypted as a whole and independently of the
post, because the sender may still change its ID, which the content tag of a post covers.

Files do not record which entries have been sent. After a crash, some entries are resent and deduplicated by ID.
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

from replicad.client import Encryption, NewMessage, os_fork, threads
from replicad.client.encryption import decrypt_local, encrypt_local
from replicad.client.ids import PROCESS_IDS
from replicad.errors import SpoolError
from replicad.files import sync_directory

SUFFIX = ".spool"
ENCRYPTED_SUFFIX = ".spool-encrypted"  # release 0.9 would discard the entries of a SUFFIX file as corrupt
READ_BYTES = 256 << 10  # approximate total size of the entries that are read and posted together


class MissingKey(SpoolError):
    """An entry is intact, but none of this process's keys decrypts it."""


class Rendering(NamedTuple):
    """One formatted version of a log record. See :mod:`replicad.logging.extras`."""

    text: str
    omitted_extras: int  # the number of extras withheld from the formatter


class LogMessage(NamedTuple):
    """A formatted log record."""

    payload: str
    id: str
    headers: Mapping[str, str]
    shorter: Sequence[Rendering] = ()  # fallback payloads to try in order if this one is too large

    def to_post(self) -> NewMessage:
        """Convert to the client's message type."""
        return NewMessage(self.payload, self.id, self.headers)


def encode_entry(message: LogMessage, encryption: Encryption | None = None) -> bytes:
    """Encode a message as a spool line."""
    fields = message._asdict()
    if not message.shorter:
        del fields["shorter"]
    text = json.dumps(fields, ensure_ascii=False).encode()
    if encryption is not None:
        text = encrypt_local(encryption, text)
    return b"%08x %s\n" % (zlib.crc32(text), text)


def decode_entry(line: bytes, encryption: Encryption | None = None) -> LogMessage | None:
    """Decode a spool line, or return None if it is corrupt. Raises MissingKey."""
    checksum, _, text = line.rstrip(b"\n").partition(b" ")
    if not text or checksum != b"%08x" % zlib.crc32(text):
        return None
    if not text.startswith(b"{"):
        plaintext = decrypt_local(encryption, text) if encryption else None
        if plaintext is None:
            raise MissingKey("a spool file is encrypted with a key that this handler lacks; add it to `encryption`")
        text = plaintext
    with suppress(ValueError, TypeError):
        message = LogMessage(**json.loads(text))
        # In JSON, each rendering is a plain list.
        return message._replace(shorter=tuple(map(Rendering._make, message.shorter)))
    return None


class SpoolFile:
    """A spool file locked by this process. All methods can raise OSError.

    The entries in the first ``sent_bytes`` bytes do not need to be resent.
    """

    def __init__(self, path: Path, flags: int) -> None:
        """Open the file with additional ``os.open`` flags. The caller must :meth:`lock` it."""
        self.path = path
        self.sent_bytes = 0
        # A forked child inherits the descriptor and its lock. Unless the child closes it, no other process can take
        # over the file when this one exits, so block forks until the cleanup is registered.
        with os_fork.NO_FORK:
            descriptor = os.open(path, flags | os.O_RDWR | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600)
            self._file = io.FileIO(descriptor, "r+")  # os.fdopen does an import, which fails at interpreter shutdown
            os_fork.reset_in_child(self, SpoolFile.close)

    @classmethod
    def create(cls, directory: Path, suffix: str) -> Self:
        """Create and lock a new file. File names sort by creation time."""
        while True:
            file = cls(directory / f"{PROCESS_IDS.one()}{suffix}", os.O_CREAT | os.O_EXCL)
            if file.lock():  # otherwise another process locked it first and will delete it as empty
                sync_directory(directory)
                return file

    @classmethod
    def take_over(cls, path: Path) -> Self | None:
        """Lock and return the spool file if the process that created it has exited, otherwise return None.

        Files owned by other users are skipped, because their entries must not be posted with our credentials.
        """
        with suppress(FileNotFoundError):  # another process already sent and deleted it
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
        """Append entries and sync them to disk. On error, the append is rolled back."""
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
        """Read up to ``at_most_bytes`` bytes, starting at the first unsent entry."""
        return os.pread(self._file.fileno(), at_most_bytes, self.sent_bytes)

    def next_lines(self) -> list[bytes]:
        """Return the next entries to send: about READ_BYTES in total, or more if the first entry is larger.

        An unterminated last line means that the process died while writing it. The line can safely be ignored, because
        the corresponding logging call never returned.
        """
        read_bytes = READ_BYTES
        data = self.unsent(read_bytes)
        while b"\n" not in data and len(data) == read_bytes:  # the first entry is longer than the read size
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
    """This process's spool file, created on the first write. Methods are thread-safe and can raise OSError."""

    def __init__(self, directory: Path, max_bytes: int, encryption: Encryption | None = None) -> None:
        self.directory = directory
        self.encryption = encryption
        self._suffix = ENCRYPTED_SUFFIX if encryption else SUFFIX
        self._max_bytes = max_bytes
        self._lock = threads.RLock()
        self._file: SpoolFile | None = None  # created by the first write
        self.has_unsent = False  # remains valid after close()

    def append(self, message: LogMessage) -> None:
        """Write the message to disk. Raises SpoolError if the file is full."""
        entry = encode_entry(message, self.encryption)
        with self._lock:
            if self._file is None:
                self._file = SpoolFile.create(self.directory, self._suffix)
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
        """Mark the next ``size_bytes`` bytes as sent, and truncate or compact the file when worthwhile."""
        with self._lock:
            if (file := self._file) is None:
                return
            file.sent_bytes += size_bytes
            unsent_bytes = file.size_bytes - file.sent_bytes
            self.has_unsent = bool(unsent_bytes)
            if not unsent_bytes:
                file.clear()
            elif file.sent_bytes >= max(unsent_bytes, self._max_bytes // 4):
                # A busy program's file is never empty, so it would eventually hit the limit. Compact it by copying the
                # unsent entries to a new file, provided that frees a quarter of the limit and no less than it copies.
                with suppress(OSError):  # keep sending even if the disk is full
                    self._replace(file, file.unsent(unsent_bytes))

    def _replace(self, old: SpoolFile, entries: bytes) -> None:
        """Move the given entries to a new spool file. The old file is deleted only after the new one is on disk."""
        new = SpoolFile.create(self.directory, self._suffix)
        try:
            new.append(entries)
        except OSError:
            new.delete()
            raise
        self._file = new
        old.delete()

    def close(self) -> None:
        """Close the spool file so that another process can post its entries. An empty file is deleted."""
        with self._lock:
            file = self._file
            self._file = None
            if file is None:
                return
            if file.size_bytes:
                file.close()
            else:
                file.delete()
