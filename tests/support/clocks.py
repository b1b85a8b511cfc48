"""Run real nodes under libfaketime so that tests can move their wall clocks."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from replicad.client import Client, Status
from replicad.dev import DevCluster
from tests.support.nodes import running_cluster
from tests.support.tuned_node import NODE_PROGRAM
from tests.support.waiting import PATIENCE_S, eventually_true

LIBRARY = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
DAY_S = 86_400
QUICK = {"retention_check_s": 0.1, "retention_propose_s": 0.3}


def with_clock(file: Path, program: Sequence[str] = NODE_PROGRAM) -> list[str]:
    """Return a command that reads its clock offset from ``file``, relative to its working directory."""
    return [
        "env",
        f"LD_PRELOAD={LIBRARY}",
        f"FAKETIME_TIMESTAMP_FILE={file}",
        "FAKETIME_CACHE_DURATION=1",
        "FAKETIME_DONT_FAKE_MONOTONIC=1",
        "FAKETIME_FORCE_MONOTONIC_FIX=0",
        "NO_FAKE_STAT=1",
        *program,
    ]


class Clocks:
    """Controls a cluster's wall clocks, which run ``days`` ahead of real time."""

    def __init__(self, cluster: DevCluster) -> None:
        self.cluster = cluster
        self.days = 0.0
        self.wrong: dict[str, float | str] = {}  # faulty clocks by node: the skew in days, or a frozen time
        self.write()

    def write(self) -> None:
        for node in self.cluster.nodes:
            fault = self.wrong.get(node.name, 0.0)
            if isinstance(fault, str):
                setting = fault
            else:
                offset_s = round((self.days + fault) * DAY_S)
                setting = f"{offset_s:+d}"
            # Replace the file atomically, because the node may read it at any time.
            temporary = node.directory / "clock.new"
            temporary.write_text(f"{setting}\n")
            temporary.replace(node.directory / "clock")

    def client(self, *names: str) -> Client:
        addresses = [node.address for node in self.cluster.nodes if not names or node.name in names]
        return Client(addresses, token=self.cluster.layout.token, timeout_s=PATIENCE_S)

    def status(self, name: str) -> Status:
        with self.client(name) as client:
            return client.status()

    def advance(self, days: float) -> int:
        """Advance all clocks and return the log size.

        Blocks until every running node with a correct clock has recorded a retention mark for that size.
        """
        names = [name for name in self.cluster.running() if name not in self.wrong]
        eventually_true(lambda: all(map(self._marked_size, names)), what="every node has recorded a mark")
        marked_size = max(map(self._marked_size, names))
        if marked_size >= max(self.status(name).commit_size for name in names):
            with self.client() as client:
                client.post("so that there is a new mark to wait for")
        size = max(self.status(name).commit_size for name in names)
        eventually_true(lambda: all(self.status(name).commit_size >= size for name in names), what="all are in sync")
        self.days += days
        self.write()
        eventually_true(lambda: min(map(self._marked_size, names)) >= size, what="every node has recorded a new mark")
        return size

    def have_moved(self) -> bool:
        """Return whether all running nodes have picked up the latest clock change."""
        now_ms = 1000 * (time.time() + self.days * DAY_S - 60)
        return all(self.status(name).time_ms > now_ms for name in self.cluster.running())

    def _marked_size(self, name: str) -> int:
        """Return the log size in the node's latest retention mark, or 0 if there is none yet."""
        file = self.cluster.node(name).data_dir / "marks"
        with suppress(FileNotFoundError):
            latest_mark = json.loads(file.read_text())["marks"][-1]
            return int(latest_mark[1])
        return 0

    def wait_for_start_offset(self, begin: int, *names: str) -> None:
        """Wait until the start offset is at least ``begin`` on the named nodes (default: all running nodes)."""
        for name in names or self.cluster.running():
            self._wait_for_node(name, begin)

    def _wait_for_node(self, name: str, begin: int) -> None:
        eventually_true(lambda: self.status(name).begin >= begin, what=f"{name} has reached start offset {begin}")


@contextmanager
def running_with_clocks(
    directory: Path, settings: Mapping[str, object], *, nodes: int = 3, start: bool = True
) -> Iterator[Clocks]:
    """Run a cluster with controllable clocks. The nodes accept clock jumps immediately."""
    quick = {"tuning": QUICK | {"retention_settle_s": 0.0, "clock_jump_s": 1e12}}
    command = with_clock(Path("clock"))
    with running_cluster(directory, nodes=nodes, settings=quick | dict(settings), start=(), command=command) as cluster:
        clocks = Clocks(cluster)
        if start:
            cluster.start(timeout_s=PATIENCE_S)
        yield clocks
