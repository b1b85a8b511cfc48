"""Decide which parts of a period are protected by outside timestamps. Performs no I/O.

A token proves that the records before it existed at its time. Whoever changes a record has to discard all later tokens,
and cannot obtain new ones for the past. Node keys play no part, because that person holds them too.

1. Every record of the copy is hashed. The verdict holds up to the newest counted token.
2. A token counts if it chains to a trusted root, names this cluster, covers the previous counted timestamp record, and
   is dated between that token and its own record's arrival. Others are ignored, which can only widen a gap.
3. A counted token must match the Merkle root computed here.
4. Counted tokens must be at most ``max_gap_ms`` apart. They must enclose the period, and cover every record that claims
   to have arrived during it.
5. A record is misdated if it claims to have arrived more than ``max_gap_ms`` before the preceding token, or after the
   covering one. Otherwise, root could append a record today and date it last March.
6. Every erased record requires an order.
7. An accepted gap excuses a window within it that a counted token closes. A later rewrite discards that token, so the
   window grows beyond the gap. It never excuses a deleted start of the log, which can be cut off at any time.
8. It excuses a misdated record only if it also contains both enclosing tokens, so nothing can be backdated into it.
9. If the auditor names origins, the tokens that the result depends on must name one of them.
"""

from __future__ import annotations

import shlex
from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Sequence
from itertools import filterfalse
from operator import attrgetter
from typing import Literal, NamedTuple

from replicad.auditor.exported import ExportedProof
from replicad.auditor.period.erasures import applied_orders
from replicad.auditor.period.options import PeriodOptions
from replicad.auditor.period.result import AppliedOrder, AsOf, Misdated, PeriodReport, Window
from replicad.auditor.period.summary import ArrivalRun, RangeSummary
from replicad.errors import VerificationError, invariant
from replicad.log.checkpoint import cluster_of
from replicad.log.erasure import ErasureAudit, Order
from replicad.log.limits import MAX_INT64
from replicad.log.timestamp import TimestampRecord, digest_of, parse_timestamp_record
from replicad.log.tree import Tree
from replicad.security.rfc3161 import Token, verify_token
from replicad.text.human import count_text
from replicad.text.json_text import time_text

#: How far a timestamp record may follow the records that it covers, which takes seconds. This bounds the memory.
MAX_PENDING_RECORDS = 400_000


class _Timestamp(NamedTuple):
    """A counted token: the first ``size`` records existed at ``time_ms``."""

    time_ms: int
    size: int
    offset: int  # of its record
    origin: str
    authority: str


