"""The ``replicad-cli post`` command. :mod:`replicad.cli.lines` implements ``--lines``."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import TextIO

import click

from replicad.auditor.proof_files import write_file
from replicad.cli.connect import DEFAULT_TIMEOUT_S, find_encryption, make_client, run_until_signal
from replicad.cli.errors import (
    NOTHING_APPLIED,
    Failure,
    Interrupted,
    expected_failure,
    id_arguments,
    input_failure,
    interrupted_post,
    post_failure,
    unexpected_failure,
)
from replicad.cli.lines import counting_ids, post_lines
from replicad.cli.options import (
    OutputPath,
    Session,
    common_options,
    epilog,
    header_option,
    key_file_option,
    line_default_options,
    offset,
    size,
    stream_option,
    timeout_option,
    write_concern_option,
)
from replicad.cli.output import Output, posted_fields, posted_text
from replicad.cli.proofs import cosigners_option
from replicad.client import Encryption, Posted
from replicad.client.ids import PROCESS_IDS
from replicad.client.lines.ids import TextIds
from replicad.errors import ExitCode, NotFound, ReplicadError, ServiceError, TooLarge, VerificationError
from replicad.log.limits import MAX_PAYLOAD_BYTES
from replicad.log.streams import id_in_stream
from replicad.query.line_defaults import DEFAULT_OPTIONS, LineDefaults
from replicad.security import fernet_keys


@click.command(
    "post",
    epilog=epilog(
        """\
If --lines is interrupted, rerun the command with the same input and the --id
  shown in the error message. Lines that are already in the log are not
  posted twice.
JSON fields: code (200, or 409 for a duplicate), name, id, offset, duplicate,
  nodes; with --lines, one object per line.""",
        """\
