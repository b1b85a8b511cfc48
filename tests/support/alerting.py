"""Run rules against a cluster, and receive their notifications on loopback."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from uuid import uuid4

from replicad.client import Alert, AsyncClient
from replicad.client.alert_log import Type, alert_log_of
from replicad.rules.file import load_rules
from replicad.rules.runner import PassResult, run_pass


@dataclass
class Receiver:
    """A webhook. ``bodies`` has the requests that it has accepted."""

    address: str = ""
    status: int = 200
    rejected: str = "\0"  # a message with this text
    visits: list[str] = field(default_factory=list)
    bodies: list[dict[str, Any]] = field(default_factory=list)

    @property
    def messages(self) -> list[str]:
        return [body["message"] for body in self.bodies]


@contextmanager
def running_receiver() -> Iterator[Receiver]:
    receiver = Receiver()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            status = 400 if receiver.rejected in body.get("message", "") else receiver.status
            if status == 200:
                receiver.bodies.append(body)
            self.respond(status)

        def do_GET(self) -> None:
            receiver.visits.append(self.path)
            self.respond(200)

        def respond(self, status: int) -> None:
            self.send_response(status)
            self.send_header("Content-Length", "2")
            self.end_headers()
            self.wfile.write(b"ok")

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        receiver.address = f"127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield receiver
        finally:
            server.shutdown()


class Watch:
    """A rules file with a stream and a destination of its own, so that tests can share a cluster."""

    def __init__(self, client: AsyncClient, directory: Path, receiver: Receiver) -> None:
        self.client = client
        self.receiver = receiver
        self.name = f"t{uuid4().hex[:8]}"
        self.path = directory / f"{self.name}.yaml"
        self.environment = {self.name: f"json://{receiver.address}/SECRET", "REPLICAD_HTTP": "https://log.example"}

    async def start(self, **rules: dict[str, Any]) -> None:
        """Put these rules in force from now on."""
        await self.client.reset_consumer("rules", "end")
        self.write(**rules)

    def write(self, **rules: dict[str, Any]) -> None:
        named = {f"{self.name}-{name}": {"stream": self.name, **rule} for name, rule in rules.items()}
        self.path.write_text(json.dumps({"notify": [self.name], "rules": named}))

    async def post(self, *events: Any, client: AsyncClient | None = None, **options: Any) -> list[int]:
        return [(await (client or self.client).post(event, stream=self.name, **options)).offset for event in events]

    async def run(self) -> PassResult:
        return await run_pass(self.client, load_rules(self.path, tolerates_invalid=True), self.environment)

    async def alerts(self) -> list[Alert]:
        log = await alert_log_of(self.client)
        return [entry.alert async for entry in log.entries(Type.ALERT, f"notify:={self.name}")]

    async def raised(self) -> list[tuple[str, int | None]]:
        """Make a pass, and return the kind and record of all alerts so far."""
        result = await self.run()
        assert (result.failures, result.undelivered) == ({}, {})
        return [(alert.kind, alert.record) for alert in await self.alerts()]
