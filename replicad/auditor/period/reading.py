"""Read a whole copy of the log, and apply the rules to it.

Root can append a record today that claims to have arrived last year, so any record may belong to the period. No index
can say which ones do, because root controls it. A source chooses only where its copy starts and ends, and the report
states both. See docs/internals/adr/0077.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing
from functools import partial
from itertools import chain
from typing import Protocol

from replicad.auditor.period.check import PeriodCheck
from replicad.auditor.period.options import PeriodOptions
from replicad.auditor.period.result import PeriodReport
from replicad.auditor.period.summary import Reader, read_summaries
from replicad.errors import OffsetExpired, VerificationError
from replicad.log.erasure import Order
from replicad.log.tree import Tree
from replicad.process.workers import stream_results, worker_count
from replicad.progress import Progress, ReportProgress

RECORDS_PER_WORKER = 20_000  # fewer take less time than starting one
_MEMORY_PER_WORKER = 512 << 20


class Source(Protocol):
    """A copy of the log. None of its answers is trusted. Methods raise ReplicadError."""

    cluster: str
    tree: Tree  # of the records before the copy's first; the first token authenticates it
    size: int
    commit_size: int  # the cluster may have replaced later records

    def readers(self) -> Iterator[Reader]:
        """Yield readers for all records, in order."""

    def orders(self) -> Sequence[Order]:
        """Return the erasure orders that are stored apart from the log, with any signatures that were added later."""


def verify_period(source: Source, options: PeriodOptions, progress: ReportProgress) -> PeriodReport:
    """Return the report.

    Raises:
        VerificationError: The source contradicts a token or an export.
        OffsetExpired: Retention has overtaken the read before the end of the period.
    """
    check = PeriodCheck(options, source.cluster, source.tree, commit_size=source.commit_size)
    is_overtaken = False
    try:
        _read(source, check, options, progress)
    except OffsetExpired:
        # Starting over would find that the period has been deleted, so let the verdict end here instead.
        if not check.has_passed_period:
            raise
        is_overtaken = True
    report = check.finish(source.orders() if check.erased_records else ())
    report.is_overtaken = is_overtaken
    return report


def _read(source: Source, check: PeriodCheck, options: PeriodOptions, progress: ReportProgress) -> None:
    records = source.size - check.begin
    tasks = (partial(read_summaries, read, options.selections) for read in source.readers())
    workers = min(worker_count(_MEMORY_PER_WORKER), records // RECORDS_PER_WORKER)
    with closing(stream_results(tasks, workers if workers > 1 else 0, in_order=True)) as groups:
        for summary in chain.from_iterable(groups):
            if summary.first_offset != check.size:
                text = f"the records continue at offset {summary.first_offset} instead of {check.size}"
                raise VerificationError("record", text)
            check.add(summary)
            progress(Progress("verifying", check.size - check.begin, records))
    if check.size < source.size:
        raise VerificationError("record", f"the records from offset {check.size} are missing")
