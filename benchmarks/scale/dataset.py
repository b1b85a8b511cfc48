"""Prepare large logs, and clone them into clusters that a measurement may modify.

Posting 50 million records to three nodes would take hours. Instead, batches are signed with the master's key and
written directly to its store, and the other nodes receive copies.
"""

from __future__ import annotations

import os
import random
import shutil
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import count, islice
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.events import BATCH_EVENTS
from benchmarks.mixed_events import json_text, mixed_events
from benchmarks.rig import NODES, signals_interrupt
from replicad.dev import DevCluster, DevNode, create, free_ports
from replicad.dev.layout import CLUSTER, FIRST_NODE, load
from replicad.dev.status import status_of
from replicad.log.record import Messages
from replicad.log.seal import Part, Sealer
from replicad.security.signing_key import load_signer
from replicad.storage.sqlite import SqliteStore, offline
from replicad.text.units import DAY_S
from tests.support.clocks import Clocks, with_clock
from tests.support.tuned_node import NODE_PROGRAM

DAYS = 400  # the records' timestamps are spread evenly over this many days
EVENTS = ("small", "mixed", "unbatched")
_POLL_S = 5.0


def payloads(events: str) -> Iterator[bytes]:
    """Yield events of about 65 bytes if ``events`` is "small", and otherwise the search benchmark's 1.3 KB events."""
    if events != "small":
        return (json_text(event).encode() for event in mixed_events())
    template = b'{"actor":"user%d","action":"update","object":"order/%d"}'
    return (template % (number % 50_021, number) for number in count())


def random_id() -> str:
    """Return an ID that the master has to look up in the ID index."""
    return random.randbytes(16).hex()


def create_cluster(directory: Path, events: str) -> None:
    """Create a stopped cluster whose first record was written DAYS ago, replacing an earlier one."""
    if (directory / FIRST_NODE / "replicad.yaml").exists():
        shutil.rmtree(directory)
    settings: dict[str, object] = {"limits": {"scrub_rate": 0}}
    if events == "small":  # indexing the payloads of 50 million would take two hours
        settings["search"] = {"words": False, "fields": False}
    layout = create(directory, ports=free_ports(NODES), settings=settings)
    with DevCluster(layout, command=with_clock(Path("clock"))) as cluster:
        clocks = Clocks(cluster)
        clocks.days = -DAYS
        clocks.write()
        cluster.start()


def open_store(directory: Path) -> SqliteStore:
    return SqliteStore(directory / FIRST_NODE / "data", cluster=CLUSTER, node=FIRST_NODE)


def sealer_of(directory: Path) -> Sealer:
    signer = load_signer(directory / FIRST_NODE / "key", FIRST_NODE)
    return Sealer(CLUSTER, FIRST_NODE, signer.sign, random.randbytes)


def fill(directory: Path, events: str, *, size: int, days: int = DAYS) -> None:
    """Append events with random IDs to the first node's log until it has ``size`` records."""
    sealer = sealer_of(directory)
    source = payloads(events)
    batch_events = 1 if events == "unbatched" else BATCH_EVENTS
    now_s = time.time()
    with closing(open_store(directory)) as store:
        state = store.load()
        tree = state.tree
        appends = []
        while tree.size < size:
            batch = list(islice(source, min(batch_events, size - tree.size)))
            messages = Messages([random_id() for _ in batch], batch, [], size_bytes=sum(map(len, batch)))
            age_s = days * DAY_S * (1 - tree.size / size)
            time_ms = int(1000 * (now_s - age_s))
            appends.append(
                sealer.seal([Part(messages, "benchmark")], tree=tree, epoch=state.last_epoch, time_ms=time_ms)
            )
            if len(appends) * batch_events >= BATCH_EVENTS or tree.size == size:  # fewer commits yield the same rows
                store.append(appends, commit_size=tree.size)
                appends = []


def build_index(directory: Path, *, size: int) -> None:
    """Run the first node until it has indexed ``size`` records."""
    with signals_interrupt(), DevCluster(load(directory)) as cluster:
        cluster.start(FIRST_NODE)
        while (status_of(cluster.layout, cluster.master).indexed or 0) < size:
            time.sleep(_POLL_S)


def prepare(parent: Path, events: str, *, size: int) -> Path:
    """Return the directory of an indexed log with ``size`` records. An interrupted preparation is resumed."""
    directory = parent / f"{events}-{size}"
    if not (directory / FIRST_NODE / "data" / "log.db").exists():
        create_cluster(directory, events)
    fill(directory, events, size=size)
    build_index(directory, size=size)
    return directory


def copy_log(source: Path, node: DevNode) -> None:
    """Replace the node's data directory with a copy of the log in another one."""
    shutil.rmtree(node.data_dir, ignore_errors=True)
    node.data_dir.mkdir(0o700)
    shutil.copy(source / "log.db", node.data_dir)
    with offline.editing_copy(node.data_dir / "log.db") as log:
        log.assign_to(node.name)


@contextmanager
def cloned(directory: Path, *, command: Sequence[str] = NODE_PROGRAM) -> Iterator[DevCluster]:
    """Yield a stopped, temporary cluster in which every node has the prepared log and search index."""
    source = directory / FIRST_NODE / "data"
    with signals_interrupt(), TemporaryDirectory(prefix="clone-", dir=directory.parent) as clone:
        shutil.copytree(directory, clone, ignore=shutil.ignore_patterns("data", "log"), dirs_exist_ok=True)
        layout = load(Path(clone))
        for node in layout.nodes:
            copy_log(source, node)
            if (source / "search").exists():  # splits are immutable, so the nodes can share their files
                shutil.copytree(source / "search", node.data_dir / "search", copy_function=os.link)
        with DevCluster(layout, command=command) as cluster:
            yield cluster
