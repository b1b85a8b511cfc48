"""The ``replicad-cli promote`` command."""

from __future__ import annotations

import click

from replicad.admin.leadership import plan_promotion
from replicad.cli.connect import DEFAULT_TIMEOUT
from replicad.cli.leadership import execute
from replicad.cli.options import Session, common_options, epilog, timeout_option
from replicad.cli.output import confirm
from replicad.client import AsyncClient, NewMaster


@click.command(
    "promote",
    epilog=epilog(
        """\
Requires a token with the `admin` role. The command is safe to repeat: it
  resumes an interrupted promotion and does nothing if NODE is already the
  master.
JSON fields: node, done, dry_run, epoch, size, took_s, plan.""",
        """\
Examples:
  # Show what would happen
  replicad-cli promote --dry-run node-2

  # Replace a failed master
  replicad-cli promote node-2 --address 10.0.0.12:50052,10.0.0.13:50052

  # After permanently losing most voters, show which records are at risk
  replicad-cli promote node-2 --accept-data-loss --dry-run""",
    ),
)
@click.argument("node", metavar="NODE")
@click.option("--dry-run", is_flag=True, help="Show the plan and change nothing.")
@click.option(
    "--accept-data-loss", is_flag=True, help="Promote NODE without a quorum; acknowledged records can be lost."
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation of --accept-data-loss.")
@timeout_option(DEFAULT_TIMEOUT, "How long to wait for NODE to accept posts. The promotion may still succeed later.")
@common_options
@click.pass_obj
def command(session: Session, *, node: str, dry_run: bool, accept_data_loss: bool, yes: bool, timeout_s: float) -> None:
    """Promote a node to replace a failed master.

    Use this command if the cluster is configured with failover: manual, or if no node can be elected (replicad-cli
    status shows why). If the master is still running, use replicad-cli switchover instead.

    NODE requests votes from the other voters and fetches any missing records from them, so no committed records are
    lost. If the old master comes back, it rejoins as a worker.

    Use --accept-data-loss only if most voters are permanently lost or have new or restored disks. First remove the lost
    voters from every remaining node's config. The command shows which offsets are at risk and asks for confirmation,
    and the decision is recorded in the log.
    """

    async def act(client: AsyncClient, address: str) -> NewMaster:
        return await client.promote(address, accept_data_loss=accept_data_loss, timeout_s=timeout_s)

    def prompt() -> None:
        if accept_data_loss and not yes:
            confirm(f"Make {node} the master and accept the data loss?", node)

    execute(
        session,
        lambda rows: plan_promotion(rows, node, accept_data_loss=accept_data_loss),
        act,
        dry_run=dry_run,
        timeout_s=timeout_s,
        prompt=prompt,
    )
