"""The ``replicad-cli tail`` command."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import stat
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any, Literal

import click

from replicad.cli.connect import DEFAULT_TIMEOUT, find_encryption, make_client, run, stoppable
from replicad.cli.errors import service_failure
from replicad.cli.filters import QUERY_HELP, HintPrinter, QueryCommand, filter_options
from replicad.cli.listing import FIELDS_HELP, FROM_AND_LAST_ERROR, KEY_FILE_HELP, deletion_reporter
from replicad.cli.options import (
    FORMATS,
    Session,
    common_options,
    count,
    epilog,
    key_file_option,
    offset,
    timeout_option,
)
from replicad.cli.output import Output, OutputClosed
from replicad.cli.records import RecordPrinter, printing_options
from replicad.client.nodes import OnOutage
from replicad.errors import ServiceError
from replicad.log.limits import TAIL_LEVELS


def _start(text: str) -> int | Literal["end"]:
    """Parse the value of --from."""
    if text == "end":
        return "end"
    return offset(text, "an offset or end")


@click.command(
    "tail",
    cls=QueryCommand,
    epilog=epilog(
        QUERY_HELP,
        FIELDS_HELP,
        """\
Examples:
  # Show the last 10 records, then new ones
  replicad-cli tail -n 10

  # Show only new orders
  replicad-cli tail --from end --header kind=order

  # Watch for denied requests
  replicad-cli tail --from end 'code:(401 OR 403)' --fields @time,user,uri

  # Process the payloads starting at offset 100
  replicad-cli tail --from 100 --output json | jq -r .text""",
    ),
)
@click.option(
    "--from",
    "start",
    type=_start,
    metavar="N|end",
    help="Offset of the first record, or `end` for new records only.  [default: the oldest one]",
)
@click.option("-n", "--last", type=count, metavar="N", help="Start with the last N records.")
@click.option(
    "--level",
    type=click.Choice(TAIL_LEVELS),
    default="committed",
    show_default=True,
    help="Consistency level. committed returns only records that cannot be lost; local returns everything on the node.",
)
@filter_options
@printing_options
@key_file_option(KEY_FILE_HELP)
@timeout_option(DEFAULT_TIMEOUT, "How long to wait for the first response. After that, tail waits indefinitely.")
@partial(common_options, formats=(*FORMATS, "csv"))
@click.pass_obj
def command(
    session: Session,
    /,
    *,
    start: int | Literal["end"] | None,
    last: int | None,
    timeout_s: float,
    key_file: Path | None,
    fields: list[str],
    full: bool,
    **read_options: Any,
) -> None:
    """Print records from the log and wait for new ones.

    If a node fails, tail switches to another without skipping or repeating records. If no node is reachable, it reports
    the outage on standard error and keeps waiting. Press Ctrl-C to stop (exit code 130).
    """
    # --from 0 does not exclude anything, so it is compatible with --last.
    if last is not None and start:
        raise click.UsageError(FROM_AND_LAST_ERROR)
    if start == "end":
        from_offset = None
        last = 0  # skip all existing records
    else:
        from_offset = start
    output = Output(session)
    hints = HintPrinter(output, read_options)
    printer = RecordPrinter(output, read_options, fields=fields, full=full)
    read_options["query"] = printer.query_for(read_options["query"])
    encryption = find_encryption(key_file)

    async def work() -> None:
        async with make_client(session, timeout_s=timeout_s, encryption=encryption) as client:
            batches = client.tail_batches(
                from_offset,
                last=last,
                waits=outage_reporter(output),
                dropped=deletion_reporter(output),
                explained=hints.show,
                **read_options,
            )
            with _stop_on_closed_output():
                async with contextlib.aclosing(batches):  # cancel the read even if the output is closed
                    async for records in batches:
                        printer.print(records, hints.explanation)
                        output.flush()

    run(work())


def outage_reporter(output: Output) -> OnOutage:
    """Return a callback that reports when the cluster becomes unreachable and when it recovers."""

    def report(error: ServiceError | None) -> None:
        if error is None:
            output.note("reconnected to the cluster")
        else:
            output.note(f"waiting for the cluster: {service_failure(error).message}")

    return report


@contextlib.contextmanager
def _stop_on_closed_output() -> Iterator[None]:
    """Abort the ``with`` block with OutputClosed as soon as the output pipe is closed by its reader.

    Otherwise, ``tail`` would not notice until it printed the next record, which could take hours.
    """
    loop = asyncio.get_running_loop()
    descriptor = _output_pipe()
    if descriptor is None:
        yield
        return

    def on_closed() -> None:
        loop.remove_reader(descriptor)
        stop(OutputClosed())

    with stoppable() as stop:
        loop.add_reader(descriptor, on_closed)  # the write end of a pipe triggers epoll only when its reader is gone
        try:
            yield
        finally:
            loop.remove_reader(descriptor)


def _output_pipe() -> int | None:
    """Return the file descriptor of standard output if it is a write-only pipe, or None otherwise.

    The caller treats a read event on the descriptor as a sign that the other end has closed. This is reliable only for
    write-only pipes, because other descriptors can become readable while still connected.
    """
    try:
        descriptor = sys.stdout.fileno()
        access_mode = fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE
        is_pipe = stat.S_ISFIFO(os.fstat(descriptor).st_mode)
    except (OSError, ValueError):  # standard output is closed or has no descriptor
        return None
    return descriptor if is_pipe and access_mode == os.O_WRONLY else None
