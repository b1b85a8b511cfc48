"""The result of a check."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum


class Result(StrEnum):
    """How a check has ended. Only FAILED changes the exit code."""

    OK = "ok"
    WARNING = "warning"  # the node works, but needs attention
    FAILED = "failed"
    SKIPPED = "skipped"  # the check cannot be made; the message says why


@dataclass(frozen=True, slots=True)
class Finding:
    """A line of the report. Warnings and failures have a remedy."""

    check: str  # its name, such as "disk"; one check can have several findings
    result: Result
    message: str
    remedy: str = ""


def ok(check: str, message: str) -> Finding:
    """Return a finding without a problem."""
    return Finding(check, Result.OK, message)


def warning(check: str, message: str, remedy: str) -> Finding:
    """Return a problem that does not stop the node."""
    return Finding(check, Result.WARNING, message, remedy)


def failed(check: str, message: str, remedy: str) -> Finding:
    """Return a problem that must be corrected."""
    return Finding(check, Result.FAILED, message, remedy)


def skipped(check: str, why: str, remedy: str = "") -> Finding:
    """Return the finding of a check that cannot be made; ``remedy`` makes it possible."""
    return Finding(check, Result.SKIPPED, why, remedy)


def from_error(check: str, text: str) -> Finding:
    """Return the failure for an error in the form ``what happened; what to do``, or ``what happened: what to do``."""
    separator = "; " if "; " in text else ": "
    message, _, remedy = text.partition(separator)
    return failed(check, message, remedy)
