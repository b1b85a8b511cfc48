"""Make gRPC safe in a process that calls ``os.fork()``. This has nothing to do with a fork of the log.

gunicorn, Celery and ``multiprocessing`` fork after a program may have used the client library. Three rules follow from
the measurements in docs/understand/adr/0033:

1. gRPC's own fork handlers crash children, so this module imports gRPC with them turned off. Import it before gRPC.
2. A child must not call gRPC if it ran in the parent. It leaves its calls to a *helper*, a new Python process: see
   :func:`needs_helper` and :mod:`replicad.client.fork.relay`.
3. A child must not free gRPC's objects either, because they share sockets with the parent: see :func:`never_free`.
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

from replicad.net import threads
from replicad.net.grpc_tuning import FORK_SUPPORT

T = TypeVar("T")

#: ``os.fork()`` waits for this lock. If a child must close some file descriptor, hold the lock from opening it until
#: :func:`reset_in_child` has registered it. A child that is forked in between would not know of the descriptor.
NO_FORK = threads.RLock()

_never_freed: WeakSet[object] = WeakSet()
_resets: WeakKeyDictionary[Any, Callable[[Any], None]] = WeakKeyDictionary()


class _GrpcState:
    """The state of gRPC in this process. A child inherits it."""

    def __init__(self) -> None:
        """Load gRPC, which reads its environment only once, and leave the environment as it was."""
        setting = os.environ.get(FORK_SUPPORT)
        # If the user has turned gRPC's fork handlers on, gRPC must not run in this process at all.
        self.needs_helper = setting is not None and setting.lower() in ("1", "true", "t", "yes", "y")
        # If the program has imported gRPC before us, it is too late to turn the handlers off.
        self._was_imported_early = setting is None and "grpc" in sys.modules
        self._had_threads = False  # at the latest fork
        if setting is None and not self._was_imported_early:
            os.environ[FORK_SUPPORT] = "0"
            try:
                _load_grpc()
            finally:
                del os.environ[FORK_SUPPORT]

    def before_fork(self) -> None:
        """Note whether gRPC may be running. The child cannot find that out, because it inherits only one thread."""
        NO_FORK.acquire()
        self._had_threads = _has_threads()

    def in_parent(self) -> None:
        """After a fork, warn if gRPC's fork handlers may have crashed the child."""
        NO_FORK.release()
        is_library_in_use = bool(_never_freed)  # clients register their event loops there
        # The handlers are dangerous while gRPC runs. With needs_helper, this process is itself a forked child, whose
        # clients run gRPC only in their helper processes. So their threads are no sign that it runs here.
        if self._was_imported_early and self._had_threads and is_library_in_use and not self.needs_helper:
            warnings.warn(
                "gRPC can crash the forked process: grpc was imported before replicad.client, so its fork handlers are"
                f" on; import replicad.client first, or set {FORK_SUPPORT}=0 in the environment",
                RuntimeWarning,
                stacklevel=2,
            )

    def in_child(self) -> None:
        """After a fork, keep the child from using or freeing what belongs to the parent's gRPC."""
        NO_FORK.release()
        if self._had_threads:
            self.needs_helper = True
        for value in _never_freed:
            # Leak a reference. A list of the objects would not do: it is freed when the interpreter exits.
            ctypes.pythonapi.Py_IncRef(ctypes.py_object(value))
        for value, reset in list(_resets.items()):
            reset(value)


def _load_grpc() -> None:
    """Import gRPC and make its C core read the environment."""
    grpc = importlib.import_module("grpc")
    if not grpc.__version__.startswith("1.83."):
        # 1.86 defers that until the core is first initialized. A channel would do so too, but its threads would force
        # every forked child to use a helper. This private object leaves none.
        grpc._cython.cygrpc.CallDetails()


def _has_threads() -> bool:
    """Return whether this process has other threads, including those that Python does not know."""
    try:
        return len(list(Path("/proc/self/task").iterdir())) > 1
    except OSError:
        return True  # the safe answer: it only costs a helper process


_state = _GrpcState()
os.register_at_fork(before=_state.before_fork, after_in_parent=_state.in_parent, after_in_child=_state.in_child)


def needs_helper() -> bool:
    """Return whether gRPC must run in another process.

    It must if this process was forked from one with threads: gRPC has threads while it runs, whichever library uses it.
    It also must if the environment turns gRPC's fork handlers on, or if gevent or eventlet has patched the program:
    gRPC's poller would be a greenlet that never yields.
    """
    return _state.needs_helper or threads.is_patched()


def never_free(value: T) -> T:
    """Return the value. A forked child never frees it, so its destructors do not run there.

    This process keeps only a weak reference, and frees the value as usual.
    """
    _never_freed.add(value)
    return value


def reset_in_child(value: T, reset: Callable[[T], None]) -> None:
    """Call ``reset(value)`` in each forked child, before the fork returns there.

    Only a weak reference to the value is kept, but a strong one to ``reset``. So ``reset`` must not refer to the value,
    which would then never be freed: pass ``Client._reset``, not ``self._reset``.
    """
    _resets[value] = reset
