"""The ``replicad-cli consume`` command, a front end to :mod:`replicad.admin.delivery`."""

from __future__ import annotations

import signal
from functools import partial
from pathlib import Path
from typing import Any

import click

from replicad.admin.delivery import deliver
from replicad.cli.connect import DEFAULT_TIMEOUT, find_encryption, make_client, run_until_signal
from replicad.cli.consumers import consumer_remedies, warn_if_archiver
from replicad.cli.errors import TERMINATED, Interrupted
from replicad.cli.filters import QUERY_HELP, HintPrinter, QueryCommand, filter_options
from replicad.cli.listing import KEY_FILE_HELP
from replicad.cli.options import Session, common_options, epilog, key_file_option, timeout_option
from replicad.cli.output import Output
from replicad.cli.tail import outage_reporter
from replicad.client.consumers import MAX_RECORDS

ONCE_ATTEMPTS = 3  # maximum delivery attempts for the same records with --once


@click.command(
    "consume",
    cls=QueryCommand,
    epilog=epilog(
        QUERY_HELP,
        """\
CMD receives JSON lines in the format of `replicad-cli list --output json`.
Exit code 0: stopped by SIGTERM, or --once finished; 5: no such consumer;
  6: another instance committed a position, or an admin reset the consumer;
  7: with --once, CMD failed three times.""",
        """\
Examples:
  # Append all records to a file
  replicad-cli consume siem --exec 'cat >>records.jsonl'

  # Raise an alert for each deleted secret
  replicad-cli consume alarms 'verb:delete resource:secrets' --exec ./notify

  # Post the orders to a URL
  replicad-cli consume shop --header kind=order --exec 'curl -fsST- "$URL"'""",
    ),
)
@click.argument("name")
@click.option(
    "--exec", "shell_command", required=True, metavar="CMD", help="Shell command that reads records on standard input."
)
@click.option("--once", is_flag=True, help="Exit at the current end of the log instead of waiting for new records.")
@click.option(
    "--max-records",
    type=click.IntRange(1, MAX_RECORDS),
    default=MAX_RECORDS,
    show_default=True,
    metavar="N",
    help="Maximum number of records per invocation of CMD.",
)
@partial(filter_options, include_system=True, include_undecided=True)
@key_file_option(KEY_FILE_HELP)
@timeout_option(DEFAULT_TIMEOUT, "How long to wait for the first response. After that, consume waits indefinitely.")
@common_options
@click.pass_obj
def command(
    session: Session,
    /,
    *,
    name: str,
    shell_command: str,
    once: bool,
    timeout_s: float,
    key_file: Path | None,
    **read_options: Any,
) -> None:
    """Deliver each record to a command at least once, tracking the position.

    NAME is a consumer created with replicad-cli consumers add. Its position advances when CMD exits with status 0;
    otherwise, the same records are redelivered after a delay. Records may also be redelivered after a crash.

    The position also advances past records that do not match QUERY, so an incorrect query causes records to be skipped.
    Test the query with replicad-cli list first.
    """
    if not shell_command.strip():
        raise click.UsageError("--exec is empty, so all records would be skipped; specify a command")
    output = Output(session)
    encryption = find_encryption(key_file)
    hints = HintPrinter(output, read_options)

    # `read_options` holds the filters and --max-records, named after the client library's arguments.
    async def work() -> None:
        async with (
            make_client(session, timeout_s=timeout_s, encryption=encryption) as client,
            client.consume(
                name, follow=not once, waits=outage_reporter(output), explained=hints.show, **read_options
            ) as subscription,
        ):
            warn_if_archiver(output, await client.consumer(name))
            await deliver(subscription, shell_command, max_attempts=ONCE_ATTEMPTS if once else None, note=output.note)

    # The child runs in its own session and does not receive SIGHUP when the terminal closes, so we must stop it.
    if signal.getsignal(signal.SIGHUP) is signal.SIG_DFL:
        signal.signal(signal.SIGHUP, lambda *_: signal.raise_signal(signal.SIGTERM))
    try:
        with consumer_remedies(name):
            run_until_signal(work())
    except Interrupted as stop:
        if stop.exit_code != TERMINATED:  # SIGTERM is the normal way to stop a service
            raise
