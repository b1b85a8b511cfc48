"""Read and write the files of proofs: policies, checkpoints, receipts and payloads. Any of them may be a pipe.

A *checkpoint* is the log's name (its *origin*), size and Merkle root, signed by the master and *cosigned* by the nodes.
A *policy* lists the public keys that a verifier trusts, and how many cosignatures it requires. A *receipt* proves
offline that one record is in the log.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import NamedTuple

from replicad.errors import KeyFileError, VerificationError
from replicad.log.checkpoint import MAX_TEXT_BYTES, Checkpoint, parse_checkpoint
from replicad.log.policy import Policy, parse_policy


class PolicyFile(NamedTuple):
    """The public keys that a verifier trusts. The client library takes the ``text``, offline checks the ``policy``."""

    text: bytes
    policy: Policy


def read_file(path: Path, at_most: int = MAX_TEXT_BYTES) -> bytes:
    """Return the content of a file. Raises OSError.

    A file above ``at_most`` bytes is cut one byte after that, so that the caller can see that it is too long.
    """
    with path.open("rb") as file:
        return file.read(at_most + 1)


def write_file(path: Path, content: bytes) -> None:
    """Write and sync a file. Raises OSError, which always names the file."""
    try:
        with path.open("wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
    except OSError as exc:
        if exc.errno != errno.EINVAL:  # EINVAL only means that a pipe or a terminal cannot be synced
            raise OSError(exc.errno, exc.strerror, str(path)) from exc


def read_policy(path: Path) -> PolicyFile:
    """Return the text of a policy, and its meaning. Raises KeyFileError, OSError."""
    text = read_file(path)
    try:
        return PolicyFile(text, parse_policy(text))
    except KeyFileError as exc:
        raise KeyFileError(f"{path}: {exc}") from exc


def read_checkpoint(path: Path) -> Checkpoint:
    """Return the checkpoint in a file, unverified. Raises VerificationError, OSError."""
    try:
        return parse_checkpoint(read_file(path))
    except VerificationError as exc:
        raise VerificationError(exc.check, f"{path}: {exc}") from exc
