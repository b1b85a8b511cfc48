"""Real nodes whose wall clocks a test moves, with libfaketime."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Mapping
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


def with_clock(file: Path) -> list[str]:
    """Return the program of a node whose wall clock has the offset in this file, from the node's directory."""
    faked = ["env", f"LD_PRELOAD={LIBRARY}", f"FAKETIME_TIMESTAMP_FILE={file}", "FAKETIME_CACHE_DURATION=1"]
    return [*faked, "FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_FORCE_MONOTONIC_FIX=0", "NO_FAKE_STAT=1", *NODE_PROGRAM]


class Clocks:
    """A cluster, and the days by which its clocks are ahead."""

    def __init__(self, cluster: DevCluster) -> None:
        self.cluster, self.days = cluster, 0.0
        self.wrong: dict[str, float | str] = {}  # by node: more days, or a time at which its clock stands still
        self.write()

    def write(self) -> None:
        for node in self.cluster.nodes:
            own = self.wrong.get(node.name, 0.0)
            text = own if isinstance(own, str) else f"{round((self.days + own) * DAY_S):+d}"
            (draft := node.directory / "clock.new").write_text(f"{text}\n")
            draft.replace(node.directory / "clock")

    def client(self, *names: str) -> Client:
        addresses = [node.address for node in self.cluster.nodes if not names or node.name in names]
        return Client(addresses, token=self.cluster.layout.token, timeout_s=PATIENCE_S)

    def status(self, name: str) -> Status:
        with self.client(name) as client:
            return client.status()

    def advance(self, days: float) -> int:
        """Move all clocks, and wait until each running node with a right one has marked the log. Return its size."""
        names = [name for name in self.cluster.running() if name not in self.wrong]
        eventually_true(lambda: all(map(self._marked, names)), what="all have their first mark")
        if max(map(self._marked, names)) >= max(self.status(name).commit_size for name in names):
            with self.client() as client:
                client.post("so that there is a new mark to wait for")
        size = max(self.status(name).commit_size for name in names)
        eventually_true(lambda: all(self.status(name).commit_size >= size for name in names), what="all are in sync")
        self.days += days
        self.write()
        eventually_true(lambda: min(map(self._marked, names)) >= size, what="all have a new mark")
        return size

    def have_moved(self) -> bool:
        """Return whether all running nodes have read the time that was written last."""
        now_ms = 1000 * (time.time() + self.days * DAY_S - 60)
        return all(self.status(name).time_ms > now_ms for name in self.cluster.running())

    def _marked(self, name: str) -> int:
        with suppress(FileNotFoundError):
            return int(json.loads((self.cluster.node(name).data_dir / "marks").read_text())["marks"][-1][1])
        return 0

    def wait_for_begin(self, begin: int, *names: str) -> None:
        """Wait until these nodes, by default all that run, have dropped at least so many records."""
        for name in names or self.cluster.running():
            eventually_true(lambda name=name: self.status(name).begin >= begin, what=f"{name} has dropped {begin}")  # type: ignore[misc]


@contextmanager
def running_with_clocks(
    directory: Path, settings: Mapping[str, object], *, nodes: int = 3, start: bool = True
) -> Iterator[Clocks]:
    """A cluster with these settings. Its nodes accept each jump of their clocks at once."""
    quick = {"tuning": QUICK | {"retention_settle_s": 0.0, "clock_jump_s": 1e12}}
    command = with_clock(Path("clock"))
    with running_cluster(directory, nodes=nodes, settings=quick | dict(settings), start=(), command=command) as cluster:
        clocks = Clocks(cluster)
        if start:
            cluster.start(timeout_s=PATIENCE_S)
        yield clocks
