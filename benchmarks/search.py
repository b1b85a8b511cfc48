"""W10, ``python -m benchmarks.search [--records N]``: the first 100 matches of three questions, beside PostgreSQL.

One node answers a search, so each system has one here. The records are the events of W9, with ids that increase, which
makes loading faster. One in RARE has a rare header, and another one a rare word.
"""

from __future__ import annotations

import argparse
import json
import re
import sys
import tempfile
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import replicad.net.os_fork  # noqa: F401 - before anything imports gRPC, whose fork handlers would crash psql
from benchmarks.events import new_events, payload_of
from benchmarks.indexing import UNINDEXED, DiskUsage, disk_usage
from benchmarks.others.postgresql import WORDS, PostgreSql, Server, primary
from replicad.cli.output import columns_text
from replicad.client import Client, NewMessage, Posted
from replicad.dev import DevCluster, create, free_ports

RARE = 20_000
MATCHES = 100
ROUNDS = 5


class Question(NamedTuple):
    options: dict[str, Any]  # of Client.list
    sql: str


class Timing(NamedTuple):
    matches: int
    replicad_ms: float
    postgresql_ms: float | None  # None if it is not installed


QUESTIONS = {
    "a rare header": Question({"headers": {"user": "auditor"}}, """headers @> '{"user": "auditor"}' ORDER BY number"""),
    "a rare word": Question({"text": "revoked"}, f"{WORDS} @@ to_tsquery('simple', 'revoked') ORDER BY number"),
    "a common word, newest first": Question(
        {"text": "update", "newest_first": True}, f"{WORDS} @@ to_tsquery('simple', 'update') ORDER BY number DESC"
    ),
}


def write_events(file: Path, count: int) -> None:
    """Write a line for each event: its headers as JSON, a tab, and its payload. That is also the format of COPY."""
    with file.open("wb") as out:
        for first in range(0, count, RARE):
            for index, event in enumerate(new_events(min(RARE, count - first))):
                headers = {**(event.headers or {}), **({"user": "auditor"} if index == RARE // 3 else {})}
                payload = payload_of(event).replace(b"allow", b"revoked") if index == RARE // 2 else payload_of(event)
                out.write(b"%b\t%b\n" % (json.dumps(headers).encode(), payload))


def load_replicad(client: Client, file: Path) -> None:
    with file.open("rb") as lines:
        fields = (line.rstrip().split(b"\t") for line in lines)
        messages = (NewMessage(payload, None, json.loads(headers)) for headers, payload in fields)
        for results in client.post_many(messages):
            assert all(isinstance(each, Posted) for each in results), results


def wait_for_the_index(client: Client) -> None:
    while ((status := client.status()).indexed or 0) < status.commit_size - UNINDEXED:
        time.sleep(0.5)


def ask_replicad(client: Client, question: Question) -> tuple[int, float]:
    """Return the number of matches, and the milliseconds."""
    began = time.perf_counter()
    found = list(client.list(limit=MATCHES, **question.options))
    return len(found), (time.perf_counter() - began) * 1000


def load_postgresql(server: Server, file: Path) -> None:
    server.ask(
        "SET maintenance_work_mem = '1GB'",
        "CREATE TABLE log (number bigserial, headers jsonb, payload text)",
        f"COPY log (headers, payload) FROM '{file}'",
        "ALTER TABLE log ADD PRIMARY KEY (number)",
        "CREATE INDEX by_headers ON log USING gin (headers jsonb_path_ops)",
        f"CREATE INDEX by_words ON log USING gin ({WORDS})",
        "VACUUM ANALYZE log",
    )


def ask_postgresql(server: Server, question: Question, *, by_gin: bool) -> tuple[int, float]:
    """As ask_replicad(). The planner can prefer the primary key for a rare value; ``by_gin`` forbids that."""
    query = f"SELECT * FROM log WHERE {question.sql} LIMIT {MATCHES}"  # noqa: S608 - constants
    plan = f"SET enable_indexscan = {'off' if by_gin else 'on'}"
    *rows, timing = server.ask(plan, "SET jit = off", "SELECT * FROM log LIMIT 0", r"\timing on", query).splitlines()
    return len(rows), float(re.findall(r"[\d.]+", timing)[0])


def time_question(client: Client, server: Server | None, name: str) -> Timing:
    """Return the medians of rounds in which the systems alternate."""
    ours = []
    theirs = []
    for _ in range(ROUNDS):
        ours.append(ask_replicad(client, QUESTIONS[name]))
        if server:
            theirs.append(ask_postgresql(server, QUESTIONS[name], by_gin="rare" in name))
    [matches] = {count for count, _ in ours + theirs}
    return Timing(matches, median(ms for _, ms in ours), median(ms for _, ms in theirs) if theirs else None)


def measure(parent: Path, records: int) -> tuple[dict[str, Timing], DiskUsage]:
    """Load both systems below ``parent``. Return the timing of each question, and the space that replicad uses."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent, prefix="replicad-search-")))
        file = directory / "events"
        write_events(file, records)
        server = None if PostgreSql().missing() else stack.enter_context(primary(directory, standbys=0))
        cluster = stack.enter_context(DevCluster(create(directory / "replicad", ports=free_ports(1))))
        cluster.start()
        client = stack.enter_context(Client(cluster.master.address, token=cluster.layout.token, ca="", timeout_s=60))
        with ThreadPoolExecutor(1) as thread:  # loading is not measured, so both systems do it at the same time
            loading = thread.submit(load_replicad, client, file)
            if server:
                load_postgresql(server, file)
            loading.result()
        wait_for_the_index(client)
        timings = {name: time_question(client, server, name) for name in QUESTIONS}
        cluster.stop()
        return timings, disk_usage(cluster.master.data_dir)


def table(timings: Mapping[str, Timing]) -> str:
    rows = [("QUESTION", "MATCHES", "REPLICAD MS", "POSTGRESQL MS")]
    for name, timing in timings.items():
        theirs = "" if timing.postgresql_ms is None else f"{timing.postgresql_ms:.1f}"
        rows.append((name, str(timing.matches), f"{timing.replicad_ms:.1f}", theirs))
    return columns_text(rows)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.search", description=__doc__.split("\n\n")[1])
    parser.add_argument("--records", type=int, default=1_000_000, help="default: 1000000; each needs 1.5 KB of disk")
    parser.add_argument("--dir", type=Path, default=Path("/var/tmp"), help="for the data; default: /var/tmp")  # noqa: S108
    options = parser.parse_args()
    timings, (log_bytes, index_bytes) = measure(options.dir, options.records)
    print(table(timings), end="")
    print(f"log.db has {log_bytes >> 20} MiB, the index {index_bytes >> 20} MiB: {index_bytes / log_bytes:.3f} of it")
    return 0


if __name__ == "__main__":
    sys.exit(main())
