"""Print the result of each workload as a table row or JSON object."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

from benchmarks import workloads
from benchmarks.rig import is_in_memory
from benchmarks.workloads import Measured
from replicad.cli.options import Session
from replicad.cli.output import Output

#: Short workload titles for the table. Variants are named WORKLOAD/VARIANT.
TITLES = {
    "W1": "one at a time",
    "W2": f"{workloads.CALLERS} callers",
    "W3": "bulk",
    "W4": "read all",
    "W5": "catch up",
    "W6": f"{workloads.CALLERS} unary",
    "W6/4": "4 unary",
    "W6/tokens": "unary",
    "W6/restarted": "",
    "W7": "one unary",
    "W8/1": "HTTP",
    "W8/64": "HTTP",
    "W9/library": "bulk",
    "W9/stream": "bulk",
    "W9/batch": "bulk",
}
_HEAD = ("WORKLOAD", "SIZE", "MSG/S", "P50 MS", "P99 MS", "MB/S", "SECONDS", "RSS MIB BY NODE")
_WIDTHS = (-16, 6, 11, 8, 8, 8, 8, -1)  # column widths; negative means left-aligned
MB = 1_000_000
KIB = 1 << 10


class Report:
    """Prints the results of one benchmark run."""

    def __init__(self, session: Session) -> None:
        self._output = Output(session)
        self._filesystem = ""
        self._begun = False
        self._left_out: set[str] = set()

    def begin(self, filesystem: str) -> None:
        """Start the report. ``filesystem`` is the data directory's file system type, or empty if unknown."""
        self._filesystem = filesystem
        if self._begun:
            return
        self._begun = True
        if is_in_memory(filesystem):
            self._output.note(
                f"the data directory is on {filesystem}, where syncs are free; choose a --dir on a real disk"
            )
        if not self._output.json:
            self._row(_HEAD)

    @contextmanager
    def busy(self, doing: str) -> Iterator[None]:
        """Show the current step on a terminal."""
        with self._output.busy(doing):
            yield

    def skipped(self, name: str, reason: str) -> None:
        """Report a skipped workload, once for all sizes."""
        if name not in self._left_out:
            self._left_out.add(name)
            self._output.note(f"skipping {name}: {reason}")

    def result(self, name: str, size_bytes: int, measured: Measured, rss_mib: Mapping[str, float]) -> None:
        """Report the result of a workload."""
        per_s = measured.per_s
        p50_ms, p99_ms = measured.percentile_ms(50), measured.percentile_ms(99)
        mb_per_s = per_s * size_bytes / MB
        if self._output.json:
            fields: dict[str, object] = {
                "workload": name,
                "size": size_bytes,
                "messages": measured.messages,
                "seconds": round(measured.seconds, 3),
                "msg_per_s": round(per_s, 1),
                "p50_ms": _rounded(p50_ms),
                "p99_ms": _rounded(p99_ms),
                "mb_per_s": round(mb_per_s, 3),
                "rss_mib": {node: round(mib, 1) for node, mib in rss_mib.items()},
                "filesystem": self._filesystem or None,
            }
            self._output.show("", fields)
        else:
            rss = " ".join(f"{mib:.0f}" for mib in rss_mib.values())
            self._row(
                (
                    f"{name} {TITLES[name]}",
                    size_text(size_bytes),
                    f"{per_s:,.0f}" if self._output.terminal else f"{per_s:.0f}",
                    "-" if p50_ms is None else f"{p50_ms:.2f}",
                    "-" if p99_ms is None else f"{p99_ms:.2f}",
                    f"{mb_per_s:.2f}",
                    f"{measured.seconds:.2f}",
                    rss,
                )
            )
        self._output.flush()

    def _row(self, cells: Sequence[str]) -> None:
        padded = (
            cell.rjust(width) if width > 0 else cell.ljust(-width) for cell, width in zip(cells, _WIDTHS, strict=True)
        )
        self._output.write("  ".join(padded).rstrip() + "\n", flush=True)


def _rounded(ms: float | None) -> float | None:
    return None if ms is None else round(ms, 3)


def size_text(size_bytes: int) -> str:
    """Format a size in the syntax that --size accepts."""
    return f"{size_bytes // KIB}KiB" if size_bytes % KIB == 0 else f"{size_bytes}B"
