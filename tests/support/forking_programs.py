"""Programs that fork, for tests/integration/clients/test_forking.py: ``python -m tests.support.forking_programs NAME``.

They run in processes of their own, because pytest has imported and used gRPC. Each prints the id of every message that
it has posted, and fails with a traceback.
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


def say(posted: Posted) -> None:
    os.write(1, f"{posted.id}\n".encode())


def in_child(work: Callable[[], object], *, exit_code: int = 0) -> None:
    """Run ``work`` in a forked child that ends like any Python program, with all destructors."""
    if (pid := os.fork()) == 0:
        work()
        sys.exit()
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == exit_code


@contextmanager
def posting(through: Client) -> Iterator[None]:
    """Keep posting in a thread. A post that needed a second attempt shows that a child harmed the connection."""
    stop, process = threading.Event(), os.getpid()
    results = [through.post("parent")]

    def work() -> None:
        while not stop.wait(0.01):
            results.append(through.post("parent"))

    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    yield
    assert os.getpid() == process
    assert thread.is_alive()
    stop.set()
    thread.join()
    assert not any(posted.duplicate for posted in results)
    for posted in results:
        say(posted)


def helpers() -> list[int]:
    """Return the processes that this one has started."""
    found = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            if int(stat.read_text().rpartition(")")[2].split()[1]) == os.getpid():
                found.append(int(stat.parent.name))
    return found


def error_of(call: Callable[[], object]) -> tuple[object, ...]:
    try:
        call()
    except ServiceError as error:
        return (
            type(error),
            error.applied,
            error.offset,
            error.message.removesuffix(" (111)"),
        )  # of one of gRPC's pollers
    raise AssertionError("no error")


def children() -> None:
    """Children of a parent that keeps posting use its client, and new ones."""
    first = client.post("first")
    say(first)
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
    parents_tail = client.tail_batches(first.offset)
    next(parents_tail)

    def with_the_old_client() -> None:
        posted = client.post(bytes(1 << 20))
        say(posted)
        assert client.outcome(posted.id).offset == posted.offset
        assert next(client.tail(posted.offset)).payload == bytes(1 << 20)
        list(map(say, all_posted(client.post_many(["bulk"] * 200))))
        assert (here := list(map(error_of, failing))) == errors, (here, errors)
        with suppress(RuntimeError):
            next(parents_tail)
            raise AssertionError("the child has read from the parent's stream")
        in_child(lambda: say(client.post("grandchild")))
        say(client.post("child"))

    def with_a_new_client() -> None:
        with Client(timeout_s=PATIENCE_S, encryption=Encryption(FERNET_KEY)) as new:
            posted = new.post("secret")
            say(posted)
            assert [record.text for record in new.list(posted.offset, limit=1, min_offset=posted.offset)] == ["secret"]
        assert helpers() == []

    with posting(client):
        for _ in range(10):  # with gRPC's fork handlers, about one in six would crash
            in_child(gc.collect)
        in_child(client.close)
        in_child(with_the_old_client)
        in_child(with_a_new_client)
        with multiprocessing.get_context("fork").Pool(2) as pool:
            list(map(say, pool.map(post_one, range(20))))
    assert next(parents_tail)
    assert helpers() == []


def post_one(number: int) -> Posted:
    return client.post(f"task {number}")


def with_asyncio() -> None:
    """A child uses the AsyncClient of its parent in an event loop of its own."""
    shared = AsyncClient(timeout_s=PATIENCE_S)

    async def post() -> None:
        list(map(say, await asyncio.gather(*(shared.post("async") for _ in range(10)))))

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
    """A child that freed the channels of failed attempts would remove gRPC's socket from the parent's event loop."""
    gc.disable()
    loop = asyncio.new_event_loop()
    with suppress(Unavailable):
        loop.run_until_complete(AsyncClient(timeout_s=PATIENCE_S).status("127.0.0.1:1"))
    in_child(gc.collect)
    new = AsyncClient(timeout_s=PATIENCE_S)
    say(loop.run_until_complete(new.post("parent")))
    loop.run_until_complete(new.close())


def unused_parent() -> None:
    """If the parent has only created the client, the child needs no helper."""

    def post() -> None:
        say(client.post("direct"))
        assert helpers() == []

    in_child(post)


def killed_helper() -> None:
    """The helper is killed while posts are under way; then its parent is."""
    say(client.post("parent"))
    reader, writer = os.pipe()

    def child() -> None:
        say(client.post("child"))
        (helper,) = helpers()
        assert os.environ["AUTH_TOKEN"] not in Path(f"/proc/{helper}/cmdline").read_text()

        os.kill(helper, signal.SIGSTOP)
        assert error_of(lambda: client.post("unanswered", timeout_s=0.2))[1] is Applied.UNKNOWN
        os.kill(helper, signal.SIGCONT)

        with ThreadPoolExecutor(8) as threads:
            for number, posted in enumerate(threads.map(post_one, range(200))):
                say(posted)
                if number == 20:
                    os.kill(helper, signal.SIGKILL)
        say(client.post("child"))
        (successor,) = helpers()
        assert successor != helper
        os.write(writer, str(successor).encode())
        copies = unix_sockets()  # they keep the helper's socket open, as a fork in C code would
        if copies and os.fork() == 0:
            eventually_true(lambda: has_ended(successor), what="the helper has ended")
            os._exit(0)
        os.kill(os.getpid(), signal.SIGKILL)

    in_child(child, exit_code=-signal.SIGKILL)
    last = int(os.read(reader, 20))
    eventually_true(lambda: has_ended(last), what="the helper has ended")


def unix_sockets() -> list[socket.socket]:
    """Return copies of all Unix sockets of this process."""
    found = []
    for number in [int(path.name) for path in Path("/proc/self/fd").iterdir()]:
        with suppress(OSError):  # the directory itself, closed by now
            if S_ISSOCK(os.fstat(number).st_mode):
                found.append(socket.socket(fileno=os.dup(number)))
    return [each for each in found if each.family == socket.AF_UNIX]


def hostile_child() -> None:
    """A child may drop its privileges, so it must not reach its parent's helper, which unpickles its input."""
    say(client.post("parent"))
    proof = Path("created by the helper")

    class Attack:
        def __reduce__(self) -> tuple[object, ...]:
            return os.mkdir, (str(proof),)

    def attack() -> None:
        request = pickle.dumps((0, "cancel", Attack()))
        for each in unix_sockets():
            with suppress(OSError):
                each.send(len(request).to_bytes(4, "big") + request)

    def child() -> None:
        say(client.post("child"))
        before = helpers()
        in_child(attack)
        say(client.post("child"))  # the helper reads its requests in order
        assert not proof.exists()
        assert helpers() == before != []

    in_child(child)


def has_ended(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    except OSError:
        return True


def no_python() -> None:
    """A helper that can't run is an error that names it."""
    say(client.post("parent"))

    def child() -> None:
        for sys.executable in ("/nonexistent", "/bin/false"):
            with Client() as new:
                kind, applied, _, text = error_of(lambda: new.status("127.0.0.1:1"))
            assert (kind, applied) == (Unavailable, Applied.NO)
            assert sys.executable in str(text), text

    in_child(child)


if __name__ == "__main__":
    globals()[sys.argv[1]]()
