"""Run clusters of real processes, and apply the checks that every cluster must pass on shutdown.

Starting and stopping nodes blocks, so asyncio tests should do both through ``asyncio.to_thread``.
"""

from __future__ import annotations

import asyncio
import re
import signal
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any

import yaml

from replicad.config.file import load_config
from replicad.dev import DevCluster, DevNode, create
from replicad.security.keyring import keyring_of
from replicad.storage.verify import VerificationReport, verify_directory
from replicad.wire.records import Record
from replicad.wire.v1 import log_pb2 as pb
from tests.support.certificates import TlsIdentity
from tests.support.ports import free_ports
from tests.support.rawlog import RawLog
from tests.support.tuned_node import NODE_PROGRAM, set_tuning
from tests.support.waiting import PATIENCE_S, eventually

#: Timeouts long enough to avoid spurious elections on a busy machine. A killed master is still replaced immediately.
PATIENT = {"timeouts": {"failover": "5s", "suspect": "5s"}}
TOKEN = "integration-token-c0ffee"

# The format of a daemon log line. Any other output has bypassed the logger.
_EVENT = re.compile(r'time=\S+Z level=(debug|info|warning|error) event=([a-z_-]+)( [a-z_]+=("([^"\\]|\\.)*"|\S*))*')

# gRPC prints this traceback directly if the client disconnects before a malformed request can be rejected.
_GRPC_TRACEBACK = re.compile(
    r'^Traceback .*\n(  File "src/python/grpcio/.*\n)+grpc\._cython\.cygrpc\.ExecuteBatchError.*\n', re.M
)

# Debian's protobuf prints this error directly when it rejects a string that is not valid UTF-8.
_PROTOBUF_ERROR = re.compile(r"^\[libprotobuf ERROR \S+\] String field '[\w.]+' contains invalid UTF-8 data .*\n", re.M)

# The secret part of a key file, which also contains the public key.
_PEM = re.compile(r"PRIVATE KEY-----\n(.+?)-----END", re.DOTALL)


@contextmanager
def running_cluster(
    directory: Path,
    *,
    nodes: int = 3,
    tls: bool = False,
    metrics: bool = False,
    settings: Mapping[str, object] | None = None,
    start: Sequence[str] | None = None,
    mark: bool = True,
    command: Sequence[str] = NODE_PROGRAM,
    rolled_back: Sequence[str] = (),
) -> Iterator[DevCluster]:
    """Run a cluster of real processes. On exit, stop them and check their logs with :func:`check_logs`.

    Args:
        directory: Where to create the cluster's files.
        nodes: The number of nodes.
        tls: Whether the nodes use TLS.
        metrics: Whether the nodes listen on a metrics port.
        settings: Additional configuration keys. The ``tuning`` key is passed to tests/support/tuned_node.py.
        start: The nodes to start immediately, or None for all.
        mark: Whether to initialize the cluster. If false, no data directory is created and no node bootstraps a log.
        command: The command that runs a node.
        rolled_back: The nodes that are allowed to report a rollback.
    """
    ports = free_ports(3 * nodes)
    keys, tuning = split_tuning(settings)
    layout = create(
        directory,
        ports=ports[:nodes],
        mutual_ports=ports[nodes : 2 * nodes] if tls else [],
        metrics_ports=ports[2 * nodes :] if metrics else [],
        token=TOKEN,
        settings=keys,
        mark=mark,
        with_id_key=False,  # lets a gateway run without --id-key
    )
    cluster = DevCluster(layout, command=command)
    for node in cluster.nodes:
        set_tuning(node.config_file, tuning)
    try:
        if start is None:
            cluster.start(timeout_s=PATIENCE_S)
        elif start:
            cluster.start(*start, timeout_s=PATIENCE_S)
        yield cluster
        cluster.stop(timeout_s=PATIENCE_S)
    finally:
        cluster.kill()
    check_logs(cluster, rolled_back=rolled_back)


def split_tuning(settings: Mapping[str, object] | None) -> tuple[dict[str, object], dict[str, float]]:
    """Split ``settings`` into configuration keys and the ``tuning`` section."""
    keys = dict(settings or {})
    tuning: Any = keys.pop("tuning", {})
    return keys, tuning


def edit_config(node: DevNode, **changes: object) -> None:
    """Update keys in the node's configuration file. A dict is merged into the section, and None removes a key."""
    config = yaml.safe_load(node.config_file.read_text())
    for key, value in changes.items():
        config[key] = {**config.get(key, {}), **value} if isinstance(value, dict) else value
        if value is None:
            del config[key]
    node.config_file.write_text(yaml.safe_dump(config, sort_keys=False))


