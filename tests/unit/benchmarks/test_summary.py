"""Tests for the summary table and chart at the top of benchmarks/README.md."""

from xml.etree import ElementTree as ET

from benchmarks.indexing import DiskUsage
from benchmarks.others import chart, summary
from benchmarks.others.command import README
from benchmarks.others.system import Result
from benchmarks.search.timing import Timing


def test_replicad_is_compared_with_the_best_client_of_the_best_other_system() -> None:
    results = {
        ("W1", "replicad", "library"): [Result(300)],  # no other system has it
        ("W9", "replicad", "library"): [Result(10), Result(4100), Result(4200)],
        ("W9", "replicad", "/v1/batch"): [Result(2000)],
        ("W9", "PostgreSQL", "fast"): [Result(4000)],
        ("W9", "PostgreSQL", "slow"): [Result(500)],
        ("W9", "Redis", "asyncio"): [Result(1000)],
        ("W9/indexed", "replicad", "library"): [Result(900, usage=DiskUsage(800, 400))],
        ("W9/indexed", "PostgreSQL", "fast"): [Result(300, usage=DiskUsage(4000, 3200))],
    }
    rows = [
        *summary.rate_rows(results),
        *summary.disk_rows(results, events=10),
        *summary.search_rows({"phrase": Timing(50, {}, {}, {"replicad": 18, "PostgreSQL": 1.5, "Redis": 1})}),
    ]
    assert summary.markdown(rows, ["replicad", "PostgreSQL", "Redis"]).splitlines()[2:] == [
        "| W9: bulk events | msg/s | **4,100** | 4,000 | 1,000 | on par |",
        "| W9: bulk events through /v1/batch | msg/s | 2,000 | **4,000** | 1,000 | 2.0 times worse |",
        "| W9: bulk events, including indexing | msg/s | **900** | 300 |  | 3.0 times better |",
        "| W9: disk space per event | bytes | **80** | 400 |  | 5.0 times better |",
        "| W9: disk space per event, with index | bytes | **120** | 720 |  | 6.0 times better |",
        "| W10: phrase query, first run | ms | 18 | 1.5 | **1.0** | 18 times worse |",
    ]


def test_a_loss_is_drawn_as_long_as_a_win_by_the_same_factor() -> None:
    rows = [summary.Row("a < b", unit, {"replicad": 4, "etcd": 1}) for unit in (summary.RATE, "ms")]
    elements = {element.get("class"): element.attrib for element in ET.fromstring(chart.svg(rows))}  # noqa: S314 - ours
    assert int(elements["better"]["width"]) == int(elements["worse"]["width"]) == chart.LONGEST_BAR
    assert int(elements["better"]["x"]) == int(elements["worse"]["x"]) + chart.LONGEST_BAR == chart.AXIS_X


def test_a_run_replaces_only_the_beginning_of_the_readme() -> None:
    page = README.read_text()
    rest = page[page.index(summary.END) :]
    assert summary.with_generated_section(page, "new") == f"# Benchmarks\n\n{summary.BEGIN}\n\nnew\n\n{rest}"
