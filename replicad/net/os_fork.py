"""Make gRPC safe in a process that forks. docs/understand/adr/0033 has the measurements.

1. gRPC's own fork handlers crash children, so this module imports gRPC with them turned off. Import it before gRPC.
2. A child must not call gRPC if it ran in the parent: see :func:`needs_helper`.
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

#: A fork waits for this lock. Hold it while a descriptor is open that a child must not keep, but could not find.
NO_FORK = threads.RLock()

_never_freed: WeakSet[object] = WeakSet()
_resets: WeakKeyDictionary[Any, Callable[[Any], None]] = WeakKeyDictionary()


class _Process:
    """The state of gRPC in this process. A child inherits it."""

    def __init__(self) -> None:
        """Import gRPC, which reads its environment only then, and leave the environment as it was."""
        setting = os.environ.get(FORK_SUPPORT)
        self.needs_helper = setting is not None and setting.lower() in ("1", "true", "t", "yes", "y")
        self._may_crash = setting is None and "grpc" in sys.modules
        self._had_threads = False
        if setting is None and not self._may_crash:
            os.environ[FORK_SUPPORT] = "0"
            try:
                importlib.import_module("grpc")
            finally:
                del os.environ[FORK_SUPPORT]

    def before_fork(self) -> None:
        NO_FORK.acquire()
        self._had_threads = _has_threads()

    def in_parent(self) -> None:
        NO_FORK.release()
        if self._may_crash and self._had_threads and _never_freed and not self.needs_helper:
            warnings.warn(
                "gRPC can crash the forked process: grpc was imported before replicad.client, so its fork handlers are"
                f" on; import replicad.client first, or set {FORK_SUPPORT}=0 in the environment",
                RuntimeWarning,
                stacklevel=2,
            )

    def in_child(self) -> None:
        NO_FORK.release()
        self.needs_helper |= self._had_threads
        for each in _never_freed:
            ctypes.pythonapi.Py_IncRef(ctypes.py_object(each))  # a list would be freed when the interpreter exits
        for each, reset in list(_resets.items()):
            reset(each)


def _has_threads() -> bool:
    """Return whether this process has other threads, including those that Python does not know."""
    try:
        return len(list(Path("/proc/self/task").iterdir())) > 1
    except OSError:
        return True


_process = _Process()
os.register_at_fork(before=_process.before_fork, after_in_parent=_process.in_parent, after_in_child=_process.in_child)


def needs_helper() -> bool:
    """Return whether gRPC must run in another process.

    It must if this process was forked from one with threads: gRPC has threads while it runs, whichever library uses it.
    It also must if the environment turns gRPC's fork handlers on, or if gevent or eventlet has patched the program:
    gRPC's poller would be a greenlet that never yields.
    """
    return _process.needs_helper or threads.is_patched()


def never_free(value: T) -> T:
    """Return the value. A forked child never frees it, so its destructors do not run there."""
    _never_freed.add(value)
    return value


def reset_in_child(value: T, reset: Callable[[T], None]) -> None:
    """Call ``reset(value)`` in each forked child, before the fork returns there. This does not keep the value alive."""
    _resets[value] = reset
