"""``python -m benchmarks recovery``: time backup, verify, node replacement, restore and the scrub.

The commands run as an operator would run them, on three local nodes without a search index and with a warm page cache.
With --against, they alternate with those of another checkout, because results drift with the machine's load.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median

from benchmarks.compare import ROOT
from benchmarks.others.system import BenchmarkError
from benchmarks.rig import MIB, NODES
from benchmarks.scale import dataset
from benchmarks.search.usage import Meter
from replicad.dev import DevCluster, create, free_ports
from replicad.dev.status import status_of

Results = Iterator[tuple[str, float]]

DAYS = 10  # the archive has at least one file per day
POLL_S = 0.1
_SCRUB = """import sys, time, pathlib
from replicad.log.tree import Tree
from replicad.server.node.scrub import STEP_BYTES
from replicad.storage.sqlite import SqliteStore
store = SqliteStore(pathlib.Path(sys.argv[1]), cluster="dev", node="node-1")
tree, until, started_s = Tree(), store.commit_size(), time.process_time()
while tree.size < until:
    step = store.scrub_step(tree, until=until, max_bytes=STEP_BYTES)
    assert not step.fault, step.fault
    tree = step.tree
print(time.process_time() - started_s)
store.close()"""


class Recovery:
    """Times one checkout's commands. Each operation takes a stopped cluster of its own."""

    def __init__(self, cluster: DevCluster, checkout: Path, archive: Path) -> None:
        self._cluster = cluster
        self._checkout = checkout
        self._archive = archive
        self._env = os.environ | cluster.client_env() | {"PYTHONPATH": str(checkout)}
        self._file = cluster.layout.directory / "log.backup"

    def copy(self) -> Results:
        log = self._cluster.nodes[0].data_dir / "log.db"
        yield "Log, MiB", log.stat().st_size / MIB
        yield "cp and sync, s", self._run("sh", "-c", 'cp --reflink=never "$0" "$1" && sync "$1"', log, self._file)[0]
        yield "sha256sum, s", self._run("sha256sum", log)[0]
        self._file.unlink()

    def backup(self) -> Results:
        """Back up a running node, verify the backup, and restore it."""
        node = self._cluster.nodes[-1]
        self._cluster.start()
        yield from self._timed("backup", "cli", "backup", "--config", node.config_file, "--out", self._file)
        self._cluster.stop()
        yield from self._timed("verify", "cli", "verify", "--config", node.config_file, self._file)
        shutil.rmtree(node.data_dir)
        yield from self._timed(
            "restore", "cli", "restore", "--config", node.config_file, "--yes", "--no-orders", self._file
        )

    def replace(self) -> Results:
        """Wipe a worker, seed it if the checkout can, and wait until it has the entire log."""
        _, peer, node = self._cluster.nodes
        self._cluster.start()
        size = status_of(self._cluster.layout, self._cluster.master).commit_size
        self._cluster.stop(node.name)
        shutil.rmtree(node.data_dir)
        started_at = time.perf_counter()
        if (self._checkout / "replicad/cli/seed.py").exists():
            send = ("--config", peer.config_file, "--to", node.name, "--temp-dir", self._file.parent)
            with ThreadPoolExecutor() as pool:
                sender = pool.submit(self._module, "cli", "seed", *send)
                self._module("cli", "seed", "--config", node.config_file, "--from", peer.name)
                sender.result()
        self._cluster.start(node.name)
        while status_of(self._cluster.layout, node).commit_size < size:
            time.sleep(POLL_S)
        yield "replace a node, s", time.perf_counter() - started_at
        self._cluster.stop()

    def scrub(self) -> Results:
        command = [sys.executable, "-c", _SCRUB, str(self._cluster.nodes[0].data_dir)]
        yield "scrub, CPU s", float(subprocess.check_output(command, env=self._env, cwd=self._checkout))

    def archive(self) -> Results:
        """Verify the archive and convert it to a backup. It is written the first time, and kept for later runs."""
        program = "cli.archive" if (self._checkout / "replicad/cli/archive").is_dir() else "archive"  # moved in 0.9
        if not self._archive.exists():
            self._cluster.start()
            self._module("cli", "consumers", "add", "archive", "--from", "start")
            for _ in range(2):  # the second run archives the hashes that the first has recorded in the log
                self._module("cli", "post", "a later event")
                self._module(program, "run", "--once", self._archive)
            self._cluster.stop()
        config = self._cluster.nodes[0].config_file
        yield from self._timed("archive verify", program, "verify", self._archive, "--config", config)
        yield from self._timed(
            "archive restore", program, "restore", self._archive, "--config", config, "--out", self._file
        )
        self._file.unlink()

    def _timed(self, name: str, program: str, *arguments: str | Path) -> Results:
        seconds, peak_bytes = self._module(program, *arguments)
        yield f"{name}, s", seconds
        yield f"{name}, peak MiB", peak_bytes / MIB

    def _module(self, program: str, *arguments: str | Path) -> tuple[float, int]:
        return self._run(sys.executable, "-m", f"replicad.{program}", *arguments)

    def _run(self, *command: str | Path) -> tuple[float, int]:
        """Return the command's duration in seconds, and the peak memory of all of its processes in bytes."""
        started_at = time.perf_counter()
        child = subprocess.Popen(command, env=self._env, cwd=self._checkout, stdout=subprocess.DEVNULL)
        with child, Meter(child.pid) as meter:
            if child.wait():
                raise BenchmarkError(f"{' '.join(map(str, command))} failed")
            seconds = time.perf_counter() - started_at
        return seconds, meter.peak_bytes


