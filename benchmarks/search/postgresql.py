"""PostgreSQL with the events in a jsonb column, and GIN indexes on all fields and words."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from benchmarks.indexing import DiskUsage
from benchmarks.mixed_events import json_text
from benchmarks.others.postgresql import PostgreSql, Server, primary
from benchmarks.others.system import BenchmarkError
from benchmarks.search.dataset import Dataset
from benchmarks.search.engine import Indexing, Reply, Session
from benchmarks.search.queries import LIMIT, SQL_WORDS, Query
from benchmarks.search.usage import Meter, wait_until_idle

_HOUR = "extract(epoch FROM date_trunc('hour', (event ->> 'eventTime')::timestamp))::bigint * 1000"


class JsonbTable:
    name = PostgreSql.name
    version = ""  # a server refuses to start on the data of another major version

    def __init__(self, directory: Path) -> None:
        if missing := PostgreSql().missing():
            raise BenchmarkError(f"PostgreSQL is not installed; run: apt install {missing}")
        self.directory = directory

    def build(self, dataset: Dataset) -> Indexing:
        shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir()
        file = self.directory / "events.tsv"
        with file.open("w", encoding="utf-8") as out:
            for number, event in dataset.events():
                print(number, json_text(event).replace("\\", "\\\\"), sep="\t", file=out)
        with primary(self.directory, standbys=0) as server:
            started_at = time.monotonic()
            server.execute("CREATE TABLE events (number bigint PRIMARY KEY, event jsonb)", f"COPY events FROM '{file}'")
            file.unlink()
            with Meter(server.pid) as meter:
                server.execute(
                    "SET maintenance_work_mem = '1GB'",
                    "CREATE INDEX by_fields ON events USING gin (event jsonb_path_ops)",
                    f"CREATE INDEX by_words ON events USING gin ({SQL_WORDS})",
                )
                searchable_s = time.monotonic() - started_at
                wait_until_idle(server.pid)
            server.execute("VACUUM ANALYZE events", "CHECKPOINT")
        return Indexing(meter.cpu_s, meter.peak_bytes, self.version, searchable_s)

    @contextmanager
    def session(self) -> Iterator[Session]:
        with primary(self.directory, standbys=0) as server:
            total_bytes = int(server.execute("SELECT pg_total_relation_size('events')"))
            index_bytes = int(server.execute("SELECT pg_table_size('by_fields') + pg_table_size('by_words')"))
            yield Session(server.pid, partial(_execute, server), DiskUsage(total_bytes - index_bytes, index_bytes))


def _statement(query: Query) -> str:
    """Return a statement whose first two columns are the keys and counts of the answer."""
    source = f"FROM events WHERE {query.sql}"
    if query.kind == "list":
        return f"SELECT number, 1, event {source} ORDER BY number LIMIT {LIMIT}"
    if query.kind == "histogram":
        return f"SELECT {_HOUR}, count(*) {source} GROUP BY 1"
    if query.by:
        path = query.by.replace(".", ",")
        value = f"""(event #>> '{{{path}}}') COLLATE "C" """
        return f"SELECT {value}, count(*) {source} GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT {query.top or 'ALL'}"
    return f"SELECT '', count(*) {source} HAVING count(*) > 0"


def _execute(server: Server, query: Query) -> Reply:
    """Run the query and return the time reported by psql, after warming the session's catalog cache."""
    statement = _statement(query)
    warm_up = (r"\o /dev/null", f"EXPLAIN {statement}", r"\o")
    *lines, timing = server.execute("SET jit = off", *warm_up, r"\timing on", statement).splitlines()
    rows = [line.split("|") for line in lines]
    return Reply({key: int(count) for key, count, *_ in rows}, float(timing.split()[1]))
