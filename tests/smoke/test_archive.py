"""Smoke test that archives a single node's log and runs the documented SQL queries in DuckDB."""

from __future__ import annotations

from pathlib import Path

import pytest

pytest.importorskip("duckdb", reason="only in the environment for development")

import duckdb

from tests.support.archives import archive_program, check_query_results, client_of, documented_sql, post_audit_events
from tests.support.nodes import running_cluster

TOP_TEN = """
    select entry ->> '_COMM', count(*) from (select try_cast(text as json) as entry from log)
    where (entry ->> '_UID') = '0' and (entry ->> 'MESSAGE') not like '%publickey%'
    group by 1 order by 2 desc, 1 limit 10
"""


def test_duckdb_runs_documented_queries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with running_cluster(tmp_path / "cluster", nodes=1) as cluster, client_of(cluster) as client:
        client.add_consumer("archive", "start")
        first = post_audit_events(client)
        archive_program(cluster, tmp_path).succeeds("run", "--once", "archive")
        records = list(client.list(before_offset=client.consumer("archive").position, include_system=True))
        counts = client.count("_UID:0 NOT MESSAGE:*publickey*", by="_COMM", top=10)
    monkeypatch.chdir(tmp_path)
    with duckdb.connect() as engine:
        _, _, *answers = [engine.execute(each).fetchall() for each in documented_sql("DuckDB")]
        check_query_results(
            answers, first, [each.time_ms for each in records[first:] if not each.id.startswith("replicad:")]
        )
        assert len(counts.rows) == 3
        assert [(*row.values, row.count) for row in counts.rows] == engine.execute(TOP_TEN).fetchall()
        columns = "log_offset, epoch, epoch_ms(time), id, author, headers, coalesce(encode(text), data)"
        assert engine.execute(f"select {columns} from log order by 1").fetchall() == [each[:7] for each in records]  # noqa: S608
