"""``python -m benchmarks search``: workload W10.

Compare search and count latency with PostgreSQL and DuckDB. Each system runs as a single node, because a search is
served by one node.

The records are W9 events, but use increasing IDs to speed up loading. Out of every RARE records, one contains a rare
header and another contains a rare word as a field value.

With ``--streams N``, only replicad is measured. Records are assigned to N streams round-robin, which is the worst case
for the index.
"""

from __future__ import annotations

import argparse
import json
import re
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import yaml

import replicad.net.os_fork  # noqa: F401 - must be imported before gRPC, whose fork handlers would crash psql
from benchmarks.events import new_events, payload_of
from benchmarks.indexing import UNINDEXED, DiskUsage, disk_usage
from benchmarks.others import duck_db
from benchmarks.others.postgresql import WORDS, PostgreSql, Server, primary
from benchmarks.others.replicad import Replicad
from replicad.cli.tables import columns_text
from replicad.client import Client, NewMessage, Posted
from replicad.dev import DevCluster, create, free_ports
from replicad.security.roles import hash_of, new_token
from tests.support.rawlog import new_id

RARE = 20_000
MATCHES = 100
ROUNDS = 5
SCAN = "replicad --scan"
NO_LIMIT = "no limit"
SYSTEMS = (Replicad.name, SCAN, PostgreSql.name, *duck_db.SCHEMAS)


class Query(NamedTuple):
    options: dict[str, Any]  # arguments for Client.list or Client.count
    postgresql: str
    duckdb: str = ""  # set only for field queries, because there is no word index in DuckDB here

    @property
    def is_count(self) -> bool:
        return "by" in self.options


class QueryResult(NamedTuple):
    matches: int  # the number of records, or the sum of the top counts
    ms: float


class Timing(NamedTuple):
    matches: int
    times_ms: dict[str, float]  # keyed by system


def _first_matches(table: str, condition: str, order: str = "number") -> str:
    return f"SELECT * FROM {table} WHERE {condition} ORDER BY {order} LIMIT {MATCHES}"  # noqa: S608 - constants


def _top_ten(value: str, condition: str) -> str:
    return f"SELECT {value}, count(*) FROM events WHERE {condition} GROUP BY 1 ORDER BY 2 DESC LIMIT 10"  # noqa: S608


QUERIES = {
    "a rare header": Query(
        {"headers": {"user": "auditor"}}, _first_matches("log", """headers @> '{"user": "auditor"}'""")
    ),
    "a rare word": Query({"text": "revoked"}, _first_matches("log", f"{WORDS} @@ to_tsquery('simple', 'revoked')")),
    "a common word, newest first": Query(
        {"text": "update", "newest_first": True},
        _first_matches("log", f"{WORDS} @@ to_tsquery('simple', 'update')", "number DESC"),
    ),
    "a rare field value": Query(
        {"query": "decision:revoked"},
        _first_matches("events", """event @> '{"decision": "revoked"}'"""),
        _first_matches("events", "decision = 'revoked'"),
    ),
    "the top ten values with two filters": Query(
        {"query": "verb:delete status:>=400", "by": ["user"], "top": 10},
        _top_ten("event ->> 'user'", """event @> '{"verb": "delete"}' AND (event -> 'status')::int >= 400"""),
        _top_ten("actor", "verb = 'delete' AND status >= 400"),
    ),
}


