"""``replicad-cli policy``.

A *policy* lists the public keys that a verifier trusts, and how many cosignatures it requires. A *cosignature* is a
node's signature on the log's size and Merkle root.
"""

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
  # Save the policy, to give it to those who verify receipts
  replicad-cli policy > prod.policy

  # Require all three nodes
  replicad-cli policy --cosigners 3 > strict.policy""",
    ),
)
@cosigners_option("How many nodes must have cosigned.  [default: a majority]")
@timeout_option(DEFAULT_TIMEOUT, "How long to wait for an answer.")
@common_options
@click.pass_obj
def command(session: Session, *, cosigners: int | None, timeout_s: float) -> None:
    """Print the public keys that verify receipts and checkpoints.

    The policy has no secret. It changes with the keys and the voters, and after a restore or accepted data loss. Keep
    each version: a receipt needs the policy of its time.
    """
    policy = run_with_client(session, lambda client: client.policy(cosigners=cosigners), timeout_s=timeout_s)
    Output(session).document(policy, {"policy": policy})
