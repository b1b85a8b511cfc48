"""Read and write policy, checkpoint, receipt and payload files. Pipes are supported as well as regular files."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import suppress
from io import BytesIO
from pathlib import Path
from typing import BinaryIO, NamedTuple

from replicad.errors import KeyFileError, VerificationError
from replicad.files import is_file, private_opener
from replicad.log.checkpoint import MAX_TEXT_BYTES, Checkpoint, parse_checkpoint
from replicad.log.policy import Policy, parse_policy
from replicad.wire.evidence import MAX_LINE_BYTES


class PolicyFile(NamedTuple):
    """A policy in two forms: ``text`` for the client library and the parsed ``policy`` for offline checks."""

    text: bytes
    policy: Policy


def read_file(path: Path, at_most: int = MAX_TEXT_BYTES) -> bytes:
    """Return the contents of a file. Raises OSError.

    Reads up to ``at_most + 1`` bytes, so that the caller can detect an oversized file.
    """
    with path.open("rb") as file:
        return file.read(at_most + 1)


def evidence_lines(start: bytes, file: BinaryIO) -> Iterator[bytes]:
    """Yield the lines of an evidence file from which ``start`` has already been read."""
    yield from BytesIO(start + file.readline(MAX_LINE_BYTES + 1))
    while line := file.readline(MAX_LINE_BYTES + 1):
        yield line


def write_file(path: Path, content: bytes, *, is_public: bool = False) -> None:
    """Write and fsync a file, which is closed to other users unless ``is_public``. An OSError names the file."""
    try:
        if _is_database(path):
            raise OSError(errno.EEXIST, "it is a backup or a log, so it was not overwritten; use another file name")
        with open(path, "wb", opener=None if is_public else private_opener) as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
    except OSError as exc:
        if exc.errno != errno.EINVAL:  # EINVAL is expected for pipes and terminals, which cannot be synced
            raise OSError(exc.errno, exc.strerror, str(path)) from exc


def _is_database(path: Path) -> bool:
    with suppress(OSError):
        if is_file(path):  # reading a pipe or a terminal would block
            with path.open("rb") as file:
                return file.read(16) == b"SQLite format 3\0"
    return False


def read_policy(path: Path) -> PolicyFile:
    """Read and parse a policy file. Raises KeyFileError or OSError."""
    text = read_file(path)
    try:
        return PolicyFile(text, parse_policy(text))
    except KeyFileError as exc:
        raise KeyFileError(f"{path}: {exc}") from exc


def read_checkpoint(path: Path) -> Checkpoint:
    """Read a checkpoint file without verifying its signatures. Raises VerificationError or OSError."""
    try:
        return parse_checkpoint(read_file(path))
    except VerificationError as exc:
        raise VerificationError(exc.check, f"{path}: {exc}") from exc
