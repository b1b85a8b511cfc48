"""What the commands for receipts, checkpoints and copies of the log share. Imports neither gRPC nor the storage.

A *receipt* proves offline that one record is in the log. A *checkpoint* is the log's name (its *origin*), size and
Merkle root, signed by the master and *cosigned* by the nodes. A *policy* lists the public keys that a verifier trusts,
and how many cosignatures it requires.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import click

from replicad.admin.proof_files import write_file
from replicad.cli.options import FilePath, offset
from replicad.cli.output import Output
from replicad.log.voters import MAX_VOTERS
from replicad.wire.records import Record

_Function = TypeVar("_Function", bound=Callable[..., Any])


def policy_option(help_text: str, *, required: bool = False) -> Callable[[_Function], _Function]:
    """Add --policy, passed as ``policy_file``."""
    return click.option("--policy", "policy_file", type=FilePath(), metavar="FILE", required=required, help=help_text)


def policies_option(help_text: str) -> Callable[[_Function], _Function]:
    """Add a repeatable --policy, passed as ``policy_files``."""
    return click.option("--policy", "policy_files", type=FilePath(), multiple=True, metavar="FILE", help=help_text)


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
    if message_id is not None and at is None:
        return message_id
    if at is not None and message_id is None:
        return at
    raise click.UsageError("Give either ID or --offset N.")


def show_receipt(output: Output, text: str, record: Record, payload_out: Path | None, *, bare: bool) -> None:
    """Print a receipt, and save the payload. Raises OSError."""
    if payload_out is not None:
        write_file(payload_out, record.payload)
    headers = None if bare else dict(record.headers)
    output.document(text, {"id": record.id, "offset": record.offset, "headers": headers, "receipt": text})
