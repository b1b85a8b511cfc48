"""In-process DuckDB for W10. Two schemas expose the same data as ``events``.

The ``archive`` schema reads JSON text from a Parquet file, as in replicad's archive, and parses it on every query. The
``planned`` schema uses a table with a typed column for each queried field.
"""

from __future__ import annotations

import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

SCHEMAS = {"DuckDB, JSON": "archive", "DuckDB, columns": "planned"}

_LOAD = """
COPY (
    SELECT row_number() OVER () AS number, *
    FROM read_csv('{file}', delim = '\t', quote = '', header = false, names = ['headers', 'payload'])
) TO '{parquet}' (COMPRESSION zstd);
CREATE SCHEMA archive;
CREATE VIEW archive.events AS
    SELECT *, payload ->> 'verb' AS verb, payload ->> 'user' AS actor, (payload ->> 'status')::int AS status,
        payload ->> 'decision' AS decision
    FROM '{parquet}';
CREATE SCHEMA planned;
CREATE TABLE planned.events AS FROM archive.events;
"""


def load(database: Path, file: Path) -> None:
    """Load ``file`` into a new database and an adjacent Parquet file. Each line is headers, a tab and a payload."""
    with _connect(database) as connection:
        connection.execute(_LOAD.format(file=file, parquet=database.with_suffix(".parquet")))


def execute(database: Path, system: str, sql: str) -> tuple[list[tuple[Any, ...]], float]:
    """Run a query in one of the SCHEMAS and return its rows and warm-cache latency in milliseconds."""
    with _connect(database) as connection:
        connection.execute(f"USE {SCHEMAS[system]}")
        connection.execute(sql).fetchall()
        started_at = time.perf_counter()
        rows = connection.execute(sql).fetchall()
        return rows, (time.perf_counter() - started_at) * 1000


def _connect(database: Path) -> DuckDBPyConnection:
    import duckdb  # noqa: PLC0415 - not packaged by Debian, and not needed by the other benchmarks

    connection = duckdb.connect(database)
    connection.execute("SET enable_progress_bar = false")
    return connection
