"""etcd, measured with the same clients as replicad. A put is acknowledged once a majority has synced it."""

from __future__ import annotations

import contextlib
import itertools
import json
import shutil
import urllib.request
from base64 import b64encode
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from pathlib import Path

from grpc import aio

from benchmarks import wrk
from benchmarks.others.system import (
    CALLERS,
    CONNECTIONS,
    PAYLOAD,
    Measures,
    Result,
    Size,
    closed_loop,
    servers,
    wait_until,
)
from replicad.dev import free_ports
from replicad.net import event_loop

_PUT = "/etcdserverpb.KV/Put"
_NODES = ("n1", "n2", "n3")


class Etcd:
    name = "etcd"

    def missing(self) -> str:
        return "" if shutil.which("etcd") else "etcd-server"

    @contextlib.contextmanager
    def running(self, directory: Path) -> Iterator[Measures]:
        ports = free_ports(2 * len(_NODES))
        clients, peers = ([f"127.0.0.1:{port}" for port in half] for half in (ports[:3], ports[3:]))
        cluster = ",".join(f"{name}=http://{peer}" for name, peer in zip(_NODES, peers, strict=True))
        commands = [
            [
                *("etcd", "--name", name, "--data-dir", str(directory / name), "--log-level", "error"),
                *("--listen-client-urls", f"http://{client}", "--advertise-client-urls", f"http://{client}"),
                *("--listen-peer-urls", f"http://{peer}", "--initial-advertise-peer-urls", f"http://{peer}"),
                *("--initial-cluster", cluster),
            ]
            for name, client, peer in zip(_NODES, clients, peers, strict=True)
        ]
        with servers(commands, directory):
            leader: list[str] = []

            def has_leader() -> bool:
                leader[:] = [client for client in clients if _leads(client)]
                return len(leader) == 1

            wait_until(has_leader, "etcd to elect a leader")
            yield {
                **{(name, "gRPC for Python, unary"): partial(_over_grpc, leader[0], n) for name, n in CALLERS.items()},
                **{
                    (name, "wrk"): partial(_over_http, leader[0], n)
                    for name, n in CONNECTIONS.items()
                    if wrk.is_installed()
                },
            }


def _over_grpc(leader: str, callers: int, size: Size) -> Result:
    return event_loop.run(_measure(leader, callers, size.seconds))


def _over_http(leader: str, connections: int, size: Size) -> Result:
    body = json.dumps({"key": wrk.UNIQUE, "value": b64encode(PAYLOAD).decode()})
    found = wrk.post(f"http://{leader}/v3/kv/put", {}, body, connections=connections, seconds=size.seconds)
    return Result(found.per_s, found.percentile_ms(50), found.percentile_ms(99))


def _leads(client: str) -> bool:
    request = urllib.request.Request(f"http://{client}/v3/maintenance/status", b"{}")
    try:
        with urllib.request.urlopen(request, timeout=1) as response:  # noqa: S310 - HTTP on loopback
            status = json.load(response)
    except OSError:
        return False
    return bool(status.get("leader", "0") == status["header"]["member_id"])


async def _measure(leader: str, callers: int, seconds: float) -> Result:
    async with aio.insecure_channel(leader) as channel:
        put: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(_PUT)
        keys = itertools.count(1)

        def caller() -> Callable[[], Awaitable[None]]:
            async def post() -> None:
                await put(_put_request(b"%012d" % next(keys), PAYLOAD))

            return post

        return await closed_loop([caller() for _ in range(callers)], seconds)


def _put_request(key: bytes, value: bytes) -> bytes:
    """Encode a PutRequest with key (field 1) and value (field 2), each shorter than 128 bytes."""
    return b"\x0a%c%b\x12%c%b" % (len(key), key, len(value), value)
