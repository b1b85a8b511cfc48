"""Smoke tests for `python -m benchmarks`: every workload must print its result and clean up afterward."""

from __future__ import annotations

import re
import signal
from pathlib import Path
from unittest.mock import patch

import pytest

from benchmarks import SUBCOMMANDS, compare, interfaces, wrk
from benchmarks.others.postgresql import PostgreSql
from replicad.dev import DevCluster, load
from tests.support.clocks import LIBRARY
from tests.support.commandline import CommandLine, read_lines
from tests.support.waiting import PATIENCE_S

SMALL = ("--seconds", "200ms", "--messages", "2000", "--missed", "2000")


@pytest.mark.slow
def test_every_subcommand_is_listed_and_has_help() -> None:
    cli = CommandLine({}, module="benchmarks")
    overview = cli.run("--help").out
    for name in SUBCOMMANDS:
        assert f"  {name}  " in overview
        assert f"python -m benchmarks {name}" in cli.run(name, "--help").out


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_every_workload_prints_a_result_and_cleans_up(tmp_path: Path) -> None:
    names = ["W1", "W2", "W3", "W4", "W5", "W6", "W6/tokens", "W6/restarted", "W7", *["W8/64"] * wrk.is_installed()]
    names += ["W9/library", "W9/stream", "W9/batch"]
    cli = CommandLine({}, module="benchmarks")
    options = (*SMALL, "--size", "100", "--dir", str(tmp_path))
    lines = [line for name in names for line in cli.objects(*options, "--workload", name)]
    assert [line["workload"] for line in lines] == names
    assert [line["messages"] for line in lines[-2:]] == [2000, 2000]
    for line in lines:
        assert line["size"] == (300 if line["workload"].startswith("W9") else 100)
        assert line["msg_per_s"] > 0
        assert set(line["rss_mib"]) == {"node-1", "node-2", "node-3"}
        waited_for = line["workload"].startswith(("W1", "W2", "W6", "W7", "W8"))
        assert (line["p50_ms"] is not None) is waited_for
        if waited_for:
            assert 0 < line["p50_ms"] <= line["p99_ms"]
    assert [line["messages"] for line in lines][2:5:2] == [2000, 2000]
    assert lines[3]["messages"] >= 2000
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@pytest.mark.skipif(LIBRARY is None, reason="faketime is not installed")
def test_scale_benchmark_keeps_only_the_prepared_log(tmp_path: Path) -> None:
    options = ("--records", "12000", "--cache", "cold", "--only", "crash", "retention")
    ran = CommandLine({}, module="benchmarks").run("scale", str(tmp_path), *options)
    assert ran.code == 0, ran.err
    for measurement in ("Failover, s", "of the log, s"):
        assert re.search(rf"{measurement} +\d", ran.out)
    assert [path.name for path in tmp_path.iterdir()] == ["small-12000"]


@pytest.mark.slow
def test_recovery_benchmark_times_each_operation(tmp_path: Path) -> None:
    ran = CommandLine({}, module="benchmarks").run("recovery", str(tmp_path), "--records", "500", "--rounds", "1")
    assert ran.code == 0, ran.err
    for measurement in ("sha256sum, s", "verify, s", "replace a node, s", "scrub, CPU s", "archive restore, s"):
        assert re.search(rf"{measurement} +\d", ran.out)


@pytest.mark.slow
def test_audit_benchmark_times_each_period_on_each_source(tmp_path: Path) -> None:
    ran = CommandLine({}, module="benchmarks").run("audit", "--records=400", "--rounds=1", f"--dir={tmp_path}")
    assert ran.code == 0, ran.err
    assert len(re.findall(r"( \| [\d.]+){3} \|", ran.out)) == 4, ran.out


@pytest.mark.slow
def test_a_burst_is_measured_until_it_is_indexed(tmp_path: Path) -> None:
    ran = CommandLine({}, module="benchmarks").run("indexing", "--events", "2000", "--dir", str(tmp_path))
    assert ran.code == 0, ran.err
    acknowledged_rate, indexed_rate, log_bytes, index_bytes = map(float, re.findall(r": ([\d.]+)", ran.out))
    assert 0 < indexed_rate <= acknowledged_rate
    assert min(log_bytes, index_bytes) > 15  # the random bytes of an id
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_a_steady_load_keeps_to_its_rate_and_prints_the_lag_of_each_node(tmp_path: Path) -> None:
    ran = CommandLine({}, module="benchmarks").run(
        "indexing", "--rate", "500", "--seconds", "2", "--dir", str(tmp_path)
    )
    assert ran.code == 0, ran.err
    _, records, _, *lags = map(int, ran.out.splitlines()[-1].split())
    assert records < 2000
    assert len(lags) == 3


