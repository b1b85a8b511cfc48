"""Run Python programs that are clients of a cluster, and read what they have posted."""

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
    """Programs run in ``directory``, with the environment ``env``."""

    def __init__(self, directory: Path, env: dict[str, str], client: Client) -> None:
        self.directory, self.env, self._client = directory, env, client
        self._from_offset = client.post("the test begins").offset + 1

    def records(self) -> list[Record]:
        """Return what was posted since the test began."""
        return list(self._client.list(self._from_offset, level="linearizable"))

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run Python with these arguments. It must succeed."""
        # Python 3.12 warns of each fork in a program with threads.
        command = [sys.executable, "-W", "ignore::DeprecationWarning", *arguments]
        done = subprocess.run(
            command, cwd=self.directory, env=self.env, capture_output=True, text=True, timeout=PATIENCE_S, check=False
        )
        assert done.returncode == 0, done.stderr
        return done


@contextmanager
def host_of(cluster: DevCluster, directory: Path) -> Iterator[Host]:
    env = programs_env(directory / "bin") | cluster.client_env()
    for name in (FORK_SUPPORT, "GRPC_EXPERIMENTS", "GRPC_VERBOSITY"):  # a user's program has gRPC's defaults
        env.pop(name, None)
    address, token, ca = env["REPLICAD_ADDRESS"], env["AUTH_TOKEN"], env.get("REPLICAD_CA", "")
    with Client(address, token=token, ca=ca, timeout_s=PATIENCE_S) as client:
        yield Host(directory, env, client)
