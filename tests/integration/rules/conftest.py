from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from replicad.client import AsyncClient, Client
from replicad.config.role import Role
from replicad.dev import DevCluster
from tests.support.alerting import Watch, running_receiver
from tests.support.gateway import TOKEN, add_token
from tests.support.nodes import PATIENT, running_cluster
from tests.support.waiting import PATIENCE_S


class Site(NamedTuple):
    cluster: DevCluster
    other_token: str


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    directory = tmp_path_factory.mktemp("rules")
    tokens = directory / "tokens.yaml"
    token = add_token(tokens, "other", Role.READER, Role.WRITER)
    with running_cluster(directory / "dev", settings={**PATIENT, "tokens_file": str(tokens)}) as cluster:
        with Client([node.address for node in cluster.nodes], token=TOKEN, timeout_s=PATIENCE_S) as client:
            client.add_consumer("rules", "end", owner=client.principal().name)
        yield Site(cluster, token)


@pytest.fixture
def cluster(site: Site) -> DevCluster:
    return site.cluster


@pytest.fixture
async def other(site: Site) -> AsyncIterator[AsyncClient]:
    """A client that can read and write, but is not the runner."""
    addresses = [node.address for node in site.cluster.nodes]
    async with AsyncClient(addresses, token=site.other_token, timeout_s=PATIENCE_S) as client:
        yield client


@pytest.fixture
async def watch(cluster: DevCluster, tmp_path: Path) -> AsyncIterator[Watch]:
    async with AsyncClient([node.address for node in cluster.nodes], token=TOKEN, timeout_s=PATIENCE_S) as client:
        with running_receiver() as receiver:
            yield Watch(client, tmp_path, receiver)
