"""Threads and waits for the client library that work wherever Python can run a program's code.

A signal handler, ``__del__`` or a callback of the garbage collector can call the library between any two steps of
another call, also in the library's own threads. And gevent and eventlet replace the module ``threading``. So:

1. The library's threads are threads of the system, also in a patched program. An asyncio loop in a greenlet would count
   as the running loop of all greenlets.
2. A caller holds no lock that these threads need. It hands work over in a ``deque``, and waits for a :class:`Flag`.
   ``threading.Event``, ``Thread.start`` and ``concurrent.futures.Future`` all hold such locks for a moment.
"""

from __future__ import annotations

import _socket
import _thread
import os
import socket
import sys
import time
from collections.abc import Callable
from contextlib import closing, suppress
from importlib.machinery import BuiltinImporter, ModuleSpec
from importlib.util import module_from_spec
from typing import Any

# A second instance of the module, which nobody has patched.
_system: Any = module_from_spec(ModuleSpec("_thread", BuiltinImporter))  # type: ignore[arg-type]
BuiltinImporter.exec_module(_system)

Lock: Callable[[], _thread.LockType] = _system.allocate_lock
RLock: Callable[[], _thread.RLock] = _system.RLock
current_id: Callable[[], int] = _system.get_ident

_own: set[int | None] = set()
os.register_at_fork(after_in_child=_own.clear)


def is_patched() -> bool:
    """Return whether gevent or eventlet has patched threads or sockets. A program can do so at any time."""
    modules = (str(getattr(each, "__module__", "")) for each in (_thread.start_new_thread, socket.socket))
    return any(name.startswith(("gevent", "eventlet")) for name in modules)


def start(work: Callable[[], object]) -> bool:
    """Run ``work`` in a new thread, which does not keep the program from ending. Return False if none can start."""

    def run() -> None:
        _own.add(current_id())
        try:
            work()
        finally:
            _own.discard(current_id())

    if not is_own():
        _gevent_hub()  # two threads that create the first hubs at once deadlock in gevent's imports
    try:
        _system.start_new_thread(run, ())
    except RuntimeError:  # the system's limit, or the interpreter shuts down
        return False
    return True


def release_hub() -> None:
    """Free the hub that gevent creates for a thread that uses sockets. Its descriptors would outlast the thread."""
    if (hub := _gevent_hub()) is not None:
        hub.destroy(destroy_loop=True)


def _gevent_hub() -> Any:
    """Return the hub of this thread, and create it if necessary; None if gevent has not patched the program."""
    return sys.modules["gevent"].get_hub() if "gevent.monkey" in sys.modules and is_patched() else None


def is_own(thread_id: int | None = None) -> bool:
    """Return whether :func:`start` has started the thread; by default the current one."""
    return (thread_id or current_id()) in _own


class Flag:
    """An event for one waiting thread. Any code may set it, and that never blocks."""

    def __init__(self) -> None:
        self.is_set = False
        self._gate = Lock()
        self._gate.acquire()
        self._bells: list[_socket.socket] = []  # of a waiting greenlet; whoever takes it out closes it

    def set(self) -> None:
        self.is_set = True
        with suppress(RuntimeError):  # it was set before
            self._gate.release()
        self._ring()

    def clear(self) -> None:
        self.is_set = False
        self._gate.acquire(blocking=False)

    def wait(self, timeout_s: float | None = None) -> bool:
        """Block this thread, with all its greenlets, until the flag is set. Return False after ``timeout_s``."""
        limit_s = -1 if timeout_s is None else max(0.0, timeout_s)
        return self.is_set or self._gate.acquire(timeout=limit_s) or self.is_set  # a signal handler may take the time

    def wait_yielding(self, timeout_s: float | None = None) -> bool:
        """Like :meth:`wait`, but other greenlets run meanwhile."""
        began = time.monotonic()
        if not self.is_set and is_patched() and not is_own():
            # A callback of the hub, such as a signal handler, may not yield: gevent and eventlet raise the first two.
            with suppress(AssertionError, RuntimeError, OSError):
                self._wait_for_bell(timeout_s)
        return self.wait(None if timeout_s is None else began + timeout_s - time.monotonic())

    def _wait_for_bell(self, timeout_s: float | None) -> None:
        ear, bell = socket.socketpair()
        try:
            self._bells.append(_socket.socket(fileno=bell.detach()))  # a patched socket belongs to one thread
            ear.settimeout(timeout_s)
            if not self.is_set:
                ear.recv(1)
        finally:
            self._ring()
            ear.close()

    def _ring(self) -> None:
        if self._bells:
            with suppress(IndexError, OSError), closing(self._bells.pop()) as bell:
                bell.send(b"!", socket.MSG_NOSIGNAL)
