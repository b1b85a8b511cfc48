"""Output interfaces that decouple the tools from the command line. Implemented by ``replicad.cli.output``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from replicad.progress import Progress


class ProgressDisplay(Protocol):
    """Displays the progress of a long-running operation."""

    def show(self, progress: Progress) -> None:
        """Record the progress, and display it if an update is due."""

    def close(self) -> None:
        """Hide the progress display until the next call to :meth:`show`, so that other output can be printed."""


class Console(Protocol):
    """Prints results and messages. Callers supply each result as both text and JSON; the user selects the format."""

    def show(self, text: str, fields: Mapping[str, object]) -> None:
        """Print a result."""

    def show_completed(self, text: str, fields: Mapping[str, object]) -> None:
        """Immediately print the result of a change that has already been applied.

        If printing fails, the error message tells the user that the change itself succeeded.
        """

    def warn(self, text: str) -> None:
        """Print a warning to standard error."""

    def note(self, text: str) -> None:
        """Print an informational message."""

    def progress_line(self) -> ProgressDisplay:
        """Return a new progress display."""
