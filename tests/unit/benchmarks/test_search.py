"""Tests for the search benchmark's events, result checks and resource accounting."""

import subprocess
import sys
from collections.abc import Iterator
from itertools import chain, islice
from statistics import mean

from benchmarks.indexing import DiskUsage
from benchmarks.mixed_events import BATCH_EVENTS, event_batch, json_text, mixed_events
from benchmarks.search.engine import Reply, Session
from benchmarks.search.queries import FIRST_RUNS, first_queries, queries
from benchmarks.search.report import query_table
from benchmarks.search.timing import BUDGET_MS, WARM_UP_MS, time_query
from benchmarks.search.usage import tree_usage

QUERY = queries(rare_id="")["phrase"]

PARENT = """
import subprocess, sys
subprocess.run([sys.executable, "-c", "import time\\nwhile time.process_time() < 0.5: pass"])
subprocess.run([sys.executable, "-c", "import sys; data = b'x' * (64 << 20); print(flush=True); sys.stdin.read()"])
"""


def paths_in(value: object, path: str = "") -> Iterator[str]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from paths_in(inner, f"{path}.{key}")
    else:
        yield path


def replying(*replies: Reply) -> Session:
    remaining = iter(replies)
    return Session(0, lambda _: next(remaining), DiskUsage(0, 0))


def test_events_are_large_varied_and_reproducible() -> None:
    events = list(islice(mixed_events(), 4 * BATCH_EVENTS))
    assert 1200 < mean(len(json_text(event)) for event in events) < 1400
    assert len({path for event in events for path in paths_in(event)}) > 500
    assert list(event_batch(3)) == events[-BATCH_EVENTS:]


def test_a_single_wrong_answer_is_reported() -> None:
    correct = Reply({"": 7}, WARM_UP_MS)
    sessions = {"ours": replying(correct, correct, correct), "peer": replying(correct, Reply({}, 1500), correct)}
    timing = time_query(QUERY, sessions, correct.answer, runs=2)
    assert query_table({"phrase": timing}, list(sessions)).splitlines()[2:] == [
        "| phrase (7), **wrong in peer** | 500 | 1,000 | 0.5 |",
        "| Geometric mean | 500 | 1,000 | 0.5 |",
        "",
        "Mismatch in phrase: peer returned 0 records instead of 7.",
    ]


def test_no_first_run_repeats_a_query() -> None:
    variants = first_queries([f"id-{number}" for number in range(FIRST_RUNS)])
    assert variants.keys() == queries("id").keys()
    all_queries = [*queries("id").values(), *chain.from_iterable(variants.values())]
    assert len({(query.text, query.by) for query in all_queries}) == len(variants) * (1 + FIRST_RUNS)


def test_a_very_slow_query_runs_only_once() -> None:
    timing = time_query(QUERY, {"slow": replying(Reply({}, BUDGET_MS))}, {}, runs=5)
    assert timing.times_ms == {"slow": BUDGET_MS}


def test_usage_includes_running_and_exited_children() -> None:
    with subprocess.Popen([sys.executable, "-c", PARENT], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        assert parent.stdout is not None
        parent.stdout.readline()
        usage = tree_usage(parent.pid)
    assert usage.cpu_s > 0.45
    assert 64 << 20 < usage.anonymous_bytes < 128 << 20
