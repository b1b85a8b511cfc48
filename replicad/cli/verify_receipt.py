"""The ``replicad-cli verify-receipt`` command, which verifies a receipt or an evidence file."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import click

from replicad.auditor.proof_files import evidence_lines, read_file, read_policy
from replicad.cli.options import FilePath, Session, epilog, header_option, output_option
from replicad.cli.output import Output, OutputClosed, headers_text, payload_text
from replicad.cli.proofs import policy_option
from replicad.cli.tables import Columns, shortened, value_on_terminal
from replicad.errors import CommandRejected, ExitCode, VerificationError
from replicad.log.checkpoint import MAX_TEXT_BYTES
from replicad.log.limits import MAX_PAYLOAD_BYTES
from replicad.log.receipt import Verified, verify_receipt
from replicad.query.hints import hint_json
from replicad.text.human import count_text, escape_text, second_text
from replicad.text.json_text import time_text
from replicad.text.proofs import cosigners_fields, cosigners_text
from replicad.wire.evidence import Evidence, is_evidence, verify_evidence
from replicad.wire.records import Record

_TITLES = ("OFFSET", "ARRIVED", "AUTHOR", "ID", "HEADERS", "PAYLOAD")
_HISTORY = "history: not compared with the real log, so this could come from a forked copy; see `verify-period --proof`"
_MAX_HEADERS_BYTES = 2 << 20  # fits the largest possible headers, even if every character is escaped


@click.command(
    "verify-receipt",
    epilog=epilog(
        """\
JSON fields: origin, offset, id, author, time, size, cosigners, nodes,
  payload_checked, headers_checked.
For an evidence file, the records are printed as in `list`, followed by a
  summary with the JSON fields origin, count, erased, query, query_checked,
  hints, hints_checked, completeness_checked. The hints are the exporter's
  reasons why matches may be missing. They do not affect the exit code.
Exit code 10: the file was rejected. The error names the failed check.
Exit code 16: some entries are marked as erased, so their content is absent.""",
        """\
