"""``replicad-cli verify-receipt``. :mod:`replicad.log.receipt` does the work.

A *receipt* proves offline that one record is in the log. A *policy* lists the public keys that a verifier trusts, and
how many cosignatures it requires. The *origin* is the log's name, and the *cosigners* are the nodes that have signed
its size and root.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

import click

from replicad.admin.proof_files import read_file, read_policy
from replicad.admin.text import cosigners_fields, cosigners_text, escape_text, second_text
from replicad.cli.options import FilePath, Session, epilog, header_option, output_option
from replicad.cli.output import Output
from replicad.cli.proofs import policy_option
from replicad.log.limits import MAX_PAYLOAD_BYTES
from replicad.log.receipt import Verified, verify_receipt
from replicad.wire.json_text import time_text

_MAX_HEADERS_BYTES = 2 << 20  # enough for the largest headers, with each character escaped


@click.command(
    "verify-receipt",
    epilog=epilog(
        """\
JSON fields: origin, offset, id, author, time, size, cosigners, nodes,
  payload_checked, headers_checked.
Exit code 10: the receipt was refused. The error names the check that failed.""",
        """\
Examples:
  # Prove that this file is a record of the log
  replicad-cli verify-receipt order-7.tlog-proof --policy prod.policy --payload order-7.json

  # Also prove its headers
  replicad-cli verify-receipt order-7.tlog-proof --policy prod.policy --payload order-7.json --header kind=order""",
    ),
)
@click.argument("receipt_file", metavar="FILE", type=FilePath())
@policy_option("The keys that you trust, from replicad-cli policy.", required=True)
@click.option("--payload", "payload_file", type=FilePath(), metavar="FILE", help="File with the payload to prove.")
@header_option("Header to prove; give all headers of the record.")
@click.option(
    "--headers-file", type=FilePath(), metavar="FILE", help="All headers as a JSON object, as the page saves them."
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
    """Verify a receipt offline.

    The command needs no cluster, no config and no token. It prints what the receipt proves, and what was not checked.
    """
    if headers and headers_file:
        raise click.UsageError("give either --header or --headers-file")
    _, policy = read_policy(policy_file)
    payload = read_file(payload_file, MAX_PAYLOAD_BYTES) if payload_file else None
    # None for the payload or the headers means that the user has given nothing to compare.
    all_headers = _headers_in(headers_file) if headers_file else (headers or None)
    verified = verify_receipt(read_file(receipt_file), policy, payload=payload, headers=all_headers)
    fields = verified._asdict() | {
        "time": time_text(verified.time_ms),
        "cosigners": cosigners_fields(verified.cosigners),
    }
    del fields["time_ms"]
    Output(session).show(_text(verified, has_headers=bool(all_headers)), fields)


def _headers_in(file: Path) -> dict[str, str]:
    """Return the JSON object of texts in a file. Raises click.UsageError, OSError."""
    invalid = click.UsageError(f'{file} must be JSON in UTF-8 like {{"kind": "order"}}, with each key once')
    content = read_file(file, _MAX_HEADERS_BYTES)
    try:
        pairs = json.loads(content.decode("utf-8-sig"), object_pairs_hook=tuple)
    except (ValueError, RecursionError) as exc:
        raise invalid from exc
    if len(content) > _MAX_HEADERS_BYTES or not isinstance(pairs, tuple):
        raise invalid
    headers = {key: value for key, value in pairs if isinstance(value, str)}
    if len(headers) != len(pairs):  # of a repeated key, whoever opens the file may believe the other value
        raise invalid
    return headers


def _text(verified: Verified, *, has_headers: bool) -> str:
    """Return what is proved and what is not. ``has_headers`` is whether the user has given any."""
    cosigners = verified.cosigners
    when = f", by {second_text(max(cosigners.values()))}" if cosigners else ""
    if has_headers:
        headers = "proved"
    elif verified.headers_checked:  # the receipt proves that the record has no headers
        headers = "none"
    else:
        headers = "NOT CHECKED; give each --header"
    unchecked = []
    if not verified.payload_checked:
        unchecked.append("payload")
    if not verified.headers_checked:
        unchecked.append("headers")
    verdict = f"content NOT CHECKED ({' and '.join(unchecked)})" if unchecked else "proved"
    place = f"offset {verified.offset} of {escape_text(verified.origin)}"
    lines = (
        # The writer chooses the id, so it ends its line: it cannot imitate text that would follow it.
        f"{verdict}: {place} has the record {escape_text(verified.id)}",
        f"on disk: of {cosigners_text(cosigners, verified.nodes)}{when}",
        f"payload: {'proved' if verified.payload_checked else 'NOT CHECKED; give --payload FILE'}",
        f"headers: {headers}",
        f"the master states: posted by {escape_text(verified.author)} at {time_text(verified.time_ms)}",
    )
    return "\n".join(lines)
