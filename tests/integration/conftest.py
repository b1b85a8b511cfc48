"""The cluster of a test: three real processes over loopback, shared by all tests with the same settings.

tests/support/shared_clusters.py describes what a test may do to it, and how it is reset for the next one.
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
    with SharedClusters(lambda: tmp_path_factory.mktemp("cluster")) as made:
        yield made


@pytest.fixture(scope="module")
def settings() -> Mapping[str, object]:
    """More keys for every node's config; a module that wants others overrides this."""
    return PATIENT


@pytest.fixture(scope="module")
def tls() -> bool:
    """Whether the nodes use TLS; a module overrides this."""
    return False


@pytest.fixture
def cluster(clusters: SharedClusters, settings: Mapping[str, object], tls: bool) -> DevCluster:
    """Three nodes in sync, with node-1 as the master. Earlier tests have left records in their log."""
    return clusters.take(settings=settings, tls=tls)


@pytest.fixture
async def logs(cluster: DevCluster) -> AsyncIterator[dict[str, RawLog]]:
    """A connection to every node of the cluster; all of them run when the test begins, also those of a module's own."""
    for name in cluster.running():
        cluster.send_signal(name, signal.SIGCONT)
    if stopped := [node.name for node in cluster.nodes if cluster.pid(node.name) is None]:
        await asyncio.to_thread(cluster.start, *stopped)
    async with raw_logs(cluster) as connections:
        yield connections