class PeriodCheck:
    """Applies the rules. Call :meth:`add` for consecutive records, and then :meth:`finish`.

    Both raise VerificationError if the copy contradicts a token or an exported proof.

    Attributes:
        begin: The offset of the first record.
    """

    def __init__(self, options: PeriodOptions, cluster: str, tree: Tree, *, commit_size: int = MAX_INT64) -> None:
        """Start after the records in ``tree``, which the first counted token authenticates.

        Proofs are compared only up to ``commit_size``, because the cluster may have replaced a node's later records.
        """
        if options.origins and cluster not in map(cluster_of, options.origins):
            raise VerificationError("origin", f"this is a log of the cluster {cluster!r}, which no --origin names")
        self.period = options.period
        self.begin = tree.size
        self._options = options
        self._proofs = options.proofs
        self._cluster = cluster
        self._commit_size = commit_size
        self._report = PeriodReport(self.period)
        self._erasures = ErasureAudit()
        self._previous: _Timestamp | None = None
        self._last_reported: _Timestamp | None = None
        self._later_gap_ms = 0
        self._period_end = 0  # the offset after the last record that plausibly arrived during the period
        self._uncovered: list[Misdated] = []  # by a token, so far
        # The tree lags behind the records, because the next token may be for any size since the previous one.
        self._tree = tree.copy()
        self._pending_hashes: list[bytes] = []
        self._pending_arrivals: deque[ArrivalRun] = deque()
        self._proof_sizes = deque(sorted({size for proof in self._proofs for size in proof.roots}))
        self._exports = []
        if options.selections:
            from replicad.auditor.period.matching import ExportCheck  # noqa: PLC0415 - needs the server extra

            self._exports = [ExportCheck(selection, options.proofs) for selection in options.selections]

    @property
    def size(self) -> int:
        """The offset of the next record."""
        return self._tree.size + len(self._pending_hashes)

    @property
    def erased_records(self) -> int:
        return self._erasures.erased_records

    @property
    def has_passed_period(self) -> bool:
        """Whether a token covers the end of the period, and all of its records so far."""
        return self._previous is not None and not self._needs_more_than(self._previous)

    def add(self, summary: RangeSummary) -> None:
        first = self.size
        invariant(summary.first_offset == first, "records must be added in order")
        self._pending_hashes += summary.hashes
        self._erasures.extend(summary.erasures)
        for export, matches in zip(self._exports, summary.matches, strict=True):
            export.add(matches)
        for proof in self._proofs:
            proof.compare_leaves(summary.hashes[: max(0, self._commit_size - first)], first_offset=first)
        timestamps = deque(summary.timestamps)
        for run in summary.arrivals:
            arrival = run
            while timestamps and timestamps[0] < run.end:
                offset = timestamps.popleft()
                self._add_arrival(arrival._replace(end=offset + 1))
                self._add_timestamp(summary.timestamps[offset], offset=offset, arrival_ms=run.time_ms)
                arrival = arrival._replace(first_offset=offset + 1)
            if arrival.first_offset < arrival.end:
                self._add_arrival(arrival)
        if len(self._pending_hashes) > MAX_PENDING_RECORDS * 5 // 4:
            arrivals = self._advance(self.size - MAX_PENDING_RECORDS)
            # If any of them is dated after its covering token, then so is the latest, which stands for all of them.
            in_period = [arrival for arrival in arrivals if self.period.contains(arrival.time_ms)]
            outside = [arrival for arrival in arrivals if not self.period.contains(arrival.time_ms)]
            kept = [max(outside)] if outside else []
            if in_period:
                start = min(arrival.first_offset for arrival in in_period)
                kept.append(ArrivalRun(max(in_period).time_ms, start, max(arrival.end for arrival in in_period)))
            self._pending_arrivals.extendleft(kept)

    def finish(self, other_orders: Sequence[Order] = ()) -> PeriodReport:
        """Return the report. ``other_orders`` authorize erasures in addition to the copy's erasure records."""
        report = self._report
        period = self.period
        previous = self._previous
        self._advance(self.size)
        if previous is None:
            self._add_start_window(period.until_ms, self.size, is_closed=False)
        elif self._needs_more_than(previous):
            end_ms = period.until_ms if previous.time_ms < period.until_ms else self._options.now_ms()
            self._report_timestamp(previous)
            self._add_window(Window("end", previous.time_ms, end_ms, range(previous.size, self.size)))
        if previous:
            age_ms = self._options.now_ms() - previous.time_ms
            report.as_of = AsOf(range(self.begin, previous.size), previous.time_ms, age_ms, self._later_gap_ms)
        for misdated in report.misdated:
            span_ms = misdated.span_ms
            misdated.is_accepted = span_ms is not None and self._options.accepts(*span_ms)
        self._erasures.check(other_orders)
        report.erasures = self._applied_orders(other_orders)
        self._judge_proofs()
        return report

    def _judge_proofs(self) -> None:
        report = self._report
        proof_doubts = {}
        for proof in self._proofs:
            if doubt := self._doubt_about(proof):
                proof_doubts[proof.name] = f"{proof.name}: {doubt}"
            else:
                report.proofs.append(proof.name)
        report.inconclusive += proof_doubts.values()
        for export in self._exports:
            offsets = (offset for misdated in report.misdated for offset in misdated.offsets)
            result = export.finish(filterfalse(self._claims_period, offsets))
            doubts = [hint.text for hint in result.mistakes]
            if result.omitted.count:
                doubts.insert(0, f"the evidence omits {count_text(result.omitted.count, 'matching record')}")
            if len(self._exports) > 1:
                doubts = [f"{', '.join(result.proof_names)}: {doubt}" for doubt in doubts]
            report.inconclusive += doubts
            result.doubts = doubts + [proof_doubts[name] for name in result.proof_names if name in proof_doubts]
            report.exports.append(result)

    def _doubt_about(self, proof: ExportedProof) -> str:
        """Return why a proof that nothing contradicts is not confirmed either, or ""."""
        # A wrong clock can put a record between the enclosing tokens although it claims another time, or the reverse.
        beyond = [offset for offset in proof.leaf_hashes if offset not in self._report.offsets]
        if extra := [offset for offset in beyond if not self.period.contains(proof.times_ms[offset])]:
            return self._extra_text(proof, extra)
        for offset in proof.leaf_hashes:
            if not self.begin <= offset < min(self.size, self._commit_size):
                return f"offset {offset} is not in this copy; use an archive or a backup that contains it"
        covered_size = self._previous.size if self._previous else 0
        if uncovered := [offset for offset in beyond if offset >= covered_size]:
            return f"no timestamp covers offset {min(uncovered)}; use a newer copy"
        if withheld := proof.erased.difference(offset for offset, _ in self._erasures.erased()):
            return f"offset {min(withheld)} is marked as erased, but this copy has its content"
        return ""

    def _extra_text(self, proof: ExportedProof, offsets: Sequence[int]) -> str:
        """Explain why records outside the period are not accepted: root could have appended them just now."""
        if not proof.is_evidence:
            return f"offset {offsets[0]} is outside the period; verify a period that includes it"
        selection = next((other for other in self._options.selections if proof.name in other.proof_names), None)
        query = shlex.quote(selection.filter.query) if selection else "QUERY"
        streams = selection.filter.streams.patterns if selection else ()
        options = [f"--stream {shlex.quote(stream)}" for stream in streams]
        options.append(f"--since {time_text(self.period.since_ms)} --until {time_text(self.period.until_ms)}")
        return (
            f"it contains {count_text(len(offsets), 'record')} from outside the period, the first at offset "
            f"{min(offsets)}; export only the period with `replicad-cli list {query} {' '.join(options)} "
            "--output evidence`"
        )

    def _claims_period(self, offset: int) -> bool:
        arrived = self._report.arrived
        index = bisect_right(arrived, offset, key=attrgetter("start")) - 1
        return index >= 0 and offset in arrived[index]

    def _add_arrival(self, arrival: ArrivalRun) -> None:
        self._pending_arrivals.append(arrival)
        previous = self._previous
        if self.period.contains(arrival.time_ms):
            arrived = self._report.arrived
            start = arrival.first_offset
            if arrived and arrived[-1].stop == start:
                start = arrived.pop().start
            arrived.append(range(start, arrival.end))
        if previous and arrival.time_ms < previous.time_ms - self.period.max_gap_ms:
            self._add_misdated(arrival, "after", previous.time_ms)
        elif self.period.contains(arrival.time_ms):
            self._period_end = arrival.end

    def _add_timestamp(self, payload: bytes, *, offset: int, arrival_ms: int) -> None:
        try:
            record = parse_timestamp_record(payload)
            token = verify_token(record.token, self._options.roots)
        except VerificationError as error:
            self._report.ignored["the record is malformed" if error.check == "format" else str(error)] += 1
            return
        if self._previous is None and record.size < self.begin:
            return  # it was requested just before the first record that we read
        if reason := self._reason_to_ignore(record, token, arrival_ms):
            self._report.ignored[reason] += 1
            return
        covered = self._advance(min(record.size, offset))
        digest = digest_of(record.origin, self._tree.size, self._tree.root())
        if (token.algorithm, token.digest) != ("sha256", digest):
            text = f"the timestamp at offset {offset} was issued for other records than this log contains"
            unchanged = self._previous.size if self._previous else 0
            raise VerificationError("timestamp", f"{text}; the first change is at or after offset {unchanged}")
        for arrival in covered:
            if arrival.time_ms > token.time_ms + self.period.max_gap_ms:
                self._add_misdated(arrival, "before", token.time_ms)
        timestamp = _Timestamp(token.time_ms, self._tree.size, offset, record.origin, token.authority)
        for misdated in self._uncovered:
            if misdated.offsets.stop <= timestamp.size:
                misdated.covering_ms = token.time_ms
        self._uncovered = [misdated for misdated in self._uncovered if misdated.covering_ms is None]
        if timestamp.time_ms > self.period.since_ms:
            self._add_interval(self._previous, timestamp)
        self._previous = timestamp

    def _reason_to_ignore(self, record: TimestampRecord, token: Token, arrival_ms: int) -> str:
        previous = self._previous
        if cluster_of(record.origin) != self._cluster:
            return "the token is for another cluster"
        if previous and record.size <= previous.offset:
            return "the token does not cover the previous timestamp"
        if record.size < self._tree.size:
            return "the token was appended too late"
        # Without these two, a single token from an authority with a wrong clock would spoil all periods in between.
        if previous and token.time_ms < previous.time_ms:
            return "the token is dated before the previous timestamp"
        if token.time_ms > arrival_ms + self.period.max_gap_ms:
            return "the token is dated more than --max-gap after its record's arrival"
        return ""

    def _advance(self, size: int) -> list[ArrivalRun]:
        """Extend the tree to this size, and return the pending arrivals that start below it."""
        while self._proof_sizes and self._proof_sizes[0] <= size:
            proof_size = self._proof_sizes.popleft()
            if self.begin <= proof_size <= self._commit_size:
                self._extend_tree(proof_size)
                for proof in self._proofs:
                    proof.compare_root(self._tree)
        self._extend_tree(size)
        pending = self._pending_arrivals
        arrivals = []
        while pending and pending[0].first_offset < size:
            arrivals.append(pending.popleft())
        return arrivals

    def _extend_tree(self, size: int) -> None:
        count = size - self._tree.size
        self._tree.append(self._pending_hashes[:count])
        del self._pending_hashes[:count]

    def _needs_more_than(self, timestamp: _Timestamp) -> bool:
        """Return whether part of the period, or one of its records so far, comes after this timestamp."""
        return timestamp.time_ms < self.period.until_ms or timestamp.size < self._period_end

    def _add_interval(self, previous: _Timestamp | None, timestamp: _Timestamp) -> None:
        if previous is None:
            self._add_start_window(timestamp.time_ms, timestamp.size, is_closed=True)
        elif self._needs_more_than(previous):
            offsets = range(previous.size, timestamp.size)
            interval_ms = timestamp.time_ms - previous.time_ms
            self._report_timestamp(previous)
            self._include(offsets)
            is_accepted = False
            if interval_ms > self.period.max_gap_ms:
                is_accepted = self._options.accepts(previous.time_ms, timestamp.time_ms)
                self._add_window(Window("gap", previous.time_ms, timestamp.time_ms, offsets, is_accepted))
            if not is_accepted:
                self._report.longest_interval_ms = max(self._report.longest_interval_ms, interval_ms)
        else:
            if timestamp.time_ms - previous.time_ms > self.period.max_gap_ms:
                self._later_gap_ms = max(self._later_gap_ms, timestamp.time_ms - previous.time_ms)
            return
        self._report_timestamp(timestamp)

    def _report_timestamp(self, timestamp: _Timestamp) -> None:
        """List a token on which the result depends."""
        if self._options.origins and timestamp.origin not in self._options.origins:
            text = f"the timestamp at offset {timestamp.offset} is for the log {timestamp.origin}"
            raise VerificationError("origin", f"{text}, which no --origin names: it is another log, or was restored")
        if timestamp is not self._last_reported:
            self._last_reported = timestamp
            self._report.authorities[timestamp.authority] += 1
            if timestamp.origin not in self._report.origins:
                self._report.origins.append(timestamp.origin)

    def _add_start_window(self, end_ms: int, size: int, *, is_closed: bool) -> None:
        since_ms = self.period.since_ms
        self._report.deleted_below = self.begin
        is_accepted = is_closed and self.begin == 0 and self._options.accepts(since_ms, end_ms)
        self._add_window(Window("start", since_ms, end_ms, range(self.begin, size), is_accepted))

    def _add_window(self, window: Window) -> None:
        self._report.windows.append(window)
        self._include(window.offsets)

    def _include(self, offsets: range) -> None:
        earlier = self._report.offsets
        self._report.offsets = range(earlier.start, offsets.stop) if earlier else offsets

    def _add_misdated(self, arrival: ArrivalRun, appended: Literal["after", "before"], timestamp_ms: int) -> None:
        """Note a batch that claims to have arrived during the period, or that may really have."""
        since_ms, until_ms, max_gap_ms = self.period
        earliest_ms = timestamp_ms if appended == "after" else timestamp_ms - max_gap_ms
        if not (self.period.contains(arrival.time_ms) or since_ms - max_gap_ms < earliest_ms < until_ms):
            return
        ranges = self._report.misdated
        claimed_ms = arrival.time_ms
        if ranges and (ranges[-1].offsets.stop, ranges[-1].appended) == (arrival.first_offset, appended):
            misdated = ranges[-1]
            misdated.offsets = range(misdated.offsets.start, arrival.end)
            misdated.claimed_ms = min(misdated.claimed_ms, claimed_ms)
            misdated.last_claimed_ms = max(misdated.last_claimed_ms, claimed_ms)
        else:
            offsets = range(arrival.first_offset, arrival.end)
            preceding_ms = self._previous.time_ms if self._previous else None
            misdated = Misdated(offsets, claimed_ms, claimed_ms, appended, timestamp_ms, preceding_ms, None)
            ranges.append(misdated)
        if appended == "before":
            misdated.timestamp_ms = timestamp_ms
            misdated.covering_ms = timestamp_ms
        elif not self._uncovered or self._uncovered[-1] is not misdated:
            misdated.covering_ms = None
            self._uncovered.append(misdated)

    def _applied_orders(self, other_orders: Iterable[Order]) -> list[AppliedOrder]:
        erased = {
            (offset, time_ms)
            for offset, time_ms in self._erasures.erased()
            if offset in self._report.offsets or self.period.contains(time_ms)
        }
        orders = [*(erasure.order for erasure in self._erasures.erasures), *other_orders]
        return applied_orders(erased, orders, cluster=self._cluster, options=self._options)
