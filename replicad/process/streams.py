"""The standard streams of a daemon. Imports nothing slow."""

from __future__ import annotations

import errno
import os
import sys
from typing import TextIO

from replicad.errors import ExitCode


def say(text: str, stream: TextIO | None = None) -> int:
    """Print text on ``stream``, or on standard output, and flush it. Return the exit code.

    Unlike ``print``, it ends in no traceback if the disk is full or the pipe is closed.
    """
    stream = stream or sys.stdout
    try:
        print(text, file=stream, flush=True)
    except OSError as exc:
        # The interpreter flushes again when it exits. Send that to /dev/null, so that it does not fail too.
        descriptor = os.open(os.devnull, os.O_WRONLY)
        os.dup2(descriptor, stream.fileno())
        os.close(descriptor)
        # A reader that has closed its pipe, as `head` does, is no error.
        if exc.errno != errno.EPIPE and stream is sys.stdout:
            print_error(f"replicad: cannot write to standard output: {exc.strerror}")
            return ExitCode.STORAGE
    return ExitCode.OK


def print_error(text: str) -> None:
    """Print text on standard error. A failure is ignored: the exit code still reports the error."""
    say(text, sys.stderr)
