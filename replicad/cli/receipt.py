"""The ``replicad-cli receipt`` command."""

from __future__ import annotations

from pathlib import Path

import click

from replicad.auditor.proof_files import read_policy
from replicad.cli.connect import DEFAULT_TIMEOUT, run_with_client
from replicad.cli.errors import service_failure
from replicad.cli.options import Session, common_options, epilog, stream_option, timeout_option
from replicad.cli.output import Output
from replicad.cli.proofs import chosen_record, cosigners_option, policy_option, record_options, show_receipt
from replicad.client import AsyncClient, Receipt
from replicad.errors import NotFound


@click.command(
    "receipt",
    epilog=epilog(
        "JSON fields: id, offset, headers (null if bare), erased, receipt.",
        """\
Examples:
  # Save the receipt for a message
  replicad-cli receipt order-7 > order-7.tlog-proof

  # Read a record without trusting any single node
  replicad-cli receipt --offset 4711 --policy prod.policy --payload-out payload > 4711.tlog-proof""",
    ),
)
@record_options
@stream_option
@cosigners_option("Number of nodes that must cosign.  [default: as many as --policy requires, else a majority]")
@policy_option("Verify the signatures against this policy.  [default: trust the responding node]")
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
    """Print a receipt proving that a record is in the log.

    Anyone who has the policy can check the receipt with replicad-cli verify-receipt. Requires the `reader` role, or the
    `writer` role for your own records.
    """
    chosen_record(message_id, at)  # raises unless exactly one is set
    policy = read_policy(policy_file).text if policy_file else None

    async def fetch(client: AsyncClient) -> Receipt:
        try:
            # Wait briefly for all voters to cosign, in case a later verifier uses a stricter policy.
            return await client.receipt(
                message_id, offset=at, cosigners=cosigners, all_voters=True, bare=bare, policy=policy
            )
        except NotFound as error:
            if at is None:
                raise
            failure = service_failure(error)
            failure.remedy = "check the offset; it must be less than the SIZE shown by `replicad-cli status`"
            raise failure from error

    text, record = run_with_client(session, fetch, timeout_s=timeout_s)
    show_receipt(Output(session), text, record, payload_out, bare=bare)