Examples:
  # Verify and show the records exported by `list --output evidence`
  replicad-cli verify-receipt anna.evidence --policy prod.policy

  # Verify that a file is the payload of a record in the log
  replicad-cli verify-receipt order-7.tlog-proof --policy prod.policy --payload order-7.json

  # Also verify the record's headers
  replicad-cli verify-receipt order-7.tlog-proof --policy prod.policy --payload order-7.json --header kind=order""",
    ),
)
@click.argument("receipt_file", metavar="FILE", type=FilePath())
@policy_option("Policy listing the trusted keys, as printed by replicad-cli policy.", required=True)
@click.option(
    "--payload", "payload_file", type=FilePath(), metavar="FILE", help="File containing the payload to verify."
)
@header_option("Header to verify. Repeat for every header of the record.")
@click.option(
    "--headers-file", type=FilePath(), metavar="FILE", help="JSON file containing all headers, as saved by the web UI."
)
@output_option
@click.pass_obj
def command(
    session: Session,
    *,
    receipt_file: Path,
    policy_file: Path,
    payload_file: Path | None,
    headers: Mapping[str, str],
    headers_file: Path | None,
) -> None:
    """Verify a receipt or an evidence file offline.

    No cluster, config or token is required. The output shows what the receipt proves and what was not checked.
    """
    if headers and headers_file:
        raise click.UsageError("--header and --headers-file are mutually exclusive")
    _, policy = read_policy(policy_file)
    with receipt_file.open("rb") as file:  # read it only once, because it may be a pipe
        start = file.read(MAX_TEXT_BYTES + 1)
        if is_evidence(start):
            if payload_file or headers or headers_file:
                raise click.UsageError("an evidence file includes its payloads and headers; pass only --policy")
            _show_evidence(Output(session), verify_evidence(evidence_lines(start, file), policy))
            return
    payload = read_file(payload_file, MAX_PAYLOAD_BYTES) if payload_file else None
    # A payload or headers value of None means that the user supplied nothing to compare against.
    all_headers = _headers_in(headers_file) if headers_file else (headers or None)
    verified = verify_receipt(start, policy, payload=payload, headers=all_headers)
    fields = verified._asdict() | {
        "time": time_text(verified.time_ms),
        "cosigners": cosigners_fields(verified.cosigners),
    }
    del fields["time_ms"]
    Output(session).show(_text(verified, has_headers=bool(all_headers)), fields)


def _show_evidence(output: Output, evidence: Evidence) -> None:
    output.make_private()
    """Print each record as it is verified, and then the verdict. Raises VerificationError."""
    columns = Columns(number_column=0)
    for record in evidence:
        # Keep verifying after `| head` has exited, so that the exit code always covers the whole file.
        with suppress(OutputClosed):
            if not output.terminal:
                output.records([record])
            elif evidence.entries == 1:
                output.lines(columns.lines([_TITLES, _row(record)]))
            else:
                output.lines(columns.lines([_row(record)]))
    hints = [f"exporter's hint (NOT VERIFIED): {hint.text} ({hint.code})" for hint in evidence.hints]
    if evidence.entries == 0:  # anyone can write such a file, so it must not exit with 0
        raise VerificationError("count", "; ".join(["the file contains no records, so it proves nothing", *hints]))
    lines = (
        f"verified: {count_text(evidence.count, 'record')} of {escape_text(evidence.origin)}",
        # A forger could use a long query to scroll the verdict off the screen and draw a fake table.
        f"query (NOT VERIFIED): {shortened(escape_text(evidence.query))}",
        *(hints or ["the file contains no hints about missing records, which does not prove that it is complete"]),
        "deliberate omissions cannot be detected, so other records may also match the query",
        _HISTORY,
    )
    fields = {
        "origin": evidence.origin,
        "count": evidence.count,
        "erased": evidence.erased,
        "query": evidence.query,
        "query_checked": False,
        "hints": list(map(hint_json, evidence.hints)),
        "hints_checked": False,
        "completeness_checked": False,
    }
    output.show("\n".join(lines), fields)
    if evidence.erased:
        raise CommandRejected(
            f"content absent and NOT VERIFIED for {count_text(evidence.erased, 'record')} marked as erased",
            exit_code=ExitCode.ERASED,
            remedy="anyone can mark an entry as erased, so ask for the erasure records that cover these offsets",
        )


def _row(record: Record) -> list[str]:
    headers = "" if record.erased else headers_text(record.headers)
    labels = [value_on_terminal(record.author), value_on_terminal(record.id), headers or "-"]
    return [str(record.offset), time_text(record.time_ms), *labels, payload_text(record)]


def _headers_in(file: Path) -> dict[str, str]:
    """Read headers from a JSON object with string values. Raises click.UsageError, OSError."""
    invalid = click.UsageError(f'{file} must be a UTF-8 JSON object with unique keys, such as {{"kind": "order"}}')
    content = read_file(file, _MAX_HEADERS_BYTES)
    try:
        pairs = json.loads(content.decode("utf-8-sig"), object_pairs_hook=tuple)
    except (ValueError, RecursionError) as exc:
        raise invalid from exc
    if len(content) > _MAX_HEADERS_BYTES or not isinstance(pairs, tuple):
        raise invalid
    headers = {key: value for key, value in pairs if isinstance(value, str)}
    if len(headers) != len(pairs):  # with duplicate keys, a human reader might trust the unverified value
        raise invalid
    return headers


def _text(verified: Verified, *, has_headers: bool) -> str:
    """Describe what was and was not verified. ``has_headers`` is true if the user supplied any headers."""
    cosigners = verified.cosigners
    when = f", by {second_text(max(cosigners.values()))}" if cosigners else ""
    if has_headers:
        headers = "verified"
    elif verified.headers_checked:  # the receipt proves that the record has no headers
        headers = "none"
    else:
        headers = "NOT CHECKED; pass each header with --header"
    unchecked = []
    if not verified.payload_checked:
        unchecked.append("payload")
    if not verified.headers_checked:
        unchecked.append("headers")
    verdict = f"content NOT CHECKED ({' and '.join(unchecked)})" if unchecked else "verified"
    place = f"offset {verified.offset} of {escape_text(verified.origin)}"
    lines = (
        # The ID is untrusted, so it goes at the end of the line, where it cannot spoof any following text.
        f"{verdict}: {place} contains record {escape_text(verified.id)}",
        f"on disk: {cosigners_text(cosigners, verified.nodes)}{when}",
        f"payload: {'verified' if verified.payload_checked else 'NOT CHECKED; pass --payload FILE'}",
        f"headers: {headers}",
        f"according to the master: posted by {escape_text(verified.author)} at {time_text(verified.time_ms)}",
        _HISTORY,
    )
    return "\n".join(lines)
