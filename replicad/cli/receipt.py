"""``replicad-cli receipt``."""

from __future__ import annotations

from pathlib import Path

import click

from replicad.cli.connect import DEFAULT_TIMEOUT, make_client, run
from replicad.cli.options import FilePath, Session, common_options, epilog, offset, timeout_option
from replicad.cli.output import Output
from replicad.cli.proofs import cosigners_option, policy_option, read_policy, write_file
from replicad.client import Receipt


@click.command(
    "receipt",
    epilog=epilog(
        "JSON fields: id, offset, headers, receipt.",
        """\
Examples:
  # Save the receipt of a message
  replicad-cli receipt order-7 > order-7.tlog-proof

  # Read a record without trusting any single node
  replicad-cli receipt --offset 4711 --policy prod.policy --payload-out payload > 4711.tlog-proof""",
    ),
)
@click.argument("message_id", metavar="[ID]", required=False)
@click.option("--offset", "at", type=offset, metavar="N", help="Offset of the record, instead of its ID.")
@cosigners_option("How many nodes must cosign.  [default: as many as --policy requires, else a majority]")
@click.option(
    "--bare",
    is_flag=True,
    help="Leave out the salt: the receipt then proves neither payload nor headers. It still shows the id, which "
    "confirms a guess of them if it is from post --unique, or from a gateway without an id key.",
)
@policy_option("Verify the signatures with this policy.  [default: trust the node that answers]")
@click.option(
    "--payload-out",
    type=FilePath(),
    metavar="FILE",
    help="Write the record's payload to this file; of an encrypted record, the ciphertext.",
)
@timeout_option(DEFAULT_TIMEOUT, "How long to wait for the commit and the cosignatures.")
@common_options
@click.pass_obj
def command(
    session: Session,
    *,
    message_id: str | None,
    at: int | None,
    cosigners: int | None,
    bare: bool,
    policy_file: Path | None,
    payload_out: Path | None,
    timeout_s: float,
) -> None:
    """Print the proof that a record is in the log.

    Anyone who has the policy can check it with replicad-cli verify-receipt. The command needs the role reader, or
    writer for your own records.
    """
    if (message_id is None) == (at is None):
        raise click.UsageError("Give either ID or --offset N.")
    policy = read_policy(policy_file)[0] if policy_file else None

    async def ask() -> Receipt:
        async with make_client(session, timeout_s=timeout_s) as client:
            return await client.receipt(message_id, offset=at, cosigners=cosigners, bare=bare, policy=policy)

    text, record = run(ask())
    if payload_out is not None:
        write_file(payload_out, record.payload)
    fields = {"id": record.id, "offset": record.offset, "headers": dict(record.headers), "receipt": text}
    Output(session).document(text, fields)
