"""Tests for the metrics HTTP server, including misbehaving clients."""

from __future__ import annotations

import socket
import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from replicad.address import join_address
from replicad.config.model import Metrics
from replicad.config.tuning import Tuning
from replicad.net.listening import listening_socket
from replicad.process.logger import get_logger
from replicad.security import certificates
from replicad.security.ssl_context import server_context
from replicad.server.daemon.metrics import http, port
from replicad.server.daemon.metrics.http import HttpServer, Request, Response
from replicad.server.services.health import HealthService
from tests.support.certificates import issue_node, new_ca
from tests.support.ports import free_ports
from tests.support.scraping import get
from tests.support.waiting import PATIENCE_S, eventually_true

Serve = Callable[..., tuple[str, int]]
GET = b"GET /path?query HTTP/1.1\r\nHost: x\r\n\r\n"


def echo(request: Request) -> Response:
    return Response(200, f"{request.path} {request.peer}".encode())


@pytest.fixture
def serve() -> Iterator[Serve]:
    """Starts a server whose connections do not time out, and returns its address."""
    with ExitStack() as stack:

        def start(
            host: str = "127.0.0.1", tls: ssl.SSLContext | None = None, timeout_s: float = 10 * PATIENCE_S
        ) -> tuple[str, int]:
            server = HttpServer(
                listening_socket(host, 0, key=""), echo, (lambda: tls) if tls else None, timeout_s=timeout_s
            )
            stack.callback(server.close)
            return host, server.listener.getsockname()[1]

        yield start


@pytest.fixture
def tls(tmp_path: Path) -> ssl.SSLContext:
    shown = issue_node(new_ca(tmp_path), "node-1")
    files = certificates.Files(str(shown.certificate), str(shown.key), str(shown.ca))
    return server_context(certificates.load(files, name="node-1", now_s=time.time()))


def connect(address: tuple[str, int], source: str = "") -> socket.socket:
    return socket.create_connection(address, PATIENCE_S, (source, 0))


def ask(address: tuple[str, int], request: bytes = GET, source: str = "") -> bytes:
    """Return the whole response; nothing if the server closes the connection without one."""
    with suppress(ConnectionError), connect(address, source) as connection, connection.makefile("rb") as response:
        connection.sendall(request)
        return response.read()
    return b""


def test_get_and_head_are_served_without_logging(serve: Serve, capfd: pytest.CaptureFixture[str]) -> None:
    address = serve()
    head, _, body = ask(address).partition(b"\r\n\r\n")
    assert (head.split()[1], body) == (b"200", b"/path ipv4:127.0.0.1:0")
    assert ask(address, GET.replace(b"GET", b"HEAD")) == head + b"\r\n\r\n"
    assert ask(address, GET.replace(b"GET", b"OPTIONS")) == ask(address)
    assert ask(address, GET.replace(b"GET", b"POST")).split()[1] == b"501"
    many_headers = b"GET / HTTP/1.1\r\n" + b"a: b\r\n" * 200 + b"\r\n"
    for garbage in (b"\r\n\r\n", b"\xff\x00 \xfe\n\n", b"GET / HTTP/\xb2.\xb2\n\n", many_headers):
        assert b"ipv4" not in ask(address, garbage)
    assert ask(address, b"GET / HTTP/1.1\r\na: " + b"b" * http.HEAD_BYTES + b"\r\n\r\n") == b""
    assert capfd.readouterr() == ("", "")


def test_the_server_listens_on_ipv6(serve: Serve) -> None:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    assert get(join_address(*serve("::1")), "/") == (200, "/ ipv6:[::1]:0")


def test_connections_are_limited_in_total_and_for_each_address(serve: Serve) -> None:
    address = serve()
    with ExitStack() as idle:
        for number in range(http.CONNECTIONS // http.ADDRESS_CONNECTIONS):
            source = f"127.0.1.{number + 1}"
            assert ask(address, source=source)
            for _ in range(http.ADDRESS_CONNECTIONS):
                idle.enter_context(connect(address, source))
            assert not ask(address, source=source)
        assert not ask(address)
    eventually_true(lambda: ask(address, source="127.0.1.1"), what="the closed connections no longer count")


def test_a_hung_handshake_blocks_no_other_connection(serve: Serve, tls: ssl.SSLContext, tmp_path: Path) -> None:
    address = serve(tls=tls)
    with connect(address):
        assert get(join_address(*address), "/", tls=ssl.create_default_context(cafile=tmp_path / "ca.crt"))[0] == 200


@pytest.mark.parametrize("begin", [b"GET / HTTP/1.1\r\na: ", b"\x16\x03\x01\x3f\xff"], ids=["request", "handshake"])
def test_a_slow_caller_is_cut_off(serve: Serve, tls: ssl.SSLContext, begin: bytes) -> None:
    with connect(serve(tls=None if begin.startswith(b"GET") else tls, timeout_s=0.1)) as connection:

        def is_cut_off() -> bool:
            nonlocal begin
            try:
                connection.sendall(begin)
            except ConnectionError:
                return True
            begin = b"a"  # each byte is in time, and the total is below the size limit
            return False

        assert eventually_true(is_cut_off, what="the server closes the connection")


async def test_the_probes_fail_while_the_event_loop_hangs() -> None:
    config = Metrics(f"127.0.0.1:{free_ports(1)[0]}")
    node: Any = SimpleNamespace(
        tuning=Tuning(loop_response_s=0.01), tls=None, logger=get_logger("test"), runtime=None, is_stopping=True
    )
    served = port.MetricsPort(config, node, [], gate=cast(Any, None), health=HealthService(node))
    for path in ("/livez", "/readyz"):  # get() blocks the loop
        assert get(config.listen, path) == (503, "the event loop did not respond within 0.01 s\n")
    served.http.close()
