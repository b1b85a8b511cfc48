"""Deliver a consumer's records to a shell command, with at-least-once semantics.

The command runs once per group of records and reads them as JSON lines. The consumer's position advances only after the
command exits with status 0, so a failure or crash can cause records to be redelivered but never skipped.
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
from replicad.wire.record_text import record_json

RETRY_S = 1.0  # initial retry delay; doubles after each failure
RETRY_MAX_S = 60.0
STOP_S = 3.0  # grace period between SIGTERM and SIGKILL
_MFD_CLOEXEC = 1


async def deliver(
    subscription: AsyncSubscription, shell_command: str, *, max_attempts: int | None, note: Callable[[str], None]
) -> None:
    """Deliver records to the command until the subscription ends or the task is canceled.

    Args:
        subscription: The consumer's subscription.
        shell_command: A command that reads records from standard input.
        max_attempts: The maximum number of attempts per group of records, or None for no limit.
        note: Called with a message before each retry.

    Raises:
        CommandRejected: The command failed ``max_attempts`` times.
        ServiceError: A request failed, for example because an admin or another instance modified the consumer.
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
        text = f"the command exited with status {status} for offsets {records[0].offset} to {records[-1].offset}"
        if attempt == max_attempts:
            raise CommandRejected(text, remedy="fix the command; these records will be redelivered")
        delay_s = backoff_s(attempt - 1, low_s=RETRY_S, high_s=RETRY_MAX_S, rng=Random())  # noqa: S311 - jitter
        note(f"{text}; retrying in {delay_s:.1f} s")
        await asyncio.sleep(delay_s)
        # If an admin has moved the position past the failing records, flush() raises and stops the retries.
        with suppress(Unavailable, NotMaster, StorageFull):
            await subscription.flush()


async def _run(shell_command: str, lines: bytes) -> int:
    """Run the command once and return its exit status. Canceling the task terminates the command."""
    child = _start(shell_command, lines)  # synchronous, because cancellation during an await would leak the child
    try:
        return await asyncio.to_thread(child.wait)
    finally:
        if child.returncode is None:
            _stop(child)


def _start(shell_command: str, lines: bytes) -> subprocess.Popen[bytes]:
    """Start the command in a new POSIX session, so that :func:`_stop` can also signal its child processes.

    Standard input is a file rather than a pipe, so the command never sees a truncated line if this process is killed.
    """
    with os.fdopen(_memfd_create(), "w+b") as file:
        file.write(lines)
        file.seek(0)
        return subprocess.Popen(shell_command, shell=True, stdin=file, start_new_session=True)  # noqa: S602 - intended


def _memfd_create() -> int:
    """Create an in-memory file and return its descriptor.

    This calls libc directly because the packaged Python is built for an old glibc and does not provide os.memfd_create.
    """
    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(b"records", _MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


def _stop(child: subprocess.Popen[bytes]) -> None:
    """Terminate the command and its children, so that none is still running when ``consume`` is restarted."""
    with suppress(ProcessLookupError):
        os.killpg(child.pid, signal.SIGTERM)
        with suppress(subprocess.TimeoutExpired):
            child.wait(STOP_S)
        os.killpg(child.pid, signal.SIGKILL)
