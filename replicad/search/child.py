"""The main loop of a search process. See :mod:`replicad.search.process.channel` for the protocol."""

from __future__ import annotations

import fcntl
import gc
import os
import signal
import socket
import sys
import threading
import time
import traceback
from collections.abc import Callable
from concurrent.futures import CancelledError
from contextlib import suppress
from pathlib import Path

from replicad import __version__
from replicad.errors import ReplicadError
from replicad.query.scanning import AFTER_STEP
from replicad.search.engine import execution  # noqa: F401 - load it now rather than during the first query
from replicad.search.engine.lookup import close_deleted_splits
from replicad.search.process.channel import CANCEL, REPORT_OFFSET, Channel, Crash, Reply, TaskProgress

HEARTBEAT_S = 0.1  # also the interval at which a running task checks for cancellation
CLEANUP_S = 0.5  # a deleted split occupies disk space until it is unmapped


def main(socket_fd: int) -> None:
    """Run tasks until the node closes the socket."""
    _bind_to_node()
    gc.freeze()  # parsing JSON triggers frequent collections, which need not revisit the imported modules
    channel = Channel(socket.socket(fileno=socket_fd))
    try:
        _Worker(channel).serve()
    except BaseException as exc:  # a Rust panic is not an Exception
        # Omit the message, which could quote a record.
        frame = traceback.extract_tb(exc.__traceback__)[-1]
        with suppress(OSError):
            channel.send(Crash(f"raised {type(exc).__name__} at {Path(frame.filename).name}:{frame.lineno}"))
    os._exit(1)  # do not wait for tantivy's threads


def _bind_to_node() -> None:
    """Ensure that this process exits with the node, and that it is killed first if memory runs out."""
    # systemd and terminals signal all processes of a service, but the node still needs us while it drains requests.
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    if sys.platform != "linux":
        return
    # Standard input is a pipe that the node never writes to. Have the kernel send SIGKILL when it is closed, which
    # works even if this process is stopped or stuck in native code. PR_SET_PDEATHSIG would tie us to a single thread.
    fcntl.fcntl(sys.stdin, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(sys.stdin, fcntl.F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(sys.stdin, fcntl.F_SETFL, os.O_ASYNC)
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")
    with suppress(OSError):
        Path("/proc/self/comm").write_text("replicad-search")


class _Worker:
    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._heartbeat_at = 0.0  # monotonic time
        self._heartbeat_lock = threading.Lock()  # a lookup may use several threads

    def serve(self) -> None:
        channel = self._channel
        AFTER_STEP.set(self._heartbeat)
        REPORT_OFFSET.set(lambda offset: channel.send(TaskProgress(offset)))
        channel.send(Reply(__version__, time.process_time()))
        cleanup_at = 0.0
        while True:
            if channel.is_readable(within_s=CLEANUP_S):
                self._run(channel.receive())
            if time.monotonic() >= cleanup_at:
                close_deleted_splits()
                cleanup_at = time.monotonic() + CLEANUP_S

    def _run(self, task: Callable[[], object] | None) -> None:
        if task is CANCEL:  # it refers to the previous task, which has already ended
            return
        self._heartbeat_at = time.monotonic() + HEARTBEAT_S
        try:
            result = task()
        except (ReplicadError, OSError, CancelledError) as exc:
            result = exc.with_traceback(None)
        self._channel.send(Reply(result, time.process_time()))

    def _heartbeat(self) -> None:
        if time.monotonic() < self._heartbeat_at:
            return
        with self._heartbeat_lock:
            if self._channel.is_readable(within_s=0):  # the node sends nothing but CANCEL during a task
                raise CancelledError
            self._channel.send(TaskProgress())
        self._heartbeat_at = time.monotonic() + HEARTBEAT_S
