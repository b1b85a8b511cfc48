"""Programs that log from awkward contexts: ``python -m tests.support.logging_programs NAME [ARGUMENT]``.

Each program prints the messages that must end up in the log, one per line. replicad is imported lazily because some
programs need to monkey-patch the standard library first.
"""
# ruff: noqa: PLC0415

from __future__ import annotations

import asyncio
import atexit
import gc
import logging
import logging.config
import posix
import signal
import sys
import time
from collections.abc import Callable
from importlib import import_module
from itertools import count
from pathlib import Path
from typing import Any

PATIENCE_S = 60.0
SPOOL_KEY = "A" * 43 + "="

audit = logging.getLogger()
numbers = count()


def log(text: str) -> None:
    text = f"{text}-{next(numbers)}"
    audit.warning(text)
    posix.write(1, f"{text}\n".encode())  # os.write may be patched


def add_handler(mode: str = "spool") -> Any:
    from replicad.client import Encryption
    from replicad.logging import AuditHandler, handler

    # Long enough for a busy machine.
    AuditHandler._limits = handler.HandlerLimits(close_timeout_s=PATIENCE_S, disk_timeout_s=PATIENCE_S)
    encryption = Encryption(SPOOL_KEY) if mode == "encrypted" else None
    audit_handler = AuditHandler(spool="spool", strict=mode == "strict", timeout_s=PATIENCE_S, encryption=encryption)
    audit.addHandler(audit_handler)
    return audit_handler


def at_each_line(mode: str) -> None:
    """Log between any two lines of a logging call, as a signal handler can."""
    add_handler(mode)
    seen = set()

    def trace(frame: Any, *_: object) -> Any:
        location = (frame.f_code, frame.f_lineno)
        if location not in seen and "/logging/__init__" not in frame.f_code.co_filename:
            seen.add(location)
            log("nested")
        return trace

    sys.settrace(trace)
    log("outer")
    sys.settrace(None)


def signals(mode: str) -> None:
    """Log from a signal handler that repeatedly interrupts other logging calls."""
    add_handler(mode)
    remaining = 30

    def on_signal(*_: object) -> None:
        nonlocal remaining
        log("signal")
        remaining -= 1
        if remaining:
            signal.setitimer(signal.ITIMER_REAL, 0.001)

    signal.signal(signal.SIGALRM, on_signal)
    signal.setitimer(signal.ITIMER_REAL, 0.001)
    while remaining:
        log("program")


def garbage(mode: str) -> None:
    """Log from a garbage collector callback that runs in the handler's and client's internal threads."""
    from replicad.client import Client, threads

    add_handler(mode)
    log("first")
    with Client(timeout_s=PATIENCE_S) as client:
        start = client.status().size
        # Several threads update these counters. Unlike `+=`, list.pop() and next() are atomic.
        remaining = list(range(40))
        logged = count(1)

        def on_collection(*_: object) -> None:
            if remaining and threads.is_own():
                remaining.pop()
                next(logged)
                log("collector")

        gc.callbacks.append(on_collection)
        gc.set_threshold(5)
        while remaining:
            log("program")
        gc.set_threshold(700)
        records = client.tail(start)
        # Even in strict mode, logging does not block in internal threads, so wait here for the records to arrive.
        logged_count = next(logged) - 1
        for _ in range(logged_count):
            next(record for record in records if record.payload.startswith(b"collector"))


def reconfigured() -> None:
    """Log after each configuration function that closes all handlers, and from atexit callbacks."""
    atexit.register(log, "after-the-handler")
    handler = add_handler()
    atexit.register(log, "before-the-handler")
    Path("logging.ini").write_text(
        "[loggers]\nkeys=root\n[handlers]\nkeys=\n[formatters]\nkeys=\n[logger_root]\nhandlers="
    )
    functions: tuple[Callable[[], None], ...] = (
        lambda: logging.basicConfig(force=True, handlers=[logging.NullHandler()]),
        lambda: logging.config.fileConfig("logging.ini"),
        lambda: logging.config.dictConfig({"version": 1}),
    )
    for configure in functions:
        configure()
        audit.addHandler(handler)
        log("configured")


def last_words(mode: str) -> None:
    """Log while the interpreter shuts down. The record stays in the spool."""

    class LogsOnDeletion:
        def __del__(self, warning: Callable[[str], None] = audit.warning) -> None:
            warning("last words")

    add_handler(mode)
    globals()["last"] = LogsOnDeletion()


def join_greenlet(greenlet: Any, library: str) -> None:
    """Wait for a gevent or eventlet greenlet and propagate its exception, if any."""
    if library == "gevent":
        greenlet.get()
    else:
        greenlet.wait()


def patched(library: str, when: str) -> None:
    """Log and post in a program that is monkey-patched by gevent or eventlet.

    ``when`` selects whether to patch before importing replicad ("first"), after importing it ("import") or after using
    it ("use").
    """
    if when != "first":
        import_module("replicad.logging")
    if when == "use":
        add_handler("strict")
        log("unpatched")
    if library == "gevent":
        import_module("gevent.monkey").patch_all()
    else:
        import_module("eventlet").monkey_patch()
    from replicad.client import Client, Encryption

    if when != "use":
        add_handler()
    spawn = import_module(library).spawn
    with Client(timeout_s=PATIENCE_S) as client:
        start = client.status().size
        reader = spawn(lambda: next(record for record in client.tail(start) if record.text == "posted"))
        time.sleep(0.01)  # yields to the reader, and returns only if the reader does not block other greenlets
        greenlets = [spawn(log, "greenlet") for _ in range(5)]
        for greenlet in greenlets:
            join_greenlet(greenlet, library)
        client.post("posted")
        posix.write(1, b"posted\n")
        join_greenlet(reader, library)
        assert asyncio._get_running_loop() is None  # Django rejects database access inside a running loop
    if when == "first":  # large payloads are encrypted in other threads
        with Client(timeout_s=PATIENCE_S, encryption=Encryption(["A" * 43 + "="])) as client:
            for _ in range(2):
                client.post(bytes(500_000))


if __name__ == "__main__":
    program = globals()[sys.argv[1]]
    program(*sys.argv[2:])
