"""Read as much of a log as the rules need.

A token authenticates the Merkle tree that the check starts from, so earlier records need not be read::

    log     ..........T....T....T.........T....T....T...........
    period                   ^^^^^^^^^^^^^^^
    read            ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^

We start with two tokens that are ``max_gap_ms`` older than the period, and stop at one that is as much newer. Whatever
really arrived during the period lies between them. The source also says which other records *claim* a time in the
period, and we read as far as those. That answer is not authenticated, but a source that conceals a backdated record
could just as well end before it, and an exported record is always read. See docs/understand/adr/0076.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence
from contextlib import closing
from functools import partial
from itertools import chain
from typing import Protocol

from replicad.admin.period.check import PeriodCheck
from replicad.admin.period.options import PeriodOptions
from replicad.admin.period.result import PeriodReport
from replicad.admin.period.summary import RangeSummary, Reader, read_summaries
from replicad.errors import VerificationError
from replicad.log.erasure import Order
from replicad.log.limits import MAX_INT64
from replicad.log.tree import Tree
from replicad.process.workers import stream_results, worker_count
from replicad.progress import Progress, ReportProgress

FIRST_LOOKBACK = 256  # records before the period; quadrupled until they contain an old enough token
RECORDS_PER_WORKER = 20_000  # fewer take less time than starting one
_MEMORY_PER_WORKER = 512 << 20


class Source(Protocol):
    """A copy of the log. None of its answers is trusted. Methods raise ReplicadError."""

    cluster: str
    offsets: range  # the retained records
    commit_size: int  # the cluster may have replaced later records

    def offsets_during(self, times: range) -> range:
        """Return offsets that include all records with these arrival times, in Unix milliseconds."""

    def tree_before(self, offset: int) -> Tree:
        """Return the Merkle tree at a position where reading can start, at or shortly before a retained offset."""

    def readers(self, start: int) -> Iterator[Reader]:
        """Yield readers for the rest of the log, from such a position or from where another reader ended."""

    def orders(self) -> Sequence[Order]:
        """Return the erasure orders that are stored apart from the log, with any signatures that were added later."""


def verify_period(source: Source, options: PeriodOptions, progress: ReportProgress) -> PeriodReport:
    """Return the report. Raises VerificationError if the source contradicts a token or an export."""
    wanted = _wanted_offsets(source, options)
    lookback = FIRST_LOOKBACK
    while True:
        start = max(source.offsets.start, wanted.start - lookback)
        check = PeriodCheck(options, source.cluster, source.tree_before(start), commit_size=source.commit_size)
        with closing(_feed(check, source, options, expected=range(start, wanted.start))) as steps:
            while check.size < wanted.start and next(steps, False):
                progress(Progress("finding the start of the period"))
        if check.starts_early_enough or check.begin <= source.offsets.start:
            break
        lookback = 4 * (wanted.start - check.begin)

    stored_orders: Sequence[Order] = ()
    checked_erasures = None
    with closing(_feed(check, source, options, expected=range(check.size, wanted.stop))) as steps:
        while True:
            # An erasure record can be anywhere after the period, so read on unless its order is also stored.
            if check.has_passed(wanted.stop) and checked_erasures != check.erasure_records:
                checked_erasures = check.erasure_records
                stored_orders = source.orders() if check.erased_records else ()
                if check.has_orders(stored_orders):
                    break
            if not next(steps, False):
                stored_orders = source.orders() if check.erased_records else ()
                break
            end = wanted.stop if checked_erasures is None else source.offsets.stop
            progress(Progress("verifying", check.size - check.begin, max(end, check.size) - check.begin))
    _compare_other_checkpoints(source, options, read=range(check.begin, check.size + 1))
    return check.finish(stored_orders)


def _wanted_offsets(source: Source, options: PeriodOptions) -> range:
    """Return offsets that include the period's records and the exported ones."""
    since_ms, until_ms, _ = options.period
    offsets = source.offsets_during(range(since_ms, until_ms))
    if not offsets:
        later = source.offsets_during(range(since_ms, MAX_INT64))
        start = later.start if later else source.offsets.stop
        offsets = range(start, start)
    exported = [offset for proof in options.proofs for offset in proof.leaf_hashes if offset in source.offsets]
    start = min([offsets.start, *exported])
    stop = max(offsets.stop, max(exported, default=0) + 1)
    return range(min(start, source.offsets.stop), min(stop, source.offsets.stop))


def _feed(
    check: PeriodCheck, source: Source, options: PeriodOptions, *, expected: range
) -> Generator[bool, None, None]:
    """Add the next records to the check, and yield True after each reader's."""
    tasks = (partial(read_summaries, read, options.selection) for read in source.readers(check.size))
    count = min(worker_count(_MEMORY_PER_WORKER), len(expected) // RECORDS_PER_WORKER)
    with closing(stream_results(tasks, count if count > 1 else 0, in_order=True)) as results:
        for summaries in results:
            for summary in summaries:
                _require_next(summary, size=check.size)
                check.add(summary)
            if not summaries:
                yield True


def _compare_other_checkpoints(source: Source, options: PeriodOptions, *, read: range) -> None:
    """Compare the exports' checkpoints whose sizes are not among those that were read."""
    sizes = range(source.offsets.start, min(source.offsets.stop, source.commit_size) + 1)
    for proof in options.proofs:
        for size in proof.roots:
            if size in sizes and size not in read:
                proof.compare_root(_tree_at(source, size))


def _tree_at(source: Source, size: int) -> Tree:
    tree = source.tree_before(max(source.offsets.start, size - 1))
    readers = source.readers(tree.size)
    while tree.size < size:
        read = next(readers, None)
        if read is None:
            raise VerificationError("record", f"the records from offset {tree.size} are missing")
        for summary in chain.from_iterable(read_summaries(read, None)):
            if tree.size < size:
                _require_next(summary, size=tree.size)
                tree.append(summary.hashes[: size - tree.size])
    return tree


def _require_next(summary: RangeSummary, *, size: int) -> None:
    if summary.first_offset != size:
        raise VerificationError("record", f"the records continue at offset {summary.first_offset} instead of {size}")
