"""Detect that this node's disk was rolled back, for example to a VM snapshot (docs/internals/adr/0057).

A rolled-back node has forgotten records and promises that it acknowledged. Nothing on its disk reveals this, so
detection relies on its peers. Each node keeps a rollback counter (``stamp``) that increases every few seconds and,
given a correct clock, equals the time in milliseconds. Every ping carries the sender's counter and the highest counter
that the sender has seen from the receiver. If a peer remembers a higher counter than the node itself has, the node was
rolled back and starts recovering, just like a node with a new disk.

1. A counter is sent only after it is persisted, and the stored value never decreases, so neither a crash nor a wrong
   clock causes a false alarm.
2. A node advances its counter only when it receives a ping that shows no rollback, and only while it is recovered and
   has a master. An isolated node therefore cannot hide a rollback by counting past its earlier value, even if it
   resumes from a memory snapshot. If a disk was merely unmounted and is mounted again, the node can still vote, unless
   it counted toward a majority while running without that disk.
3. When a peer contacts a node for the first time since the node's disk was set up, the counter that the peer remembers
   is ignored (*excused*), because it belongs to a former disk. A new, rebuilt or converted disk therefore raises no
   alarm, even if the peer returns much later. The peer cannot receive a former disk's counter after that first contact,
   because it records counters only from responses on its single outgoing stream.
4. On every stream, the first ping precedes the Prepare, and the ping response precedes the Promise. Two nodes thus
   exchange the counters that they remember before either promises anything to the other.
5. Detecting a rollback immediately terminates the state machine and all streams. The next state machine starts once the
   recovering state is on disk.

Limitation: a peer reports a remembered counter only to the rolled-back node itself. If a majority requires more than
two nodes, the rolled-back node and the peer can both vote for a third node before they connect to each other. If that
third node does not remember the counter, the election can lose records.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime, timedelta

from replicad.core.effects import Effect, Follow, LogEvent, RolledBack, StampsStored, StoreStamps
from replicad.core.health import Reason
from replicad.core.local_log import LocalLog
from replicad.core.messages import Ping
from replicad.log.limits import MAX_INT64
from replicad.log.state import Membership, Stamps

# The number of checks between writes. Allowing time for a ping and for the peer's own write, a rollback is detected if
# it goes back at least 6 check intervals.
STORE_CHECKS = 2

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class RollbackDetector:
    """Maintains the rollback counters for the life of the process, with at most one write in flight."""

    def __init__(self, node: str, stored: Stamps) -> None:
        self._node = node
        self._stored = stored
        self._latest = stored  # the values for the next write
        self._writing: StoreStamps | None = None
        self._checks_to_wait = 0
        self._must_become_partial = False  # no state machine runs while this is set

    def rollback(self, membership: Membership) -> str:
        """Describe the disk rollback from which this node is still recovering, or return "" if there is none."""
        return self._latest.rollback if self._must_become_partial or membership.partial else ""

    def stamped(self, ping: Ping, membership: Membership, *, to: str) -> Ping:
        """Add the rollback counters to a ping or ping response addressed to ``to``."""
        self._join_log(membership.log_id)
        heard = self._latest.heard.get(to, 0)
        return replace(ping, log_id=membership.log_id, stamp=self._stored.own, receiver=to, receiver_stamp=heard)

    def _join_log(self, log_id: int) -> None:
        """Forget the peers' rollback counters if the log ID has changed.

        With a different log, the same node names may refer to different nodes.
        """
        if log_id != self._latest.log_id:
            self._latest = replace(self._latest, log_id=log_id, heard={})

    def ping_arrived(
        self, sender: str, ping: Ping, membership: Membership, *, has_master: bool, wall_ms: int
    ) -> list[Effect]:
        """Process a peer's rollback counters. Returns effects only if they reveal a rollback."""
        if ping.receiver != self._node:  # the sender has a wrong address in its config
            return []
        self._join_log(membership.log_id)
        has_same_log = ping.log_id == membership.log_id
        if ping.is_answer and has_same_log and ping.stamp > self._latest.heard.get(sender, 0):
            self._latest = replace(self._latest, heard={**self._latest.heard, sender: ping.stamp})

        is_whole = not (membership.partial or self._must_become_partial)
        excused = self._latest.excused.get(sender)
        is_behind = excused is not None and ping.receiver_stamp > max(self._stored.own, excused)
        if is_behind and (has_same_log or not is_whole):  # a recovering node may be about to join the sender's log
            # Treat the disk as new from now on, because other peers may remember even higher counters.
            self._latest = replace(self._latest, excused={})
            if is_whole:  # a recovering node has no vote to lose
                return self._roll_back(sender, ping)
        if sender not in self._latest.excused and not ping.is_answer:
            self._excuse(sender, ping, wall_ms)

        if is_whole and has_master and has_same_log:
            passed = max([self._stored.own, *self._latest.excused.values()])
            # A memory snapshot may contain an unread ping, which proves nothing about the time after it was sent.
            checked_ms = min(wall_ms, ping.time_ms)
            own = max(self._latest.own, passed + 1, checked_ms)
            # A faulty peer can claim any counter, and all nodes reject pings whose counter exceeds this limit.
            self._latest = replace(self._latest, own=min(own, MAX_INT64))
        return []

    def _excuse(self, sender: str, ping: Ping, wall_ms: int) -> None:
        # Include the current time in case the sender reverts to an earlier disk that remembers a higher counter.
        excused = {**self._latest.excused, sender: max(ping.receiver_stamp, wall_ms)}
        self._latest = replace(self._latest, excused=excused)
        self._checks_to_wait = 0  # the sender cannot reveal a rollback until this is on disk

    def _roll_back(self, sender: str, ping: Ping) -> list[Effect]:
        """Terminate the state machine and durably mark this node as recovering."""
        text = (
            f"its disk was restored to its state as of {_time_text(self._stored.own)}, but {sender} saw it running at "
            f"{_time_text(ping.receiver_stamp)}: it cannot vote until it has caught up with a master"
        )
        self._latest = replace(self._latest, rollback=text)
        self._must_become_partial = True
        log_event = LogEvent("error", Reason.ROLLED_BACK.value, text, {"peer": sender})
        return [log_event, RolledBack(text), *self._store()]

    def check(self, membership: Membership, *, is_disk_full: bool) -> list[Effect]:
        """Return an effect that persists the rollback counters if a write is due. Called at every periodic check."""
        self._latest = replace(self._latest, rollback=self.rollback(membership))
        self._checks_to_wait = max(0, self._checks_to_wait - 1)
        if self._must_become_partial:
            return self._store()
        # A full disk has room for only a few small writes, so save them for election promises.
        if is_disk_full or self._checks_to_wait or self._latest == self._stored:
            return []
        return self._store()

    def _store(self) -> list[Effect]:
        if self._writing is not None:
            return []
        self._writing = StoreStamps(self._latest, makes_partial=self._must_become_partial)
        self._checks_to_wait = STORE_CHECKS
        return [self._writing]

    def written(self, event: StampsStored, log: LocalLog) -> list[Effect]:
        """Handle the completion of a rollback counter write.

        If the write marked this node as recovering, return a Follow effect to start the next state machine.
        """
        write = self._writing
        self._writing = None
        if write is None or event.no_space:  # retried at a later check
            return []
        self._stored = write.stamps
        if not write.makes_partial:
            return self._store() if self._must_become_partial else []
        self._must_become_partial = False
        log.membership = Membership(log.membership.log_id, partial=True)
        return [Follow(epoch=0, master="", detail="no master has connected since the rollback")]


def _time_text(stamp: int) -> str:
    """Format a rollback counter as a timestamp.

    Counters never decrease, so the timestamp may be later than the true time if the node's clock was ever ahead.
    """
    if not stamp:
        return "its first start"
    try:
        return f"{_EPOCH + timedelta(milliseconds=stamp):%Y-%m-%dT%H:%M:%SZ}"
    except OverflowError:
        return f"{stamp}ms"
