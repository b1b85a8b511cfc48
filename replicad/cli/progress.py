"""The progress bar of ``post --lines``, shown on standard error.

This module is imported only if standard error is a terminal, because the ``rich`` library takes 50 ms to load.
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from rich.console import Console
from rich.progress import BarColumn, Progress, ProgressColumn, SpinnerColumn, TextColumn, TimeRemainingColumn

from replicad.cli.options import wants_color


def terminal() -> Console:
    """Return a rich console for standard error."""
    return Console(stderr=True, no_color=not wants_color(), highlight=False, markup=False, emoji=False)


@contextmanager
def line_progress(descriptor: int) -> Iterator[Callable[[int, int], None]]:
    """Show a progress bar for lines read from ``descriptor``, or just a counter if the input size is unknown.

    Yields a callback that takes the number of lines and bytes completed so far.
    """
    status = os.fstat(descriptor)
    total = status.st_size if stat.S_ISREG(status.st_mode) else None
    lines = TextColumn("{task.fields[lines]:,} lines confirmed, {task.fields[rate]:,.0f}/s", markup=False)
    columns: list[ProgressColumn] = [SpinnerColumn(), lines]
    if total:
        columns = [BarColumn(), TextColumn("{task.percentage:>3.0f}%", markup=False), lines, TimeRemainingColumn()]
    started = time.monotonic()
    with Progress(*columns, console=terminal(), transient=True) as progress:
        task = progress.add_task("", total=total, lines=0, rate=0.0)

        def update(count: int, done_bytes: int) -> None:
            progress.update(task, completed=done_bytes, lines=count, rate=count / (time.monotonic() - started))

        yield update
