"""Notice that this node's disk went back in time, as after the restore of a snapshot (docs/understand/adr/0057).

Such a node has forgotten records and promises that it has acknowledged, and nothing on its disk shows that. So the
other nodes remember for it. Each node has a *stamp*, a number that rises every few seconds; with a correct clock it is
the time in ms. Each ping has the sender's stamp, and the highest one that the sender has heard from the receiver. A
node that is told a stamp above its own was *rolled back*. It becomes *partial*, like a node with a new disk: it counts
in no majority until a master has sent it the log.

1. A stamp is sent only when it is on disk, and it never falls there. So a crash or a wrong clock causes no alarm.
2. The stamp rises only with a ping that has shown no rollback, and only while the node is whole and has a master. So a
   node cannot outrun its lost stamp while it waits alone, even if it resumes from a snapshot of its memory. And a disk
   that was only not mounted keeps its vote, unless the node has counted without it.
3. What another node remembers when it first calls this disk is *excused*: it is about a former disk of this node. So a
   new, rebuilt or converted disk causes no alarm, even if that node returns much later. A node takes stamps only from
   the answers on its own stream, of which it has one at a time. So none of a former disk can reach it after that call.
4. The first ping of a stream comes before its Prepare, and the answer before the Promise. So a node that remembers
   has told the other one before either of them promises anything to the other.
5. A rollback ends the machine and all streams at once. The next machine starts when "partial" is on disk.

A node that remembers tells only the restored node. If a majority is more than two nodes, both can promise to a third
one that remembers nothing, before they have a link to each other. That election can lose records.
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

STORE_CHECKS = 2  # between two writes. A ping and the other node's write follow, so a rollback of 6 checks is noticed

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class RollbackDetector:
    """Keeps this node's stamps. It lasts as long as the process, and has at most one write under way."""

    def __init__(self, node: str, stored: Stamps) -> None:
        self._node = node
        self._stored = stored
        self._latest = stored  # for the next write
        self._writing: StoreStamps | None = None
        self._checks_to_wait = 0
        self._must_become_partial = False  # no machine runs meanwhile

    def rollback(self, membership: Membership) -> str:
        """Describe the rollback from which this node has not recovered yet; "" if there is none."""
        return self._latest.rollback if self._must_become_partial or membership.partial else ""

    def stamped(self, ping: Ping, membership: Membership, *, to: str) -> Ping:
        """Return a ping or an answer for the node ``to``, with the stamps."""
        self._join_log(membership.log_id)
        heard = self._latest.heard.get(to, 0)
        return replace(ping, log_id=membership.log_id, stamp=self._stored.own, receiver=to, receiver_stamp=heard)

    def _join_log(self, log_id: int) -> None:
        """Forget the nodes of another log. Those of this one may have the same names."""
        if log_id != self._latest.log_id:
            self._latest = replace(self._latest, log_id=log_id, heard={})

    def ping_arrived(
        self, sender: str, ping: Ping, membership: Membership, *, has_master: bool, wall_ms: int
    ) -> list[Effect]:
        """Take the stamps of another node. Return effects only if they show a rollback."""
        if ping.receiver != self._node:  # the sender has a wrong address in its config
            return []
        self._join_log(membership.log_id)
        has_same_log = ping.log_id == membership.log_id
        if ping.is_answer and has_same_log and ping.stamp > self._latest.heard.get(sender, 0):
            self._latest = replace(self._latest, heard={**self._latest.heard, sender: ping.stamp})

        is_whole = not (membership.partial or self._must_become_partial)
        excused = self._latest.excused.get(sender)
        is_behind = excused is not None and ping.receiver_stamp > max(self._stored.own, excused)
        if is_behind and (has_same_log or not is_whole):  # a partial node may be about to join the sender's log
            # From now on this is like a new disk. Other nodes may remember even later stamps of the lost one.
            self._latest = replace(self._latest, excused={})
            if is_whole:  # a partial node has no vote to lose
                return self._roll_back(sender, ping)
        if sender not in self._latest.excused and not ping.is_answer:
            self._excuse(sender, ping, wall_ms)

        if is_whole and has_master and has_same_log:
            passed = max([self._stored.own, *self._latest.excused.values()])
            # A snapshot of the memory may hold an unread ping, which says nothing about the time since then.
            checked_ms = min(wall_ms, ping.time_ms)
            own = max(self._latest.own, passed + 1, checked_ms)
            # A faulty node can claim any stamp, and all nodes refuse a ping with one above this limit.
            self._latest = replace(self._latest, own=min(own, MAX_INT64))
        return []

    def _excuse(self, sender: str, ping: Ping, wall_ms: int) -> None:
        # The time covers a sender that gets a former disk of its own back, which remembers more than its present one.
        excused = {**self._latest.excused, sender: max(ping.receiver_stamp, wall_ms)}
        self._latest = replace(self._latest, excused=excused)
        self._checks_to_wait = 0  # until this is on disk, the sender could not show the rollback of a snapshot

    def _roll_back(self, sender: str, ping: Ping) -> list[Effect]:
        """End the machine, and store that this node is partial."""
        text = (
            f"its disk was restored to {_time_text(self._stored.own)}, but {sender} has seen it run at "
            f"{_time_text(ping.receiver_stamp)}: it has no vote until a master has sent it the log"
        )
        self._latest = replace(self._latest, rollback=text)
        self._must_become_partial = True
        note = LogEvent("error", Reason.ROLLED_BACK.value, text, {"peer": sender})
        return [note, RolledBack(text), *self._store()]

    def check(self, membership: Membership, *, is_disk_full: bool) -> list[Effect]:
        """Return the write that is due at this check, if any."""
        self._latest = replace(self._latest, rollback=self.rollback(membership))
        self._checks_to_wait = max(0, self._checks_to_wait - 1)
        if self._must_become_partial:
            return self._store()
        # A full disk has room for a limited number of small writes. Elections need them for their promises.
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
        """Take the result of a write. After that of a rollback, the last effect starts the next machine."""
        write = self._writing
        self._writing = None
        if write is None or event.no_space:  # a later check tries again
            return []
        self._stored = write.stamps
        if not write.makes_partial:
            return self._store() if self._must_become_partial else []
        self._must_become_partial = False
        log.membership = Membership(log.membership.log_id, partial=True)
        return [Follow(epoch=0, master="", detail="no master has connected since the rollback")]


def _time_text(stamp: int) -> str:
    """Return the time that a stamp stands for if the node's clock has never been ahead."""
    if not stamp:
        return "its first start"
    try:
        return f"{_EPOCH + timedelta(milliseconds=stamp):%Y-%m-%dT%H:%M:%SZ}"
    except OverflowError:
        return f"{stamp}ms"
