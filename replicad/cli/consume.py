"""``replicad-cli consume``."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
from contextlib import suppress
from functools import partial
from itertools import count as attempts
from pathlib import Path
from random import Random
from typing import Any

import click

from replicad.cli.connect import DEFAULT_TIMEOUT, find_encryption, make_client, run_posts
from replicad.cli.consumers import note_archive, without_remedy
from replicad.cli.errors import TERMINATED, Failure, Interrupted
from replicad.cli.listing import KEY_FILE_HELP, filter_options, note_operators
from replicad.cli.options import Session, common_options, epilog, key_file_option, timeout_option
from replicad.cli.output import Output
from replicad.cli.tail import outage_notes
from replicad.client import AsyncSubscription, Record
from replicad.client.consumers import MAX_RECORDS
from replicad.errors import ExitCode, NotMaster, StorageFull, Unavailable
from replicad.net.backoff import backoff_s
from replicad.wire.json_text import record_json

RETRY_S, RETRY_MAX_S = 1.0, 60.0  # after a failure of the command, doubling
ONCE_ATTEMPTS = 3
STOP_S = 3.0  # from SIGTERM to SIGKILL for the command


@click.command(
    "consume",
    epilog=epilog(
        """\
The command gets the JSON lines of `replicad-cli list --output json`.
Exit code 0: stopped by SIGTERM, or --once is done; 5: there is no such
  consumer; 6: another instance has committed, or an admin has reset it;
  7: with --once, the command has failed three times.""",
        """\
Examples:
  # Append all records to a file
  replicad-cli consume siem --exec 'cat >>records.jsonl'

  # Post the orders to a URL
  replicad-cli consume shop --header kind=order --exec 'curl -fsST- "$URL"'""",
    ),
)
@click.argument("name")
@click.option(
    "--exec", "shell_command", required=True, metavar="CMD", help="Shell command that reads records on standard input."
)
@click.option("--once", is_flag=True, help="End at the current end of the log, instead of waiting for new records.")
@click.option(
    "--max-records",
    type=click.IntRange(1, MAX_RECORDS),
    default=MAX_RECORDS,
    show_default=True,
    metavar="N",
    help="The most records for one run of the command.",
)
@partial(filter_options, include_system=True)
@key_file_option(KEY_FILE_HELP)
@timeout_option(DEFAULT_TIMEOUT, "How long to wait for the first answer; after that, consume waits without limit.")
@common_options
@click.pass_obj
def command(
    session: Session, /, *, shell_command: str, once: bool, timeout_s: float, key_file: Path | None, **wanted: Any
) -> None:
    """Give each record to a command at least once, and keep the position.

    NAME is a consumer that replicad-cli consumers add has created. The position moves when the command ends with 0.
    Otherwise the command gets the same records again, after a pause. After a crash, it can get records a second time.
    """
    if not shell_command.strip():
        raise click.UsageError("--exec is empty, so all records would be skipped; give a command.")
    output, encryption = Output(session), find_encryption(key_file)
    note_operators(output, wanted)

    async def work() -> None:
        async with (
            make_client(session, timeout_s=timeout_s, encryption=encryption) as client,
            client.consume(follow=not once, waits=outage_notes(output), **wanted) as subscription,
        ):
            note_archive(output, await client.consumer(wanted["name"]))
            async for records in subscription:
                await _deliver(shell_command, records, subscription, output, once=once)
                await subscription.commit()

    if signal.getsignal(signal.SIGHUP) is signal.SIG_DFL:  # the command has another session, and would not get it
        signal.signal(signal.SIGHUP, lambda *_: signal.raise_signal(signal.SIGTERM))
    try:
        with without_remedy(wanted["name"]):
            run_posts(work())
    except Interrupted as stop:
        if stop.exit_code != TERMINATED:
            raise


async def _deliver(
    shell_command: str, records: list[Record], subscription: AsyncSubscription, output: Output, *, once: bool
) -> None:
    """Run the command until it succeeds. Raises Failure with ``once``, and ServiceError if the consumer has changed."""
    lines = "".join(f"{record_json(record)}\n" for record in records).encode()
    for attempt in attempts():
        if not (status := await _run(shell_command, lines)):
            return
        text = f"the command ended with status {status} for offsets {records[0].offset} to {records[-1].offset}"
        if once and attempt + 1 == ONCE_ATTEMPTS:
            raise Failure(text, exit_code=ExitCode.TRY_AGAIN, remedy="correct the cause; the position is before them")
        delay_s = backoff_s(attempt, low_s=RETRY_S, high_s=RETRY_MAX_S, rng=Random())  # noqa: S311 - jitter
        output.note(f"{text}; trying again in {delay_s:.1f} s")
        await asyncio.sleep(delay_s)
        with suppress(Unavailable, NotMaster, StorageFull):
            await subscription.flush()  # an admin may have moved the position past these records


async def _run(shell_command: str, lines: bytes) -> int:
    """Return the exit status of the command."""
    child = _start(shell_command, lines)  # without an await, during which a cancellation would lose the child
    try:
        return await asyncio.to_thread(child.wait)
    finally:
        if child.returncode is None:
            _stop(child)


def _start(shell_command: str, lines: bytes) -> subprocess.Popen[bytes]:
    """The command gets a file, so it never sees a part of a line if this process is killed."""
    with open(os.memfd_create("records"), "w+b") as file:  # noqa: PTH123 - in memory
        file.write(lines)
        file.seek(0)
        return subprocess.Popen(shell_command, shell=True, stdin=file, start_new_session=True)  # noqa: S602 - as asked


def _stop(child: subprocess.Popen[bytes]) -> None:
    """End the command and all that it has started, so that it never runs beside that of the next ``consume``."""
    with suppress(ProcessLookupError):
        os.killpg(child.pid, signal.SIGTERM)
        with suppress(subprocess.TimeoutExpired):
            child.wait(STOP_S)
        os.killpg(child.pid, signal.SIGKILL)
