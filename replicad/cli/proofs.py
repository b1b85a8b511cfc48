"""What the commands for receipts, checkpoints and copies of the log share. Imports neither gRPC nor the storage."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, TypeVar

import click

from replicad.cli.options import FilePath
from replicad.cli.output import escape_text
from replicad.errors import KeyFileError, VerificationError
from replicad.log.checkpoint import MAX_TEXT_BYTES, Checkpoint, parse_checkpoint
from replicad.log.policy import Policy, parse_policy
from replicad.log.voters import MAX_VOTERS
from replicad.wire.json_text import time_text

_Function = TypeVar("_Function", bound=Callable[..., Any])


def policy_option(help_text: str, *, required: bool = False) -> Callable[[_Function], _Function]:
    """Add --policy, passed as ``policy_file``."""
    return click.option("--policy", "policy_file", type=FilePath(), metavar="FILE", required=required, help=help_text)


def cosigners_option(help_text: str) -> Callable[[_Function], _Function]:
    """Add --cosigners."""
    return click.option("--cosigners", type=click.IntRange(1, MAX_VOTERS), metavar="K", help=help_text)


def read_file(path: Path, at_most: int = MAX_TEXT_BYTES) -> bytes:
    """Return the content, or one byte more than ``at_most``. The file may be a pipe. Raises OSError."""
    with path.open("rb") as file:
        return file.read(at_most + 1)


def write_file(path: Path, content: bytes) -> None:
    """Write and sync a file, which may be a pipe. Raises OSError."""
    try:
        with path.open("wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
    except OSError as exc:
        if exc.errno != errno.EINVAL:  # it cannot be synced
            raise OSError(exc.errno, exc.strerror, str(path)) from exc


def read_policy(path: Path) -> tuple[bytes, Policy]:
    """Return the text of a policy, and its meaning. Raises KeyFileError, OSError."""
    try:
        return (text := read_file(path)), parse_policy(text)
    except KeyFileError as exc:
        raise KeyFileError(f"{path}: {exc}") from exc


def read_checkpoint(path: Path) -> Checkpoint:
    """Return the checkpoint in a file, unverified. Raises VerificationError, OSError."""
    try:
        return parse_checkpoint(read_file(path))
    except VerificationError as exc:
        raise VerificationError(exc.check, f"{path}: {exc}") from exc


def second_text(time_s: int) -> str:
    """Return seconds since 1970 as ISO 8601 in UTC."""
    return time_text(time_s * 1000).replace(".000Z", "Z")


def cosigners_text(cosigners: Mapping[str, int], nodes: int) -> str:
    """Return "2 of 3 nodes (node-1, node-2)"."""
    if not cosigners:
        return "no node; the policy requires only the log's signature"
    return f"{len(cosigners)} of {nodes} node{'s' * (nodes > 1)} ({escape_text(', '.join(cosigners))})"


def cosigners_fields(cosigners: Mapping[str, int]) -> dict[str, str]:
    """Return the time of each node's cosignature."""
    return {node: second_text(time_s) for node, time_s in cosigners.items()}
