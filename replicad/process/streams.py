"""Write to the standard streams. This module avoids slow imports."""

from __future__ import annotations

import errno
import os
import sys
from typing import TextIO

from replicad.errors import ExitCode


def say(text: str, stream: TextIO | None = None, *, end: str = "\n") -> int:
    """Print and flush text to ``stream``, or to standard output by default, and return an exit code.

    Unlike ``print``, this does not raise if the disk is full or the pipe is closed.
    """
    stream = stream or sys.stdout
    try:
        print(text, end=end, file=stream, flush=True)
    except OSError as exc:
        # Redirect the stream to /dev/null so that the interpreter's final flush does not fail too.
        descriptor = os.open(os.devnull, os.O_WRONLY)
        os.dup2(descriptor, stream.fileno())
        os.close(descriptor)
        # It is not an error for the reader to close the pipe, as `head` does.
        if exc.errno != errno.EPIPE and stream is sys.stdout:
            print_error(f"replicad: cannot write to standard output: {exc.strerror}")
            return ExitCode.STORAGE
    return ExitCode.OK


def print_error(text: str) -> None:
    """Print text to standard error. Write failures are ignored because the exit code still signals the error."""
    say(text, sys.stderr)
