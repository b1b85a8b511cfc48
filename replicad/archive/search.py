"""List, count and export the archive's records with the nodes' query language.

Each file is hashed and searched in one pass (findings.py). The results wait in a temporary file (spool.py) until the
files have been linked and verified (coverage.py), so a failed verification produces no output.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from itertools import islice

from replicad.archive.coverage import Coverage, FileSelection
from replicad.archive.findings import ArchivedMatch, FileSearch, Findings, SearchPlan, unpack
from replicad.archive.layout import FileName, day_of
from replicad.archive.orders import stored_orders
from replicad.archive.reading import ArchiveReader, unapplied_text
from replicad.archive.spool import ResultSpool
from replicad.archive.target import Target
from replicad.archive.tasks import Runner, Segment, Visitor, run_locally
from replicad.archive.verify import VerifyOptions
from replicad.client import hints
from replicad.client.explanation import Explanation, explanation_of, unknown_field_hint, with_hints
from replicad.client.read.counting import MAX_VALUE_CHARS, Counts, CountTotals, Selection
from replicad.log.erasure import Order, Orders
from replicad.log.receipt import RecordProof
from replicad.log.tree import inclusion_beyond
from replicad.progress import ReportProgress, ignore_progress
from replicad.query.filters import Filter
from replicad.query.hints import HintCode
from replicad.search.engine.matching import exact_id_hides_keys
from replicad.search.scan import Observations, RecordScan, arrival_times, parse_scan
from replicad.text.json_text import time_text
from replicad.text.units import DAY_S
from replicad.v1 import log_pb2 as pb
from replicad.wire.evidence import closing_line, entry_line, header_line


class ArchiveSearch:
    """One search. Call :meth:`run`, and then fetch the results.

    Attributes:
        coverages: The verified files of each cluster.
        total: The number of matches, regardless of any limit.
        withheld: The number of searched records that were treated as erased because of orders that could not be
            verified. Unless it is 0, the results may be incomplete, and the command must fail.
    """

    def __init__(self, plan: SearchPlan, spool: ResultSpool) -> None:
        """Raises BadRequest if the query is invalid."""
        self._parsed = parse_scan(plan.request)
        self._plan = plan
        self._spool = spool
        self._scan = RecordScan(self._parsed, event_time=plan.event_time)
        self._offsets = range(plan.request.from_offset or 0, plan.request.before_offset)
        self._orders_by_day: defaultdict[str, list[Order]] = defaultdict(list)  # of the cluster that is being read
        self._unstored_orders: defaultdict[str, set[Order]] = defaultdict(set)  # to apply, but only found in the log
        self._must_repeat = False
        self.coverages: list[Coverage] = []
        self.total = 0
        self.withheld = 0

    def run(
        self,
        target: Target,
        options: VerifyOptions,
        logs: Mapping[str, str],
        *,
        warn: Callable[[str], None],
        progress: ReportProgress = ignore_progress,
        run: Runner = run_locally,
    ) -> None:
        """Search and verify the files. ``logs`` maps each cluster to the directory of its history, or to "".

        Raises:
            ArchiveRejected: A required file is modified, missing, unverified or unreadable.
            CommandRejected: The user must choose a history, or a worker has died.
            BadRequest: The request cannot be applied to one of the records.
            TargetError: TARGET cannot be read.
        """
        reader = ArchiveReader(target, options, progress, run=run, search=self)
        if others := sorted(set(reader.clusters) - set(logs)):
            warn(f"not searched, because no --policy lists them: the files of {', '.join(others)}")
        self._must_repeat = False
        self.coverages = [self._read(reader, cluster, log, warn) for cluster, log in logs.items()]
        self.total = 0
        self._scan.observations = Observations()
        with_exact_id = 0
        for found in self._findings():
            if found.error:
                raise found.error
            self.total += found.total
            with_exact_id += found.with_exact_id
            self._scan.observations.merge(found.observations)
        # A node looks up the exact ID first. Having both kinds of match is too rare to plan for.
        if 0 < with_exact_id < self.total and exact_id_hides_keys(self._parsed.condition):
            self._plan = replace(self._plan, only_exact_id=True)
            self._must_repeat = True
        self.withheld = 0 if options.can_judge_orders else self._count_withheld()
        if self._must_repeat:
            self._spool.clear()
            self.run(target, options, logs, warn=lambda _: None, progress=progress, run=run)

    def _count_withheld(self) -> int:
        times = arrival_times(self._parsed.condition)
        withheld = {record for found in self._findings() for record in found.withheld}
        return sum(offset in self._offsets and time_ms in times for offset, time_ms in withheld)

    def _read(self, reader: ArchiveReader, cluster: str, log: str, warn: Callable[[str], None]) -> Coverage:
        book = reader.book_of(cluster, [*stored_orders(reader.target, cluster, warn), *self._unstored_orders[cluster]])
        self._orders_by_day.clear()
        # Without a key, any order may be genuine. It may also be forged to hide a record, hence ``withheld``.
        can_judge = reader.options.can_judge_orders
        applied = book.trusted if can_judge else book.known
        for order in applied:
            for midnight_ms in {time_ms - time_ms % (DAY_S * 1000) for time_ms in order.times_ms}:
                self._orders_by_day[day_of(midnight_ms)].append(order)
        times = arrival_times(self._parsed.condition)
        coverage = FileSelection(reader, cluster, times=times, offsets=self._offsets, log=log, warn=warn).read()
        offsets = self.offsets_of(coverage)
        erased = {offset for link in coverage.history.links for offset, _ in link.file.audit.erased()}
        full_book = reader.with_lost_orders(cluster, book.adding(coverage.orders), offsets.start, warn)
        ignored = [order for order in full_book.orders if order not in applied]
        unfinished = [order for order in ignored if not erased.issuperset(Orders([order]).offsets_in(offsets))]
        if missed := {order for order in unfinished if order in full_book.signed or not can_judge}:
            self._unstored_orders[cluster] |= missed
            self._must_repeat = True
        if unsigned := [order for order in unfinished if order not in missed]:
            warn(unapplied_text(unsigned))
        return coverage

    def visitor_for(self, name: FileName) -> Callable[[], Visitor]:
        return partial(FileSearch, self._plan, self._orders_by_day.get(name.day, ()))

    def keep(self, segment: Segment) -> None:
        self._spool.add(segment)

    def offsets_of(self, coverage: Coverage) -> range:
        """Return the offsets that were both requested and verified."""
        start = max(self._offsets.start, coverage.history.unbroken_from)
        return range(start, max(start, min(self._offsets.stop, coverage.history.size)))

    def _findings(self, *, newest_first: bool = False) -> Iterator[Findings]:
        for coverage in self.coverages:
            yield from self._spool.findings(coverage.history, newest_first=newest_first)

    def explanation(self) -> Explanation:
        """Return the canonical query, and the hints about what the result may be missing."""
        message = self._scan.explanation()
        added = [unknown_field_hint(field, which="searched") for field in message.unknown_fields]
        message.ClearField("unknown_fields")
        for history, ends_early, _ in self.coverages:
            if ends_early:
                cluster = history.last.name.cluster
                time = time_text(history.time_ms)
                is_dated_later = history.time_ms >= arrival_times(self._parsed.condition).stop
                end = "too soon to confirm that it covers the period" if is_dated_later else f"at {time}"
                text = f"the archive of {cluster} ends {end}; for records from offset {history.size}, search the nodes"
                added.append(HintCode.ARCHIVE_ENDS.hint(text, cluster=cluster, size=history.size, time=time))
        explanation = with_hints(explanation_of(message), added)
        further = hints.result_hints(self._plan.request.filter, explanation, self._probe, is_empty=not self.total)
        return with_hints(explanation, asyncio.run(further))

    async def _probe(self, match: Filter) -> bool | None:
        """Answer a probe from what the scan has observed, because another pass would take as long as the search."""
        scan = self._scan
        met = scan.observations.met
        if match.clock != self._plan.request.filter.clock:
            return None
        if match.query == hints.ERASED_QUERY:
            return scan.erased in met
        if match.query == hints.ENCRYPTED_QUERY:
            return scan.encrypted in met
        if scan.encrypted in met or scan.unparsed in met:
            return True
        return None if scan.observations.has_skipped else False

    def counts(self, request: pb.CountRequest, kept: Selection) -> Counts:
        """Add up a count. With several clusters, its offsets are empty. Raises BadRequest if it is too large."""
        totals = CountTotals(request, MAX_VALUE_CHARS)
        for found in self._findings():
            for encoded in found.counts:
                totals.add(pb.CountResponse.FromString(encoded))
        offsets = self.offsets_of(self.coverages[0]) if len(self.coverages) == 1 else range(0)
        stale = any(coverage.ends_early for coverage in self.coverages)
        return totals.counts(totals.ranking(), kept, offsets=offsets, stale=stale, explanation=self.explanation())

    def matches(self, *, newest_first: bool) -> Iterator[ArchivedMatch]:
        """Return the matches that the request selects, in this direction."""
        request = self._plan.request
        segments = self._findings(newest_first=request.newest_first)
        matches: Iterator[ArchivedMatch] = (match for found in segments for match in unpack(found.matches))
        if request.event_order:
            matches = self._spool.sort(matches, newest_first=request.newest_first)
        matches = islice(matches, request.limit)
        return matches if newest_first == request.newest_first else self._spool.sort(matches, newest_first=newest_first)

    def evidence(self, matches: Iterator[ArchivedMatch], *, query: str) -> Iterator[str]:
        """Yield the lines of an evidence file. All receipts use one checkpoint, so that one policy verifies them."""
        [coverage] = self.coverages
        old_size, growth, checkpoint = coverage.history.last.consistency
        hashes = self._spool.hashes(tile for found in self._findings() for tile in found.tiles)
        yield header_line(query, {hint.code for hint in self.explanation().hints})
        count = 0
        for _, offset, record, leaf, salt in matches:
            path = inclusion_beyond(hashes, offset, old_size=old_size, size=checkpoint.size, proof=growth)
            proof = RecordProof(leaf, salt, offset, tuple(path), checkpoint)
            yield entry_line(record, proof.encode(bare=record.erased))
            count += 1
        yield closing_line(count)
