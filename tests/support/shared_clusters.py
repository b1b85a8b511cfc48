"""A pool of running clusters that tests share. A cluster is repaired and reconfigured before each use.

Starting three daemons costs about two seconds of CPU time, whereas a health check and reload cost a few hundredths of a
second. A test that makes changes this module cannot undo, such as replacing keys, must start a private cluster with
:func:`running_cluster`.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Self

import grpc
import yaml

from replicad.client import Client, Status
from replicad.config.diff import plan
from replicad.config.file import load_config
from replicad.dev import DevCluster, DevNode
from replicad.dev.status import status_of
from replicad.errors import ConfigError, ServiceError
from replicad.storage import quarantine
from tests.support.nodes import events, running_cluster, split_tuning, verify_node
from tests.support.results import problem_text
from tests.support.tuned_node import set_tuning
from tests.support.waiting import PATIENCE_S, eventually_true

#: Tests list entire logs, so a cluster is replaced once its log exceeds this size (about 20,000 small records).
MAX_LOG_BYTES = 6 << 20


@dataclass
class SharedCluster:
    """A running cluster and the original configuration of each node."""

    cluster: DevCluster
    configs: dict[str, str]
    cleanup: ExitStack


class SharedClusters:
    """The cluster pool of one test process. All clusters are stopped and checked when the context exits.

    If a cluster cannot be reset, it is stopped and the error propagates. The next test then starts a new cluster.
    """

    def __init__(self, new_directory: Callable[[], Path]) -> None:
        self._new_directory = new_directory
        self._shared: dict[tuple[int, bool], SharedCluster] = {}  # keyed by (node count, TLS)
        self._taken: set[tuple[int, bool]] = set()  # since the last call to stop_unused

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        with ExitStack() as stack:
            for shared in self._shared.values():
                stack.push(shared.cleanup)

    def take(self, *, nodes: int = 3, tls: bool = False, settings: Mapping[str, object] | None = None) -> DevCluster:
        """Return a healthy cluster with node-1 as master and all other nodes in sync.

        ``settings`` adds keys to every node's configuration. The log contains records from earlier tests, and the epoch
        is arbitrary. A later call may stop this cluster and return a new one.
        """
        shared = self._shared.pop((nodes, tls), None)
        if shared is not None and (shared.cluster.master.data_dir / "log.db").stat().st_size > MAX_LOG_BYTES:
            shared.cleanup.close()
            shared = None
        if shared is None:
            shared = self._start(nodes=nodes, tls=tls)
        with ExitStack() as on_failure:
            on_failure.push(shared.cleanup)
            reset_cluster(shared.cluster, shared.configs, settings or {})
            on_failure.pop_all()
        self._shared[nodes, tls] = shared
        self._taken.add((nodes, tls))
        return shared.cluster

    def stop_unused(self) -> None:
        """Stop the clusters that have not been taken since the previous call.

        In half a minute, an idle cluster's heartbeats use as much CPU time as starting a new cluster does.
        """
        unused = self._shared.keys() - self._taken
        self._taken.clear()
        for key in unused:
            self._shared.pop(key).cleanup.close()

    def _start(self, *, nodes: int, tls: bool) -> SharedCluster:
        cleanup = ExitStack()
        cluster = cleanup.enter_context(verified_cluster(self._new_directory(), nodes=nodes, tls=tls))
        return SharedCluster(cluster, {node.name: node.config_file.read_text() for node in cluster.nodes}, cleanup)


@contextmanager
def verified_cluster(directory: Path, *, nodes: int, tls: bool) -> Iterator[DevCluster]:
    """Run a cluster and verify its data directories on exit."""
    with running_cluster(directory, nodes=nodes, tls=tls) as cluster:
        yield cluster
        cluster.stop(timeout_s=PATIENCE_S)
        for node in cluster.nodes:
            verify_node(cluster, node)


def reset_cluster(cluster: DevCluster, configs: Mapping[str, str], settings: Mapping[str, object]) -> None:
    """Apply ``configs`` and ``settings``, then wait until node-1 is master and all nodes are running and in sync."""
    keys, tuning = split_tuning(settings)
    for name in cluster.running():
        cluster.send_signal(name, signal.SIGCONT)
    to_restart = []
    for node in cluster.nodes:
        config = _with_settings(configs[node.name], keys)
        retuned = set_tuning(node.config_file, tuning)
        if retuned or node.config_file.read_text() != config:
            restart = retuned or _needs_restart(node, config)
            node.config_file.write_text(config)
            if restart:
                to_restart.append(node.name)
            elif cluster.pid(node.name) is not None:
                _reload(cluster, node)
    if to_restart:  # stopping the nodes together avoids a switchover
        cluster.stop(*to_restart, timeout_s=PATIENCE_S)
    eventually_true(lambda: _check_and_repair(cluster), what=f"the cluster in {cluster.layout.directory} is healthy")


def _with_settings(config: str, settings: Mapping[str, object]) -> str:
    """Add ``settings`` to a YAML configuration. A dict is merged into the existing section."""
    if not settings:
        return config
    merged = yaml.safe_load(config)
    for key, value in settings.items():
        merged[key] = {**merged.get(key, {}), **value} if isinstance(value, dict) else value
    return yaml.safe_dump(merged, sort_keys=False)


def _needs_restart(node: DevNode, config: str) -> bool:
    """Return whether the node needs a restart to apply this configuration."""
    new_file = node.config_file.with_name("new.yaml")
    new_file.write_text(config)
    try:
        old_config = load_config(node.config_file, env={})
        new_config = load_config(new_file, env={})
        return bool(plan(old_config, new_config).need_restart)
    except ConfigError:
        return True
    finally:
        new_file.unlink()


def _reload(cluster: DevCluster, node: DevNode) -> None:
    before = events(node).count("reloaded")
    cluster.send_signal(node.name, signal.SIGHUP)
    eventually_true(lambda: events(node).count("reloaded") > before, what=f"{node.name} has reloaded")


def statuses(cluster: DevCluster) -> list[Status]:
    """Return each node's status in configuration order. Raises RpcError if a node does not respond."""
    return [status_of(cluster.layout, node) for node in cluster.nodes]


