"""The ``replicad-cli switchover`` command."""

from __future__ import annotations

import click

from replicad.admin.leadership import plan_switchover
from replicad.cli.connect import DEFAULT_TIMEOUT
from replicad.cli.leadership import execute
from replicad.cli.options import Session, common_options, epilog, timeout_option
from replicad.client import AsyncClient, NewMaster


@click.command(
    "switchover",
    epilog=epilog(
        """\
Requires a token with the `admin` role. With --to, the command is safe to
  repeat: it does nothing if the node is already the master.
JSON fields: node, done, dry_run, epoch, size, took_s, plan.""",
        """\
Examples:
  # Show which node would become the master
  replicad-cli switchover --dry-run

  # Hand over before maintenance on the master's host
  replicad-cli switchover --to node-2""",
    ),
)
@click.option("--to", metavar="NODE", help="The new master.  [default: chosen by priority and replication progress]")
@click.option("--dry-run", is_flag=True, help="Show the plan and change nothing.")
@timeout_option(DEFAULT_TIMEOUT, "How long posts may be paused before the old master resumes.")
@common_options
@click.pass_obj
def command(session: Session, to: str | None, dry_run: bool, timeout_s: float) -> None:
    """Move the master role to another node without data loss.

    The master stops accepting posts, waits for the other node to catch up, and becomes a worker. Applications using the
    client library see a pause of less than a second but no errors. A switchover works even if the master's disk is
    full.
    """
    if to == "":  # an unset shell variable must not mean "any node"
        raise click.BadParameter("the name is empty; specify a node name or omit --to", param_hint="'--to'")

    async def act(client: AsyncClient, address: str) -> NewMaster:
        return await client.switchover(to or "", address=address, timeout_s=timeout_s)

    execute(session, lambda rows: plan_switchover(rows, to or ""), act, dry_run=dry_run, timeout_s=timeout_s)
