"""Threading primitives for the client library that tolerate re-entrancy and monkey-patching.

A signal handler, ``__del__`` or garbage collector callback can re-enter the library at any point, even in the library's
own threads. In addition, gevent and eventlet patch the standard library, replacing threads with greenlets that switch
to a scheduler (the hub) instead of blocking. This leads to two rules:

1. The library always uses OS threads, even in a patched program. An asyncio loop running in a greenlet would appear to
   be the running loop in every other greenlet.
2. Callers never hold a lock that these threads need. They hand over work through a ``deque`` and wait on a
   :class:`Flag`. ``threading.Event``, ``Thread.start`` and ``concurrent.futures.Future`` are unsuitable because they
   all hold such locks briefly.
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

# A private, unpatched instance of the module.
_system: Any = module_from_spec(ModuleSpec("_thread", BuiltinImporter))  # type: ignore[arg-type]
BuiltinImporter.exec_module(_system)

Lock: Callable[[], _thread.LockType] = _system.allocate_lock
RLock: Callable[[], _thread.RLock] = _system.RLock
current_id: Callable[[], int] = _system.get_ident

_library_threads: set[int | None] = set()  # live threads created by start()
os.register_at_fork(after_in_child=_library_threads.clear)


def is_patched() -> bool:
    """Return whether gevent or eventlet has patched threads or sockets, which can happen at any time."""
    for patchable in (_thread.start_new_thread, socket.socket):
        module = str(getattr(patchable, "__module__", ""))
        if module.startswith(("gevent", "eventlet")):
            return True
    return False


def start(work: Callable[[], object]) -> bool:
    """Run ``work`` in a new daemon thread. Return False if the thread cannot be started."""

    def run() -> None:
        _library_threads.add(current_id())
        try:
            work()
        finally:
            _library_threads.discard(current_id())

    if not is_own():
        _gevent_hub()  # two threads creating the first hubs concurrently would deadlock in gevent's imports
    try:
        _system.start_new_thread(run, ())
    except RuntimeError:  # thread limit reached, or the interpreter is shutting down
        return False
    return True


def release_hub() -> None:
    """Destroy this thread's gevent hub, if any, to avoid leaking its file descriptors.

    gevent creates a hub for every thread that uses sockets.
    """
    if (hub := _gevent_hub()) is not None:
        hub.destroy(destroy_loop=True)


def _gevent_hub() -> Any:
    """Return this thread's gevent hub, creating it if necessary. Return None if the program is not gevent-patched."""
    if "gevent.monkey" in sys.modules and is_patched():
        return sys.modules["gevent"].get_hub()
    return None


def is_own(thread_id: int | None = None) -> bool:
    """Return whether the thread (by default, the current one) was created by :func:`start`.

    Code running in such a thread must not make blocking calls into the client library, because the thread could end up
    waiting for itself.
    """
    return (thread_id or current_id()) in _library_threads


class Flag:
    """An event with a single waiter. Setting it never blocks and is safe from any context.

    If the waiter is a thread, it blocks on a lock that :meth:`set` releases. If the waiter is a greenlet, blocking on a
    lock would stall all other greenlets in its thread, so it waits for :meth:`set` to write a byte to a socket pair.
    """

    def __init__(self) -> None:
        self.is_set = False
        self._lock = Lock()  # locked while the flag is not set
        self._lock.acquire()
        # The socket for waking a waiting greenlet, if any. It is kept in a list because pop() is atomic, so exactly one
        # caller obtains and closes it without locking.
        self._senders: list[_socket.socket] = []

    def set(self) -> None:
        self.is_set = True
        with suppress(RuntimeError):  # already set
            self._lock.release()
        self._wake_greenlet()

    def clear(self) -> None:
        self.is_set = False
        self._lock.acquire(blocking=False)

    def wait(self, timeout_s: float | None = None) -> bool:
        """Block this thread and all its greenlets until the flag is set. Return False on timeout."""
        if self.is_set:
            return True
        limit_s = -1 if timeout_s is None else max(0.0, timeout_s)  # for a lock, -1 means no limit
        if self._lock.acquire(timeout=limit_s):
            return True
        # The flag may have been set while a signal handler consumed the rest of the timeout.
        return self.is_set

    def wait_yielding(self, timeout_s: float | None = None) -> bool:
        """Like :meth:`wait`, but let other greenlets run."""
        started = time.monotonic()
        if not self.is_set and is_patched() and not is_own():
            # Hub callbacks, such as signal handlers, cannot yield. gevent and eventlet then raise AssertionError or
            # RuntimeError, and we fall back to blocking the thread. OSError covers the timeout.
            with suppress(AssertionError, RuntimeError, OSError):
                self._wait_on_socket(timeout_s)
        remaining_s = None if timeout_s is None else started + timeout_s - time.monotonic()
        return self.wait(remaining_s)

    def _wait_on_socket(self, timeout_s: float | None) -> None:
        """Wait on a patched socket, which lets other greenlets run. Raises TimeoutError after ``timeout_s``."""
        receiver, sender = socket.socketpair()
        try:
            # Any thread may set the flag, but patched sockets are bound to one thread, so send on an unpatched socket.
            self._senders.append(_socket.socket(fileno=sender.detach()))
            receiver.settimeout(timeout_s)
            if not self.is_set:  # the flag may have been set before the socket was registered
                receiver.recv(1)
        finally:
            self._wake_greenlet()
            receiver.close()

    def _wake_greenlet(self) -> None:
        """Wake the waiting greenlet, if there is one, and close the sending end of its socket pair."""
        if self._senders:
            # IndexError means that another caller took the socket first.
            with suppress(IndexError, OSError), closing(self._senders.pop()) as sender:
                sender.send(b"!", socket.MSG_NOSIGNAL)