def _check_and_repair(cluster: DevCluster) -> bool:
    """Return whether the cluster is healthy. If it is not, attempt the next repair step."""
    if stopped := [node.name for node in cluster.nodes if cluster.pid(node.name) is None]:
        cluster.start(*stopped, timeout_s=PATIENCE_S)
    try:
        node_statuses = statuses(cluster)
    except grpc.RpcError:  # a node was shutting down
        return False
    first, *others = node_statuses
    is_first_active = first.role == "master" and first.state == "open"
    if not is_first_active or any(status.state != "following" for status in others):
        _make_first_node_master(cluster, node_statuses)
        return False

    logs = {(status.size, status.commit_size, status.epoch, status.root) for status in node_statuses}
    if len(logs) > 1 or first.commit_size != first.size or not all(node.ready for node in first.nodes):
        return False

    # Killing a master under load leaves records in its quarantine. Clearing it is safe now, because nodes that are
    # in sync do not write to it.
    files = [file for node in cluster.nodes for file in (node.data_dir / quarantine.DIRECTORY_NAME).glob("*")]
    for file in files:
        file.unlink()
    return not files and not any(_needs_operator(status) for status in node_statuses)


def _needs_operator(status: Status) -> bool:
    return bool(status.quarantined or problem_text(status, "damaged") or problem_text(status, "missing_key"))


def _make_first_node_master(cluster: DevCluster, node_statuses: list[Status]) -> None:
    """Request a switchover or promotion, unless the first node is the sole master or an epoch is being opened."""
    first_node = node_statuses[0].node
    masters = [status.node for status in node_statuses if status.role == "master"]
    if masters == [first_node] or any(status.state == "opening" for status in node_statuses):
        return
    env = cluster.client_env()
    client = Client(env["REPLICAD_ADDRESS"], token=env["AUTH_TOKEN"], ca=env.get("REPLICAD_CA", ""))
    with client, suppress(ServiceError):  # the next poll retries
        if masters:
            client.switchover(first_node)
        else:
            client.promote(cluster.master.address)
