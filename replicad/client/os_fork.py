"""Make gRPC safe to use in a process that calls ``os.fork()``. Unrelated to log forks.

gunicorn, Celery and ``multiprocessing`` may fork after the application has used the client library. The measurements in
docs/internals/adr/0033 lead to three rules:

1. gRPC's fork handlers crash child processes, so this module loads gRPC with them disabled. Import it before gRPC.
2. A child must not call gRPC if gRPC was running in the parent. It delegates its RPCs to a helper, which is a fresh
   Python process; see :func:`needs_helper` and :mod:`replicad.client.fork.relay`.
3. A child must not free gRPC objects either, because they share sockets with the parent; see :func:`never_free`.
"""

from __future__ import annotations

import ctypes
import importlib
import os
import sys
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar
from weakref import WeakKeyDictionary, WeakSet

from replicad.client import threads
from replicad.net.grpc_tuning import FORK_SUPPORT

T = TypeVar("T")

#: Holding this lock blocks ``os.fork()``. When opening a descriptor that children must close, hold it until the
#: descriptor is registered with :func:`reset_in_child`. A child forked in between would leave the descriptor open.
NO_FORK = threads.RLock()

_never_freed: WeakSet[object] = WeakSet()
_resets: WeakKeyDictionary[Any, Callable[[Any], None]] = WeakKeyDictionary()


class _GrpcState:
    """This process's gRPC state, which forked children inherit."""

    def __init__(self) -> None:
        """Load gRPC with fork support disabled.

        gRPC reads the setting from the environment only once, so the environment is restored afterwards.
        """
        setting = os.environ.get(FORK_SUPPORT)
        # If the user has enabled gRPC's fork handlers, gRPC must not run in this process at all.
        self.needs_helper = setting is not None and setting.lower() in ("1", "true", "t", "yes", "y")
        # If the application imported gRPC first, it is too late to disable the handlers.
        self._was_imported_early = setting is None and "grpc" in sys.modules
        self._had_threads = False  # at the latest fork
        if setting is None and not self._was_imported_early:
            os.environ[FORK_SUPPORT] = "0"
            try:
                _load_grpc()
            finally:
                del os.environ[FORK_SUPPORT]

    def before_fork(self) -> None:
        """Record whether the process has other threads, which could belong to gRPC.

        This must be checked before the fork, because the child inherits only the calling thread.
        """
        NO_FORK.acquire()
        self._had_threads = _has_threads()

    def in_parent(self) -> None:
        """After a fork, warn if gRPC's fork handlers may have crashed the child."""
        NO_FORK.release()
        is_library_in_use = bool(_never_freed)  # clients register their event loops there
        # The handlers are dangerous only while gRPC is running. If needs_helper is set, this process is itself a forked
        # child whose clients run gRPC in helpers, so having threads does not imply that gRPC is running here.
        if self._was_imported_early and self._had_threads and is_library_in_use and not self.needs_helper:
            warnings.warn(
                "gRPC can crash the forked process: grpc was imported before replicad.client, so its fork handlers are"
                f" enabled; import replicad.client first, or set {FORK_SUPPORT}=0 in the environment",
                RuntimeWarning,
                stacklevel=2,
            )

    def in_child(self) -> None:
        """Prevent a newly forked child from using or freeing the parent's gRPC resources."""
        NO_FORK.release()
        if self._had_threads:
            self.needs_helper = True
        for value in _never_freed:
            # Leak a reference. Keeping the objects in a list is not enough, because it is freed at interpreter exit.
            ctypes.pythonapi.Py_IncRef(ctypes.py_object(value))
        for value, reset in list(_resets.items()):
            reset(value)


def _load_grpc() -> None:
    """Import gRPC and make its C core read the environment."""
    grpc = importlib.import_module("grpc")
    if not grpc.__version__.startswith("1.83."):
        # 1.86 does not read it until the core is first initialized. Creating a channel would trigger that, but its
        # threads would force every forked child to use a helper. This private object leaves no threads behind.
        # See docs/internals/grpcio.md.
        try:
            grpc._cython.cygrpc.CallDetails()
        except AttributeError:  # a later release has removed it
            grpc.insecure_channel("localhost").close()


def _has_threads() -> bool:
    """Return whether this process has other threads, including native threads unknown to Python."""
    try:
        return len(list(Path("/proc/self/task").iterdir())) > 1
    except OSError:
        return True  # the safe default, which at worst starts an unnecessary helper


_state = _GrpcState()
os.register_at_fork(before=_state.before_fork, after_in_parent=_state.in_parent, after_in_child=_state.in_child)


def needs_helper() -> bool:
    """Return whether gRPC must run in a separate helper process.

    A helper is needed in any of these cases:

    - This process was forked from a multithreaded parent, in which any library may have started gRPC.
    - The environment enables gRPC's fork handlers.
    - gevent or eventlet has monkey-patched the program, so gRPC's poller would become a greenlet that never yields.
    """
    return _state.needs_helper or threads.is_patched()


def never_free(value: T) -> T:
    """Prevent forked children from freeing the value and running its destructors. Returns the value.

    This does not leak in the current process, which keeps only a weak reference.
    """
    _never_freed.add(value)
    return value


def reset_in_child(value: T, reset: Callable[[T], None]) -> None:
    """Arrange for ``reset(value)`` to be called in every forked child, before ``fork()`` returns.

    ``reset`` must not hold a reference to ``value``, so pass ``Client._reset`` rather than ``self._reset``. This module
    keeps a strong reference to ``reset``, so a bound method would prevent ``value`` from ever being freed.
    """
    _resets[value] = reset
