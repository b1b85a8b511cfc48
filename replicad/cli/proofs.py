"""What the commands for receipts, checkpoints and copies of the log share. Imports neither gRPC nor the storage."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, TypeVar

import click

from replicad.cli.options import FilePath, offset
from replicad.cli.output import Output, escape_text
from replicad.errors import KeyFileError, VerificationError
from replicad.log.checkpoint import MAX_TEXT_BYTES, Checkpoint, parse_checkpoint
from replicad.log.policy import Policy, parse_policy
from replicad.log.voters import MAX_VOTERS
from replicad.wire.json_text import time_text
from replicad.wire.records import Record

_Function = TypeVar("_Function", bound=Callable[..., Any])


def policy_option(help_text: str, *, required: bool = False) -> Callable[[_Function], _Function]:
    """Add --policy, passed as ``policy_file``."""
    return click.option("--policy", "policy_file", type=FilePath(), metavar="FILE", required=required, help=help_text)


def cosigners_option(help_text: str) -> Callable[[_Function], _Function]:
    """Add --cosigners."""
    return click.option("--cosigners", type=click.IntRange(1, MAX_VOTERS), metavar="K", help=help_text)


def record_options(function: _Function) -> _Function:
    """Add what a command that prints a receipt takes: ``message_id``, ``at``, ``bare`` and ``payload_out``."""
    options = (
        click.argument("message_id", metavar="[ID]", required=False),
        click.option("--offset", "at", type=offset, metavar="N", help="Offset of the record, instead of its ID."),
        click.option(
            "--bare",
            is_flag=True,
            help="Leave out the salt: the receipt then proves neither payload nor headers. It still shows the id, "
            "which confirms a guess of them if it is from post --unique, or from a gateway without an id key.",
        ),
        click.option(
            "--payload-out",
            type=FilePath(),
            metavar="FILE",
            help="Write the record's payload to this file; of an encrypted record, the ciphertext.",
        ),
    )
    for option in reversed(options):
        function = option(function)
    return function


def chosen_record(message_id: str | None, at: int | None) -> str | int:
    """Return the id or the offset of :func:`record_options`. Raises click.UsageError unless exactly one is given."""
    given: list[str | int] = [value for value in (message_id, at) if value is not None]
    if len(given) != 1:
        raise click.UsageError("Give either ID or --offset N.")
    return given[0]


def show_receipt(output: Output, text: str, record: Record, payload_out: Path | None, *, bare: bool) -> None:
    """Print a receipt, and save the payload. Raises OSError."""
    if payload_out is not None:
        write_file(payload_out, record.payload)
    headers = None if bare else dict(record.headers)
    output.document(text, {"id": record.id, "offset": record.offset, "headers": headers, "receipt": text})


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
