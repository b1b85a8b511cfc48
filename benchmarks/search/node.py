"""A single-node cluster that runs the code of a given source tree and is observed only from the outside."""

from __future__ import annotations

import json
import shutil
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from hashlib import sha256
from pathlib import Path

import yaml

from benchmarks.indexing import disk_usage
from benchmarks.mixed_events import json_text
from benchmarks.others.system import BenchmarkError, run
from benchmarks.rig import UNINDEXED
from benchmarks.search.dataset import Dataset
from benchmarks.search.engine import Indexing, Reply, Session, progress, spooled
from benchmarks.search.queries import LIMIT, Query
from benchmarks.search.usage import STALL_S, Meter, wait_until_idle
from replicad.client import Client, NewMessage, Posted, Record
from replicad.dev import DevCluster, load
from replicad.security.roles import hash_of, new_token

TIMEOUT_S = 600.0
POLL_S = 0.5  # status requests count toward the CPU time of indexing, so keep them rare
REPORT_S = 30.0  # interval between progress messages

#: Each source tree creates its own cluster, because file formats can differ between releases. The scrub is disabled so
#: that its CPU time is not attributed to indexing.
_CREATE = """
import pathlib, sys
from replicad.dev import create, free_ports
settings = {"tokens_file": "../tokens.yaml", "limits": {"scrub_rate": 0}}
create(pathlib.Path(sys.argv[1]), ports=free_ports(1), settings=settings)
"""


def source_version(source: Path) -> str:
    """Return a checksum of the tree's code, including uncommitted changes."""
    files = sorted((source / "replicad").rglob("*.py"))
    return sha256(b"".join(file.read_bytes() for file in files)).hexdigest()[:8]


class Node:
    def __init__(self, name: str, *, source: Path, directory: Path, limited_to: str | None = None) -> None:
        """If ``limited_to`` is a stream pattern, the reader's token is limited to those streams."""
        self.name = name
        self.directory = directory
        self.version = source_version(source)
        self._source = source
        self._limited_to = limited_to
        self._python = ["env", f"PYTHONPATH={source}", sys.executable]
        self._reader_token = new_token()

    def load(self, dataset: Dataset) -> float:
        """Create the cluster and post the events, unless an earlier run has. Return the seconds until searchable."""
        marker = self.directory / "loaded"
        if marker.exists():
            return float(marker.read_text() or 0)
        shutil.rmtree(self.directory, ignore_errors=True)
        run([*self._python, "-c", _CREATE, str(self.directory)])
        lines = (json_text(event) for _, event in dataset.events())
        with spooled(lines, self.directory) as texts, self.running(), self.admin() as client:
            started_at = time.monotonic()
            messages = (
                NewMessage(text, f"{dataset.stream_of(number)}:{number:010}") for number, text in enumerate(texts)
            )
            for results in client.post_many(messages):
                assert all(isinstance(result, Posted) for result in results), results
            self.wait_for_index()
            searchable_s = time.monotonic() - started_at
        marker.write_text(str(searchable_s))
        return searchable_s

    def build(self, dataset: Dataset) -> Indexing:
        searchable_s = self.load(dataset)
        self.delete_index()  # rebuilding separates the cost of indexing from the cost of posting
        with self.running() as pid, Meter(pid) as meter:
            self.wait_for_index()
            wait_until_idle(pid)
        return Indexing(meter.cpu_s, meter.peak_bytes, self.version, searchable_s)

    @contextmanager
    def session(self, prefix: Sequence[str] = ()) -> Iterator[Session]:
        with self.running(prefix) as pid, self.reader() as client:
            self.wait_for_index()
            wait_until_idle(pid)
            yield Session(pid, partial(_execute, client), disk_usage(self._data_dir))

    @contextmanager
    def running(self, prefix: Sequence[str] = ()) -> Iterator[int]:
        """Run the node behind a command prefix, and yield its PID, without waiting for the index."""
        self._write_tokens()
        with DevCluster(load(self.directory), command=[*prefix, *self._python, "-m", "replicad"]) as cluster:
            cluster.start(timeout_s=TIMEOUT_S)
            yield cluster.running()[cluster.master.name]

    def admin(self) -> Client:
        return self._client(load(self.directory).token)

    def reader(self) -> Client:
        return self._client(self._reader_token)

    def copy_to(self, directory: Path) -> Node:
        """Copy the stopped node. The copy uses the same port, so only one of the two can run at a time."""
        shutil.copytree(self.directory, directory)
        return Node(self.name, source=self._source, directory=directory, limited_to=self._limited_to)

    def delete_index(self) -> None:
        if (self._data_dir / "search").exists():
            shutil.rmtree(self._data_dir / "search")

    @property
    def _data_dir(self) -> Path:
        return load(self.directory).nodes[0].data_dir

    def _client(self, token: str) -> Client:
        return Client(load(self.directory).nodes[0].address, token=token, ca="", stream=False, timeout_s=TIMEOUT_S)

    def _write_tokens(self) -> None:
        reader = {"name": "reader", "roles": ["reader"], "hash": hash_of(self._reader_token)}
        if self._limited_to:
            reader["streams"] = [self._limited_to]
        file = self.directory / "tokens.yaml"
        file.touch(mode=0o600)
        file.write_text(yaml.safe_dump({"principals": [reader]}))

    def wait_for_index(self) -> float:
        """Wait until the index has caught up, and return the seconds waited. Raises BenchmarkError if it stalls."""
        highest = 0
        started_at = time.monotonic()
        advanced_at = started_at
        reported_at = advanced_at
        with self.admin() as client:
            size = client.status().commit_size
            while (indexed := client.status().indexed or 0) < size - UNINDEXED:
                now = time.monotonic()
                if indexed > highest:
                    highest = indexed
                    advanced_at = now
                if now > advanced_at + STALL_S:
                    raise BenchmarkError(f"{self.name}: indexing has stalled at {indexed:,} of {size:,} records")
                if now > reported_at + REPORT_S:
                    progress(f"{self.name}: indexed {indexed:,} of {size:,} records")
                    reported_at = now
                time.sleep(POLL_S)
        return time.monotonic() - started_at


def _key_of(record: Record, query: Query) -> str:
    event = json.loads(record.payload) if query.kind == "timeline" else {}
    return query.key_of(int(record.id.rpartition(":")[2]), event)


def _execute(client: Client, query: Query) -> Reply:
    started_at = time.perf_counter()
    if query.kind in ("list", "newest", "timeline"):
        records = client.list(
            query=query.text,
            stream=query.stream,
            limit=LIMIT,
            newest_first=query.kind != "list",
            order="event" if query.kind == "timeline" else "arrival",
        )
        answer = dict(Counter(_key_of(record, query) for record in records))
    elif query.kind == "histogram":
        answer = {str(row.time_ms): row.count for row in client.count(query.text, every="1h", clock="event").rows}
    elif query.by:
        answer = {row.values[0] or "": row.count for row in client.count(query.text, by=query.by, top=query.top).rows}
    else:
        total = client.count(query.text).total
        answer = {"": total} if total else {}
    return Reply(answer, (time.perf_counter() - started_at) * 1000)
