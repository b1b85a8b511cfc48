"""Run a real gateway process and send HTTP requests to it.

When executed as a script, this module runs the gateway with the tuning passed as JSON in the first argument.
"""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
from yarl import URL

from replicad.config.principals import TOKEN_PREFIX, Principal
from replicad.config.role import Role
from replicad.dev import DevNode, process
from replicad.gateway import command
from replicad.gateway.tuning import GatewayTuning
from replicad.log.streams import Streams
from replicad.security import tokens_file
from replicad.security.roles import hash_of, new_token
from tests.support.ports import free_ports
from tests.support.waiting import PATIENCE_S, eventually

TOKEN = "integration-token-c0ffee"  # duplicated from nodes.py, which would import gRPC too early


class HttpResponse(NamedTuple):
    status: int
    json: Any
    headers: Mapping[str, str]

    @property
    def verdict(self) -> str:
        """A summary of an error response: its status, name and ``applied`` value."""
        assert self.headers["Content-Type"] == "application/problem+json"
        assert self.json["status"] == self.status
        return f"{self.status} {self.json['name']} {self.json.get('applied', '-')}"


class HttpClient:
    """An HTTP client for the gateway that never retries."""

    def __init__(self, session: aiohttp.ClientSession) -> None:
        self.session = session

    async def call(self, method: str, path: str | URL, *, token: str = TOKEN, **options: Any) -> HttpResponse:
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        headers |= options.pop("headers", {})
        async with self.session.request(method, path, headers=headers, **options) as response:
            return HttpResponse(response.status, json.loads(await response.read()), response.headers)

    async def get(self, path: str | URL, **options: Any) -> HttpResponse:
        return await self.call("GET", path, **options)

    async def post(self, data: Any = b"", headers: Mapping[str, str] | None = None, **options: Any) -> HttpResponse:
        return await self.call("POST", "/v1/messages", data=data, headers=dict(headers or {}), **options)

    @asynccontextmanager
    async def stream(self, query: str = "", *, token: str = TOKEN, **headers: str) -> AsyncIterator[EventStream]:
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        headers["Authorization"] = f"Bearer {token}"
        async with self.session.get(f"/v1/stream?{query}", headers=headers) as response:
            assert (response.status, response.content_type) == (200, "text/event-stream")
            yield EventStream(response.content)


class EventStream:
    """Reads server-sent events."""

    def __init__(self, content: aiohttp.StreamReader) -> None:
        self._content = content

    async def next(self) -> dict[str, str]:
        """Return the fields of the next event, or an empty dict at the end of the stream."""
        fields: dict[str, str] = {}
        while line := await self._content.readline():
            if line == b"\n" and fields:  # a blank line terminates the event
                break
            name, _, value = line.decode().strip().partition(": ")
            if value:
                fields[name] = value
        return fields

    async def record(self) -> Any:
        event = await self.next()
        record = json.loads(event["data"])
        assert event["id"] == str(record["offset"])
        return record


@dataclass
class Gateway:
    process: subprocess.Popen[bytes]
    port: int
    log_file: Path

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    async def connected(self, nodes: int) -> None:
        """Wait until the gateway is connected to ``nodes`` nodes, after which it uses them in ``--address`` order."""

        async def is_connected() -> bool:
            return self.log_file.read_text().count("event=gateway_connected") >= nodes

        await eventually(is_connected, what="the gateway has connected")

    @asynccontextmanager
    async def client(self, source: str = "127.0.0.1") -> AsyncIterator[HttpClient]:
        """Yield a client that connects from the IP address ``source``."""
        connector = aiohttp.TCPConnector(local_addr=(source, 0), limit=0)
        timeout = aiohttp.ClientTimeout(total=PATIENCE_S)
        async with aiohttp.ClientSession(self.url, connector=connector, timeout=timeout) as session:
            yield HttpClient(session)

    @asynccontextmanager
    async def raw(
        self, data: str = "", *, source: str = "127.0.0.1"
    ) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
        """Open a plain TCP connection to the gateway and send ``data``."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port, local_addr=(source, 0))
        try:
            writer.write(data.encode())
            async with asyncio.timeout(PATIENCE_S):
                yield reader, writer
        finally:
            writer.transport.abort()


def add_token(file: Path, name: str, *roles: Role, rate: int = 0) -> str:
    """Add a principal to a tokens file and return its token."""
    token = new_token()
    tokens_file.add(file, Principal(name, frozenset(roles), hash=hash_of(token), rate=rate))
    return token


def set_streams(file: Path, token: str, *patterns: str) -> None:
    """Restrict an existing token to the streams that match ``patterns``."""
    entries = tokens_file.load(file)
    [changed] = [entry for entry in entries if entry.hash == hash_of(token)]
    # Removing a principal removes all of its tokens, so the others must be added back.
    tokens_file.remove(file, changed.name)
    for entry in entries:
        if entry.name == changed.name:
            tokens_file.add(file, replace(entry, streams=Streams.of(patterns)) if entry is changed else entry)


@contextmanager
def running_gateway(
    directory: Path,
    env: Mapping[str, str],
    *options: str,
    tuning: GatewayTuning | None = None,
    program: Sequence[str] = (),
) -> Iterator[Gateway]:
    """Run a gateway for the cluster in ``env``. It must exit with 0 and must not log tokens or exceptions."""
    [port] = free_ports(1)
    gateway_node = DevNode("the gateway", "", f"127.0.0.1:{port}", directory)
    cluster_options = ("--address", env["REPLICAD_ADDRESS"], "--ca", env.get("REPLICAD_CA", ""))
    if not program:
        tuning_json = json.dumps(asdict(tuning or GatewayTuning()))
        program = (sys.executable, "-m", __name__, tuning_json)
    starting = process.launch(gateway_node, [*program, "--listen", gateway_node.address, *cluster_options, *options])
    with starting.notifications, starting.child as child:
        try:
            process.wait_ready([starting], timeout_s=PATIENCE_S, say=print)
            starting.notifications.close()
            yield Gateway(child, port, gateway_node.log_file)
            child.terminate()
            assert child.wait(PATIENCE_S) == 0
        finally:
            child.kill()
            log = gateway_node.log_file.read_text()
            print(log)  # pytest shows this if the test fails
    for line in log.splitlines():
        assert line.startswith("time="), line
        assert not any(forbidden in line for forbidden in (TOKEN, TOKEN_PREFIX, "event=library", "exception=")), line


if __name__ == "__main__":
    sys.exit(command.main(sys.argv[2:], GatewayTuning(**json.loads(sys.argv[1]))))
