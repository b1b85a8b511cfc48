"""Ask all nodes of a cluster for their status.

Each node reports its own state. The master reports the health and the lag of the others.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from replicad.cli.errors import Failure, service_failure
from replicad.cli.output import count_text
from replicad.client import AsyncClient, NodeStatus, Status
from replicad.errors import Forbidden, ServiceError, Unauthorized

SHORT_ROOT = 12  # hex digits: enough to see that two roots differ
DAY_S = 86_400
NOTICE_DAYS = 30  # the default of tls.notice_days
NORMAL_STATES = ("open", "following")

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
    def takes_posts(self) -> bool:
        """Whether the node is a master that accepts posts."""
        return self.own is not None and (self.own.role, self.own.state) == ("master", "open")

    @property
    def health(self) -> str:
        """The health that the master reports; the master itself is healthy while it accepts posts."""
        if not self.seen_by_master or self.seen is None:
            return "unknown"
        if self.seen.health != "self":
            return self.seen.health
        return "HEALTHY" if self.takes_posts else "UNHEALTHY"

    @property
    def note(self) -> str:
        """What the operator should know or do; "" for a healthy node."""
        seen = self.seen.detail if self.seen_by_master and self.seen is not None else ""
        own = self.own.detail if self.own is not None and self.own.state not in NORMAL_STATES else ""
        certificate = certificate_note(self.own.certificate_expires_ms, now_s=time.time()) if self.own else ""
        vote = "" if self.seen is None or self.seen.voter else "not a voter"
        damage, missing_keys = (self.own.damage, self.own.missing_keys) if self.own else ("", "")
        quarantined = ""
        if self.own and self.own.quarantined:
            records = count_text(self.own.quarantined, "record")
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


async def survey(client: AsyncClient, addresses: Iterable[str]) -> list[Row]:
    """Return a row for each node of the cluster. Raises Failure if no node answers."""
    by_address: dict[str, Answer] = await _ask(client, addresses)
    answers = [answer for answer in by_address.values() if isinstance(answer, Status)]
    if not answers:
        raise no_answer(by_address)
    asked = {answer.node for answer in answers}
    learned = [node for node in answers[0].nodes if node.name not in asked and node.address not in by_address]
    by_address |= await _ask(client, [node.address for node in learned])
    return rows_of(by_address)


async def _ask(client: AsyncClient, addresses: Iterable[str]) -> dict[str, Answer]:
    async def one(address: str) -> Answer:
        try:
            return await client.status(address)
        except ServiceError as error:
            return error

    wanted = list(addresses)
    return dict(zip(wanted, await asyncio.gather(*map(one, wanted)), strict=True))


def no_answer(answers: Mapping[str, Answer]) -> Failure:
    """Return the error if no node answered. Refused credentials are more useful to know than a lost connection."""
    errors = [answer for answer in answers.values() if isinstance(answer, ServiceError)]
    for error in errors:
        if isinstance(error, Unauthorized | Forbidden):
            return service_failure(error)
    failure = service_failure(errors[0])
    failure.message = f"no node answers: {'; '.join(error.message for error in errors)}"
    return failure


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
