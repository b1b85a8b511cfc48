"""Start our programs without waiting for their imports.

Importing takes about a second of CPU time, and the tests start thousands of nodes, gateways and commands. While
:func:`preloaded_programs` is active, ``subprocess.Popen([sys.executable, "-m", PROGRAM, ...])`` asks a server that has
already imported the program to fork instead. The result is a real child process of the test, with its own arguments,
environment, working directory and standard streams.

Any call that a fork cannot reproduce starts a new interpreter as usual. So does every test that is marked
``real_startup``, which is for tests of startup itself, and of what /proc reveals about a process.
"""

from __future__ import annotations

import ctypes
import inspect
import json
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from replicad.cli.main import COMMANDS
from tests.support import fork_server
from tests.support.programs import ROOT

#: The modules to import for each program.
PROGRAMS = {
    "replicad.cli.archive": ["replicad.cli.archive.command"],
    "replicad.cli": [f"replicad.cli.{command.module}" for command in COMMANDS.values()],
    "tests.support.gateway": ["tests.support.gateway", "replicad.gateway.service"],
    "tests.support.storage_writer": ["tests.support.storage_writer"],
    "tests.support.tuned_node": [
        "tests.support.tuned_node",
        "replicad.server.daemon.command",
        "replicad.server.daemon.run",
    ],
}
#: Prefixes of the variables that Python or a library reads at startup. Each combination needs its own server.
_STARTUP_VARIABLES = ("PYTHON", "GRPC_", "LANG", "LC_", "TZ", "LD_", "FAKETIME", "COVERAGE_", "SSL_")
#: The arguments of Popen._execute_child that a fork does not support, with the values that mean "not used".
_UNSUPPORTED = {"executable": None, "preexec_fn": None, "pass_fds": (), "uid": None, "gid": None, "process_group": -1}
_COMMAND_BYTES = 4096
_PR_SET_CHILD_SUBREAPER = 36  # prctl(2)

_execute_child = subprocess.Popen._execute_child  # type: ignore[attr-defined]


class ForkServer:
    """A running tests/support/fork_server.py."""

    def __init__(self, modules: list[str], env: Mapping[str, str]) -> None:
        self._connection, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-P", fork_server.__file__, str(theirs.fileno()), " " * _COMMAND_BYTES, *modules],
                env={"PYTHONPATH": str(ROOT), **env},
                pass_fds=[theirs.fileno()],
                # The programs inherit the stream objects, which must not take themselves for terminals or files.
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
            )

    def fork(self, request: fork_server.Request, streams: list[int]) -> int:
        """Start a process as a child of this one, and return its PID."""
        prctl = ctypes.CDLL(None).prctl
        prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))
        try:
            socket.send_fds(self._connection, [json.dumps(request).encode()], streams)
            return int(self._connection.recv(32))
        except (OSError, ValueError) as exc:
            raise AssertionError(f"cannot fork {request['command']}: {self.stop()}") from exc
        finally:
            prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(0))  # leave other orphans to init

    def stop(self) -> str:
        """Stop the server and return its standard error. The programs keep running."""
        self._connection.close()
        self._process.kill()
        return self._process.communicate()[1].decode()


class ForkServers:
    """The fork servers of one test process, which are started on demand."""

    def __init__(self) -> None:
        self._servers: dict[tuple[object, ...], ForkServer] = {}
        self._lock = threading.Lock()

    def fork(self, request: fork_server.Request, streams: list[int]) -> int:
        """Start a process as a child of this one, and return its PID."""
        program = request["command"][2]
        env = {name: value for name, value in request["env"].items() if name.startswith(_STARTUP_VARIABLES)}
        key = (program, _umask(), *sorted(env.items()))
        with self._lock:
            # A server that fails or is interrupted by a test's timeout is not used again.
            server = self._servers.pop(key, None) or ForkServer(PROGRAMS[program], env)
            pid = server.fork(request, streams)
            self._servers[key] = server
        return pid

    def close(self) -> None:
        for server in self._servers.values():
            server.stop()


@contextmanager
def preloaded_programs(servers: ForkServers) -> Iterator[None]:
    """Make subprocess.Popen fork our programs from ``servers``."""

    def execute_child(process: Any, *arguments: Any) -> None:
        call = inspect.signature(_execute_child).bind(process, *arguments).arguments
        child_ends = (call["p2cread"], call["c2pwrite"], call["errwrite"])  # -1 if the stream is inherited
        streams = [number if descriptor == -1 else descriptor for number, descriptor in enumerate(child_ends)]
        request = _request(call)
        if request is None or any(map(os.isatty, streams)):
            _execute_child(process, *arguments)
            return
        process.pid = servers.fork(request, streams)
        process._child_created = True
        pipes = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
        process._close_pipe_fds(*(call[name] for name in pipes))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(subprocess.Popen, "_execute_child", execute_child)
        yield


def _request(call: Mapping[str, Any]) -> fork_server.Request | None:
    """Translate the arguments of Popen._execute_child, or return None if they require a new interpreter."""
    if not isinstance(call["args"], list | tuple) or any(call[name] != value for name, value in _UNSUPPORTED.items()):
        return None
    command = [os.fsdecode(argument) for argument in call["args"]]
    if not any(command[:3] == [sys.executable, "-m", program] for program in PROGRAMS):
        return None
    if len(os.fsencode(" ".join(command))) > _COMMAND_BYTES:
        return None
    env = dict(os.environ if call["env"] is None else call["env"])
    if "LD_PRELOAD" in env:  # such as libfaketime, which counts from the start of the process
        return None
    if set(env.get("PYTHONPATH", str(ROOT)).split(os.pathsep)) != {str(ROOT)}:  # the test replaces or hides modules
        return None
    return fork_server.Request(
        command=command,
        env=env,
        cwd=os.path.abspath(call["cwd"] or "."),  # noqa: PTH100 - like Popen, it must not resolve links
        start_new_session=call["start_new_session"],
    )


def _umask() -> str:
    """Read the umask without changing it, which os.umask cannot do."""
    return Path("/proc/self/status").read_text().partition("Umask:")[2].split()[0]
