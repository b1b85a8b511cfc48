"""Clients that try to deny service to a test cluster on loopback.

Each runs in its own process, reconnects whenever it is disconnected, and exits when its standard input is closed
or after a fixed time.
"""

from __future__ import annotations

import base64
import gzip
import http.client
import json
import os
import select
import socket
import ssl
import struct
import sys
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from functools import partial
from typing import NamedTuple

from replicad.net.listening import raise_file_limit
from replicad.v1 import log_pb2 as pb
from tests.support import rawhttp2
from tests.support.rawhttp2 import ACK, DATA, END_STREAM, HEADERS, PING, RST_STREAM, SETTINGS, WINDOW_UPDATE, frame

LOOPBACK = "127.0.0.1"
STREAM = "hosts"  # the only one to which the attacker's token can post
LOG = "/replicad.v1.Log"
CALLS = 1000  # per connection
MESSAGE_BYTES = 10 << 20
EMPTY_MESSAGE = bytes(5)
CANCEL = struct.pack(">I", 8)  # the error code
DEFAULT_WINDOW = 65_535
INITIAL_WINDOW_SIZE = 4  # the setting's number


class Target(NamedTuple):
    port: int
    ca_file: str
    token: str
    source: str  # the client's own address

    def connect(self) -> socket.socket:
        return socket.create_connection((LOOPBACK, self.port), source_address=(self.source, 0))


class Http2:
    """A TLS connection that answers settings and pings, and obeys flow control."""

    def __init__(self, target: Target) -> None:
        context = ssl.create_default_context(cafile=target.ca_file)
        context.set_alpn_protocols(["h2"])
        self._socket = context.wrap_socket(target.connect(), server_hostname=LOOPBACK)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._incoming = self._socket.makefile("rb")
        self._initial_window = DEFAULT_WINDOW
        self._credit: Counter[int] = Counter()  # relative to the initial window, by stream
        self._last_stream = -1
        self.ended: set[int] = set()
        self.send = self._socket.sendall
        self.send(rawhttp2.PREFACE + frame(SETTINGS, 0, 0, b"") + frame(WINDOW_UPDATE, 0, 0, (1 << 30).to_bytes(4)))
        self.receive()

    def close(self) -> None:
        self._incoming.close()
        self._socket.close()

    def new_stream(self) -> int:
        self._last_stream += 2
        return self._last_stream

    def receive(self) -> None:
        """Process one frame. Raises ConnectionError if the server has disconnected."""
        head = self._incoming.read(9)
        if len(head) < 9:
            raise ConnectionError
        kind, flags, stream = struct.unpack(">BBI", head[3:])
        payload = self._incoming.read(int.from_bytes(head[:3]))
        if kind == SETTINGS and not flags:
            settings = dict(struct.iter_unpack(">HI", payload))
            self._initial_window = settings.get(INITIAL_WINDOW_SIZE, self._initial_window)
            self.send(frame(SETTINGS, ACK, 0, b""))
        elif kind == PING and not flags:
            self.send(frame(PING, ACK, 0, payload))
        elif kind == WINDOW_UPDATE:
            self._credit[stream] += int.from_bytes(payload)
        elif kind == RST_STREAM or (kind == HEADERS and flags & END_STREAM):
            self.ended.add(stream)

    def start_message(self, path: str, token: str, *, waits_for_handler: bool) -> None:
        """Send all but the end of a large message, or only the initial window unless ``waits_for_handler`` is set."""
        stream = self.new_stream()
        self.send(rawhttp2.call_frames(stream, path, token=token, body=b"", end=False))
        unsent = memoryview(
            b"\0"
            + MESSAGE_BYTES.to_bytes(4)
            + bytes(MESSAGE_BYTES - 1 if waits_for_handler else self._initial_window - 5)
        )
        while unsent and stream not in self.ended:
            size = min(
                len(unsent), DEFAULT_WINDOW + self._credit[0], self._initial_window + self._credit[stream], 1 << 20
            )
            if size <= 0:
                self.receive()
                continue
            self.send(frame(DATA, 0, stream, bytes(unsent[:size])))
            self._credit.subtract({0: size, stream: size})
            unsent = unsent[size:]


def unfinished_messages(target: Target, *, path: str, waits_for_handler: bool = True) -> None:
    with closing(Http2(target)) as link:
        for _ in range(CALLS):
            link.start_message(path, target.token, waits_for_handler=waits_for_handler)
        while len(link.ended) < CALLS:
            link.receive()


def rpc_flood(target: Target, *, path: str | bytes, hangs_up: bool = False) -> None:
    """Keep CALLS requests pending, or disconnect as soon as the server responds if ``hangs_up`` is set."""
    with closing(Http2(target)) as link:
        started = 0
        while not (hangs_up and link.ended):
            streams = [link.new_stream() for _ in range(CALLS + len(link.ended) - started)]
            started += len(streams)
            call = partial(rawhttp2.call_frames, path=path, token=target.token, body=EMPTY_MESSAGE, end=True)
            link.send(b"".join(map(call, streams)))
            link.receive()


