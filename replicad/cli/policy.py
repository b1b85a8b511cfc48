"""The ``replicad-cli policy`` command."""

from __future__ import annotations

import click

from replicad.cli.connect import DEFAULT_TIMEOUT, run_with_client
from replicad.cli.options import Session, common_options, epilog, timeout_option
from replicad.cli.output import Output
from replicad.cli.proofs import cosigners_option


@click.command(
    "policy",
    epilog=epilog(
        "JSON fields: policy.",
        """\
Examples:
  # Save the policy to share with anyone who verifies receipts
  replicad-cli policy > prod.policy

  # Require all three nodes
  replicad-cli policy --cosigners 3 > strict.policy""",
    ),
)
@cosigners_option("Number of cosignatures to require.  [default: a majority]")
@timeout_option(DEFAULT_TIMEOUT, "How long to wait for a response.")
@common_options
@click.pass_obj
def command(session: Session, *, cosigners: int | None, timeout_s: float) -> None:
    """Print the public keys that verify receipts and checkpoints.

    The output, called the policy, contains no secrets. It changes when keys or voters change, after a restore, and
    after an operator accepts data loss. Keep every version, because each receipt must be verified against the
    policy that was in effect when the receipt was issued.
    """
    policy = run_with_client(session, lambda client: client.policy(cosigners=cosigners), timeout_s=timeout_s)
    Output(session).document(policy, {"policy": policy})
