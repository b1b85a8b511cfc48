"""Time the queries on several systems alternately, and check every answer."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from statistics import median
from typing import NamedTuple

from benchmarks.indexing import DiskUsage
from benchmarks.search.dataset import ALL_STREAMS, Dataset, variant_names
from benchmarks.search.engine import Engine, Indexing, Reply, Session, prepare, progress
from benchmarks.search.queries import Answer, Query
from benchmarks.search.usage import Meter

RUNS = 7
BUDGET_MS = 5000  # a system stops repeating a query once its runs have taken this long
WARM_UP_RUNS = 20  # mainly for the JVM's compiler
WARM_UP_MS = 500


class Timing(NamedTuple):
    """The results for one query. The mappings are keyed by system."""

    matches: int  # the number of records in the correct answer
    times_ms: dict[str, float]  # medians of repeated runs
    mismatches: dict[str, str]  # descriptions of wrong answers
    first_ms: Mapping[str, float] = {}  # medians of the variants, each of which has run once


class Resources(NamedTuple):
    indexing: Indexing
    disk: DiskUsage
    query_peak_bytes: int


def measure(
    engines: Sequence[Engine],
    dataset: Dataset,
    *,
    names: Sequence[str] = (),
    runs: int = RUNS,
    streams: str = ALL_STREAMS,
) -> tuple[dict[str, Timing], dict[str, Resources]]:
    """Run the named queries (default: all). Return the timings by query and the resource use by system."""
    indexing = {engine.name: prepare(engine, dataset) for engine in engines}
    expected = dataset.expected(streams)
    timings = {}
    with ExitStack() as stack:
        sessions = {engine.name: stack.enter_context(engine.session()) for engine in engines}
        meters = {system: stack.enter_context(Meter(session.pid)) for system, session in sessions.items()}
        for name in names or dataset.queries:
            timings[name] = time_query(dataset.all_queries[name], sessions, expected[name], runs=runs)
            if name in dataset.queries:
                variants = [(dataset.all_queries[key], expected[key]) for key in variant_names(name)]
                timings[name] = _with_first_runs(timings[name], variants, sessions)
            progress(f"{name}: " + ", ".join(f"{system} {ms:.1f} ms" for system, ms in timings[name].times_ms.items()))
    return timings, {
        system: Resources(indexing[system], sessions[system].disk, meters[system].peak_bytes) for system in sessions
    }


def time_query(query: Query, sessions: Mapping[str, Session], expected: Answer, *, runs: int) -> Timing:
    warm_up = _alternate(query, sessions, runs=WARM_UP_RUNS, budget_ms=WARM_UP_MS)
    # If a single run exceeds the budget, it is reported rather than repeated.
    fast = {system: session for system, session in sessions.items() if warm_up[system][0].ms < BUDGET_MS}
    timed = warm_up | _alternate(query, fast, runs=runs, budget_ms=BUDGET_MS)
    mismatches = {
        system: _difference(reply.answer, expected=expected)
        for system in sessions
        for reply in warm_up[system] + timed[system]
        if reply.answer != expected
    }
    times_ms = {system: median(reply.ms for reply in replies) for system, replies in timed.items()}
    return Timing(sum(expected.values()), times_ms, mismatches)


def _with_first_runs(
    timing: Timing, variants: Sequence[tuple[Query, Answer]], sessions: Mapping[str, Session]
) -> Timing:
    """Add the first runs of a query's variants, on systems that the query itself has warmed up."""
    times_ms: dict[str, list[float]] = {system: [] for system in sessions}
    mismatches = dict(timing.mismatches)
    for query, expected in variants:
        for system, session in sessions.items():
            if sum(times_ms[system]) < BUDGET_MS:
                reply = session.execute(query)
                times_ms[system].append(reply.ms)
                if reply.answer != expected:
                    mismatches[system] = f"{_difference(reply.answer, expected=expected)} in {query.text}"
    return timing._replace(mismatches=mismatches, first_ms={system: median(ms) for system, ms in times_ms.items()})


def _alternate(query: Query, sessions: Mapping[str, Session], *, runs: int, budget_ms: float) -> dict[str, list[Reply]]:
    replies: dict[str, list[Reply]] = {system: [] for system in sessions}
    for _ in range(runs):
        for system, session in sessions.items():
            if sum(reply.ms for reply in replies[system]) < budget_ms:
                replies[system].append(session.execute(query))
    return replies


def _difference(answer: Answer, *, expected: Answer) -> str:
    key = min(key for key in answer | expected if answer.get(key) != expected.get(key))
    row = f" for {key}" if key else ""
    return f"{answer.get(key, 0):,} records{row} instead of {expected.get(key, 0):,}"