def log_lines(node: DevNode) -> list[str]:
    """Return the node's log lines, including lines from earlier runs."""
    return node.log_file.read_text().splitlines() if node.log_file.exists() else []


def events(node: DevNode) -> list[str]:
    """Return the events in a node's log, in order."""
    return [match[2] for line in log_lines(node) if (match := _EVENT.match(line))]


def check_logs(cluster: DevCluster, *, rolled_back: Sequence[str] = ()) -> None:
    """Assert that node logs contain only one-line events, with no tokens, keys, library output or tracebacks.

    Only the nodes in ``rolled_back``, whose disks the test has restored, may report a rollback.
    """
    for node in cluster.nodes:
        keys = [*node.directory.glob("key*"), *cluster.layout.pki.glob(f"{node.name}.key")]
        secrets = [line for key in keys for block in _PEM.findall(key.read_text()) for line in block.split()]
        log = node.log_file.read_text() if node.log_file.exists() else ""
        log = _GRPC_TRACEBACK.sub("", log)
        log = _PROTOBUF_ERROR.sub("", log)
        for line in log.splitlines():
            assert _EVENT.fullmatch(line), f"{node.name} wrote a line that is not a log event: {line}"
            assert " event=library " not in line, f"{node.name}: {line}"
            assert " exception=" not in line, f"{node.name} logged an unexpected exception: {line}"
            if node.name not in rolled_back:
                assert " event=rolled_back " not in line, f"{node.name} falsely reported a rollback: {line}"
            assert TOKEN not in line, f"{node.name} logged the token"
            assert not any(secret in line for secret in secrets if len(secret) > 16), f"{node.name} logged its key"


@asynccontextmanager
async def raw_logs(cluster: DevCluster) -> AsyncIterator[dict[str, RawLog]]:
    """Connect to every node with the cluster's token and CA."""
    ca = cluster.layout.ca_file
    token = cluster.layout.token
    credentials = TlsIdentity(Path(ca)).credentials() if ca else None
    async with AsyncExitStack() as stack:
        yield {
            node.name: await stack.enter_async_context(RawLog(node.address, token=token, credentials=credentials))
            for node in cluster.nodes
        }


async def reload(cluster: DevCluster, *names: str) -> None:
    """Send SIGHUP to each named node and wait until it has applied or rejected the new configuration."""
    for name in names:
        await _reload_node(cluster, cluster.node(name))


async def _reload_node(cluster: DevCluster, node: DevNode) -> None:
    count_before = reload_count(node)

    async def has_reloaded() -> bool:
        return reload_count(node) > count_before

    cluster.send_signal(node.name, signal.SIGHUP)
    await eventually(has_reloaded, what=f"{node.name} has reloaded")


def reload_count(node: DevNode) -> int:
    logged = events(node)
    return logged.count("reloaded") + logged.count("reload_refused")


async def wait_in_sync(logs: Mapping[str, RawLog], *, size: int = 0) -> pb.StatusResponse:
    """Wait until all nodes have committed the same log of at least ``size`` records. Return one node's status."""

    statuses: list[pb.StatusResponse] = []

    async def status_if_in_sync() -> pb.StatusResponse | None:
        nonlocal statuses
        statuses = await asyncio.gather(*(log.status() for log in logs.values()))
        all_equal = len({(status.size, status.commit_size, status.root) for status in statuses}) == 1
        first = statuses[0]
        return first if all_equal and first.commit_size == first.size >= size else None

    try:
        return await eventually(status_if_in_sync, what=f"all nodes in sync at {size} records or more")
    finally:
        for status in statuses:  # pytest shows this output if the test fails
            print(
                f"{status.node}: {status.state}, {status.epoch}, {status.size}, {status.commit_size}: {status.detail}"
            )


async def same_records(logs: Mapping[str, RawLog]) -> list[Record]:
    """Assert that all nodes list the same records, without gaps, and return those records."""
    pages = await asyncio.gather(*(log.list() for log in logs.values()))
    first = pages[0].records
    for page in pages[1:]:
        assert page.records == first
    assert [record.offset for record in first] == list(range(len(first)))
    return first


def verify_node(cluster: DevCluster, node: DevNode) -> VerificationReport:
    """Assert that a stopped node's data directory passes verification, and return the report."""
    config = load_config(node.config_file, env={})
    keyring = keyring_of(config)
    report = verify_directory(node.data_dir, cluster=config.cluster, keyring=keyring)
    assert report.ok, f"{node.name} of {cluster.layout.directory}: {report.fault}"
    return report
