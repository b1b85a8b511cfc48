"""The cluster under test: either a temporary local cluster or an existing one."""

from __future__ import annotations

import asyncio
import json
import shutil
import signal
import socket
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from time import perf_counter

from grpc import aio

from benchmarks import workloads
from benchmarks.workloads import Measured
from replicad.client import AsyncClient, NewMessage, Posted
from replicad.client.settings import make_settings
from replicad.client.tls import ClientTls
from replicad.dev import DevCluster, create, free_ports
from replicad.dev.gateway import running_gateway
from replicad.errors import OperatorError, ServiceError, Unavailable
from replicad.security.roles import hash_of, new_token

NODES = 3
LISTEN_TIMEOUT_S = 60.0  # time allowed for a started node to open its port
LISTEN_POLL_S = 0.005  # small relative to the time being measured
UNINDEXED = 1100  # tolerated lag, because a node may leave about a thousand of the newest records unindexed
POLL_S = 0.1  # interval between index status checks
WARM_RECORDS = 1200  # enough to make each node start its indexing process
OLD_RECORDS = 10_000
MIB = 1 << 20
_IN_MEMORY = ("tmpfs", "ramfs")


@dataclass(frozen=True, slots=True)
class Rig:
    """The cluster under test. ``cluster`` is None for an existing cluster, whose nodes must not be stopped."""

    addresses: tuple[str, ...]
    token: str | None  # None to read it from the environment
    cluster: DevCluster | None
    filesystem: str  # the data directory's file system type; empty for an existing cluster
    tls: tuple[str | None, str | None, str | None] = (
        None,
        None,
        None,
    )  # CA, certificate and key; None to use the environment
    writer_tokens: tuple[str, ...] = ()  # each belongs to a different principal

    def client(self, *addresses: str) -> AsyncClient:
        """Return a client for ``addresses``, or for all nodes by default."""
        ca, certificate, key = self.tls
        return AsyncClient(
            addresses or self.addresses,
            token=self.token,
            timeout_s=workloads.PER_FRAME_S,
            ca=ca,
            certificate=certificate,
            key=key,
        )

    @asynccontextmanager
    async def stock_channel(self) -> AsyncIterator[tuple[aio.Channel, str]]:
        """Yield a gRPC channel to the master with default options, and the token."""
        async with self.client() as client:
            master = (await client.status()).master_address
        ca, certificate, key = self.tls
        settings = make_settings(
            master, token=self.token, timeout_s=1, write_concern=None, ca=ca, certificate=certificate, key=key
        )
        tls = settings.tls
        async with (
            aio.secure_channel(master, ClientTls(tls).credentials) if tls else aio.insecure_channel(master) as to
        ):
            yield to, settings.token

    @contextmanager
    def gateway(self) -> Iterator[tuple[str, str]]:
        """Run a gateway for the temporary cluster, and yield its plain HTTP address and the token."""
        assert self.cluster is not None
        layout = self.cluster.layout
        say = partial(print, file=sys.stderr)  # standard output is reserved for results
        with running_gateway(layout, say=say, port=free_ports(1)[0], ends_with_parent=False) as url:
            yield url.removeprefix("http://"), layout.token

    async def rss_mib(self) -> dict[str, float]:
        """Return the resident memory of each reachable node."""
        found: dict[str, float] = {}
        async with self.client() as client:
            nodes = (await client.status()).nodes
            for node in nodes:
                try:
                    found[node.name] = (await client.status(node.address)).rss_bytes / MIB
                except ServiceError:
                    continue
        return found

    async def index_lags(self, client: AsyncClient) -> list[int]:
        """Return each node's index lag, including committed records that it has not yet received."""
        statuses = [await client.status(address) for address in self.addresses]
        commit_size = max(status.commit_size for status in statuses)
        return [commit_size - (status.indexed or 0) for status in statuses]

    async def wait_for_index(self, client: AsyncClient) -> None:
        while max(await self.index_lags(client)) > UNINDEXED:  # noqa: ASYNC110 - no RPC waits for indexing
            await asyncio.sleep(POLL_S)

    async def warm_up(self) -> None:
        """Make the nodes start indexing, so that a measurement does not include that one-time cost."""
        async with self.client() as client:
            await workloads.bulk(client, b"", messages=WARM_RECORDS, warm_up=False)
            await self.wait_for_index(client)

    async def restart_with_random_ids(self) -> None:
        """Put the log in the state of one in real use, where each random ID requires a lookup in the ID index."""
        assert self.cluster is not None
        async with self.client() as client:
            messages = (NewMessage(b"", workloads.random_id()) for _ in range(OLD_RECORDS))
            async for results in client.post_many(messages, write_concern="all"):
                assert all(isinstance(result, Posted) for result in results), results
        self.cluster.stop()
        self.cluster.start()

    async def catch_up(self, payload: bytes, *, messages: int) -> Measured:
        """W5: measure how long a restarted worker takes to store the ``messages`` that it missed."""
        if self.cluster is None:
            raise OperatorError("W5 stops a node, so it needs a temporary cluster; omit --address")
        worker = self.cluster.nodes[-1]
        self.cluster.stop(worker.name)
        async with self.client() as client:
            await workloads.bulk(client, payload, messages=messages, warm_up=False)
            size = (await client.status(self.addresses[0])).size
        started_at = perf_counter()
        self.cluster.start(worker.name, wait=False)
        await _listening(worker.address)
        async with self.client(worker.address) as client:
            await workloads.wait_for_size(client, size)
        return Measured(messages, perf_counter() - started_at)


