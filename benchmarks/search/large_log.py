"""Time all queries on a node whose memory, including the page cache, is smaller than its log and index."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from benchmarks.others.system import run
from benchmarks.rig import MIB
from benchmarks.scale.ids import memory_limited
from benchmarks.scale.operations import evict
from benchmarks.search.dataset import Dataset
from benchmarks.search.engine import progress
from benchmarks.search.node import Node
from benchmarks.search.queries import history_queries
from benchmarks.search.timing import Timing, time_query
from benchmarks.search.usage import Meter

READ_COLUMN = "MiB read when cold"


def measure(node: Node, dataset: Dataset, *, memory_mib: int, names: Sequence[str], runs: int) -> dict[str, Timing]:
    """Return the timings by query, with "cold", "warm" and READ_COLUMN in place of systems. Requires root."""
    node.load(dataset)
    expected = dataset.expected()
    evict(node.directory)  # pages that are already cached would not count toward the limit
    timings = {}
    with memory_limited(memory_mib * MIB) as prefix, node.session(prefix) as session, Meter(session.pid) as meter:
        session.execute(dataset.queries["common-word"])  # starts a search process
        for name in names or [*dataset.queries, *history_queries(rare_id="")]:
            query = dataset.all_queries[name]
            _drop_page_cache(session.pid)
            cold = session.execute(query)
            read_mib = _cached_bytes(node.directory) / MIB
            timing = time_query(query, {"warm": session}, expected[name], runs=runs)
            if cold.answer != expected[name]:
                timing.mismatches["cold"] = "another result"
            timings[name] = timing._replace(times_ms={"cold": cold.ms, **timing.times_ms, READ_COLUMN: read_mib})
            progress(f"{name}: cold {cold.ms:.1f} ms, warm {timing.times_ms['warm']:.1f} ms")
    print(f"Peak memory without the page cache: {meter.peak_bytes // MIB} of {memory_mib} MiB.\n")
    return timings


def _cached_bytes(directory: Path) -> int:
    """Return how much of a node's data is in the page cache. Its disk reads would also include its own code."""
    files = [str(path) for path in directory.glob("*/data/**/*") if path.is_file()]
    return sum(map(int, run(["fincore", "--bytes", "--noheadings", "--output=RES", *files]).split()))


def _drop_page_cache(pid: int) -> None:
    """Reclaim the memory of a process's control group. Unlike ``evict``, this includes the files that it has mapped."""
    groups = Path(f"/proc/{pid}/cgroup").read_text()
    if ":memory:/" in groups:
        group = groups.partition(":memory:/")[2].splitlines()[0]
        Path("/sys/fs/cgroup/memory", group, "memory.force_empty").write_text("0")
        return
    with suppress(BlockingIOError):  # less than the requested amount was reclaimed
        Path("/sys/fs/cgroup", groups.partition("0::/")[2].strip(), "memory.reclaim").write_text("1T")