@pytest.mark.slow
@pytest.mark.skipif(bool(PostgreSql().missing()), reason="PostgreSQL is not installed")
def test_replicad_and_postgresql_return_the_expected_search_results() -> None:
    # Use the default directory, because PostgreSQL cannot read tmp_path.
    ran = CommandLine({}, module="benchmarks").run("search", "--events=5000", "--runs=1", "--postgresql")
    assert ran.code == 0, ran.err
    assert len(re.findall(r"\| [a-z-]+ \([1-9][\d,]*\) \|", ran.out)) == 12, ran.out


@pytest.mark.slow
def test_search_data_is_reused_for_post_latency_and_limited_tokens(tmp_path: Path) -> None:
    cli = CommandLine({}, module="benchmarks")
    search = ("search", "--events=1500", "--streams=10", "--runs=1", f"--keep={tmp_path}")
    latency = cli.run(*search, "--post-latency", "--seconds=0.2")
    assert latency.code == 0, latency.err
    assert "loading" in latency.err
    assert "| Scan: p99 post latency" in latency.out

    limited = cli.run(*search, "--limited", "--query=rare-id", "--query=rare-field")
    assert limited.code == 0, limited.out + limited.err
    assert "loading" not in limited.err
    assert "| rare-id (1) |" in limited.out
    assert re.search(r"rare-field \(1\d\d\)", limited.out)  # about a tenth of the events


def test_the_failover_benchmark_prints_the_pause_and_cleans_up(tmp_path: Path) -> None:
    ran = CommandLine({}, module="benchmarks").run(
        "failover", "--event", "kill-all", "--runs", "1", "--dir", str(tmp_path)
    )
    assert (ran.code, ran.out.split()[:2]) == (0, ["kill-all", "median"]), ran.err
    assert list(tmp_path.iterdir()) == []


def test_a_signal_stops_the_benchmark_and_its_cluster(tmp_path: Path) -> None:
    with CommandLine({}, module="benchmarks").started(
        "--workload", "W1", "--seconds", "1h", "--dir", str(tmp_path)
    ) as bench:
        read_lines(bench.stdout, 1)  # the table's head: the cluster is up
        [directory] = tmp_path.iterdir()
        cluster = DevCluster(load(directory))
        assert len(cluster.running()) == 3
        bench.send_signal(signal.SIGTERM)
        assert bench.wait(PATIENCE_S) == 130
        assert cluster.running() == {}
        assert list(tmp_path.iterdir()) == []


def test_an_existing_cluster_is_measured_without_stopping_a_node(cluster: DevCluster) -> None:
    cli = CommandLine(cluster.client_env(), module="benchmarks")
    pids = cluster.running()
    arguments = ("--address", cli.env["REPLICAD_ADDRESS"], "--workload", "w3", "--workload", "W5")
    ran = cli.run(*arguments, *SMALL, "--size", "1KiB")
    assert ran.code == 0
    head, row = ran.out.splitlines()
    assert head.startswith("WORKLOAD")
    assert row.startswith("W3 bulk             1KiB ")
    assert ran.err == "note: skipping W5: it stops a node, so it cannot be used with --address\n"
    assert cluster.running() == pids


def test_an_unusable_directory_is_reported(tmp_path: Path) -> None:
    error = CommandLine({}, module="benchmarks").fails(3, "--dir", str(tmp_path / "missing"))
    assert "choose another --dir" in error["message"]


def test_compare_passes_on_only_the_options_after_the_separator() -> None:
    with patch.object(compare, "run", side_effect=compare.CompareError("stop")) as run:
        assert compare.main([str(compare.ROOT), "--rounds", "1", "--", "--workload", "W1"]) == 1
    assert run.call_args.kwargs == {"rounds": 1, "options": ["--workload", "W1"]}


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_every_interface_is_measured_at_two_sizes(tmp_path: Path) -> None:
    ran = CommandLine({}, module="benchmarks").run("interfaces", "--records", "20", "--dir", str(tmp_path))
    assert ran.code == 0, ran.err
    for name in (*interfaces.SHIPPERS, *interfaces.WRITERS, *interfaces.READERS):
        assert re.findall(rf"^{name} +(\d+) ", ran.out, re.MULTILINE) == ["20", "200"]
    assert not list(tmp_path.iterdir())
