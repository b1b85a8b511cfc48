"""OpenSearch with one node, one shard and its default heap size.

Dynamic mapping rejects an event if one of its fields has previously had a different type, such as a string instead of
an object. The client therefore flattens each event into paths such as ``user/name``. Every path is a keyword field, and
all values are also copied to one text field for word searches.
"""

from __future__ import annotations

import json
import os
import shutil
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection
from itertools import islice
from pathlib import Path
from typing import Any

from benchmarks.events import BATCH_EVENTS
from benchmarks.indexing import DiskUsage
from benchmarks.mixed_events import Event, json_text
from benchmarks.others.system import BenchmarkError, run, servers, wait_until
from benchmarks.search.dataset import Dataset
from benchmarks.search.engine import Indexing, Reply, Session, spooled
from benchmarks.search.queries import LIMIT, Answer, Query
from benchmarks.search.usage import Meter, wait_until_idle
from replicad.dev import free_ports

HOME = "libexec/opensearch"  # relative to the conda environment
TIMEOUT_S = 300.0
_NOBODY = 65534  # OpenSearch refuses to run as root
_ALL_BUCKETS = 1000  # more than any query returns
_INDEX = {
    "settings": {
        "number_of_replicas": 0,
        "mapping.total_fields.limit": 20_000,
        "refresh_interval": "30s",
        # With result caches, repeating a query would measure only the cache.
        "queries.cache.enabled": False,
        "requests.cache.enable": False,
    },
    "mappings": {
        "date_detection": False,
        "properties": {
            "number": {"type": "long"},
            "words": {"type": "text"},
            "eventTime": {"type": "date"},
            "sourceIPAddress": {"type": "ip", "copy_to": "words"},
        },
        "dynamic_templates": [{"all": {"match": "*", "mapping": {"type": "keyword", "copy_to": "words"}}}],
    },
}


class OpenSearch:
    name = "OpenSearch"

    def __init__(self, *, prefix: Path, directory: Path) -> None:
        jar = next((prefix / HOME).glob("lib/opensearch-[0-9]*.jar"), None)
        if jar is None:
            raise BenchmarkError(
                f"{prefix} does not contain OpenSearch; run: micromamba create -p {prefix} -c conda-forge opensearch"
            )
        self.directory = directory
        self.version = jar.stem
        self._prefix = prefix.resolve()

    def build(self, dataset: Dataset) -> Indexing:
        self._install()
        lines = (_document(number, event) for number, event in dataset.events())
        with spooled(lines, self.directory) as documents, self._running() as (pid, connection), Meter(pid) as meter:
            _request(connection, "PUT", "/events", json.dumps(_INDEX))
            started_at = time.monotonic()
            while batch := list(islice(documents, BATCH_EVENTS)):
                body = "".join(f'{{"index":{{}}}}\n{document}\n' for document in batch)
                errors = _request(connection, "POST", "/events/_bulk?filter_path=items.*.error", body)
                if errors:
                    raise BenchmarkError(f"OpenSearch rejected an event: {errors['items'][0]}")
            _request(connection, "POST", "/events/_refresh")
            searchable_s = time.monotonic() - started_at
            wait_until_idle(pid)
            _request(connection, "POST", "/events/_flush")
        return Indexing(meter.cpu_s, meter.peak_bytes, self.version, searchable_s)

    @contextmanager
    def session(self) -> Iterator[Session]:
        with self._running() as (pid, connection):
            wait_until_idle(pid)
            store = _request(connection, "GET", "/events/_stats/store")["_all"]["total"]["store"]
            yield Session(pid, partial(_execute, connection), DiskUsage(0, store["size_in_bytes"]))

    def _install(self) -> None:
        """Copy the installation, because OpenSearch writes to its home directory."""
        shutil.rmtree(self.directory, ignore_errors=True)
        shutil.copytree(self._prefix / HOME, self.directory)
        for name in ("plugins", "tmp"):
            (self.directory / name).mkdir(exist_ok=True)
        if os.geteuid() == 0:
            run(["chown", "-R", f"{_NOBODY}:{_NOBODY}", str(self.directory)])

    @contextmanager
    def _running(self) -> Iterator[tuple[int, HTTPConnection]]:
        http_port, transport_port = free_ports(2)
        command = [
            "env",
            f"OPENSEARCH_JAVA_HOME={self._prefix / 'lib/jvm'}",
            f"OPENSEARCH_TMPDIR={self.directory / 'tmp'}",
            str(self.directory / "bin/opensearch"),
            "-Ediscovery.type=single-node",
            "-Ecluster.routing.allocation.disk.threshold_enabled=false",
            "-Enetwork.host=127.0.0.1",
            f"-Ehttp.port={http_port}",
            f"-Etransport.port={transport_port}",
        ]
        if os.geteuid() == 0:
            command = ["setpriv", f"--reuid={_NOBODY}", f"--regid={_NOBODY}", "--clear-groups", *command]
        connection = HTTPConnection("127.0.0.1", http_port, timeout=TIMEOUT_S)
        with servers([command], self.directory) as [process], closing(connection):

            def is_ready() -> bool:
                if process.poll() is not None:
                    raise BenchmarkError(f"OpenSearch exited: {(self.directory / 'log-1').read_text()[-1000:]}")
                with closing(connection), suppress(ConnectionError, BenchmarkError):
                    return bool(_request(connection, "GET", "/_cluster/health")["status"] == "green")
                return False

            wait_until(is_ready, "OpenSearch to start", timeout_s=TIMEOUT_S)
            yield process.pid, connection


def _document(number: int, event: Event) -> str:
    fields = defaultdict(list, number=[number])

    def add(path: str, value: Any) -> None:
        if isinstance(value, dict):
            for key, inner in value.items():
                add(f"{path}/{key}", inner)
        elif isinstance(value, list):
            for inner in value:
                add(path, inner)
        elif value is not None:
            fields[path.replace(".", "/")].append(value)

    for key, value in event.items():
        add(key, value)
    return json_text(fields)


def _request(connection: HTTPConnection, method: str, path: str, body: str = "") -> Any:
    connection.request(method, path, body.encode(), {"Content-Type": "application/json"})
    response = connection.getresponse()
    result = json.load(response)
    if response.status != 200:
        raise BenchmarkError(f"OpenSearch: {method} {path} failed: {result}")
    return result


def _execute(connection: HTTPConnection, query: Query) -> Reply:
    body: dict[str, Any] = {"query": query.opensearch, "size": 0, "track_total_hits": True}
    if query.kind == "list":
        body |= {"size": LIMIT, "sort": ["number"], "track_total_hits": False}
    elif query.kind == "histogram":
        body["aggs"] = {"rows": {"date_histogram": {"field": "eventTime", "fixed_interval": "1h"}}}
    elif query.by:
        terms = {"field": query.by.replace(".", "/"), "size": query.top or _ALL_BUCKETS}
        body["aggs"] = {"rows": {"terms": terms}}
    started_at = time.perf_counter()
    result = _request(connection, "POST", "/events/_search", json.dumps(body))
    return Reply(_answer(query, result), (time.perf_counter() - started_at) * 1000)


def _answer(query: Query, result: dict[str, Any]) -> Answer:
    if query.kind == "list":
        return {str(hit["sort"][0]): 1 for hit in result["hits"]["hits"]}
    buckets = result["aggregations"]["rows"]["buckets"] if "aggregations" in result else []
    counts = {str(bucket["key"]): bucket["doc_count"] for bucket in buckets}
    if not query.top:
        counts[""] = result["hits"]["total"]["value"] - sum(counts.values())
    return {key: count for key, count in counts.items() if count}
