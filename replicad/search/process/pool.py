"""Start and supervise the child processes that evaluate queries and build the index.

Each process runs one task at a time, so a crash or hang affects only that task. Processes are started on demand, never
in response to a failure, so there is no restart loop. A task is a picklable callable, and because the child works on a
copy of its arguments, the caller can simply retry it.
"""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import CancelledError
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar, cast

from replicad import __version__
from replicad.query.caches import SEARCHER, call_for
from replicad.query.scanning import end_step
from replicad.search.process.channel import CANCEL, Channel, Crash, Reply, TaskProgress

T = TypeVar("T")

CHILD_MODULE = "replicad.search.child"
POLL_S = 0.1  # how often a waiting thread checks for cancellation
START_S = 30.0  # timeout for starting the interpreter
EXIT_S = 1.0  # a killed process can be stuck in disk I/O, so do not wait for it indefinitely
SOCKET_BYTES = 2 << 20  # a task that fits in the socket buffer is sent without reacquiring the GIL

_PROGRAM = "import sys; sys.path[:] = sys.argv[2:]; from {module} import main; main(int(sys.argv[1]))"


class ProcessFailed(Exception):
    """A search process crashed, hung or could not be started.

    Attributes:
        offset: The last record offset that the task reported, if any.
    """

    def __init__(self, reason: str, offset: int | None = None) -> None:
        super().__init__(f"a search process {reason}")
        self.offset = offset


class InstallationChanged(ProcessFailed):
    """No process can be started because the node's Python or code was replaced, as happens during an upgrade."""

    def __init__(self, cause: str) -> None:
        super().__init__(f"could not be started ({cause}); if replicad was upgraded, restart the node")


class ProcessPool:
    """Runs tasks in child processes, one for each thread that is currently in :meth:`run`.

    The most recently used process is reused first. A pool that is used by a single thread therefore runs all tasks in
    the same process, until that process fails or is stopped.

    Attributes:
        cpu_s: The total CPU time that the processes have reported.
    """

    def __init__(self, *, hang_s: float, on_failure: Callable[[ProcessFailed], None]) -> None:
        """A process is killed if it is silent for ``hang_s``. ``on_failure`` is called in the task's thread."""
        self._hang_s = hang_s
        self._on_failure = on_failure
        self._lock = threading.Lock()
        self._idle: list[_Process] = []
        self._busy: set[_Process] = set()
        self._is_closed = False
        self.cpu_s = 0.0

    def run(self, task: Callable[[], T]) -> T:
        """Run the task in a child process, blocking until it finishes.

        Raises:
            ProcessFailed: The process failed, and has been killed.
            CancelledError: ``end_step()`` raised it in this thread, and the task has stopped.
            ReplicadError, OSError: The task raised it.
        """
        try:
            result = self._run(task)
        except ProcessFailed as failure:
            if not self._is_closed:
                self._on_failure(failure)
            raise
        if isinstance(result, Exception):
            raise result
        return cast(T, result)

    @property
    def running_tasks(self) -> int:
        return len(self._busy)

    def warm_up(self) -> float:
        """Start a process unless one is idle, and return the seconds that this took. Raises ProcessFailed."""
        if self._idle:
            return 0.0
        started = time.monotonic()
        self.run(os.getpid)
        return time.monotonic() - started

    def _run(self, task: Callable[[], object]) -> object:
        process = self._acquire()
        cpu_before_s = process.cpu_s
        try:
            result = process.run(task)
        except BaseException:
            process.close()
            with self._lock:
                self._busy.remove(process)
            raise
        with self._lock:
            self._busy.remove(process)
            self._idle.append(process)
            self.cpu_s += process.cpu_s - cpu_before_s
        return result

    def _acquire(self) -> _Process:
        with self._lock:
            if self._is_closed:
                raise ProcessFailed("cannot be started because the node is shutting down")
            # If several idle processes were killed at once, they must not use up a task's retries.
            while len(self._idle) > 1 and self._idle[-1].has_exited:
                self._idle.pop().close()
            try:
                process = self._idle.pop() if self._idle else _Process(self._hang_s)
            except FileNotFoundError as exc:
                raise InstallationChanged(f"{sys.executable} does not exist") from exc
            except OSError as exc:
                raise ProcessFailed(f"could not be started: {exc}") from exc
            self._busy.add(process)
            return process

    def stop_idle(self, *, idle_s: float = 0.0) -> None:
        """Free the memory of processes that have been idle for at least ``idle_s``, and report any that died."""
        with self._lock:
            dead = [process for process in self._idle if process.has_exited]
            unused = [process for process in self._idle if process.idle_s >= idle_s or process in dead]
            self._idle = [process for process in self._idle if process not in unused]
        for process in unused:
            if process in dead and not self._is_closed:
                self._on_failure(ProcessFailed(process.exit_reason()))
            process.close()

    def close(self) -> None:
        """Kill all processes. Running and future tasks raise ProcessFailed."""
        with self._lock:
            self._is_closed = True
            for process in self._busy:
                process.kill()
        self.stop_idle()


