"""Programs that log in awkward places: ``python -m tests.support.logging_programs NAME [ARGUMENT]``.

Each prints the texts that must be in the log, one on each line. It imports replicad late, because some patch first.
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

audit = logging.getLogger()
numbers = count()


def log(text: str) -> None:
    text = f"{text}-{next(numbers)}"
    audit.warning(text)
    posix.write(1, f"{text}\n".encode())  # os.write may be patched


def add_handler(mode: str = "spool") -> Any:
    from replicad.logging import AuditHandler, handler

    # Long enough for a busy machine.
    AuditHandler._limits = handler.HandlerLimits(close_timeout_s=PATIENCE_S, disk_timeout_s=PATIENCE_S)
    made = AuditHandler(spool="spool", strict=mode == "strict", timeout_s=PATIENCE_S)
    audit.addHandler(made)
    return made


def at_each_line(mode: str) -> None:
    """Log between any two lines of a logging call, as a signal handler can."""
    add_handler(mode)
    seen = set()

    def trace(frame: Any, *_: object) -> Any:
        if (place := (frame.f_code, frame.f_lineno)) not in seen and "/logging/__init__" not in place[0].co_filename:
            seen.add(place)
            log("nested")
        return trace

    sys.settrace(trace)
    log("outer")
    sys.settrace(None)


def signals(mode: str) -> None:
    add_handler(mode)
    left = list(range(30))

    def on_signal(*_: object) -> None:
        log("signal")
        if left.pop():
            signal.setitimer(signal.ITIMER_REAL, 0.001)

    signal.signal(signal.SIGALRM, on_signal)
    signal.setitimer(signal.ITIMER_REAL, 0.001)
    while left:
        log("program")


def garbage(mode: str) -> None:
    """Log from a callback of the garbage collector, in the threads of the handler and of the client, too."""
    from replicad.client import Client
    from replicad.net import threads

    add_handler(mode)
    log("first")
    with Client(timeout_s=PATIENCE_S) as client:
        start, left, logged = client.status().size, list(range(40)), count(1)

        def collected(*_: object) -> None:
            if left and threads.is_own():
                left.pop()
                next(logged)
                log("collector")

        gc.callbacks.append(collected)
        gc.set_threshold(5)
        while left:
            log("program")
        gc.set_threshold(700)
        records = client.tail(start)
        for _ in range(next(logged) - 1):  # a strict call in these threads does not wait
            next(each for each in records if each.payload.startswith(b"collector"))


def reconfigured() -> None:
    """Log after each function that closes all handlers, and in functions of atexit."""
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


def last_words() -> None:
    """Log while the interpreter shuts down. The record stays in the spool."""

    class Last:
        def __del__(self, warning: Callable[[str], None] = audit.warning) -> None:
            warning("last words")

    add_handler()
    globals()["last"] = Last()


def patched(library: str, when: str) -> None:
    """Patch ``when``: "first", after the "import" of replicad, or after its "use"."""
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
        reader = spawn(lambda: next(each for each in client.tail(start) if each.text == "posted"))
        time.sleep(0.01)  # the reader waits; this greenlet goes on only if that does not block the others
        for each in [spawn(log, "greenlet") for _ in range(5)]:
            (each.get if library == "gevent" else each.wait)()
        client.post("posted")
        posix.write(1, b"posted\n")
        (reader.get if library == "gevent" else reader.wait)()
        assert asyncio._get_running_loop() is None  # or Django would refuse to use its database
    if when == "first":  # large payloads are encrypted in other threads
        with Client(timeout_s=PATIENCE_S, encryption=Encryption(["A" * 43 + "="])) as client:
            for _ in range(2):
                client.post(bytes(500_000))


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
