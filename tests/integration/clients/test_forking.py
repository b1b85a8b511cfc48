"""Tests for the client library in forking programs: os.fork, multiprocessing, gunicorn and Celery, all over TLS."""

from __future__ import annotations

import socket
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

from replicad.dev import DevCluster
from replicad.net.grpc_tuning import FORK_SUPPORT
from tests.support.host import Host, host_of
from tests.support.waiting import PATIENCE_S, eventually_true

TEXTS = [f"job-{number}" for number in range(6)]


@pytest.fixture(scope="module")
def tls() -> bool:
    return True


@pytest.fixture
def host(cluster: DevCluster, tmp_path: Path) -> Iterator[Host]:
    with host_of(cluster, tmp_path) as made:
        yield made


@contextmanager
def serving(host: Host, *arguments: str, listener: socket.socket | None = None) -> Iterator[None]:
    """Run a server. At the end, its children must have posted TEXTS, and it must stop without an error."""
    expected = Counter(f"{how} {text}" for how in ("posted", "logged") for text in ("parent", *TEXTS))
    with (host.directory / "output").open("w+") as output:
        server = subprocess.Popen(
            [sys.executable, "-m", *arguments],
            cwd=host.directory,
            env=host.env,
            pass_fds=[listener.fileno()] if listener else [],
            stdout=output,
            stderr=output,
        )
        try:
            yield
            eventually_true(lambda: len(host.records()) >= len(expected), what="all records are posted")
        finally:
            server.terminate()
            exit_code = server.wait(PATIENCE_S)
            print(said := (host.directory / "output").read_text())
    assert exit_code == 0
    assert not [word for word in ("Traceback", "SIGSEGV", "SIGABRT", "RuntimeWarning") if word in said]
    records = host.records()
    assert Counter(record.text for record in records) == expected
    assert [each.text for each in records if each.headers.get("pid") == str(server.pid)] == ["posted parent"]


@pytest.mark.parametrize(
    "program", ["children", "with_asyncio", "garbage", "unused_parent", "killed_helper", "hostile_child", "no_python"]
)
def test_each_post_of_parent_and_children_is_in_the_log_once(host: Host, program: str) -> None:
    done = host.run("-m", "tests.support.forking_programs", program)
    assert done.stderr == ""
    assert sorted(done.stdout.split()) == sorted(each.id for each in host.records() if each.text != "unanswered")


def test_with_grpcs_fork_handlers_on_the_parent_has_a_helper_too(host: Host) -> None:
    host.env[FORK_SUPPORT] = "1"
    program = "from tests.support.forking_programs import *; print_id(client.post('x')); assert len(child_pids()) == 1"
    assert host.run("-c", program).stdout.split() == [each.id for each in host.records()]


def test_grpc_loads_without_its_private_api(host: Host) -> None:
    remove = "grpc.__version__ = '1.99.0'; del grpc._cython.cygrpc.CallDetails"
    assert (
        host.run("-c", f"from replicad.client import os_fork; import grpc; {remove}; os_fork._load_grpc()").stderr == ""
    )


def test_a_program_that_imports_grpc_first_is_warned_when_it_forks(host: Host) -> None:
    program = (
        "import os, grpc, replicad.client\n"
        "client = replicad.client.Client(timeout_s=120)\n"
        "client.status()\n"
        "os.fork() or os._exit(0)\n"
    )
    assert f"set {FORK_SUPPORT}=0" in host.run("-c", program).stderr


@pytest.mark.parametrize("worker", ["sync", "gevent"])
def test_gunicorn_with_preload(host: Host, worker: str) -> None:
    pytest.importorskip("gunicorn", reason="only in the environment for development")
    with socket.create_server(("127.0.0.1", 0)) as port:
        host.env["HOME"] = host.env["XDG_RUNTIME_DIR"] = str(host.directory)  # for its control socket
        options = (
            "--preload",
            "--workers=2",
            f"--worker-class={worker}",
            "--timeout=0",
            f"--bind=fd://{port.fileno()}",
        )
        with serving(host, "gunicorn", *options, "tests.support.forking_app:wsgi", listener=port):
            for text in TEXTS:
                url = f"http://127.0.0.1:{port.getsockname()[1]}/?{text}"
                build_opener(ProxyHandler({})).open(url, timeout=PATIENCE_S).close()


@pytest.mark.slow
def test_celery_with_prefork(host: Host) -> None:
    pytest.importorskip("celery", reason="only in the environment for development")
    (host.directory / "queue").mkdir()
    host.run("-m", "tests.integration.clients.forking_celery", *TEXTS)
    options = ("--pool=prefork", "--concurrency=2", "--without-mingle", "--without-gossip", "--without-heartbeat")
    with serving(host, "celery", "--app=tests.integration.clients.forking_celery", "worker", *options):
        pass