@contextmanager
def own_rig(
    parent: Path, *, tls: bool = False, settings: Mapping[str, object] | None = None, writers: int = 0
) -> Iterator[Rig]:
    """Run a new cluster in a temporary directory under ``parent``, cleaning up even if interrupted by a signal.

    Starting and stopping nodes deliberately blocks the event loop, so that no measurement runs in the meantime and no
    node starts during shutdown.
    """
    try:
        directory = Path(tempfile.mkdtemp(prefix="replicad-bench-", dir=parent))
    except OSError as exc:
        raise OperatorError(f"{parent}: cannot create a directory: {exc.strerror}; choose another --dir") from exc
    try:
        tokens = tuple(new_token() for _ in range(writers))
        if tokens:
            file = directory / "writers.yaml"
            entries = [
                {"name": f"writer-{number}", "roles": ["writer"], "hash": hash_of(token)}
                for number, token in enumerate(tokens)
            ]
            file.touch(0o600)
            file.write_text(json.dumps({"principals": entries}))
            settings = {**(settings or {}), "tokens_file": str(file)}
        free = free_ports(3 * NODES)
        ports, mutual, metrics = free[:NODES], free[NODES : 2 * NODES] if tls else [], free[2 * NODES :]
        with (
            signals_interrupt(),
            DevCluster(
                create(directory, ports=ports, mutual_ports=mutual, metrics_ports=metrics, settings=settings)
            ) as cluster,
        ):
            cluster.start()
            addresses = tuple(node.address for node in cluster.nodes)
            files = (cluster.layout.ca_file or "", "", "")
            yield Rig(addresses, cluster.layout.token, cluster, filesystem_of(directory), files, tokens)
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def filesystem_of(path: Path) -> str:
    """Return the file system type of ``path`` from /proc/self/mountinfo (proc(5)); "" if unknown."""
    try:
        lines = Path("/proc/self/mountinfo").read_text().splitlines()
    except OSError:
        return ""
    best, found = 0, ""
    for line in lines:
        before, _, after = line.partition(" - ")
        mount_point = before.split(" ")[4].encode().decode("unicode_escape")  # spaces are escaped as \040
        if path.resolve().is_relative_to(mount_point) and len(mount_point) >= best:
            best, found = len(mount_point), after.split(" ")[0]
    return found


def is_in_memory(filesystem: str) -> bool:
    """Return whether the file system is in memory, which makes the results meaningless."""
    return filesystem in _IN_MEMORY


async def _listening(address: str) -> None:
    """Wait until the address accepts connections. gRPC's own retries would be too slow for the measurement."""
    host, _, port = address.rpartition(":")
    give_up = perf_counter() + LISTEN_TIMEOUT_S
    while perf_counter() < give_up:
        with socket.socket() as probe:
            if probe.connect_ex((host, int(port))) == 0:
                return
        await asyncio.sleep(LISTEN_POLL_S)
    raise Unavailable(f"{address} did not start listening within {LISTEN_TIMEOUT_S:g} s")


@contextmanager
def signals_interrupt() -> Iterator[None]:
    """Handle SIGTERM and SIGHUP like Ctrl-C, so that the nodes are stopped."""
    numbers = (signal.SIGTERM, signal.SIGHUP)
    before = {number: signal.signal(number, lambda *_: signal.raise_signal(signal.SIGINT)) for number in numbers}
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:  # as in a shell script's background job
        before[signal.SIGINT] = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
