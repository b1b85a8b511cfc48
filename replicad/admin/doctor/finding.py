"""The result of a check."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum


class Result(StrEnum):
    """The outcome of a check. Only FAILED affects the exit code."""

    OK = "ok"
    WARNING = "warning"  # the node works but needs attention
    FAILED = "failed"
    SKIPPED = "skipped"  # the check could not run; the message explains why


@dataclass(frozen=True, slots=True)
class Finding:
    """One line of the report. Warnings and failures include a remedy."""

    check: str  # the check name, such as "disk"; a check can produce several findings
    result: Result
    message: str
    remedy: str = ""


def ok(check: str, message: str) -> Finding:
    """Return a finding for a check that passed."""
    return Finding(check, Result.OK, message)


def warning(check: str, message: str, remedy: str) -> Finding:
    """Return a finding for a problem that does not prevent the node from working."""
    return Finding(check, Result.WARNING, message, remedy)


def failed(check: str, message: str, remedy: str) -> Finding:
    """Return a finding for a problem that must be fixed."""
    return Finding(check, Result.FAILED, message, remedy)


def skipped(check: str, why: str, remedy: str = "") -> Finding:
    """Return a finding for a check that was skipped. ``remedy`` tells the user how to get the check to run."""
    return Finding(check, Result.SKIPPED, why, remedy)


def from_error(check: str, text: str) -> Finding:
    """Convert an error message to a FAILED finding, splitting it into problem and remedy at a semicolon or colon."""
    separator = "; " if "; " in text else ": "
    message, _, remedy = text.partition(separator)
    return failed(check, message, remedy)
