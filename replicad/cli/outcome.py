"""The ``replicad-cli outcome`` command."""

from __future__ import annotations

import click

from replicad.cli.connect import DEFAULT_TIMEOUT, run_with_client
from replicad.cli.options import Session, common_options, epilog, stream_option, timeout_option
from replicad.cli.output import Output
from replicad.text.human import count_text
from replicad.text.json_text import time_text


@click.command(
    "outcome",
    epilog=epilog(
        """\
JSON fields: id, offset, epoch, time, committed, nodes.""",
        """\
Examples:
  # Check whether a message was stored after a timeout
  replicad-cli outcome 01a207f3-5112-77b6-880f-42eb1c828373

  # Print only the offset
  replicad-cli outcome order-7 --output json | jq .offset""",
    ),
)
@click.argument("message_id", metavar="ID")
@stream_option
@timeout_option(DEFAULT_TIMEOUT, "How long to wait for a response.")
@common_options
@click.pass_obj
def command(session: Session, message_id: str, timeout_s: float) -> None:
    """Show whether a message is in the log, and at which offset.

    Specify the ID that the message was posted with. The command exits with code 5 if the ID is not found.
    """
    output = Output(session)
    outcome = run_with_client(session, lambda client: client.outcome(message_id), timeout_s=timeout_s)
    state = "committed" if outcome.committed else "uncommitted"
    time = time_text(outcome.time_ms)
    text = f"offset {outcome.offset}  epoch {outcome.epoch}  {time}  {state}  on {count_text(outcome.nodes, 'node')}"
    output.show(
        text,
        {
            "id": outcome.id,
            "offset": outcome.offset,
            "epoch": outcome.epoch,
            "time": time,
            "committed": outcome.committed,
            "nodes": outcome.nodes,
        },
    )
