"""Programs that fork while using a client: ``python -m tests.support.forking_programs NAME``.

tests/integration/clients/test_forking.py runs them as separate processes because the pytest process has already used
gRPC. Each program prints the ID of every message that it posts, and exits with a traceback on failure.
"""

from __future__ import annotations

import asyncio
import gc
import multiprocessing
import os
import pickle
import signal
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from stat import S_ISSOCK

from replicad.client import Applied, AsyncClient, Client, Encryption, IdConflict, Posted, ServiceError, Unavailable
from tests.support.results import all_posted
from tests.support.waiting import PATIENCE_S, eventually_true

FERNET_KEY = "A" * 43 + "="

client = Client(timeout_s=PATIENCE_S)


def print_id(posted: Posted) -> None:
    os.write(1, f"{posted.id}\n".encode())


def in_child(work: Callable[[], object], *, exit_code: int = 0) -> None:
    """Run ``work`` in a forked child that goes through normal interpreter shutdown, including destructors."""
    if (pid := os.fork()) == 0:
        work()
        sys.exit()
    _, wait_status = os.waitpid(pid, 0)
    assert os.waitstatus_to_exitcode(wait_status) == exit_code


@contextmanager
def posting(sender: Client) -> Iterator[None]:
    """Post continuously from a thread. A retried post indicates that a child disrupted the connection."""
    stop = threading.Event()
    parent_pid = os.getpid()
    results = [sender.post("parent")]

    def work() -> None:
        while not stop.wait(0.01):
            results.append(sender.post("parent"))

    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    yield
    assert os.getpid() == parent_pid
    assert thread.is_alive()
    stop.set()
    thread.join()
    assert not any(posted.duplicate for posted in results)
    for posted in results:
        print_id(posted)


def read_stat(file: Path) -> tuple[str, int]:
    """Return the process state and parent PID from a /proc/PID/stat file."""
    # These fields follow the parenthesized command name, which may itself contain spaces and parentheses.
    _, _, fields = file.read_text().rpartition(")")
    state, parent_pid, *_ = fields.split()
    return state, int(parent_pid)


def child_pids() -> list[int]:
    """Return the PIDs of this process's children, which include any helper that a client has started."""
    pids = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            _, parent_pid = read_stat(stat)
            if parent_pid == os.getpid():
                pids.append(int(stat.parent.name))
    return pids


def error_of(call: Callable[[], object]) -> tuple[object, ...]:
    try:
        call()
    except ServiceError as error:
        message = error.message.removesuffix(" (111)")  # one of gRPC's pollers appends the errno
        return type(error), error.applied, error.offset, message
    raise AssertionError("expected a ServiceError")


def children() -> None:
    """Use both inherited and new clients in child processes while the parent keeps posting."""
    first = client.post("first")
    print_id(first)
    failing: list[Callable[[], object]] = [
        lambda: client.post("another", id=first.id),
        lambda: client.post(bytes(2 << 20)),
        lambda: client.post("x", write_concern=9),
        lambda: client.outcome("no such id"),
        lambda: client.status("127.0.0.1:1"),
    ]
    errors = list(map(error_of, failing))
    assert errors[0][:2] == (IdConflict, Applied.NO)
    assert errors[-1][:2] == (Unavailable, Applied.NO)
    parent_tail = client.tail_batches(first.offset)
    next(parent_tail)

    def with_the_old_client() -> None:
        posted = client.post(bytes(1 << 20))
        print_id(posted)
        assert client.outcome(posted.id).offset == posted.offset
        assert next(client.tail(posted.offset)).payload == bytes(1 << 20)
        for result in all_posted(client.post_many(["bulk"] * 200)):
            print_id(result)
        child_errors = list(map(error_of, failing))
        assert child_errors == errors, (child_errors, errors)
        with suppress(RuntimeError):
            next(parent_tail)
            raise AssertionError("the child was able to read from the parent's stream")
        in_child(lambda: print_id(client.post("grandchild")))
        print_id(client.post("child"))

    def with_a_new_client() -> None:
        with Client(timeout_s=PATIENCE_S, encryption=Encryption(FERNET_KEY)) as new_client:
            posted = new_client.post("secret")
            print_id(posted)
            assert [record.text for record in new_client.list(posted.offset, limit=1, min_offset=posted.offset)] == [
                "secret"
            ]
        assert child_pids() == []

    with posting(client):
        for _ in range(10):  # with gRPC's fork handlers, about one in six would crash
            in_child(gc.collect)
        in_child(client.close)
        in_child(with_the_old_client)
        in_child(with_a_new_client)
        with multiprocessing.get_context("fork").Pool(2) as pool:
            for posted in pool.map(post_one, range(20)):
                print_id(posted)
    assert next(parent_tail)
    assert child_pids() == []


def post_one(number: int) -> Posted:
    return client.post(f"task {number}")