def write_events(file: Path, count: int) -> None:
    """Write the events in COPY format, one per line: JSON headers, a tab and the payload."""
    with file.open("wb") as out:
        for first in range(0, count, RARE):
            for index, event in enumerate(new_events(min(RARE, count - first))):
                headers = {**(event.headers or {}), **({"user": "auditor"} if index == RARE // 3 else {})}
                payload = payload_of(event).replace(b"allow", b"revoked") if index == RARE // 2 else payload_of(event)
                out.write(b"%b\t%b\n" % (json.dumps(headers).encode(), payload))


def load_replicad(client: Client, file: Path, *, streams: int = 0) -> None:
    def id_of(number: int, line: bytes) -> str | None:
        if not streams:
            return None
        is_rare = b"auditor" in line or b"revoked" in line  # these must be visible to every token
        return f"tenant.{0 if is_rare else number % streams}:{new_id()}"

    def message_of(number: int, line: bytes) -> NewMessage:
        headers, payload = line.rstrip().split(b"\t")
        return NewMessage(payload, id_of(number, line), json.loads(headers))

    with file.open("rb") as lines:
        messages = (message_of(number, line) for number, line in enumerate(lines))
        for results in client.post_many(messages):
            assert all(isinstance(each, Posted) for each in results), results


def wait_for_the_index(client: Client) -> None:
    while ((status := client.status()).indexed or 0) < status.commit_size - UNINDEXED:
        time.sleep(0.5)


def query_replicad(client: Client, query: Query, *, scan: bool = False) -> QueryResult:
    started_at = time.perf_counter()
    if query.is_count:
        matches = sum(row.count for row in client.count(scan=scan, **query.options).rows)
    else:
        matches = len(list(client.list(limit=MATCHES, scan=scan, **query.options)))
    return QueryResult(matches, (time.perf_counter() - started_at) * 1000)


def load_postgresql(server: Server, file: Path) -> None:
    server.execute(
        "SET maintenance_work_mem = '1GB'",
        "CREATE TABLE log (number bigserial, headers jsonb, payload text)",
        f"COPY log (headers, payload) FROM '{file}'",
        "ALTER TABLE log ADD PRIMARY KEY (number)",
        "CREATE INDEX by_headers ON log USING gin (headers jsonb_path_ops)",
        f"CREATE INDEX by_words ON log USING gin ({WORDS})",
        "VACUUM ANALYZE log",
    )


def load_postgresql_fields(server: Server, file: Path) -> None:
    """Create a second table for the field queries. As in replicad, every field is indexed."""
    server.execute(
        "SET maintenance_work_mem = '1GB'",
        "CREATE TABLE events (number bigserial, headers jsonb, event jsonb)",
        f"COPY events (headers, event) FROM '{file}'",
        "CREATE INDEX by_fields ON events USING gin (event jsonb_path_ops)",
        "VACUUM ANALYZE events",
    )


def query_postgresql(server: Server, query: Query) -> QueryResult:
    """Run the query and return the time reported by psql, after warming the session's catalog cache."""
    # The planner may choose the primary key over GIN even for a rare value, but that only pays off for the common one.
    plan = f"SET enable_indexscan = {'on' if query.options.get('newest_first') else 'off'}"
    warm_up = (r"\o /dev/null", f"EXPLAIN {query.postgresql}", r"\o")
    *lines, timing = server.execute(plan, "SET jit = off", *warm_up, r"\timing on", query.postgresql).splitlines()
    rows = [line.split("|") for line in lines]
    return QueryResult(_matches_in(rows, query), float(re.findall(r"[\d.]+", timing)[0]))


def query_duckdb(database: Path, system: str, query: Query) -> QueryResult:
    rows, ms = duck_db.execute(database, system, query.duckdb)
    return QueryResult(_matches_in(rows, query), ms)


def _matches_in(rows: Sequence[Sequence[Any]], query: Query) -> int:
    return sum(int(count) for _, count in rows) if query.is_count else len(rows)


def time_query(query: Query, client: Client, server: Server | None, database: Path, *, rounds: int = ROUNDS) -> Timing:
    """Run a query on each system alternately and return the median latencies. The match counts must agree."""
    systems: dict[str, Callable[[], QueryResult]] = {Replicad.name: partial(query_replicad, client, query)}
    if server:
        systems[PostgreSql.name] = partial(query_postgresql, server, query)
    if query.duckdb:
        systems |= {system: partial(query_duckdb, database, system, query) for system in duck_db.SCHEMAS}
    results: dict[str, list[QueryResult]] = {system: [] for system in systems}
    for _ in range(rounds):
        for system, execute in systems.items():
            results[system].append(execute())
    if query.is_count:
        results[SCAN] = [query_replicad(client, query, scan=True)]  # once, because it can take minutes
    matches = {result.matches for samples in results.values() for result in samples}
    assert len(matches) == 1, results
    return Timing(matches.pop(), {system: median(result.ms for result in results[system]) for system in results})


def measure(parent: Path, records: int) -> tuple[dict[str, Timing], DiskUsage]:
    """Load each system under ``parent``, and return the query timings and replicad's disk usage."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent, prefix="replicad-search-")))
        file = directory / "events"
        database = directory / "events.duckdb"
        write_events(file, records)
        server = None if PostgreSql().missing() else stack.enter_context(primary(directory, standbys=0))
        cluster = stack.enter_context(DevCluster(create(directory / "replicad", ports=free_ports(1))))
        cluster.start()
        client = stack.enter_context(Client(cluster.master.address, token=cluster.layout.token, ca="", timeout_s=60))
        with ThreadPoolExecutor(1) as thread:  # loading is not timed, so it can run in parallel
            loading = thread.submit(load_replicad, client, file)
            if server:
                load_postgresql(server, file)
                load_postgresql_fields(server, file)
            duck_db.load(database, file)
            loading.result()
        wait_for_the_index(client)
        timings = {name: time_query(query, client, server, database) for name, query in QUERIES.items()}
        cluster.stop()
        return timings, disk_usage(cluster.master.data_dir)


def _write_tokens(file: Path, patterns: Sequence[str]) -> dict[str, str]:
    """Write a tokens file with one reader per stream pattern, and return the tokens by pattern."""
    tokens = {pattern: new_token() for pattern in patterns}
    principals = [
        {"name": "reader", "roles": ["reader"], "hash": hash_of(token), "streams": [pattern]}
        for pattern, token in tokens.items()
    ]
    file.touch(mode=0o600)
    file.write_text(yaml.safe_dump({"principals": principals}))
    return tokens


def measure_streams(parent: Path, records: int, streams: int) -> tuple[str, DiskUsage]:
    """Return a latency table for unrestricted and stream-limited tokens, and replicad's disk usage."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent, prefix="replicad-search-")))
        file = directory / "events"
        write_events(file, records)
        tokens_file = directory / "tokens.yaml"
        limited = _write_tokens(tokens_file, ["tenant.*", "tenant.0"])
        layout = create(directory / "replicad", ports=free_ports(1), settings={"tokens_file": str(tokens_file)})
        cluster = stack.enter_context(DevCluster(layout))
        cluster.start()
        clients = {
            limit: stack.enter_context(Client(cluster.master.address, token=token, ca="", timeout_s=60))
            for limit, token in {NO_LIMIT: layout.token, **limited}.items()
        }
        load_replicad(clients[NO_LIMIT], file, streams=streams)
        wait_for_the_index(clients[NO_LIMIT])
        rows = [("QUERY, MS (MATCHES)", *clients)]
        for name, query in QUERIES.items():
            rows.append((name, *(_median_text(client, query) for client in clients.values())))
        cluster.stop()
        return columns_text(rows), disk_usage(cluster.master.data_dir)


def _median_text(client: Client, query: Query) -> str:
    results = [query_replicad(client, query) for _ in range(ROUNDS)]
    return f"{median(result.ms for result in results):.1f} ({results[0].matches})"


def table(timings: Mapping[str, Timing]) -> str:
    rows = [("QUERY, MS", "MATCHES", *map(str.upper, SYSTEMS))]
    for name, (matches, times_ms) in timings.items():
        cells = [f"{times_ms[system]:.1f}" if system in times_ms else "-" for system in SYSTEMS]
        rows.append((name, str(matches), *cells))
    return columns_text(rows)


def main(argv: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks search", description=__doc__.split("\n\n")[1])
    parser.add_argument("--records", type=int, default=1_000_000, help="log size, at 3 KB each (default: %(default)s)")
    parser.add_argument("--dir", type=Path, default=Path("/var/tmp"), help="data directory (default: %(default)s)")  # noqa: S108
    parser.add_argument("--streams", type=int, metavar="N", help="use N streams and compare tokens instead of systems")
    options = parser.parse_args(argv)
    if options.streams:
        text, usage = measure_streams(options.dir, options.records, options.streams)
    else:
        timings, usage = measure(options.dir, options.records)
        text = table(timings)
    log_bytes, index_bytes = usage
    print(text, end="")
    print(f"log.db: {log_bytes >> 20} MiB; index: {index_bytes >> 20} MiB; ratio: {index_bytes / log_bytes:.3f}")
    print(f"index: {index_bytes / options.records:.1f} bytes per event")
    return 0
