"""Decide which authors must wait so that they cannot fill a disk.

An author's *usual volume* is that of the third busiest of its last seven active days. A flood therefore does not become
usual, even if it spans midnight, and an author is new for three days. Its *allowance* is TOLERANCE times that rate, and
whatever it writes beyond the allowance adds to its *excess*, which fades over about a week. An author that
writes less than usual saves up the difference as a negative excess, so a nightly job or a backlog is not a flood.

An author is restrained, which means limited to its allowance, while both of these hold for a disk that posts need:

1. The disk is *under pressure*: less than a fifth of it is free, and the free space has recently halved. A disk that
   retention keeps steadily full is not under pressure, however much is written to it.
2. The author's excess is greater than the free space, so the same again would fill the disk.

A flood thus leaves the others a fifth of that disk or half of what was free, whichever is less.

Posts need the master's disk and those of enough other voters for the write concern. The voters that would restrain the
least are chosen, so that a nearly full worker is never worse than a dead one. The remaining disks may fill up.

Times are Unix times in seconds, because the state outlives the process.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

DAY_S = 86_400
HISTORY_DAYS = 7
USUAL_RANK = 3
TOLERANCE = 3
FADE_S = 7 * DAY_S  # the time constant for forgetting an excess, and a disk's former free space
BURST_S = 3600  # how much unused allowance a restrained author can spend at once
#: Even a new author may write at a rate that would fill the disk in this time. Otherwise, another author's flood would
#: silence an honest one that has recently imported a backlog.
TRICKLE_S = 60 * DAY_S
LOW_FRACTION = 0.2  # as in the ReplicadDiskLow alert
#: A disk with less is always under pressure. The search index shrinks to make room here, which conceals the decline.
LOW_BYTES = 512 << 20
MIN_EXCESS_BYTES = 1 << 20  # an author that has written less is not to blame, however little space is left


@dataclass(slots=True)
class _Account:
    """What one author has written, as of ``updated_at``."""

    updated_at: float
    excess_bytes: float = 0.0
    credit_bytes: float = 0.0  # unused allowance; negative after a larger write
    today_bytes: int = 0
    is_flooding_today: bool = False
    daily_bytes: list[int] = field(default_factory=list)  # oldest first
    allowance: float = 0.0  # bytes per second

    @property
    def usual_rate(self) -> float:
        return self.allowance / TOLERANCE

    def advance(self, now: float, *, min_allowance: float = 0.0) -> None:
        if now // DAY_S > self.updated_at // DAY_S:
            self._end_day()
        elapsed_s = max(0.0, now - self.updated_at)
        self.updated_at = now
        excess_bytes = self.excess_bytes * math.exp(-elapsed_s / FADE_S)
        # Savings grow only at the usual rate. Otherwise, every steady author would have enough for a flood.
        saved_bytes = min(max(0.0, -excess_bytes) + self.usual_rate * elapsed_s, self.usual_rate * FADE_S)
        self.excess_bytes = max(-saved_bytes, excess_bytes - self.allowance * elapsed_s)
        allowance = max(self.allowance, min_allowance)
        self.credit_bytes = min(self.credit_bytes + allowance * elapsed_s, allowance * BURST_S)

    def _end_day(self) -> None:
        # Skipping idle days preserves the usual volume across outages and clock jumps.
        if self.today_bytes and not self.is_flooding_today:
            self.daily_bytes = [*self.daily_bytes, self.today_bytes][-HISTORY_DAYS:]
        self.update_allowance()
        self.today_bytes = 0
        self.is_flooding_today = False

    def update_allowance(self) -> None:
        if len(self.daily_bytes) >= USUAL_RANK:
            usual_bytes = sorted(self.daily_bytes)[-USUAL_RANK]
            if not self.allowance:  # all that the new author wrote was excess, but this much has proved to be usual
                self.excess_bytes = max(0.0, self.excess_bytes - USUAL_RANK * usual_bytes)
            self.allowance = TOLERANCE * usual_bytes / DAY_S


class _Marks(NamedTuple):
    """The values of ``Restraint.written_bytes`` at which a disk is expected to be under pressure, and to be full."""

    pressure: float
    full: int


class Quorum(NamedTuple):
    """The disks that posts need."""

    master: str
    voters: int  # how many, including the master
    failing: Collection[str] = ()  # workers that cannot store records now, and so are chosen last


class _Limit(NamedTuple):
    """The excess at which an author is restrained, and the node whose disk sets it."""

    excess_bytes: float
    node: str


_NO_LIMIT = _Limit(math.inf, "")


class Restraint:
    """Tracks the authors and the disks. Between measurements, it assumes that they fill by the charged bytes."""

    def __init__(self, quorum: Quorum) -> None:
        self.quorum = quorum  # the caller keeps it current
        self.written_bytes = 0  # by all authors
        self._accounts: dict[str, _Account] = {}
        self._peaks: dict[str, tuple[float, float]] = {}  # by node: the fading maximum of its free bytes, and its time
        self._marks: dict[str, _Marks] = {}  # by node
        self._first_pressure = math.inf

    def measured(self, node: str, *, free_bytes: int, size_bytes: int, now: float) -> None:
        """Record a node's free space above its reserve.

        Pass 0 if it is unknown or the disk is full. The node is then ignored, because there is no space to protect.
        """
        self._marks.pop(node, None)
        if free_bytes > 0:
            peak_bytes, peak_at = self._peaks.get(node, (0.0, now))
            peak_bytes = max(free_bytes, peak_bytes * math.exp(min(0.0, peak_at - now) / FADE_S))
            self._peaks[node] = (peak_bytes, now)
            low_bytes = max(LOW_BYTES, min(LOW_FRACTION * size_bytes, peak_bytes / 2))
            full = self.written_bytes + free_bytes
            self._marks[node] = _Marks(full - low_bytes, full)
        self._first_pressure = min((marks.pressure for marks in self._marks.values()), default=math.inf)

    def wrote(self, author: str, size_bytes: int, *, now: float) -> None:
        """Charge an author for records that were appended at ``now``."""
        self.written_bytes += size_bytes
        account = self._accounts.get(author)
        if account is None:
            account = self._accounts[author] = _Account(now)
        limit_bytes = self._limit(0).excess_bytes
        account.advance(now, min_allowance=0.0 if limit_bytes == math.inf else limit_bytes / TRICKLE_S)
        account.today_bytes += size_bytes
        account.excess_bytes += size_bytes
        account.credit_bytes = max(0.0, account.credit_bytes) - size_bytes
        if account.excess_bytes <= limit_bytes:  # only a restrained author runs into debt
            account.credit_bytes = max(0.0, account.credit_bytes)
        if self.is_flooding(author):
            account.is_flooding_today = True

    def learn(self, author: str, bytes_by_day: Mapping[int, int], *, now: float) -> None:
        """Give an author the history that this node did not see. The keys are days since 1970."""
        account = self._accounts.setdefault(author, _Account(now))
        account.daily_bytes = [bytes_by_day[day] for day in sorted(bytes_by_day)][-HISTORY_DAYS:]
        account.update_allowance()
        # Its backlog may reach back to the start of the last known day.
        account.excess_bytes -= account.usual_rate * min(now - max(bytes_by_day) * DAY_S, FADE_S)

    def must_wait(self, author: str, *, pending_bytes: int, now: float) -> bool:
        """Return whether to reject an author's new records. ``pending_bytes`` are accepted but not yet charged."""
        limit_bytes = self._limit(pending_bytes).excess_bytes
        if limit_bytes == math.inf:
            return False
        account = self._accounts.get(author) or _Account(now)
        account.advance(now, min_allowance=limit_bytes / TRICKLE_S)
        return account.excess_bytes + pending_bytes > limit_bytes and account.credit_bytes <= pending_bytes

    def is_flooding(self, author: str) -> bool:
        """Return whether an author is restrained or close to it. The margin covers one that hovers at the limit."""
        account = self._accounts.get(author)
        if account is None:
            return False
        margin_bytes = account.excess_bytes / 32
        return 2 * account.excess_bytes > self._limit(margin_bytes).excess_bytes

    def limiting_node(self, *, pending_bytes: int) -> str:
        """Return the node whose disk restrains authors once ``pending_bytes`` are written, or "" if none does."""
        return self._limit(pending_bytes).node

    def free_bytes(self) -> float:
        """Return how much can be written before posts run out of disks, or infinity if no disk was measured."""
        full = {node: marks.full for node, marks in self._marks.items()}
        return min((full[node] for node in self._needed(full)), default=math.inf) - self.written_bytes

    def can_replace_master(self, successor: str) -> bool:
        """Return whether a quorum led by ``successor`` would be free of pressure even when the master's disk is full.

        This margin keeps nodes with similar disks from passing the role around.
        """
        quorum = self.quorum
        master = self._marks.get(quorum.master)
        if master is None:
            return False
        roomy = {node for node, marks in self._marks.items() if marks.pressure > master.full} - set(quorum.failing)
        return successor in roomy and len(roomy) >= quorum.voters

    def _needed(self, room: Mapping[str, float]) -> list[str]:
        """Choose the nodes that posts need from those in ``room``, preferring the workers with the most."""
        quorum = self.quorum
        best_first = sorted(room, key=lambda node: (node != quorum.master, node in quorum.failing, -room[node]))
        return best_first[: quorum.voters]

    def _limit(self, pending_bytes: float) -> _Limit:
        written_bytes = self.written_bytes + pending_bytes
        if written_bytes < self._first_pressure:
            return _NO_LIMIT
        limits = {
            node: marks.full - written_bytes if written_bytes >= marks.pressure else math.inf
            for node, marks in self._marks.items()
        }
        node = min(self._needed(limits), key=limits.__getitem__)
        return _NO_LIMIT if limits[node] == math.inf else _Limit(max(MIN_EXCESS_BYTES, limits[node]), node)

    def snapshot(self, authors: Collection[str]) -> dict[str, Any]:
        """Return the history of the disks and of these authors, in a form that JSON can represent."""
        accounts = {
            author: [getattr(account, name) for name in _Account.__slots__]
            for author, account in self._accounts.items()
            if author in authors
        }
        return {"accounts": accounts, "peaks": dict(self._peaks)}

    def restore(self, snapshot: dict[str, Any]) -> None:
        """Continue from the result of :meth:`snapshot`."""
        self._accounts = {author: _Account(*values) for author, values in snapshot["accounts"].items()}
        self._peaks = dict(snapshot["peaks"])
