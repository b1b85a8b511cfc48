"""Running clusters that tests share. Each is repaired, and gets the test's settings, before a test uses it.

Starting three daemons takes about two seconds of processor time; a check and a reload take a few hundredths. A test
that causes damage which cannot be repaired here, for example to keys, starts its own cluster: see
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
from tests.support.nodes import events, running_cluster, verified, without_tuning
from tests.support.results import problem_text
from tests.support.tuned_node import set_tuning
from tests.support.waiting import PATIENCE_S, eventually_true

MOST_BYTES = 6 << 20  # tests list whole logs: a longer one, of some 20,000 small records, is given up for a new one


@dataclass
class Shared:
    """A running cluster and the original configuration of each node."""

    cluster: DevCluster
    configs: dict[str, str]
    end: ExitStack


class SharedClusters:
    """The clusters of one test process. As a context manager, it stops and checks them all.

    A cluster that cannot be reset is stopped, and the error is raised; the next test gets a new one.
    """

    def __init__(self, new_directory: Callable[[], Path]) -> None:
        self._new_directory = new_directory
        self._shared: dict[tuple[int, bool], Shared] = {}  # by their number of nodes, and whether they use TLS

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        with ExitStack() as stack:
            for each in self._shared.values():
                stack.push(each.end)

    def take(self, *, nodes: int = 3, tls: bool = False, settings: Mapping[str, object] | None = None) -> DevCluster:
        """Return a cluster in which node-1 is the master, all other nodes are in sync, and none needs an operator.

        ``settings`` are additional keys for every node's configuration. The log contains the messages of earlier tests,
        and the epoch may be any. A later call may stop this cluster, and return a new one.
        """
        shared = self._shared.pop((nodes, tls), None)
        if shared is not None and (shared.cluster.master.data_dir / "log.db").stat().st_size > MOST_BYTES:
            shared.end.close()
            shared = None
        if shared is None:
            shared = self._start(nodes=nodes, tls=tls)
        with ExitStack() as unless_in_order:
            unless_in_order.push(shared.end)
            reset_cluster(shared.cluster, shared.configs, settings or {})
            unless_in_order.pop_all()
        self._shared[nodes, tls] = shared
        return shared.cluster

    def _start(self, *, nodes: int, tls: bool) -> Shared:
        end = ExitStack()
        cluster = end.enter_context(verified_cluster(self._new_directory(), nodes=nodes, tls=tls))
        return Shared(cluster, {node.name: node.config_file.read_text() for node in cluster.nodes}, end)


@contextmanager
def verified_cluster(directory: Path, *, nodes: int, tls: bool) -> Iterator[DevCluster]:
    """A cluster whose data directories must pass the verification at the end."""
    with running_cluster(directory, nodes=nodes, tls=tls) as cluster:
        yield cluster
        cluster.stop(timeout_s=PATIENCE_S)
        for node in cluster.nodes:
            verified(cluster, node)


def reset_cluster(cluster: DevCluster, configs: Mapping[str, str], settings: Mapping[str, object]) -> None:
    """Run all nodes with these configs and settings, with node-1 as the master and all nodes in sync."""
    keys, tuning = without_tuning(settings)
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
    if to_restart:  # together, which needs no switchover
        cluster.stop(*to_restart, timeout_s=PATIENCE_S)
    eventually_true(lambda: _in_order(cluster), what=f"{cluster.layout.directory} is in order")


def _with_settings(config: str, settings: Mapping[str, object]) -> str:
    """Add keys to the text of a configuration. A mapping is merged into its section."""
    if not settings:
        return config
    merged = yaml.safe_load(config)
    for key, value in settings.items():
        merged[key] = {**merged.get(key, {}), **value} if isinstance(value, dict) else value
    return yaml.safe_dump(merged, sort_keys=False)


def _needs_restart(node: DevNode, config: str) -> bool:
    """Return whether the node needs a restart to apply this configuration."""
    new = node.config_file.with_name("new.yaml")
    new.write_text(config)
    try:
        return bool(plan(load_config(node.config_file, env={}), load_config(new, env={})).need_restart)
    except ConfigError:
        return True
    finally:
        new.unlink()


def _reload(cluster: DevCluster, node: DevNode) -> None:
    before = events(node).count("reloaded")
    cluster.send_signal(node.name, signal.SIGHUP)
    eventually_true(lambda: events(node).count("reloaded") > before, what=f"{node.name} has reloaded")


def statuses(cluster: DevCluster) -> list[Status]:
    """Return each node's status in the order of the configuration. Raises RpcError if one does not answer."""
    return [status_of(cluster.layout, node) for node in cluster.nodes]


def _in_order(cluster: DevCluster) -> bool:
    """Return whether the cluster is healthy, and repair it if possible."""
    if stopped := [node.name for node in cluster.nodes if cluster.pid(node.name) is None]:
        cluster.start(*stopped, timeout_s=PATIENCE_S)
    try:
        first, *others = found = statuses(cluster)
    except grpc.RpcError:  # one was about to stop
        return False
    if (first.role, first.state) == ("master", "open") and all(each.state == "following" for each in others):
        logs = {(each.size, each.commit_size, each.epoch, each.root) for each in found}
        if len(logs) > 1 or first.commit_size != first.size or not all(each.ready for each in first.nodes):
            return False
        # A master that was killed under load leaves records there. Now that all are in sync, no node writes to it.
        files = [file for node in cluster.nodes for file in (node.data_dir / quarantine.DIRECTORY_NAME).glob("*")]
        for file in files:
            file.unlink()
        return not files and not any(
            each.quarantined or problem_text(each, "damaged") or problem_text(each, "missing_key") for each in found
        )
    masters = [each.node for each in found if each.role == "master"]
    if masters != [first.node] and all(each.state != "opening" for each in found):
        env = cluster.client_env()
        client = Client(env["REPLICAD_ADDRESS"], token=env["AUTH_TOKEN"], ca=env.get("REPLICAD_CA", ""))
        with client, suppress(ServiceError):  # and the next look tries again
            if masters:
                client.switchover(first.node)
            else:
                client.promote(cluster.master.address)
    return False
