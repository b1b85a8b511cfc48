"""Fork new processes from one that has already imported a program. See tests/support/preloaded.py.

Usage: ``fork_server.py SOCKET_FD PADDING MODULE...``. The server imports the modules and then handles requests until
its socket is closed. It imports little else, because every program inherits its modules.
"""

from __future__ import annotations

import ctypes
import gc
import json
import os
import runpy
import socket
import sys
from importlib import import_module
from pathlib import Path
from typing import TypedDict

REQUEST_BYTES = 128 << 10


class Request(TypedDict):
    """A process to start. Its standard input, output and error are attached to the request as descriptors."""

    command: list[str]  # PYTHON -m MODULE ARGUMENT...
    env: dict[str, str]
    cwd: str
    start_new_session: bool


def serve(connection: socket.socket) -> Request:
    """Fork a process for each request, and respond with its PID. This function returns only in those processes."""
    while True:
        data, streams, _, _ = socket.recv_fds(connection, REQUEST_BYTES, 3)
        if not data:
            os._exit(0)
        request: Request = json.loads(data)

        # Fork twice. When the intermediate process exits, the client adopts the new one, and can then wait for it.
        pid_reader, pid_writer = os.pipe()
        intermediate = os.fork()
        if intermediate == 0:
            if os.fork() != 0:
                os._exit(0)
            connection.close()
            os.close(pid_reader)
            _set_up_process(request, streams)
            os.write(pid_writer, str(os.getpid()).encode())
            os.close(pid_writer)
            return request

        for descriptor in (*streams, pid_writer):
            os.close(descriptor)
        os.waitpid(intermediate, 0)
        connection.send(os.read(pid_reader, 32) or b"failed")
        os.close(pid_reader)


def _set_up_process(request: Request, streams: list[int]) -> None:
    """Make this process look as if subprocess.Popen had started it."""
    if request["start_new_session"]:
        os.setsid()
    os.chdir(request["cwd"])
    os.environ.clear()
    os.environ.update(request["env"])
    for number, descriptor in enumerate(streams):
        os.dup2(descriptor, number)
        os.close(descriptor)
    # The old object has cached that its file is not seekable.
    sys.stdin = open(0, encoding=sys.stdin.encoding, errors=sys.stdin.errors, newline="\n", closefd=False)  # noqa: SIM115
    _set_command_line(request["command"])


def _set_command_line(command: list[str]) -> None:
    """Overwrite /proc/self/cmdline, by which DevCluster recognizes its nodes. PADDING reserves the space for this."""
    fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
    start = int(fields[45])  # arg_start and arg_end in proc_pid_stat(5)
    size = int(fields[46]) - start
    text = b"\0".join(map(os.fsencode, command))
    ctypes.memmove(start, text.ljust(size, b"\0"), size)


def main() -> None:
    descriptor, _padding, *modules = sys.argv[1:]
    import_module("replicad.net.grpc_tuning").tune(os.environ)  # as every program does before it imports gRPC
    for module in modules:
        import_module(module)
    gc.freeze()  # otherwise each process would copy every page that the garbage collector visits

    request = serve(socket.socket(fileno=int(descriptor)))
    _python, _option, module, *arguments = request["command"]
    sys.argv = [module, *arguments]
    sys.modules.pop(module, None)  # runpy warns if the main module has already been imported
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
