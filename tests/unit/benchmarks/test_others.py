"""Tests for the calculations in benchmarks/others, plus a half-second run against each installed system."""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from benchmarks.compare import ROOT
from benchmarks.others.command import OTHERS, main, table
from benchmarks.others.system import (
    BenchmarkError,
    Result,
    Size,
    System,
    closed_loop,
    result_of,
    run,
    servers,
)
from tests.support import ports


def test_percentiles_are_observed_latencies() -> None:
    found = result_of([i / 1000 for i in range(200, 0, -1)], 4.0)
    assert found == Result(msg_per_s=50.0, p50_ms=100.0, p99_ms=198.0)
    assert result_of([0.002], 1.0) == Result(1.0, 2.0, 2.0)


def test_run_without_responses_has_no_result() -> None:
    with pytest.raises(BenchmarkError, match="no requests completed"):
        result_of([], 1.0)


async def test_each_caller_has_one_post_in_flight_and_warm_up_is_excluded() -> None:
    in_flight, most, done = 0, 0, 0

    async def post() -> None:
        nonlocal in_flight, most, done
        in_flight += 1
        most = max(most, in_flight)
        await asyncio.sleep(0.002)
        in_flight -= 1
        done += 1

    found = await closed_loop([post] * 3, 0.2)
    assert most == 3
    assert (found.p50_ms or 0) >= 2.0
    assert 0 < found.msg_per_s * 0.2 < done


def test_the_table_has_medians_and_the_ratio_to_replicad() -> None:
    ours = [Result(rate, 1.0, 2.0) for rate in (900.0, 1000.0, 1200.0)]
    theirs = [Result(rate, 4.0, 8.0) for rate in (100.0, 500.0, 9000.0)]
    results = {(w, name, "C"): rows for name, rows in (("replicad", ours), ("etcd", theirs)) for w in ("W1", "W2")}
    lines = [line.split() for line in table(results | {("W9", "Redis", "C"): [Result(7.0)]}).splitlines()]
    assert lines[1] == ["W1", "replicad", "C", "1000", "1.00", "2.00", "1.00"]
    assert lines[2] == ["W1", "etcd", "C", "500", "4.00", "8.00", "0.50"]
    assert [line[0] for line in lines[3:5]] == ["W2", "W2"]
    assert lines[5] == ["W9", "Redis", "C", "7", "-", "-", "1.00"]


def test_a_failed_command_is_reported_with_its_last_line() -> None:
    with pytest.raises(BenchmarkError, match=r"^sh -c .* \.\.\.: the reason$"):
        run(["sh", "-c", "echo first >&2; echo the reason >&2; exit 3"])


def test_servers_stop_when_the_context_exits(tmp_path: Path) -> None:
    ours = f"sleep 600.{os.getpid()}"
    with contextlib.suppress(KeyError), servers([ours.split(), ["echo", "up"]], tmp_path):
        assert subprocess.run(["pgrep", "-xf", ours], check=False).returncode == 0
        raise KeyError
    assert subprocess.run(["pgrep", "-xf", ours], check=False).returncode == 1


def test_an_unknown_system_is_named_in_the_error() -> None:
    command = [sys.executable, "-m", "benchmarks", "others", "etcd", "kafka"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert "'kafka' is not one of etcd, postgresql, redis" in done.stderr


def test_a_partial_run_cannot_write_the_readme(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["--readme", "--workload", "W9"])
    assert "--readme requires all systems and workloads" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("system", OTHERS, ids=lambda system: system.name)
def test_each_installed_system_can_be_measured(system: System, monkeypatch: pytest.MonkeyPatch) -> None:
    if missing := system.missing():
        pytest.skip(f"{missing} is not installed")
    monkeypatch.setattr(sys.modules[type(system).__module__], "free_ports", ports.free_ports)
    with (
        tempfile.TemporaryDirectory() as directory,
        system.running(Path(directory)) as measures,
    ):  # only root can enter pytest's directory
        results = {workload: measure(Size(0.5, 2500)) for (workload, _), measure in measures.items()}
    for workload, found in results.items():
        assert found.msg_per_s > 0
        assert workload.startswith("W9") or 0 < (found.p50_ms or 0) <= (found.p99_ms or 0)
        assert workload != "W9/indexed" or (found.usage and min(found.usage) > 2500 * 100)