class _Process:
    def __init__(self, hang_s: float) -> None:
        """Start the process without waiting for it to become ready. Raises OSError."""
        # Use a fresh interpreter, because forking is unsafe once gRPC has started its threads.
        python = [sys.executable, "-I"] if sys.flags.isolated else [sys.executable]
        ours, theirs = socket.socketpair()
        with theirs:
            try:
                for end in (ours, theirs):
                    end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SOCKET_BYTES)
                self._popen = subprocess.Popen(
                    [*python, "-c", _PROGRAM.format(module=CHILD_MODULE), str(theirs.fileno()), *sys.path],
                    stdin=subprocess.PIPE,  # the child is killed when this pipe closes
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,  # a panic message could quote a record
                    pass_fds=[theirs.fileno()],
                )
            except OSError:
                ours.close()
                raise
        # Reap the process as soon as it exits. The pool may not look at it for minutes, or ever again after close().
        with suppress(RuntimeError):  # the system's thread limit was reached, so leave it to the pool
            threading.Thread(target=self._popen.wait, name="search-reaper", daemon=True).start()
        ours.settimeout(hang_s)
        self._channel = Channel(ours)
        self._hang_s = hang_s
        self._is_ready = False
        self._offset: int | None = None  # last reported by the current task
        self._used_at = time.monotonic()
        self.cpu_s = 0.0

    @property
    def idle_s(self) -> float:
        return time.monotonic() - self._used_at

    @property
    def has_exited(self) -> bool:
        return self._popen.poll() is not None

    def run(self, task: Callable[[], object]) -> object:
        """Return the task's result or exception. Raises ProcessFailed."""
        self._offset = None
        try:
            if not self._is_ready:
                version = self._await_reply(START_S)
                if version != __version__:
                    raise InstallationChanged(f"version {version} is installed, but the node runs {__version__}")
                self._is_ready = True
            self._channel.send(partial(call_for, SEARCHER.get(), task))
            return self._await_reply(self._hang_s)
        except TimeoutError:
            raise ProcessFailed("stopped responding and was killed", self._offset) from None
        except OSError:
            reason = self.exit_reason()
            if not self._is_ready and self._popen.returncode == 1:  # an import has failed
                raise InstallationChanged(f"Python {reason}") from None
            raise ProcessFailed(reason, self._offset) from None
        finally:
            self._used_at = time.monotonic()

    def _await_reply(self, timeout_s: float) -> Any:
        is_canceled = False
        # Count polls instead of reading the clock, so that suspending the whole machine does not look like a hang.
        silent_polls = 0
        while silent_polls * POLL_S < timeout_s:
            silent_polls += 1
            if self._channel.is_readable(within_s=POLL_S):
                silent_polls = 0
                match self._channel.receive():
                    case Reply(result, cpu_s):
                        self.cpu_s = cpu_s
                        return result
                    case Crash(reason):
                        raise ProcessFailed(reason, self._offset)
                    case TaskProgress(offset) if offset is not None:
                        self._offset = offset
            if not is_canceled and _is_caller_canceled():
                is_canceled = True
                self._channel.send(CANCEL)
        raise TimeoutError

    def exit_reason(self) -> str:
        try:
            status = self._popen.wait(EXIT_S)
        except subprocess.TimeoutExpired:
            return "closed its connection"
        if status == -signal.SIGKILL:
            return "was killed, possibly because it ran out of memory"
        return f"crashed with signal {-status}" if status < 0 else f"exited with status {status}"

    def kill(self) -> None:
        self._popen.kill()

    def close(self) -> None:
        self.kill()
        self._channel.close()
        with suppress(subprocess.TimeoutExpired):
            self._popen.communicate(timeout=EXIT_S)  # closes the pipe and reaps the process


def _is_caller_canceled() -> bool:
    try:
        end_step()
    except CancelledError:
        return True
    return False
