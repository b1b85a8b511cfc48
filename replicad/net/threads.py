"""Threads and waits for the client library that work wherever Python can run a program's code.

A signal handler, ``__del__`` or a callback of the garbage collector can call the library between any two steps of
another call, also in the library's own threads. And gevent and eventlet replace the module ``threading``. So:

1. The library's threads are threads of the system, also in a patched program. An asyncio loop in a greenlet would count
   as the running loop of all greenlets.
2. A caller holds no lock that these threads need. It hands work over in a ``deque``, and waits for a :class:`Flag`.
   ``threading.Event``, ``Thread.start`` and ``concurrent.futures.Future`` all hold such locks for a moment.

gevent and eventlet run many *greenlets* in one thread of the system. They *patch* the standard library, so that a
greenlet that would block switches to their scheduler, the *hub*.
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

_library_threads: set[int | None] = set()  # the running threads that start() has started
os.register_at_fork(after_in_child=_library_threads.clear)


def is_patched() -> bool:
    """Return whether gevent or eventlet has patched threads or sockets. A program can do so at any time."""
    for patchable in (_thread.start_new_thread, socket.socket):
        module = str(getattr(patchable, "__module__", ""))
        if module.startswith(("gevent", "eventlet")):
            return True
    return False


def start(work: Callable[[], object]) -> bool:
    """Run ``work`` in a new thread, which does not keep the program from ending. Return False if none can start."""

    def run() -> None:
        _library_threads.add(current_id())
        try:
            work()
        finally:
            _library_threads.discard(current_id())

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
    if "gevent.monkey" in sys.modules and is_patched():
        return sys.modules["gevent"].get_hub()
    return None


def is_own(thread_id: int | None = None) -> bool:
    """Return whether :func:`start` has started the thread; by default the current one.

    Code in such a thread must not wait for the library, because it might wait for itself.
    """
    return (thread_id or current_id()) in _library_threads


class Flag:
    """An event for one waiting thread. Any code may set it, and that never blocks.

    A thread waits by acquiring a lock, which :meth:`set` releases. A greenlet must not do so, because that would stop
    all greenlets of its thread. It reads from a socket pair instead, to which :meth:`set` writes a byte.
    """

    def __init__(self) -> None:
        self.is_set = False
        self._lock = Lock()  # locked while the flag is not set
        self._lock.acquire()
        # The socket that wakes a waiting greenlet, if there is one. It is in a list because pop() is atomic: only one
        # caller gets the socket and closes it, without a lock.
        self._senders: list[_socket.socket] = []

    def set(self) -> None:
        self.is_set = True
        with suppress(RuntimeError):  # it was set before
            self._lock.release()
        self._wake_greenlet()

    def clear(self) -> None:
        self.is_set = False
        self._lock.acquire(blocking=False)

    def wait(self, timeout_s: float | None = None) -> bool:
        """Block this thread, with all its greenlets, until the flag is set. Return False after ``timeout_s``."""
        if self.is_set:
            return True
        limit_s = -1 if timeout_s is None else max(0.0, timeout_s)  # for a lock, -1 means no limit
        if self._lock.acquire(timeout=limit_s):
            return True
        # A signal handler may have used up the time of the wait, while the flag was set.
        return self.is_set

    def wait_yielding(self, timeout_s: float | None = None) -> bool:
        """Like :meth:`wait`, but other greenlets run meanwhile."""
        began = time.monotonic()
        if not self.is_set and is_patched() and not is_own():
            # A callback of the hub, such as a signal handler, must not yield. gevent and eventlet then raise
            # AssertionError or RuntimeError, and we block the thread instead. OSError includes the timeout.
            with suppress(AssertionError, RuntimeError, OSError):
                self._wait_on_socket(timeout_s)
        remaining_s = None if timeout_s is None else began + timeout_s - time.monotonic()
        return self.wait(remaining_s)

    def _wait_on_socket(self, timeout_s: float | None) -> None:
        """Wait on a patched socket, which lets other greenlets run. Raises TimeoutError after ``timeout_s``."""
        receiver, sender = socket.socketpair()
        try:
            # Any thread may set the flag, but a patched socket belongs to one. So the sender becomes an unpatched one.
            self._senders.append(_socket.socket(fileno=sender.detach()))
            receiver.settimeout(timeout_s)
            if not self.is_set:  # it may have been set before the sender was in the list
                receiver.recv(1)
        finally:
            self._wake_greenlet()
            receiver.close()

    def _wake_greenlet(self) -> None:
        """Wake the waiting greenlet, if there is one, and close the sending end of its socket pair."""
        if self._senders:
            # IndexError: another caller has taken the socket meanwhile.
            with suppress(IndexError, OSError), closing(self._senders.pop()) as sender:
                sender.send(b"!", socket.MSG_NOSIGNAL)
