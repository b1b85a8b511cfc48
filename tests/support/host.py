"""Run Python client programs against a cluster and read back the records that they post."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from replicad.client import Client, Record
from replicad.dev import DevCluster
from replicad.net.grpc_tuning import FORK_SUPPORT
from tests.support.programs import programs_env
from tests.support.waiting import PATIENCE_S


class Host:
    """A client host that runs programs in ``directory`` with the environment ``env``."""

    def __init__(self, directory: Path, env: dict[str, str], client: Client) -> None:
        self.directory = directory
        self.env = env
        self._client = client
        self._from_offset = client.post("the test begins").offset + 1

    def records(self) -> list[Record]:
        """Return the records posted since the test started."""
        return list(self._client.list(self._from_offset, level="linearizable"))

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run Python with these arguments and assert that it succeeds."""
        # Python 3.12 warns whenever a multithreaded program forks.
        command = [sys.executable, "-W", "ignore::DeprecationWarning", *arguments]
        process = subprocess.run(
            command, cwd=self.directory, env=self.env, capture_output=True, text=True, timeout=PATIENCE_S, check=False
        )
        assert process.returncode == 0, process.stderr
        return process


@contextmanager
def host_of(cluster: DevCluster, directory: Path) -> Iterator[Host]:
    env = programs_env(directory / "bin") | cluster.client_env()
    for name in (FORK_SUPPORT, "GRPC_EXPERIMENTS", "GRPC_VERBOSITY"):  # user programs run with gRPC's defaults
        env.pop(name, None)
    address = env["REPLICAD_ADDRESS"]
    token = env["AUTH_TOKEN"]
    ca = env.get("REPLICAD_CA", "")
    with Client(address, token=token, ca=ca, timeout_s=PATIENCE_S) as client:
        yield Host(directory, env, client)