OPERATIONS: dict[str, Callable[[Recovery], Results]] = {
    "copy": Recovery.copy,
    "backup": Recovery.backup,
    "replace": Recovery.replace,
    "scrub": Recovery.scrub,
    "archive": Recovery.archive,
}


def prepare(parent: Path, events: str, *, size: int) -> Path:
    """Return the directory of a log with ``size`` records. An interrupted preparation is resumed."""
    directory = parent / f"recovery-{events}-{size}"
    if not directory.exists():
        ports = free_ports(2 * NODES)
        layout = create(
            directory, ports=ports[:NODES], mutual_ports=ports[NODES:], settings={"limits": {"scrub_rate": 0}}
        )
        with DevCluster(layout) as cluster:
            cluster.start()
    dataset.fill(directory, events, size=size, days=DAYS)
    return directory


def main(argv: list[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks recovery", description=__doc__.split("\n\n")[1])
    parser.add_argument("dir", type=Path, help="directory in which the prepared logs are kept for later runs")
    parser.add_argument("--records", type=int, default=100_000, help="log size (default: %(default)s)")
    parser.add_argument("--events", choices=dataset.EVENTS, default="unbatched", help="see `benchmarks scale --help`")
    parser.add_argument("--against", type=Path, metavar="CHECKOUT", help="an older checkout to compare with")
    parser.add_argument("--rounds", type=int, default=3, help="the median is reported (default: %(default)s)")
    parser.add_argument("--only", choices=OPERATIONS, nargs="+", default=OPERATIONS, help="operations (default: all)")
    options = parser.parse_args(argv)
    directory = prepare(options.dir.resolve(), options.events, size=options.records)
    checkouts = [ROOT, options.against.resolve()] if options.against else [ROOT]
    samples: dict[str, dict[Path, list[float]]] = defaultdict(lambda: defaultdict(list))
    for name in options.only:
        for checkout in checkouts * options.rounds:
            node_program = ["env", f"PYTHONPATH={checkout}", sys.executable, "-m", "benchmarks.scale.node"]
            with dataset.cloned(directory, command=node_program) as cluster:
                recovery = Recovery(cluster, checkout, directory.with_name(f"{directory.name}-archive"))
                for measurement, value in OPERATIONS[name](recovery):
                    samples[measurement][checkout].append(value)
        for measurement, by_checkout in samples.items():
            medians = [median(by_checkout[checkout]) for checkout in checkouts]
            columns = "".join(f"{value:10,.1f}" for value in medians)
            print(
                f"{measurement:26}{columns}" + (f"{medians[1] / medians[0]:8.2f}x" if options.against else ""),
                flush=True,
            )
        samples.clear()
