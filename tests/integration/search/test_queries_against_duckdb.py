"""Compare the matches and top ten values of generated field queries with DuckDB's results for the same events."""

# ruff: noqa: S608 - the test writes all of its SQL itself

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import pytest

pytest.importorskip("duckdb", reason="only in the environment for development")

import duckdb

from replicad.query.filters import Filter
from replicad.search.index.splits import IndexLimits
from tests.support.query_model import quoted, time_text
from tests.support.searching import SearchedLog

QUERIES = 500
#: Two splits, and a few unindexed records.
EVENTS = 680
LIMITS = IndexLimits(split_records=320)
TIMES_MS = range(1_700_000_000_000, 1_700_259_200_000, 1000)

#: The JSON path of each field. The table has a column with the list of its values.
PATHS = {
    "verb": "$.verb",
    "user.name": "$.user.name",
    "user.groups": "$.user.groups[*]",
    "uri": "$.uri",
    "ips": "$.ips[*]",
    "status.code": "$.status.code",
    "seconds": "$.seconds",
    "pods.image": "$.pods[*].image",
    "pods.privileged": "$.pods[*].privileged",
    "time": "$.time",
}
ADDRESS_NUMBER = "list_reduce(split(value, '.')::bigint[], lambda number, octet: number * 256 + octet)"


class Query(NamedTuple):
    text: str
    sql: str


def new_event(random: Random) -> dict[str, Any]:
    names = ["mira", "Mira", "mira-ci", "system:node:a", "Jürgen O'Neil", 'a "b" *', "SHOP\\tina", "", None]
    groups = ["dev", "ops", "system:masters", "system:authenticated"]
    long_end = "/x" * 200 if random.random() < 0.01 else ""
    event = {
        "verb": random.choice(["get", "list", "delete", "deletecollection", "patch"]),
        "user": {"name": random.choice(names), "groups": random.choices(groups, k=random.randint(0, 3))},
        "uri": f"/api/{random.choice(['pods', 'secrets'])}/{random.randrange(5000)}{long_end}",
        "ips": [new_address(random) for _ in range(random.randint(1, 2))],
        "status": {"code": random.choice([200, 200, 201, 403, "403", 404, 500, "none"])},
        "seconds": random.randrange(-400, 4000) / 8,
        "pods": [
            {"image": f"shop:{random.randrange(15)}", "privileged": random.random() < 0.2}
            for _ in range(random.randint(0, 2))
        ],
    }
    present = {key: value for key, value in event.items() if random.random() < 0.9}
    return present | {"time": time_text(random.choice(TIMES_MS))}


def new_address(random: Random) -> str:
    return (
        f"{random.choice([10, 110, 192])}.{random.choice([1, 17, 168])}.{random.randrange(3)}.{random.randrange(256)}"
    )


