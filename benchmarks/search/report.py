"""Markdown tables. Every ratio divides the first system's figure by another system's."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from statistics import geometric_mean

from benchmarks.rig import MIB
from benchmarks.search.post_latency import EARLY_REBUILD, IDLE, LATE_REBUILD, SCAN, Results
from benchmarks.search.timing import Resources, Timing
from benchmarks.workloads import Measured

_Rows = dict[str, dict[str, float]]  # keyed by row title and system


def query_table(timings: Mapping[str, Timing], systems: Sequence[str], *, ratios: bool = True) -> str:
    rows: _Rows = {}
    notes = []
    for name, timing in timings.items():
        title = f"{name} ({timing.matches:,})"
        for system, difference in timing.mismatches.items():
            title += f", **wrong in {system}**"
            notes.append(f"Mismatch in {name}: {system} returned {difference}.")
        rows[title] = timing.times_ms
    tables = [_table("Query (records in the result), ms", _with_mean(rows) if ratios else rows, systems, ratios=ratios)]
    if first_runs := {name: dict(timing.first_ms) for name, timing in timings.items() if timing.first_ms}:
        tables.insert(0, _table("First run with a new value, ms", _with_mean(first_runs), systems))
    return "\n\n".join([*tables, *notes])


def _with_mean(rows: _Rows) -> _Rows:
    systems = set.intersection(*map(set, rows.values()))
    return rows | {"Geometric mean": {name: geometric_mean(row[name] for row in rows.values()) for name in systems}}


def resource_table(resources: Mapping[str, Resources], events: int) -> str:
    rows: _Rows = defaultdict(dict)
    for system, (indexing, disk, query_peak_bytes) in resources.items():
        rows["Indexing CPU time, µs per event"][system] = indexing.cpu_s * 1e6 / events
        rows["Index, bytes per event"][system] = disk.index_bytes / events
        rows["Data and index, bytes per event"][system] = sum(disk) / events
        rows["Peak memory during indexing, MiB"][system] = indexing.peak_bytes / MIB
        rows["Peak memory during queries, MiB"][system] = query_peak_bytes / MIB
    return _table("Resource", rows, list(resources))


def latency_table(results: Results, systems: Sequence[str]) -> str:
    rows: _Rows = defaultdict(dict)
    for work in (IDLE, SCAN, EARLY_REBUILD, LATE_REBUILD):
        for system, samples in results.get(work, {}).items():
            measured = Measured(samples.records, samples.seconds, sorted(samples.latencies_s))
            rows[f"{work}: posts"][system] = len(samples.latencies_s)
            for percent in (50, 99):
                rows[f"{work}: p{percent} post latency, ms"][system] = measured.percentile_ms(percent) or 0
            if work != IDLE:
                rows[f"{work}: records processed per second"][system] = measured.per_s
    return _table("Background work", rows, systems)


def _table(heading: str, rows: _Rows, systems: Sequence[str], *, ratios: bool = True) -> str:
    ours, *others = systems if ratios else systems[:1]
    columns = [*systems, *(f"{ours} / {other}" for other in others)]
    lines = [f"| {heading} | {' | '.join(columns)} |", "|---|" + "--:|" * len(columns)]
    for title, figures in rows.items():
        values = [figures.get(system) for system in systems]
        for other in others:
            values.append(figures[ours] / figures[other] if ours in figures and figures.get(other) else None)
        lines.append(f"| {title} | {' | '.join(map(_number_text, values))} |")
    return "\n".join(lines)


def _number_text(number: float | None) -> str:
    if number is None:
        return "-"
    return f"{number:.3g}" if number < 100 else f"{number:,.0f}"