def with_asyncio() -> None:
    """Use the parent's AsyncClient from a new event loop in a child process."""
    shared = AsyncClient(timeout_s=PATIENCE_S)

    async def post() -> None:
        results = await asyncio.gather(*(shared.post("async") for _ in range(10)))
        for posted in results:
            print_id(posted)

    async def post_and_close() -> None:
        async with shared:
            await post()

    with asyncio.Runner() as parent:
        parent.run(post())
        child = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(post_and_close()))
        child.start()
        child.join()
        assert child.exitcode == 0
        parent.run(post_and_close())


def garbage() -> None:
    """Check that garbage collection in a child does not break the parent.

    If the child freed the channels left over from failed attempts, it would unregister gRPC's socket from the parent's
    event loop.
    """
    gc.disable()
    loop = asyncio.new_event_loop()
    with suppress(Unavailable):
        loop.run_until_complete(AsyncClient(timeout_s=PATIENCE_S).status("127.0.0.1:1"))
    in_child(gc.collect)
    new_client = AsyncClient(timeout_s=PATIENCE_S)
    print_id(loop.run_until_complete(new_client.post("parent")))
    loop.run_until_complete(new_client.close())


def unused_parent() -> None:
    """Check that a child does not start a helper if the parent created the client but never used it."""

    def post() -> None:
        print_id(client.post("direct"))
        assert child_pids() == []

    in_child(post)


def killed_helper() -> None:
    """Kill the helper while posts are in flight, then kill the process that owns its replacement."""
    print_id(client.post("parent"))
    reader, writer = os.pipe()

    def child() -> None:
        print_id(client.post("child"))
        (helper,) = child_pids()
        assert os.environ["AUTH_TOKEN"] not in Path(f"/proc/{helper}/cmdline").read_text()

        os.kill(helper, signal.SIGSTOP)
        assert error_of(lambda: client.post("unanswered", timeout_s=0.2))[1] is Applied.UNKNOWN
        os.kill(helper, signal.SIGCONT)

        with ThreadPoolExecutor(8) as threads:
            for number, posted in enumerate(threads.map(post_one, range(200))):
                print_id(posted)
                if number == 20:
                    os.kill(helper, signal.SIGKILL)
        print_id(client.post("child"))
        (successor,) = child_pids()
        assert successor != helper
        os.write(writer, str(successor).encode())
        copies = unix_sockets()  # they keep the helper's socket open, as a fork in C code would
        if copies and os.fork() == 0:
            eventually_true(lambda: has_exited(successor), what="the helper has exited")
            os._exit(0)
        os.kill(os.getpid(), signal.SIGKILL)

    in_child(child, exit_code=-signal.SIGKILL)
    helper_pid = int(os.read(reader, 20))
    eventually_true(lambda: has_exited(helper_pid), what="the helper has exited")


def unix_sockets() -> list[socket.socket]:
    """Return duplicates of all Unix sockets open in this process."""
    sockets = []
    for fd in [int(path.name) for path in Path("/proc/self/fd").iterdir()]:
        with suppress(OSError):  # the descriptor used to list the directory is already closed
            if S_ISSOCK(os.fstat(fd).st_mode):
                sockets.append(socket.socket(fileno=os.dup(fd)))
    return [sock for sock in sockets if sock.family == socket.AF_UNIX]


def hostile_child() -> None:
    """Check that a child, which may have dropped privileges, cannot send pickles to its parent's helper."""
    print_id(client.post("parent"))
    marker = Path("created by the helper")

    class Attack:
        def __reduce__(self) -> tuple[object, ...]:
            return os.mkdir, (str(marker),)

    def attack() -> None:
        request = pickle.dumps((0, "cancel", Attack()))
        for sock in unix_sockets():
            with suppress(OSError):
                sock.send(len(request).to_bytes(4, "big") + request)

    def child() -> None:
        print_id(client.post("child"))
        before = child_pids()
        in_child(attack)
        print_id(client.post("child"))  # the helper reads its requests in order
        assert not marker.exists()
        assert before
        assert child_pids() == before

    in_child(child)


def has_exited(pid: int) -> bool:
    try:
        state, _ = read_stat(Path(f"/proc/{pid}/stat"))
    except OSError:
        return True
    return state == "Z"  # a zombie


def no_python() -> None:
    """Check that the error names the executable if the helper cannot start."""
    print_id(client.post("parent"))

    def child() -> None:
        for executable in ("/nonexistent", "/bin/false"):
            sys.executable = executable
            with Client() as new_client:
                kind, applied, _, text = error_of(lambda: new_client.status("127.0.0.1:1"))
            assert (kind, applied) == (Unavailable, Applied.NO)
            assert sys.executable in str(text), text

    in_child(child)


if __name__ == "__main__":
    program = globals()[sys.argv[1]]
    program()