def sql_text(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def escaped(text: str) -> str:
    return "".join(character if character.isalnum() else f"\\{character}" for character in text)


def new_test(random: Random, field: str, samples: list[str]) -> Query:
    """Return what follows "field:", and SQL that decides it for one ``value``."""
    sample = random.choice(samples)
    operator = random.choice(["<", "<=", ">", ">="])
    if field == "time":
        return Query(f"{operator}{sample}", f"value::timestamp {operator} timestamp '{sample}'")
    if field == "ips" and random.random() < 0.7:
        host_bits = random.choice([0, 5, 8, 9, 16, 20, 24])
        prefix = int.from_bytes(map(int, sample.split("."))) >> host_bits
        first = ".".join(map(str, (prefix << host_bits).to_bytes(4)))
        return Query(f"{first}/{32 - host_bits}", f"({ADDRESS_NUMBER} >> {host_bits}) = {prefix}")
    if field in ("status.code", "seconds") and random.random() < 0.7:
        low, high = sorted(random.sample([-20, -0.5, 0, 99.125, 200, 201, 403, 500], 2))
        if random.random() < 0.5:
            return Query(f"[{low} TO {high}]", f"try_cast(value as double) between {low} and {high}")
        return Query(f"{operator}{high}", f"try_cast(value as double) {operator} {high}")
    other = random.choice(samples)
    start = sample[: random.randint(1, 8)]
    end = sample[-random.randint(1, 3) :]
    tests = [
        Query("*", "true"),
        Query(f"={quoted(sample)}", f"value = {sql_text(sample)}"),
        Query(
            f"({quoted(sample)} OR {quoted(other)})",
            f"lower(value) in (lower({sql_text(sample)}), lower({sql_text(other)}))",
        ),
    ]
    if sample:  # no sample has a wildcard of LIKE
        for pieces in ([start, ""], ["", end], ["", end, ""], [start, end]):
            tests.append(Query("*".join(map(escaped, pieces)), f"value ilike {sql_text('%'.join(pieces))}"))
    return random.choice(tests)


def new_query(random: Random, samples: dict[str, list[str]], *, levels: int) -> Query:
    """Return operands with AND and OR between them. SQL has the same precedence, so they need no parentheses."""
    text = sql = ""
    for operator in ["", *random.choices([" AND ", " AND ", " OR "], k=random.randint(0, 2))]:
        before = operator + random.choice(["", "", "", "NOT "])
        if levels and random.random() < 0.25:
            inner = new_query(random, samples, levels=levels - 1)
            text += f"{before}({inner.text})"
            sql += f"{before}({inner.sql})"
        else:
            field = random.choice(list(PATHS))
            test = new_test(random, field, samples[field])
            name = random.choice(["time", "@event_time"]) if field == "time" else field
            text += f"{before}{name}:{test.text}"
            sql += f'{before}(len(list_filter("{field}", lambda value: {test.sql})) > 0)'
    return Query(text, sql)


@pytest.fixture
def log(tmp_path: Path) -> Iterator[SearchedLog]:
    random = Random(1)
    with closing(SearchedLog(tmp_path, LIMITS)) as searched:
        searched.add([(json.dumps(new_event(random)).encode(), {}) for _ in range(EVENTS)])
        searched.build()
        yield searched


@pytest.fixture
def engine(log: SearchedLog) -> Iterator[duckdb.DuckDBPyConnection]:
    columns = []
    for field, path in PATHS.items():
        values = f"event ->> '{path}'" if "*" in path else f"[event ->> '{path}']"
        columns.append(f'list_distinct({values}) as "{field}"')  # which also leaves out null
    rows = f"select unnest(range({EVENTS})) as number, unnest(?) as event"
    payloads = [record.payload.decode() for record in log.records]
    with duckdb.connect(config={"threads": 1}) as connection:
        connection.execute(f"create table log as select number, {', '.join(columns)} from ({rows})", [payloads])
        yield connection


@pytest.mark.slow
def test_duckdb_finds_the_same_records_and_top_values(log: SearchedLog, engine: duckdb.DuckDBPyConnection) -> None:
    def column(sql: str) -> list[Any]:
        return [value for (value,) in engine.execute(sql).fetchall()]

    random = Random(2)
    samples = {field: column(f'select unnest("{field}") from log order by 1') for field in PATHS}
    selective_queries = 0
    for _ in range(QUERIES):
        query = new_query(random, samples, levels=2)
        offsets = column(f"select number from log where {query.sql} order by 1")
        assert log.search(Filter(query=query.text)) == offsets, query
        selective_queries += 0 < len(offsets) < EVENTS

        by = random.choice(list(PATHS))
        values = f'select unnest("{by}") as value from log where {query.sql}'
        top_ten = engine.execute(f"select count(*), value from ({values}) group by 2 order by 1 desc, 2 desc limit 10")
        total, counts = log.count(Filter(query=query.text), by=[by])
        rows = sorted(((count, value) for (_, value), count in counts.items() if value is not None), reverse=True)
        assert (total, rows[:10]) == (len(offsets), top_ten.fetchall()), (query, by)
    assert selective_queries > 0.8 * QUERIES
