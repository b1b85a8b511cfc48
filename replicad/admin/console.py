"""How a tool reports to its user without knowing the command line. ``replicad.cli.output`` implements this."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol


class ProgressDisplay(Protocol):
    """Shows how much of long work is done."""

    def show(self, part: float) -> None:
        """Show the part that is done, from 0 to 1."""

    def close(self) -> None:
        """Remove the display until the next call of :meth:`show`, so that other output can be printed."""


class Console(Protocol):
    """Takes results and notes. Each result is given as text and as JSON fields; the user has chosen which to get."""

    def show(self, text: str, fields: Mapping[str, object]) -> None:
        """Print a result."""

    def show_completed(self, text: str, fields: Mapping[str, object]) -> None:
        """Print the result of a change at once. If that fails, the error also says that the change was made."""

    def note(self, text: str) -> None:
        """Print a remark that is not a result."""

    def progress_line(self, work: str) -> ProgressDisplay:
        """Return a display for the progress of ``work``, which is a word such as "archiving"."""
