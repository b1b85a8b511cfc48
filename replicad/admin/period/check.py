"""Decide which parts of a period are protected by outside timestamps. Performs no I/O.

A token proves that the records before it existed at its time. Whoever changes a record has to discard all later tokens,
and cannot obtain new ones for the past. Node keys play no part, because that person holds them too.

1. Every record is hashed, to the end of the copy, because backdated records and erasure orders come after the period.
2. A token counts if it chains to a trusted root, names this cluster, covers the previous counted timestamp record, and
   is dated between that token and its own record's arrival. Others are ignored, which can only widen a gap.
3. A counted token must match the Merkle root computed here.
4. Counted tokens must be at most ``max_gap_ms`` apart. They must enclose the period, and cover every record that claims
   to have arrived during it.
5. A record is misdated if it claims to have arrived more than ``max_gap_ms`` before the preceding token, or after the
   covering one. Otherwise, root could append a record today and date it last March.
6. Every erased record requires an order.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from replicad.admin.exported import ExportedProof
from replicad.errors import VerificationError, invariant
from replicad.log.batch import Batch
from replicad.log.checkpoint import cluster_of
from replicad.log.erasure import ErasureAudit, Order
from replicad.log.limits import MAX_INT64
from replicad.log.record import TIMESTAMP_PREFIX, Records
from replicad.log.timestamp import TimestampRecord, digest_of, parse_timestamp_record
from replicad.log.tree import Tree, leaf_hashes
from replicad.security.rfc3161 import Roots, Token, verify_token

#: How far a timestamp record may follow the records that it covers, which takes seconds. This bounds the memory.
MAX_PENDING_RECORDS = 400_000


class Period(NamedTuple):
    """What the auditor wants verified. Never take these values from the log, or truncating it would go unnoticed."""

    since_ms: int
    until_ms: int  # exclusive
    max_gap_ms: int

    def contains(self, time_ms: int) -> bool:
        return self.since_ms <= time_ms < self.until_ms


class Window(NamedTuple):
    """A time span in which records may have been changed, added or removed."""

    kind: Literal["start", "gap", "end"]
    start_ms: int
    end_ms: int
    offsets: range


class Misdated(NamedTuple):
    """Consecutive records whose arrival times contradict the timestamps around them."""

    offsets: range
    claimed_ms: int  # the earliest arrival time
    appended: Literal["after", "before"]
    timestamp_ms: int


@dataclass(slots=True)
class PeriodReport:
    """The result for a copy that no token contradicts."""

    period: Period
    offsets: range = range(0)  # the records between the enclosing tokens
    longest_interval_ms: int = 0
    origins: list[str] = field(default_factory=list)
    authorities: Counter[str] = field(default_factory=Counter)  # the number of tokens that each has signed
    ignored: Counter[str] = field(default_factory=Counter)  # the number of timestamp records, by reason
    windows: list[Window] = field(default_factory=list)
    misdated: list[Misdated] = field(default_factory=list)
    erasures: dict[Order, list[int]] = field(default_factory=dict)  # the period's offsets that each order erased
    proofs: list[str] = field(default_factory=list)  # the exported files whose records are all within ``offsets``
    inconclusive: list[str] = field(default_factory=list)  # other reasons why the period is not proved

    @property
    def is_proved(self) -> bool:
        return not (self.windows or self.misdated or self.inconclusive)


class _Timestamp(NamedTuple):
    """A counted token: the first ``size`` records existed at ``time_ms``."""

    time_ms: int
    size: int
    offset: int  # of its record
    origin: str
    authority: str


class _Arrival(NamedTuple):
    """The time that a batch claims."""

    time_ms: int
    first_offset: int
    end: int


class PeriodCheck:
    """Applies the rules. Call :meth:`start`, then :meth:`add` for all records in order, and then :meth:`finish`.

    The last two raise VerificationError if the copy contradicts a token or an exported proof.
    """

    def __init__(
        self, period: Period, roots: Roots, *, proofs: Sequence[ExportedProof] = (), now_ms: Callable[[], int]
    ) -> None:
        self.period = period
        self._roots = roots
        self._proofs = proofs
        self._now_ms = now_ms
        self._report = PeriodReport(period)
        self._erasures = ErasureAudit()
        self._cluster = ""
        self._begin = 0
        self._commit_size = MAX_INT64
        self._previous: _Timestamp | None = None
        self._last_reported: _Timestamp | None = None
        self._period_end = 0  # the offset after the last record that plausibly arrived during the period
        # The tree lags behind the records, because the next token may be for any size since the previous one.
        self._tree = Tree()
        self._pending_hashes: list[bytes] = []
        self._pending_arrivals: deque[_Arrival] = deque()
        self._proof_sizes = deque(sorted({size for proof in proofs for size in proof.roots}))

    @property
    def size(self) -> int:
        """The offset of the next record."""
        return self._tree.size + len(self._pending_hashes)

    def start(self, cluster: str, tree: Tree, *, commit_size: int = MAX_INT64) -> None:
        """Set the Merkle tree of the records that precede the copy. The first counted token authenticates it.

        Proofs are compared only up to ``commit_size``, because the cluster may have replaced a node's later records.
        """
        self._commit_size = commit_size
        self._cluster = cluster
        self._tree = tree.copy()
        self._begin = tree.size

    def add(self, heads: Sequence[Batch], records: Records, ids: Sequence[str]) -> None:
        """Add consecutive batches, whose content and times the caller has compared with their leaves."""
        first = self.size
        invariant(heads[0].first_offset == first, "records must be added in order")
        hashes = leaf_hashes(records.leaves)
        self._pending_hashes += hashes
        self._erasures.add_records(records, ids, first_offset=first)
        for proof in self._proofs:
            proof.compare_leaves(hashes[: max(0, self._commit_size - first)], first_offset=first)
        timestamps = deque(offset for offset, name in enumerate(ids, first) if name.startswith(TIMESTAMP_PREFIX))
        for head in heads:
            arrival = _Arrival(head.time_ms, head.first_offset, head.end)
            # A master gives each token its own batch, but a forger may not.
            while timestamps and timestamps[0] < head.end:
                offset = timestamps.popleft()
                self._add_arrival(arrival._replace(end=offset + 1))
                self._add_timestamp(records.payloads[offset - first], offset=offset, arrival_ms=head.time_ms)
                arrival = arrival._replace(first_offset=offset + 1)
            if arrival.first_offset < arrival.end:
                self._add_arrival(arrival)
        if len(self._pending_hashes) > MAX_PENDING_RECORDS * 5 // 4:
            arrivals = self._advance(self.size - MAX_PENDING_RECORDS)
            # If any of them is dated after its covering token, then so is the latest.
            in_period = [arrival for arrival in arrivals if self.period.contains(arrival.time_ms)]
            self._pending_arrivals.extendleft({max(group) for group in (arrivals, in_period) if group})

    def finish(self, other_orders: Iterable[Order] = ()) -> PeriodReport:
        """Return the report. ``other_orders`` authorize erasures in addition to the copy's erasure records."""
        report = self._report
        period = self.period
        previous = self._previous
        self._advance(self.size)
        if previous is None:
            self._add_window(Window("start", period.since_ms, period.until_ms, range(self._begin, self.size)))
        elif self._needs_more_than(previous):
            end_ms = period.until_ms if previous.time_ms < period.until_ms else self._now_ms()
            self._report_timestamp(previous)
            self._add_window(Window("end", previous.time_ms, end_ms, range(previous.size, self.size)))
        self._report_erasures([*(erasure.order for erasure in self._erasures.erasures), *other_orders])
        for proof in self._proofs:
            if doubt := self._doubt_about(proof):
                report.inconclusive.append(f"{proof.name}: {doubt}")
            else:
                report.proofs.append(proof.name)
        return report

    def _doubt_about(self, proof: ExportedProof) -> str:
        """Return why a proof that nothing contradicts is not confirmed either, or ""."""
        for offset in proof.leaf_hashes:
            if not self._begin <= offset < min(self.size, self._commit_size):
                return f"offset {offset} is not in this copy; use an archive or a backup that contains it"
            if offset not in self._report.offsets:
                return f"offset {offset} is outside the period; widen the period"
        if withheld := proof.erased.difference(offset for offset, _ in self._erasures.erased()):
            return f"offset {min(withheld)} is marked as erased, but this copy has its content"
        return ""

    def _add_arrival(self, arrival: _Arrival) -> None:
        self._pending_arrivals.append(arrival)
        previous = self._previous
        if previous and arrival.time_ms < previous.time_ms - self.period.max_gap_ms:
            self._add_misdated(arrival, "after", previous.time_ms)
        elif self.period.contains(arrival.time_ms):
            self._period_end = arrival.end

    def _add_timestamp(self, payload: bytes, *, offset: int, arrival_ms: int) -> None:
        try:
            record = parse_timestamp_record(payload)
            token = verify_token(record.token, self._roots)
        except VerificationError as error:
            self._report.ignored["the record is malformed" if error.check == "format" else str(error)] += 1
            return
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
            return "the token covers only expired records, or was appended too late"
        # Without these two, a single token from an authority with a wrong clock would spoil all periods in between.
        if previous and token.time_ms < previous.time_ms:
            return "the token is dated before the previous timestamp"
        if token.time_ms > arrival_ms + self.period.max_gap_ms:
            return "the token is dated more than --max-gap after its record's arrival"
        return ""

    def _advance(self, size: int) -> list[_Arrival]:
        """Extend the tree to this size, and return the pending arrivals that start below it."""
        while self._proof_sizes and self._proof_sizes[0] <= size:
            proof_size = self._proof_sizes.popleft()
            if self._begin <= proof_size <= self._commit_size:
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
            offsets = range(self._begin, timestamp.size)
            self._add_window(Window("start", self.period.since_ms, timestamp.time_ms, offsets))
        elif self._needs_more_than(previous):
            offsets = range(previous.size, timestamp.size)
            interval_ms = timestamp.time_ms - previous.time_ms
            self._report_timestamp(previous)
            self._include(offsets)
            self._report.longest_interval_ms = max(self._report.longest_interval_ms, interval_ms)
            if interval_ms > self.period.max_gap_ms:
                self._add_window(Window("gap", previous.time_ms, timestamp.time_ms, offsets))
        else:
            return
        self._report_timestamp(timestamp)

    def _report_timestamp(self, timestamp: _Timestamp) -> None:
        """List a token on which the result depends."""
        if timestamp is not self._last_reported:
            self._last_reported = timestamp
            self._report.authorities[timestamp.authority] += 1
            if timestamp.origin not in self._report.origins:
                self._report.origins.append(timestamp.origin)

    def _add_window(self, window: Window) -> None:
        self._report.windows.append(window)
        self._include(window.offsets)

    def _include(self, offsets: range) -> None:
        earlier = self._report.offsets
        self._report.offsets = range(earlier.start, offsets.stop) if earlier else offsets

    def _add_misdated(self, arrival: _Arrival, appended: Literal["after", "before"], timestamp_ms: int) -> None:
        """Note a batch that claims to have arrived during the period, or that may really have."""
        since_ms, until_ms, max_gap_ms = self.period
        earliest_ms = timestamp_ms if appended == "after" else timestamp_ms - max_gap_ms
        if not (self.period.contains(arrival.time_ms) or since_ms - max_gap_ms < earliest_ms < until_ms):
            return
        ranges = self._report.misdated
        misdated = Misdated(range(arrival.first_offset, arrival.end), arrival.time_ms, appended, timestamp_ms)
        if ranges and (ranges[-1].offsets.stop, ranges[-1].appended) == (arrival.first_offset, appended):
            last = ranges.pop()
            misdated = misdated._replace(
                offsets=range(last.offsets.start, arrival.end),
                claimed_ms=min(last.claimed_ms, arrival.time_ms),
                timestamp_ms=last.timestamp_ms if appended == "after" else timestamp_ms,
            )
        ranges.append(misdated)

    def _report_erasures(self, orders: Sequence[Order]) -> None:
        self._erasures.check(orders)
        report = self._report
        erased = {
            (offset, time_ms)
            for offset, time_ms in self._erasures.erased()
            if offset in report.offsets or self.period.contains(time_ms)
        }
        for order in orders:
            if records := erased.intersection(zip(order.offsets, order.times_ms, strict=True)):
                report.erasures[order] = sorted(offset for offset, _ in records)
