"""Give the records of a named consumer to a shell command, each at least once.

The command is started for each group of records, and reads them as JSON lines. The consumer's position moves only after
the command has ended with status 0. So a failure or a crash can repeat records, but never skips one.

A *consumer* is a named reader whose *position*, the offset of its next record, is stored in the log.
"""

from __future__ import annotations

import asyncio
import ctypes
import itertools
import os
import signal
import subprocess
from collections.abc import Callable
from contextlib import suppress
from random import Random

from replicad.client import AsyncSubscription, Record
from replicad.errors import CommandRejected, NotMaster, StorageFull, Unavailable
from replicad.net.backoff import backoff_s
from replicad.wire.json_text import record_json

RETRY_S = 1.0  # the pause after the first failure of the command; it doubles with each further one
RETRY_MAX_S = 60.0
STOP_S = 3.0  # from SIGTERM to SIGKILL for the command
_MFD_CLOEXEC = 1


async def deliver(
    subscription: AsyncSubscription, shell_command: str, *, max_attempts: int | None, note: Callable[[str], None]
) -> None:
    """Give all records to the command, until the subscription ends or the task is cancelled.

    Args:
        subscription: The consumer's records.
        shell_command: Reads records on its standard input.
        max_attempts: How often the command may fail for the same records; None for no limit.
        note: Gets a text for each failure that is tried again.

    Raises:
        CommandRejected: The command has failed ``max_attempts`` times.
        ServiceError: For example, an admin or another instance has changed the consumer.
    """
    async for records in subscription:
        await _deliver_group(records, subscription, shell_command, max_attempts=max_attempts, note=note)
        await subscription.commit()


async def _deliver_group(
    records: list[Record],
    subscription: AsyncSubscription,
    shell_command: str,
    *,
    max_attempts: int | None,
    note: Callable[[str], None],
) -> None:
    """Run the command with these records until it succeeds."""
    lines = "".join(f"{record_json(record)}\n" for record in records).encode()
    for attempt in itertools.count(1):
        status = await _run(shell_command, lines)
        if status == 0:
            return
        text = f"the command ended with status {status} for offsets {records[0].offset} to {records[-1].offset}"
        if attempt == max_attempts:
            raise CommandRejected(text, remedy="correct the cause; the position is before them")
        delay_s = backoff_s(attempt - 1, low_s=RETRY_S, high_s=RETRY_MAX_S, rng=Random())  # noqa: S311 - jitter
        note(f"{text}; trying again in {delay_s:.1f} s")
        await asyncio.sleep(delay_s)
        # An admin may have moved the position past records that always fail. flush() then raises, and ends the retries.
        with suppress(Unavailable, NotMaster, StorageFull):
            await subscription.flush()


async def _run(shell_command: str, lines: bytes) -> int:
    """Run the command once, and return its exit status. If the task is cancelled, stop the command."""
    child = _start(shell_command, lines)  # not with asyncio: a cancellation during that await would lose the child
    try:
        return await asyncio.to_thread(child.wait)
    finally:
        if child.returncode is None:
            _stop(child)


def _start(shell_command: str, lines: bytes) -> subprocess.Popen[bytes]:
    """Start the command in a session of its own, so that :func:`_stop` can signal all its processes.

    Its input is a complete file, not a pipe, so it never sees a part of a line if this process is killed.
    """
    with os.fdopen(_memfd_create(), "w+b") as file:
        file.write(lines)
        file.seek(0)
        return subprocess.Popen(shell_command, shell=True, stdin=file, start_new_session=True)  # noqa: S602 - as asked


def _memfd_create() -> int:
    """Return an in-memory file. The packages' Python is built for an old glibc, so its os module omits this call."""
    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(b"records", _MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


def _stop(child: subprocess.Popen[bytes]) -> None:
    """End the command and all that it has started, so that it never runs beside that of the next ``consume``."""
    with suppress(ProcessLookupError):
        os.killpg(child.pid, signal.SIGTERM)
        with suppress(subprocess.TimeoutExpired):
            child.wait(STOP_S)
        os.killpg(child.pid, signal.SIGKILL)
