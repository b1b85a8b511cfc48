"""Attack three nodes that have TLS and default settings, and observe what honest clients experience."""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from subprocess import PIPE

import aiohttp
from grpc import aio

from replicad.client import AsyncClient
from replicad.config.role import Role
from replicad.dev import DevCluster
from replicad.dev.layout import CLUSTER
from replicad.errors import ServiceError
from replicad.server.transport.listeners import host_and_port
from replicad.storage.bootstrap import mark_new_cluster
from replicad.v1.log_pb2 import PostRequest
from tests.support.certificates import TlsIdentity
from tests.support.gateway import Gateway, add_token, running_gateway, set_streams
from tests.support.hostile_clients import ATTACKS, STREAM, Target
from tests.support.nodes import TOKEN, running_cluster
from tests.support.programs import ROOT
from tests.support.rawlog import PUBLIC, RawLog, new_id
from tests.support.small_disk import small_disk
from tests.support.waiting import PATIENCE_S

ROLES = {"writer": Role.WRITER, "reader": Role.READER, "honest": Role.WRITER, "counts": Role.READER}
SOURCES = ("127.0.0.2", "127.0.0.3", "127.0.0.4", "127.0.0.5")
TIMEOUT_S = 10.0  # the library's default
MEMORY_MIB = 600  # the unit's limit is 1024 on a 2 GiB host
PAUSE_S = 0.2  # between one honest client's posts


@dataclass
class Outcome:
    latencies_s: dict[float, float] = field(default_factory=dict)  # of honest posts, by seconds into the attack
    failures: list[str] = field(default_factory=list)
    elections: int = 0
    peak_mib: int = 0  # of any node or the gateway, since it started


@dataclass
class AttackedCluster:
    cluster: DevCluster
    gateway: Gateway
    tokens: dict[str, str]

    def client(self, token: str) -> AsyncClient:
        addresses = [node.address for node in self.cluster.nodes]
        return AsyncClient(addresses, token=token, ca=self.cluster.layout.ca_file, timeout_s=TIMEOUT_S)

    def stock_client(self, node: str, principal: str) -> RawLog:
        """Return a new connection, which does not retry."""
        credentials = TlsIdentity(Path(str(self.cluster.layout.ca_file))).credentials()
        return RawLog(self.cluster.node(node).address, token=self.tokens[principal], credentials=credentials)

    def target(self, node: str, principal: str, source: str) -> Target:
        _, port = host_and_port(self.cluster.node(node).address)
        return Target(port, str(self.cluster.layout.ca_file), self.tokens.get(principal, ""), source)

    async def attack(
        self,
        name: str,
        *,
        seconds: float,
        until: Callable[[], bool] = lambda: True,
        node: str = "node-1",
        sources: Sequence[str] = SOURCES,
    ) -> Outcome:
        """Run an attack on ``node`` or the gateway, while honest clients post by every route.

        The attack lasts for ``seconds``, and then until ``until()`` is true, because the time that it needs to reach a
        limit depends on the machine's load. It gives up after PATIENCE_S more, or once a node exceeds MEMORY_MIB.
        """
        attack = ATTACKS[name]
        targets = [self.target(node, attack.principal, source) for source in sources]
        if attack.is_http:
            targets = [target._replace(port=self.gateway.port) for target in targets]
        outcome = Outcome()
        async with self.client(TOKEN) as admin, self.client(self.tokens["honest"]) as library:
            epoch = (await admin.status()).epoch
            routes: dict[str, Callable[[], Awaitable[object]]] = {
                "open stream": lambda: library.post("honest", stream=STREAM),
                "master": lambda: self._post_to("node-1"),
                "worker": lambda: self._post_to("node-2"),
                "gateway": self.post_to_gateway,
            }
            for post in routes.values():
                await post()
            command = (sys.executable, "-m", Target.__module__, name, json.dumps(targets), str(seconds + PATIENCE_S))
            attacker = await asyncio.create_subprocess_exec(*command, cwd=ROOT, stdin=PIPE, stdout=PIPE)
            assert attacker.stdout is not None
            await attacker.stdout.readline()  # it has started
            attacked_at = time.monotonic()

            async def keep_posting(route: str) -> None:
                while attacker.returncode is None:
                    started_at = time.monotonic()
                    try:
                        async with asyncio.timeout(TIMEOUT_S):
                            await routes[route]()
                    except (ServiceError, aio.AioRpcError, aiohttp.ClientError, OSError) as error:
                        outcome.failures.append(f"{route}, at {started_at - attacked_at:.1f} s: {error!r}")
                    outcome.latencies_s[started_at - attacked_at] = time.monotonic() - started_at
                    await asyncio.sleep(PAUSE_S)

            async def stop_attacker() -> None:
                await asyncio.sleep(seconds)
                while attacker.returncode is None and not until():
                    if max(map(peak_mib, self.cluster.running().values())) >= MEMORY_MIB:
                        break
                    await asyncio.sleep(PAUSE_S)
                assert attacker.stdin is not None
                attacker.stdin.close()
                await attacker.wait()

            await asyncio.gather(stop_attacker(), *map(keep_posting, routes))
            assert attacker.returncode == 0
            outcome.elections = (await admin.status()).epoch - epoch
        pids = self.cluster.running().values()
        assert len(pids) == len(self.cluster.nodes), "a node has exited"
        outcome.peak_mib = max(map(peak_mib, (*pids, self.gateway.process.pid)))
        return outcome

    async def _post_to(self, node: str) -> None:
        async with self.stock_client(node, "honest") as log:
            await stock_post(log, b"honest")

    async def post_to_gateway(self, principal: str = "honest") -> None:
        async with self.gateway.client() as http:
            response = await http.call("POST", "/v1/batch", token=self.tokens[principal], json={"id": new_id()})
        if response.status >= 300:
            raise ConnectionError(response)


async def stock_post(log: RawLog, payload: bytes) -> None:
    post: aio.UnaryUnaryMultiCallable[bytes, bytes] = log.channel.unary_unary(f"{PUBLIC}/Post")
    await post(PostRequest(id=f"{STREAM}:{new_id()}", payload=payload).SerializeToString(), metadata=log.metadata)


def peak_mib(pid: int) -> int:
    _, _, rest = Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")
    return int(rest.split()[0]) >> 10


@contextmanager
def attacked_cluster(directory: Path, disk_bytes: int = 0, /, **settings: object) -> Iterator[AttackedCluster]:
    """Run a cluster and a gateway. All of the tokens in ROLES are limited to the same stream.

    With ``disk_bytes``, which requires root, each node gets a file system of that size.
    """
    file = directory / "tokens.yaml"
    tokens = {name: add_token(file, name, role) for name, role in ROLES.items()}
    for token in tokens.values():
        set_streams(file, token, STREAM)
    settings["tokens_file"] = str(file)
    with ExitStack() as stack:
        cluster = stack.enter_context(
            running_cluster(directory / "cluster", tls=True, settings=settings, start=(), mark=False)
        )
        for node in cluster.nodes:
            if disk_bytes:
                stack.enter_context(small_disk(node.data_dir, disk_bytes))
        mark_new_cluster(cluster.master.data_dir, cluster=CLUSTER, node=cluster.master.name)
        stack.callback(cluster.stop)
        cluster.start()
        gateway = stack.enter_context(running_gateway(directory / "cluster", cluster.client_env()))
        yield AttackedCluster(cluster, gateway, tokens)
