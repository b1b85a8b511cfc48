"""Fixtures that provide a cluster of three real processes on loopback, shared between tests.

See tests/support/shared_clusters.py for what a test may do to the cluster and how it is reset afterward.
"""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator, Iterator, Mapping

import pytest

from replicad.dev import DevCluster
from tests.support.nodes import PATIENT, raw_logs
from tests.support.rawlog import RawLog
from tests.support.shared_clusters import SharedClusters


@pytest.fixture(scope="session")
def clusters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedClusters]:
    """The running clusters of this test process."""
    with SharedClusters(lambda: tmp_path_factory.mktemp("cluster")) as shared_clusters:
        yield shared_clusters


@pytest.fixture(scope="module", autouse=True)
def _stop_unused_clusters(clusters: SharedClusters) -> Iterator[None]:
    yield
    clusters.stop_unused()


@pytest.fixture(scope="module")
def settings() -> Mapping[str, object]:
    """Additional configuration for every node. Modules can override this fixture."""
    return PATIENT


@pytest.fixture(scope="module")
def tls() -> bool:
    """Whether the nodes use TLS. Modules can override this fixture."""
    return False


@pytest.fixture
def cluster(clusters: SharedClusters, settings: Mapping[str, object], tls: bool) -> DevCluster:
    """Three in-sync nodes with node-1 as master. The log may contain records from earlier tests."""
    return clusters.take(settings=settings, tls=tls)


@pytest.fixture
async def logs(cluster: DevCluster) -> AsyncIterator[dict[str, RawLog]]:
    """A connection to each node. Paused or stopped nodes are brought back first, even in a module's private cluster."""
    for name in cluster.running():
        cluster.send_signal(name, signal.SIGCONT)
    if stopped := [node.name for node in cluster.nodes if cluster.pid(node.name) is None]:
        await asyncio.to_thread(cluster.start, *stopped)
    async with raw_logs(cluster) as connections:
        yield connections