Examples:
  # Post a message
  replicad-cli post "hello, log"

  # Wait until all nodes have the message; the ID makes retries safe
  replicad-cli post -w all --timeout 5s --id order-7 --header kind=order '{"n": 1}'

  # Post to a stream; the ID becomes billing:inv-17
  replicad-cli post --stream billing --id inv-17 paid

  # Keep a receipt that others can verify
  replicad-cli post --receipt report.tlog-proof - < report.pdf

  # Post a file as one message
  replicad-cli post - < report.pdf

  # Encrypt the message
  replicad-cli post --encrypt --fernet-key-file team.key "only for us"

  # Post every new line of a log file
  tail -n 0 -F app.log | replicad-cli post --lines --line-max 1MiB""",
    ),
)
@write_concern_option(
    None,
    "Number of nodes that must store the message before the command returns.  [default: write_concern.default in the "
    "node config, normally majority]",
)
@timeout_option(
    None,
    "How long to keep trying.  [default: 10s; with --lines from a pipe or a terminal: no limit]",
)
@click.option(
    "--id",
    "message_id",
    metavar="ID",
    help="Message ID, up to 128 ASCII characters, used for deduplication. With --lines, "
    "the UUID of the first line.  [default: a new UUIDv7]",
)
@stream_option
@header_option("Message header; can be repeated.")
@click.option(
    "--expected-size",
    type=offset,
    metavar="N",
    help="Post only if the log size is exactly N, so that the message is stored at offset N. Otherwise exit with "
    "code 6.",
)
@click.option(
    "--encrypt",
    is_flag=True,
    help="Encrypt the payload with the first key in FERNET_KEY or the key file. IDs and headers are not encrypted.",
)
@key_file_option("Key file for --encrypt.  [default: FERNET_KEY, else REPLICAD_FERNET_KEY_FILE]")
@click.option(
    "--receipt",
    "receipt_file",
    type=OutputPath(),
    metavar="FILE",
    help="Write a receipt to FILE as proof that the message is in the log. Waits until a majority has stored it.",
)
@cosigners_option("With --receipt, the number of nodes that must cosign.  [default: a majority]")
@click.option("--lines", is_flag=True, help="Post each line of standard input as one message.")
@click.option(
    "--line-max",
    type=size,
    metavar="SIZE",
    help="With --lines, split lines longer than SIZE into several messages. Must not exceed limits.payload on the "
    "nodes.  [default: fail on oversized lines]",
)
@click.option(
    "--unique",
    is_flag=True,
    help="With --lines, skip lines that are already in the log. Use this only if all lines are distinct, for example "
    "because they contain timestamps. Each ID is a hash of its line, so it can be used to test guesses about the "
    "content.",
)
@line_default_options
@click.argument("text", required=False)
@common_options
@click.pass_obj
def command(
    session: Session,
    *,
    write_concern: str | None,
    timeout_s: float | None,
    message_id: str | None,
    headers: Mapping[str, str],
    expected_size: int | None,
    encrypt: bool,
    key_file: Path | None,
    receipt_file: Path | None,
    cosigners: int | None,
    lines: bool,
    line_max: int | None,
    unique: bool,
    timezone: str | None,
    year: str | None,
    program: str | None,
    text: str | None,
) -> None:
    """Post a message, or one message per line of standard input.

    TEXT is the message payload. If TEXT is - or omitted, all of standard input is posted as one message. With --lines,
    each line is posted as a separate message.
    """
    encryption = _encryption(key_file, encrypt=encrypt)
    if cosigners is not None and receipt_file is None:
        raise click.UsageError("--cosigners requires --receipt")
    try:
        defaults = LineDefaults(timezone=timezone, year=year, program=program)
    except ValueError as exc:
        raise click.UsageError(f"--{exc}") from exc
    if unique:
        _reject_default_headers(headers)
    if lines:
        for option, value in (("--expected-size", expected_size), ("--receipt", receipt_file)):
            if value is not None:
                raise click.UsageError(f"{option} applies to a single message and cannot be combined with --lines")
        _check_line_options(text, message_id, unique=unique, encrypt=encrypt)
        post_lines(
            session,
            _standard_input().fileno(),
            ids=TextIds(headers) if unique else counting_ids(message_id, stream=session.stream),
            line_max=line_max,
            headers=headers,
            defaults=defaults,
            write_concern=write_concern,
            timeout_s=timeout_s,
            encryption=encryption,
        )
        return
    if unique or line_max is not None:
        raise click.UsageError(f"{'--unique' if unique else '--line-max'} requires --lines")
    if text not in (None, "-") and os.path.isfile(text or ""):  # noqa: PTH113 - errors mean "not a file"
        Output(session).note(
            "posting the argument itself, not the file of that name; to post the file's lines, use `replicad-cli"
            " import`, or for a single message, `post - <FILE`"
        )
    if message_id is None:
        message_id = PROCESS_IDS.one()  # generated here so that error messages can include it
    if message_id:  # a stream prefix would hide an empty ID, which the client must reject
        message_id = id_in_stream(message_id, stream=session.stream)
    _post_one(
        session,
        text,
        message_id=message_id,
        headers={**headers, **defaults.headers},
        expected_size=expected_size,
        write_concern=write_concern,
        timeout_s=timeout_s or DEFAULT_TIMEOUT_S,
        encryption=encryption,
        receipt_file=receipt_file,
        cosigners=cosigners,
    )


def _post_one(
    session: Session,
    text: str | None,
    *,
    message_id: str,
    headers: Mapping[str, str],
    expected_size: int | None,
    write_concern: str | None,
    timeout_s: float,
    encryption: Encryption | None,
    receipt_file: Path | None,
    cosigners: int | None,
) -> None:
    """Post one message, save its receipt if requested, and print the result. Raises Failure."""
    acknowledged: Posted | None = None  # once set, errors must not claim that nothing was posted

    async def post_and_prove(payload: bytes) -> Posted:
        nonlocal acknowledged
        async with make_client(session, timeout_s=timeout_s, encryption=encryption) as client:
            acknowledged = await client.post(
                payload, id=message_id, headers=headers, expected_size=expected_size, write_concern=write_concern
            )
            if receipt_file is not None:
                # Wait briefly for all voters to cosign, in case a later verifier uses a stricter policy.
                receipt, record = await client.receipt(message_id, cosigners=cosigners, all_voters=True)
                plain = encryption.open(record) if encryption else record
                if plain.payload != payload or plain.headers != headers:
                    raise VerificationError("record", "the record with this ID has a different payload or headers")
                # Unless a majority acknowledged the post, a failover may have changed its offset.
                acknowledged = acknowledged._replace(offset=record.offset)
                write_file(receipt_file, receipt.encode())
            return acknowledged

    try:
        posted = run_until_signal(post_and_prove(_payload(text)))
    except (ReplicadError, OSError) as error:
        if acknowledged is not None:
            raise _receipt_failure(error, acknowledged) from error
        if isinstance(error, ServiceError):
            raise post_failure(error, message_id=message_id) from None
        raise
    except Interrupted as interrupted:
        raise interrupted_post(message_id, interrupted.exit_code) from None
    try:
        Output(session).show_completed(posted_text(posted), posted_fields(posted))
    except Failure as failure:
        raise failure.of_posted(posted) from None


def _receipt_failure(error: Exception, posted: Posted) -> Failure:
    """Return the Failure for a message that was posted but whose receipt could not be obtained."""
    failure = expected_failure(error) or unexpected_failure(error)
    quoted = id_arguments(posted.id)
    if isinstance(error, NotFound | VerificationError):  # the message may since have been lost
        failure.message = f"the message was acknowledged, but its verification failed: {failure.message}"
        failure.remedy = f"post it again with --id {quoted} and -w majority"
        return failure
    failure.message = f"the message is in the log, but no receipt was saved: {failure.message}"
    failure.remedy = f"replicad-cli receipt {quoted}"
    if failure.exit_code in NOTHING_APPLIED:  # a script must not conclude that the message is missing
        failure.exit_code = ExitCode.CONCERN_TIMEOUT
    return failure.of_posted(posted)


def _check_line_options(text: str | None, message_id: str | None, *, unique: bool, encrypt: bool) -> None:
    """Raise click.UsageError for options that conflict with --lines or --unique."""
    if text not in (None, "-"):
        raise click.UsageError("TEXT cannot be combined with --lines, which reads standard input; omit TEXT or --lines")
    if unique and message_id is not None:
        raise click.UsageError(
            "--id cannot be combined with --unique, which derives each ID from the line's content; omit --id"
        )
    if unique and encrypt:
        raise click.UsageError(
            "--unique cannot be combined with --encrypt: IDs are not encrypted, so deriving them from the plaintext "
            "would leak information; omit --unique or --encrypt"
        )


def _reject_default_headers(headers: Mapping[str, str]) -> None:
    """As ordinary headers, these would become part of the IDs, so changing one would duplicate the input."""
    for name in DEFAULT_OPTIONS:
        if f"event_{name}" in headers:
            raise click.UsageError(f"with --unique, use --{name} instead of --header event_{name}")


def _encryption(key_file: Path | None, *, encrypt: bool) -> Encryption | None:
    """Load the encryption keys if --encrypt was specified. Otherwise, ignore any keys set in the environment."""
    if not encrypt:
        if key_file is not None:
            raise click.UsageError("--fernet-key-file requires --encrypt")
        return None
    encryption = find_encryption(key_file)
    if encryption is None:
        raise click.UsageError(
            f"--encrypt requires a key: set {fernet_keys.KEY_VARIABLE}, or use --fernet-key-file FILE; "
            f"run `{fernet_keys.MAKE} --out FILE` to create a key"
        )
    return encryption


def _payload(text: str | None) -> bytes:
    """Return the payload for a single message, from the TEXT argument or standard input."""
    if text not in (None, "-"):
        return os.fsencode(text)  # recover the raw argument bytes, regardless of the locale
    stream = _standard_input()
    if text is None and stream.isatty():
        raise click.UsageError("missing message; specify TEXT, or use - or --lines to read standard input")
    try:
        payload = stream.buffer.read(MAX_PAYLOAD_BYTES + 1)
    except OSError as exc:
        raise input_failure(exc) from exc
    if len(payload) > MAX_PAYLOAD_BYTES:
        raise TooLarge(f"standard input is longer than {MAX_PAYLOAD_BYTES >> 20} MiB, the maximum message size")
    return payload


def _standard_input() -> TextIO:
    if sys.stdin is None:  # closed by the parent process: `<&-`
        raise click.UsageError("standard input is closed")
    return sys.stdin
