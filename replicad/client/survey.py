"""Judge a cluster by the status of its nodes, for ``replicad-cli status`` and the gateway. Not a public API.

Each node reports its own state. The master reports the health and the lag of the others.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from replicad.client.types import NodeKey, NodeStatus, Status
from replicad.errors import ServiceError
from replicad.wire.parsing import parse_peer
from replicad.wire.v1 import log_pb2

DAY_S = 86_400
NOTICE_DAYS = 30  # the default of tls.notice_days
NORMAL_STATES = ("open", "following")
NO_VOTER = "not a voter"  # the only note that is not a problem

Answer = Status | ServiceError


@dataclass(frozen=True, slots=True)
class Row:
    """A node. 1. ``own`` is its answer; if it is None, ``error`` has the reason."""

    name: str
    address: str
    own: Status | None
    error: str
    seen: NodeStatus | None  # as the master reports it; without a master, as another node does
    seen_by_master: bool
    lag: int | None  # records; None if unknown
    links_down: tuple[str, ...] = ()  # nodes that answer, and to which this node has no connection

    @property
    def voter(self) -> bool:
        return self.seen is not None and self.seen.voter

    @property
    def priority(self) -> int | None:
        return self._entry.priority if self._entry else None

    @property
    def partial(self) -> bool | None:
        """Whether the node started with an empty disk and does not count yet; None if unknown."""
        return self._entry.partial if self._entry and (self.own or self.seen_by_master) else None

    @property
    def _entry(self) -> NodeStatus | None:
        """The node as it reports itself; if it does not answer, as another node does."""
        return next((node for node in (self.own.nodes if self.own else ()) if node.name == self.name), self.seen)

    @property
    def is_open(self) -> bool:
        """Whether the node is a master in the state ``open``."""
        return self.own is not None and (self.own.role, self.own.state) == ("master", "open")

    @property
    def refusal(self) -> str:
        """Why the node refuses posts although it is open; "" otherwise."""
        return self.own.refusal if self.own and self.is_open else ""

    @property
    def takes_posts(self) -> bool:
        """Whether the node is a master that accepts posts."""
        return self.is_open and not self.refusal

    @property
    def health(self) -> str:
        """The health that the master reports; the master itself is healthy while it is open."""
        if not self.seen_by_master or self.seen is None:
            return "unknown"
        if self.seen.health != "self":
            return self.seen.health
        return "HEALTHY" if self.is_open else "UNHEALTHY"

    @property
    def note(self) -> str:
        """What the operator should know or do; "" for a healthy node."""
        seen = self.seen.detail if self.seen_by_master and self.seen is not None else ""
        own = self.own.detail if self.own is not None and self.own.state not in NORMAL_STATES else self.refusal
        certificate = certificate_note(self.own.certificate_expires_ms, now_s=time.time()) if self.own else ""
        vote = "" if self.seen is None or self.seen.voter else NO_VOTER
        damage, missing_keys = (self.own.damage, self.own.missing_keys) if self.own else ("", "")
        quarantined = ""
        if self.own and self.own.quarantined:
            records = "1 record" if self.own.quarantined == 1 else f"{self.own.quarantined} records"
            quarantined = f"{records} in quarantine; on {self.name}'s host, run: replicad-cli quarantine list"
        # The master repeats a node's own reason for a refusal.
        reported = "" if seen in own else f"the master reports: {seen}"
        partial = "partial: does not count until it is in sync" if self.partial else ""
        links = f"no connection to {', '.join(self.links_down)}" if self.links_down else ""
        remarks = (self.error, damage, missing_keys, quarantined, vote, partial, links, own, reported, certificate)
        return "; ".join(filter(None, remarks))


def open_master(rows: Iterable[Row]) -> Row | None:
    """Return the master that has opened its epoch, even if its disk is full. Of two, the one with the higher epoch."""
    masters = [
        (row.own.epoch, row)
        for row in rows
        if row.own and row.own.role == "master" and row.own.state in ("open", "read-only")
    ]
    return max(masters, key=lambda each: each[0], default=(0, None))[1]


def certificate_note(expires_ms: int, *, now_s: float) -> str:
    """Return a note for a certificate that expires soon; "" otherwise, and for 0, which means no TLS."""
    left_days = (expires_ms / 1000 - now_s) / DAY_S
    if not expires_ms or left_days > NOTICE_DAYS:
        return ""
    return f"certificate expires in {left_days:.1f} days" if left_days > 0 else "certificate has expired"


def status_of(response: bytes) -> Status:
    """Return the status in a StatusResponse. Raises PeerError."""
    message = parse_peer(log_pb2.StatusResponse, response)
    same: dict[str, Any] = {name: getattr(message, name) for name in Status._fields if name != "nodes"}
    same |= {name: None for name in ("spare", "heard_ms") if not message.HasField(name)}
    return Status(**same, nodes=tuple(map(_node_status, message.nodes)))


def _node_status(node: log_pb2.NodeStatus) -> NodeStatus:
    return NodeStatus(
        node.name,
        node.address,
        node.role,
        node.health,
        node.size,
        node.lag,
        node.detail,
        keys=tuple(NodeKey(key.key_id, key.until if key.HasField("until") else None) for key in node.keys),
        voter=not node.no_vote,
        priority=node.priority if node.HasField("priority") else 1,
        partial=node.partial,
        link_down=node.link_down,
        ready=node.ready,
    )


def rows_of(by_address: Mapping[str, Answer]) -> list[Row]:
    """Return a row for each node, from the answers by address. At least one of them must be a Status."""
    own = {answer.node: answer for answer in by_address.values() if isinstance(answer, Status)}
    # A deposed master may not know it yet; the one with the highest epoch is right.
    masters = sorted((each for each in own.values() if each.role == "master"), key=lambda each: each.epoch)
    reporter = masters[-1] if masters else next(iter(own.values()))
    rows = []
    for node in reporter.nodes:
        answer = own.get(node.name)
        failed = by_address.get(node.address)
        rows.append(
            Row(
                name=node.name,
                address=node.address,
                own=answer,
                error=failed.message if answer is None and isinstance(failed, ServiceError) else "",
                seen=node,
                seen_by_master=bool(masters),
                lag=node.lag if masters and node.health != "unknown" else None,  # "unknown": release 0.2
                links_down=tuple(each.name for each in answer.nodes if each.link_down and each.name in own)
                if answer
                else (),
            )
        )
    known = {node.address for node in reporter.nodes}
    rows += [
        Row(name="?", address=address, own=None, error=answer.message, seen=None, seen_by_master=False, lag=None)
        for address, answer in by_address.items()
        if isinstance(answer, ServiceError) and address not in known
    ]
    return rows


def failover_text(rows: Sequence[Row]) -> str:
    """Return whether another node takes over if the master fails, and how many more nodes may fail."""
    voters, master = [row for row in rows if row.voter], open_master(rows)
    if len(voters) < 3:
        count, add = ("2 voters", "a third voter") if len(voters) == 2 else ("1 voter", "two voters")
        return f"manual, {count}: posts stop if one fails, no node can take over; add {add}"
    if not any(row.own and row.own.failover == "automatic" for row in voters):
        return "manual: if the master fails, run replicad-cli promote NODE"
    if master is None or master.own is None:
        return "NONE, no master accepts posts"
    return _tolerance_text(master.own, [row for row in voters if row is not master])


def _tolerance_text(master: Status, workers: Sequence[Row]) -> str:
    spare = master.spare
    if spare is None:
        return f"unknown, the master {master.node} runs release {master.version}"
    ready = [row for row in workers if row.seen and row.seen.ready]
    if spare <= 0:
        causes = "".join(f", {row.name} is {_unready(row)}" for row in workers if row not in ready)
        return f"NONE{causes}: {'there is no majority' if spare else 'posts stop if one more node fails'}"
    obstacles = [_obstacle(row, ready, master.commit_quorum) for row in ready]
    if all(obstacles):
        return f"NONE, no node can take over: {'; '.join(dict.fromkeys(obstacles))}"
    return f"automatic, {'one more node' if spare == 1 else f'{spare} more nodes'} may fail"


def _unready(row: Row) -> str:
    """Return why the master does not count on a worker."""
    if row.own is None:
        return "unreachable"
    if row.partial:
        return "partial"
    if row.own.damage:
        return "damaged"
    is_connected = row.own.state == "following" and row.health == "HEALTHY"
    return "out of disk space, starting or stopping" if is_connected else "not following the master"


def _obstacle(row: Row, ready: Sequence[Row], quorum: int) -> str:
    """Return why the ``ready`` workers cannot elect this one of them; "" if they can."""
    if row.priority == 0:
        return f"{row.name} has priority 0"
    if row.own and row.own.failover == "manual":
        return f"{row.name} has failover: manual"
    cut = [each.name for each in ready if each.name in row.links_down]
    old = [each.name for each in ready if each.own and not each.own.failover]
    if row.name not in old and len(ready) - len({*cut, *old}) >= quorum:
        return ""
    return f"{row.name} has no connection to {', '.join(cut)}" if cut else f"upgrade {', '.join(old)}"


def why_no_posts(rows: Sequence[Row]) -> tuple[str, str]:
    """Return why the cluster accepts no posts, and what to do."""
    own = [row.own for row in rows if row.own is not None]
    master = max((each for each in own if each.role == "master"), key=lambda each: each.epoch, default=None)
    known = next((each.master for each in own if each.master), "")
    silent = ", ".join(row.name for row in rows if row.own is None)
    if master is not None and master.state == "open":
        why = f"{master.node} refuses them: {master.refusal}"
        remedy = f"start {silent}" if silent else "follow the notes of the nodes"
    elif master is not None:
        why = f"the master {master.node} is {master.state}: {master.detail}"
        remedy = f"start {silent}" if silent else f"wait; if the state does not change, check the log of {master.node}"
        if master.state == "read-only":
            remedy = f"free disk space on {master.node}, or move the master: replicad-cli switchover"
    else:
        # The node with the most records knows best what is missing; in a new cluster, any node does.
        best = max(own, key=lambda each: each.size)
        why = f"the master {known} does not answer" if known else f"no node is the master; {best.node}: {best.detail}"
        if any(each.failover == "automatic" for each in own) or not best.size:
            remedy = f"start {silent}" if silent else "wait a few seconds; then follow the notes of the nodes"
        elif silent:
            remedy = f"start {silent}; if the master is lost, promote another node: replicad-cli promote NODE"
        else:
            remedy = "replicad-cli promote NODE"
    return why, remedy