def canceled_posts(target: Target) -> None:
    """Send valid posts, and cancel the others as soon as the first one ends, which evades the limit on open RPCs."""
    with closing(Http2(target)) as link:
        while True:
            streams = [link.new_stream() for _ in range(CALLS // 4)]
            for stream in streams:
                request = pb.PostRequest(id=f"{STREAM}:{os.urandom(8).hex()}").SerializeToString()
                body = struct.pack(">xI", len(request)) + request
                link.send(rawhttp2.call_frames(stream, path=f"{LOG}/Post", token=target.token, body=body, end=True))
            while link.ended.isdisjoint(streams):
                link.receive()
            link.send(b"".join(frame(RST_STREAM, 0, stream, CANCEL) for stream in streams))


def idle_connections(target: Target, *, count: int, request: bytes = b"") -> None:
    """Hold connections until the server closes the first one."""
    with ExitStack() as stack:
        connections = []
        for _ in range(count):
            connections.append(stack.enter_context(target.connect()))
            with suppress(OSError):
                connections[-1].sendall(request)
        while connections[0].recv(4096):
            pass


def http_flood(target: Target) -> None:
    """Keep hundreds of requests pending that the token's role does not allow."""
    request = f"GET /v1/records HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {target.token}\r\n\r\n".encode()
    with ExitStack() as stack:
        connections = [stack.enter_context(target.connect()) for _ in range(250)]
        while True:
            for connection in connections:
                connection.sendall(request)
            for connection in connections:
                connection.recv(4096)


def upload(target: Target, *, member: Callable[[], bytes], copies: int, once: bool = False) -> None:
    """Post a doubly compressed file to the gateway."""
    body = gzip.compress(gzip.compress(member()) * copies)
    headers = {"Authorization": f"Bearer {target.token}", "Content-Encoding": "gzip"}
    while True:
        with closing(http.client.HTTPConnection(LOOPBACK, target.port, source_address=(target.source, 0))) as link:
            link.request("POST", "/services/collector/raw", body, headers)
            link.getresponse().read()
        if once:
            threading.Event().wait()


def costly_line() -> bytes:
    """Return a megabyte that the SSH query cannot rule out without parsing it."""
    head = rb'Mar 14 09:30:00 web-1 sshd[7]: {"ssh_login failure ssh_abort":"\n%252541","a":['
    return head + b'{"":1,"":1,"":1},' * 58_000 + b"1]}\n"


def random_line() -> bytes:
    return base64.b85encode(os.urandom(800_000)) + b"\n"


class Attack(NamedTuple):
    run: Callable[[Target], None]
    principal: str = ""  # "" for no valid token
    is_http: bool = False
    threads: int = 4


ATTACKS = {
    "costly-records": Attack(
        partial(upload, member=costly_line, copies=500, once=True), "writer", is_http=True, threads=1
    ),
    "full-disk": Attack(partial(upload, member=random_line, copies=20), "writer", is_http=True, threads=1),
    "unfinished-streams": Attack(partial(unfinished_messages, path=f"{LOG}/PostStream"), "writer"),
    "unfinished-posts": Attack(partial(unfinished_messages, path=f"{LOG}/Post"), "writer"),
    "unfinished-reads": Attack(partial(unfinished_messages, path=f"{LOG}/List"), "reader"),
    "unfinished-health-checks": Attack(partial(unfinished_messages, path="/grpc.health.v1.Health/Check")),
    "unfinished-anonymous": Attack(partial(unfinished_messages, path=f"{LOG}/PostStream", waits_for_handler=False)),
    "anonymous-flood": Attack(partial(rpc_flood, path=f"{LOG}/Tail")),
    "reader-flood": Attack(partial(rpc_flood, path=f"{LOG}/Tail"), "reader"),
    "writer-flood": Attack(partial(rpc_flood, path=f"{LOG}/Post"), "writer"),
    "unknown-method-flood": Attack(partial(rpc_flood, path=b"/\xff")),
    "abandoned-flood": Attack(partial(rpc_flood, path=f"{LOG}/Status", hangs_up=True), "reader"),
    "canceled-posts": Attack(canceled_posts, "writer"),
    "idle-grpc": Attack(partial(idle_connections, count=1100)),
    "idle-http": Attack(
        partial(idle_connections, count=1100, request=b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n"), is_http=True
    ),
    "http-flood": Attack(http_flood, "writer", is_http=True),
    "gzip-bomb": Attack(partial(upload, member=lambda: b"\n" * (64 << 20), copies=4), "writer", is_http=True),
}


def main(name: str, targets_json: str, seconds: str) -> None:
    attack = ATTACKS[name]
    targets = [Target(*target) for target in json.loads(targets_json)]

    def repeat(target: Target) -> None:
        while True:
            with suppress(OSError, http.client.HTTPException):
                attack.run(target)

    raise_file_limit()
    threads = [
        threading.Thread(target=repeat, args=(targets[number % len(targets)],), daemon=True)
        for number in range(attack.threads)
    ]
    for thread in threads:
        thread.start()
    print("started", flush=True)
    select.select([sys.stdin], [], [], float(seconds))
    os._exit(0 if all(thread.is_alive() for thread in threads) else 1)


if __name__ == "__main__":
    main(*sys.argv[1:])
