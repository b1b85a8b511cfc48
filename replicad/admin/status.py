"""Ask all nodes for their status (a survey), and derive the verdict on the cluster.

:func:`survey` asks all nodes. :func:`rows_of` combines their answers: each node reports its own state, and the master
reports the health and the lag of the others. :func:`verdict_of` evaluates the rows. Whether posts can commit is the
master's decision (:attr:`replicad.core.master.Master.obstacle`); the verdict adds what no single node knows.

To report a new condition, write a function that returns its :class:`Verdict`, and add it to ``_CHECKS``.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum

from replicad.client.types import NodeStatus, Problem, Status
from replicad.config.units import DAY_S, period_text
from replicad.core.effects import Obstacle
from replicad.core.health import Reason
from replicad.core.voters_text import NOT_LISTED
from replicad.errors import Forbidden, ServiceError, Unauthorized, Unavailable

NOTICE_DAYS = 30  # the default of tls.notice_days
NORMAL_STATES = ("open", "following")
NO_VOTER = "not a voter"  # the only note that is not a problem
PROXY_ROUNDS = 4  # questions to a proxy for each node: it may choose nodes at random
POLL_INTERVAL_S = 0.05  # a worker lags by milliseconds

Answer = Status | ServiceError
Ask = Callable[[str], Awaitable[Status]]  # returns the status of the node at an address; raises ServiceError


class Condition(StrEnum):
    OK = "ok"
    WARNING = "warning"  # posts commit, but something needs attention
    CRITICAL = "critical"  # of the cluster: a post with the default write concern cannot commit


class OutOfReach(Unavailable):
    """Stands for the answer of a node that runs, as other nodes report, but that this host cannot call."""


# --- the survey -----------------------------------------------------------------------------------------------------


async def survey(ask: Ask, addresses: Iterable[str], *, straggler_s: float = math.inf) -> dict[str, Answer]:
    """Return the answers of these addresses, in their order, and then those of the other nodes that they name.

    ``straggler_s`` limits the wait after the first status, and the wait for the other nodes. Raises ServiceError if no
    node answers (a refusal of the credentials is more useful to know than a lost connection), or if the master is
    behind a proxy that does not lead to it.
    """
    answers = await ask_all(ask, addresses, straggler_s=straggler_s)
    found = [each for each in answers.values() if isinstance(each, Status)]
    if not found:
        errors = [each for each in answers.values() if isinstance(each, ServiceError)]
        refusals = (error for error in errors if isinstance(error, Unauthorized | Forbidden))
        text = f"no node answers: {'; '.join(error.message for error in errors)}"
        raise next(refusals, Unavailable(text, retry_after_s=1))
    asked = {each.node for each in found}
    named = [node.address for each in found for node in each.nodes if node.name not in asked]
    given = [address for address, each in answers.items() if isinstance(each, Status)]
    own = {node.address for each in found for node in each.nodes}
    # A node that has answered only at another address is asked at its own, too: that shows whether this host can.
    again = [node.address for node in found[0].nodes if node.name in asked] if named and own.isdisjoint(given) else []
    more = await ask_all(ask, [each for each in (*named, *again) if each not in answers], within_s=straggler_s)
    if again and not any(isinstance(each, Status) for each in more.values()):
        return await _through_proxy(ask, given[0], answers | more, within_s=straggler_s)
    return answers | {address: each for address, each in more.items() if address not in again}


async def _through_proxy(ask: Ask, proxy: str, answers: Mapping[str, Answer], *, within_s: float) -> dict[str, Answer]:
    """Return the answers for a host that reaches no node at its own address, so that silence there proves nothing."""
    found = {each.node: each for each in answers.values() if isinstance(each, Status)}
    addresses = {node.name: node.address for each in found.values() for node in each.nodes}
    with suppress(TimeoutError, ServiceError):
        async with asyncio.timeout(None if within_s == math.inf else within_s):
            for _ in range(PROXY_ROUNDS * len(addresses)):
                if addresses.keys() - found.keys():
                    status = await ask(proxy)
                    found[status.node] = status
    masters = [each for each in found.values() if each.role == "master"]
    followed = [each.master for each in found.values() if each.state == "following" and each.master]
    if followed and not masters:
        raise Unavailable(
            f"cannot tell from here: {proxy} leads to {', '.join(sorted(found))}, and the master {followed[0]} cannot"
            " be called from this host; ask from a host that reaches the nodes' own addresses"
        )
    running = [node for master in masters for node in master.nodes if node.health in ("HEALTHY", "DEGRADED")]
    return {
        **answers,
        **{node.address: OutOfReach(f"{node.address} cannot be called from this host") for node in running},
        **{address: found[name] for name, address in addresses.items() if name in found},
    }


async def ask_all(
    ask: Ask, addresses: Iterable[str], *, within_s: float = math.inf, straggler_s: float = math.inf
) -> dict[str, Answer]:
    """Ask all addresses at once. Wait at most ``within_s``, and at most ``straggler_s`` after the first status."""
    answers: dict[str, Answer] = {address: Unavailable(f"{address}: no answer in time") for address in addresses}

    def wait_at_most(seconds: float) -> None:
        deadline = asyncio.get_running_loop().time() + seconds
        if deadline < (limit.when() or math.inf) and not limit.expired():
            limit.reschedule(deadline)

    async def ask_one(address: str) -> None:
        try:
            answers[address] = await ask(address)
        except ServiceError as error:
            answers[address] = error
        else:
            wait_at_most(straggler_s)

    with suppress(TimeoutError):
        async with asyncio.timeout(None) as limit:
            wait_at_most(within_s)
            await asyncio.gather(*map(ask_one, answers))
    return answers


async def reaches_size(ask: Ask, address: str, size: int, *, within_s: float) -> bool:
    """Wait until a node has ``size`` records. Return whether it answers and has them in time."""
    with suppress(TimeoutError, ServiceError):
        async with asyncio.timeout(within_s):
            while (await ask(address)).size < size:  # noqa: ASYNC110 - another process changes it
                await asyncio.sleep(POLL_INTERVAL_S)
            return True
    return False


# --- the nodes ------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Row:
    """A node in a survey. ``own`` is the status that it reports itself; if that is None, ``error`` has the reason."""

    name: str
    address: str
    own: Status | None
    error: str
    seen: NodeStatus | None  # as the master reports it; without a master, as another node does
    seen_by_master: bool
    lag: int | None  # records; None if unknown
    links_down: tuple[str, ...] = ()  # nodes that answer, and to which this node has no connection
    is_out_of_reach: bool = False  # it does not answer only because this host is behind a proxy
    is_listed: bool = True  # in the config of the master; without a master, in any config
    runs: bool = False  # it does not answer, but other nodes hear it

    @property
    def voter(self) -> bool:
        return self.seen is not None and self.seen.voter and self.is_listed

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
    def problems(self) -> tuple[Problem, ...]:
        """The problems that the node has found by itself."""
        return self.own.problems if self.own else ()

    @property
    def has_slow_disk(self) -> bool:
        return any(each.reason in (Reason.DISK_SLOW, Reason.DISK_STALLED) for each in self.problems)

    @property
    def is_open(self) -> bool:
        """Whether the node is a master in the state ``open``."""
        return self.own is not None and (self.own.role, self.own.state) == ("master", "open")

    @property
    def health(self) -> str:
        """The health that the master reports; the master itself is healthy while it is open."""
        if not self.seen_by_master or self.seen is None:
            return "unknown"
        if self.seen.health != "self":
            return self.seen.health
        return "UNHEALTHY" if not self.is_open else "DEGRADED" if self.has_slow_disk else "HEALTHY"

    @property
    def note(self) -> str:
        """What the operator should know or do; "" for a healthy node."""
        seen = self.seen.detail if self.seen_by_master and self.seen is not None else ""
        own = "" if self.own is None else self.own.refusal if self.own.state in NORMAL_STATES else self.own.detail
        certificate = certificate_note(self.own.certificate_expires_ms, now_s=time.time()) if self.own else ""
        vote = "" if self.seen is None or self.seen.voter else NO_VOTER
        damage, missing_keys = (self.own.damage, self.own.missing_keys) if self.own else ("", "")
        quarantined = ""
        if self.own and self.own.quarantined:
            records = "1 record" if self.own.quarantined == 1 else f"{self.own.quarantined} records"
            quarantined = f"{records} in quarantine; on {self.name}'s host, run: replicad-cli quarantine list"
        # The master repeats a node's own reason for a refusal, and may fail to call it as this host does.
        reported = "" if seen in own or seen in self.error else f"the master reports: {seen}"
        partial = "partial: does not count until it is in sync" if self.partial else ""
        links = f"no connection to {', '.join(self.links_down)}" if self.links_down else ""
        problems = [each.text for each in self.problems if each.reason != Reason.LINK_DOWN]  # ``links`` is more recent
        unknown = "" if self.is_listed else "the master's config does not list it"
        remarks = (self.error, unknown, *problems, damage, missing_keys, quarantined, vote, partial, links, own)
        remarks += (reported, certificate)
        return "; ".join(filter(None, remarks))

    @property
    def condition(self) -> Condition:
        if (self.own is None and not self.is_out_of_reach) or self.health == "UNHEALTHY":
            return Condition.CRITICAL
        return Condition.OK if self.health == "HEALTHY" and self.note in ("", NO_VOTER) else Condition.WARNING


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


def rows_of(by_address: Mapping[str, Answer]) -> list[Row]:
    """Return a row for each node, from the answers by address. At least one of them must be a Status."""
    own = {answer.node: answer for answer in by_address.values() if isinstance(answer, Status)}
    master = _newest_master(own.values())
    seen = {node.name: node for node in (master or next(iter(own.values()))).nodes}
    listed = set(seen)
    seen |= {node.name: node for each in own.values() for node in each.nodes if node.name == each.node not in listed}
    heard = {node.name for each in own.values() for node in each.nodes if node.calls or node.name == each.master}
    rows = []
    for name, node in seen.items():
        answer, failed = own.get(name), by_address.get(node.address)
        seen_by_master = master is not None and name in listed
        rows.append(
            Row(
                name=name,
                address=node.address,
                own=answer,
                error=failed.message if answer is None and isinstance(failed, ServiceError) else "",
                seen=node,
                seen_by_master=seen_by_master,
                lag=_lag_of(node, answer) if seen_by_master else None,
                links_down=tuple(each.name for each in answer.nodes if each.link_down and each.name in own)
                if answer
                else (),
                is_out_of_reach=isinstance(failed, OutOfReach),
                is_listed=master is None or name in listed,
                runs=answer is None and name in heard,
            )
        )
    known = {node.address for node in seen.values()}
    rows += [
        Row(name="?", address=address, own=None, error=answer.message, seen=None, seen_by_master=False, lag=None)
        for address, answer in by_address.items()
        if isinstance(answer, ServiceError) and address not in known
    ]
    return rows


def _lag_of(seen: NodeStatus, own: Status | None) -> int | None:
    """Return the lag that the master reports, if it knows one: it has size 0 for a node that it has never reached."""
    is_empty = own is not None and own.size == 0
    return seen.lag if seen.size or is_empty else None


def _newest_master(answers: Iterable[Status]) -> Status | None:
    """Return the master with the highest epoch: a deposed one may not know it yet."""
    masters = (each for each in answers if each.role == "master")
    return max(masters, key=lambda each: each.epoch, default=None)


# --- failover -------------------------------------------------------------------------------------------------------


def failover_text(rows: Sequence[Row]) -> str:
    """Return whether another node takes over if the master fails, and how many more nodes may fail."""
    voters, master = [row for row in rows if row.voter], open_master(rows)
    if len(voters) < 3:
        count, add = ("2 voters", "a third voter") if len(voters) == 2 else ("1 voter", "two voters")
        return f"manual, {count}: posts stop if one fails, no node can take over; add {add}"
    if not any(row.own and row.own.failover == "automatic" for row in voters):
        if master and master.own and master.own.spare is not None and master.own.spare < 1:
            return "manual: posts stop if one more node fails"
        return "manual: if the master fails, run replicad-cli promote NODE"
    if master is None or master.own is None:
        return "NONE, no master accepts posts"
    return _tolerance_text(master.own, [row for row in voters if row is not master])


def _tolerance_text(master: Status, workers: Sequence[Row]) -> str:
    spare = master.spare or 0
    ready = [row for row in workers if row.seen and row.seen.ready]
    obstacles = [_why_not_electable(row, ready, master.commit_quorum) for row in ready]
    if spare >= 0 and len(ready) >= master.commit_quorum and all(obstacles) and not master.obstacle:
        return f"NONE, no node can take over: {'; '.join(dict.fromkeys(obstacles))}"
    if spare <= 0:
        causes = "".join(f", {row.name} is {_why_not_ready(row)}" for row in workers if row not in ready)
        if len(ready) >= master.commit_quorum:
            causes += ", write_concern.default or min_nodes needs more than a majority"
        has_stopped = (
            "there is no majority" if master.obstacle in (None, Obstacle.NO_MAJORITY) else "posts have stopped"
        )
        return f"NONE{causes}: {has_stopped if spare < 0 else 'posts stop if one more node fails'}"
    if master.obstacle:
        return "NONE, no master accepts posts"
    return f"automatic, {'one more node' if spare == 1 else f'{spare} more nodes'} may fail"


def _why_not_ready(row: Row) -> str:
    """Return why the master does not report a worker as ready."""
    if row.own is None:
        return "unreachable"
    if row.partial:
        return "partial"
    if row.own.damage:
        return "damaged"
    causes = {
        Reason.DISK_FULL.value: "out of disk space",
        Reason.CERTIFICATE_EXPIRED.value: "without a valid certificate",
    }
    if found := [causes[each.reason] for each in row.problems if each.reason in causes]:
        return found[0]
    if row.health == "DEGRADED":
        return "slow" if row.has_slow_disk else "behind"
    is_connected = row.own.state == "following" and row.health == "HEALTHY"
    return "out of disk space, starting or stopping" if is_connected else "not following the master"


def _why_not_electable(row: Row, ready: Sequence[Row], quorum: int) -> str:
    """Return why the ``ready`` workers cannot elect this one of them; "" if they can."""
    if row.priority == 0:
        return f"{row.name} has priority 0"
    if row.own and row.own.failover == "manual":
        return f"{row.name} has failover: manual"
    cut = [each.name for each in ready if each.name in row.links_down]
    return "" if len(ready) - len(cut) >= quorum else f"{row.name} has no connection to {', '.join(cut)}"


# --- the verdict ----------------------------------------------------------------------------------------------------

_NO_POSTS = "The cluster accepts no posts"
_STILL_ACCEPTS = "the cluster still accepts posts"
_SEE_NOTES = "follow the notes of the nodes"


@dataclass(frozen=True, slots=True)
class Verdict:
    """The condition of a cluster. ``reason`` and ``remedy`` are empty only if it is OK."""

    condition: Condition
    reason: str  # a stable name for programs; ``summary`` and ``remedy`` are for people
    summary: str  # "Headline: details"
    remedy: str

    @property
    def accepts_posts(self) -> bool:
        """Whether a post with the default write concern can commit."""
        return self.condition is not Condition.CRITICAL

    @property
    def message(self) -> str:
        """The summary as a part of a line."""
        return self.summary[0].lower() + self.summary[1:]


def verdict_of(rows: Sequence[Row]) -> Verdict:
    """Return the verdict on the cluster: its most serious problem."""
    own = [row.own for row in rows if row.own]
    if (master := _newest_master(own)) is None:
        return _no_master(rows, own)
    others = "the only node" if len(rows) == 1 else f"all {len(rows)} nodes are healthy"
    well = Verdict(Condition.OK, "", f"All is well: {master.node} is the master, and {others}", "")
    return next(filter(None, (check(master, rows) for check in _CHECKS)), well)


def _no_master(rows: Sequence[Row], own: Sequence[Status]) -> Verdict:
    known, silent = next((each.master for each in own if each.master), ""), _unreachable(rows)
    # The node with the most records knows best what is missing; in a new cluster, any node does.
    best = max(own, key=lambda each: each.size)
    why = f"the master {known} does not answer" if known else f"no node is the master; {best.node}: {best.detail}"
    if NOT_LISTED in best.detail:
        remedy = f"add {best.node} to `nodes` on the other nodes, and restart them one by one"
    elif known or any(each.failover == "automatic" for each in own) or not best.size:
        remedy = _remedy(rows, otherwise=f"wait a few seconds; then {_SEE_NOTES}")
        if known and all(each.failover == "manual" for each in own):
            remedy += "; or promote another node: replicad-cli promote NODE"
    elif silent:
        remedy = f"start {silent}; if the master is lost, promote another node: replicad-cli promote NODE"
    else:
        remedy = "replicad-cli promote NODE"
    is_new = not silent and not any(each.size or each.epoch for each in own)
    headline = "The cluster may accept no posts" if known else _NO_POSTS  # other hosts may reach the master
    return Verdict(Condition.CRITICAL, "new_cluster" if is_new else "no_master", f"{headline}: {why}", remedy)


def _two_masters(master: Status, rows: Sequence[Row]) -> Verdict | None:
    # In a survey that spans a switchover, the old master has answered before it, with a majority of the same voters.
    others = [row.own for row in rows if row.is_open and row.own and row.own is not master]
    rivals = [
        each for each in others if each.obstacle or (each.log_id, _votes(each)) != (master.log_id, _votes(master))
    ]
    if master.state != "open" or not rivals:
        return None
    summary = f"There are two masters: {rivals[0].node} and {master.node} both accept posts, and their logs diverge"
    remedy = f"stop {rivals[0].node}, or repair its network; it becomes a worker when it reaches the other nodes"
    if not rivals[0].obstacle:
        remedy = "delete nothing; stop one of them, correct `nodes`, and choose one log: replicad-cli reset --help"
    return Verdict(Condition.CRITICAL, "two_masters", summary, remedy)


def _votes(status: Status) -> dict[str, bool]:
    return {node.name: node.voter for node in status.nodes}


def _master_cannot_commit(master: Status, rows: Sequence[Row]) -> Verdict | None:
    obstacle = _obstacle_of_0_3(master, rows) if master.obstacle is None else master.obstacle
    if not obstacle:
        return None
    name, silent = master.node, _unreachable(rows)
    why = f"{name} refuses them: {master.refusal}"
    if master.state != "open":
        why = f"the master {name} is {master.state}: {master.detail}"
    summary, remedy = f"{_NO_POSTS}: {why}", _remedy(rows, otherwise=_SEE_NOTES)
    if obstacle == Obstacle.NOT_OPEN and not silent:
        remedy = f"wait; if the state does not change, check the log of {name}"
    elif obstacle == Obstacle.DISK_FULL:
        remedy = f"free disk space on {name}, or move the master: replicad-cli switchover"
    elif obstacle == Obstacle.DISK_STALLED:
        summary = f"{_NO_POSTS}: the disk of the master {name} is stalled"
        remedy = f"check the disk of the data directory on {name}, or move the master: replicad-cli switchover"
    elif obstacle == Obstacle.NO_MAJORITY:
        causes = "".join(f"; {row.name}: {row.note}" for row in rows if row.voter and row.health == "DEGRADED")
        summary = f"The master has no majority: {name} cannot commit posts{causes}"
    elif obstacle == Obstacle.WRITE_CONCERN:
        summary = f"Posts with the default write concern time out: {name} has fewer voters than write_concern.default"
    return Verdict(Condition.CRITICAL, str(obstacle), summary, remedy)


def _obstacle_of_0_3(master: Status, rows: Sequence[Row]) -> Obstacle | None:
    """Derive the obstacle of a master of release 0.3. Its status does not show the default write concern."""
    if master.state == "read-only" or "disk" in master.refusal:
        return Obstacle.DISK_FULL
    if "min_nodes" in master.refusal:
        return Obstacle.MIN_NODES
    if master.state != "open" or master.refusal:
        return Obstacle.NOT_OPEN
    counted = sum(row.voter and row.health == "HEALTHY" and not row.partial for row in rows)
    return Obstacle.NO_MAJORITY if counted < master.commit_quorum else None


def _node_unreachable(_: Status, rows: Sequence[Row]) -> Verdict | None:
    if not (silent := _unreachable(rows)):
        return None
    summary = f"{silent} {'are' if ', ' in silent else 'is'} unreachable: {_STILL_ACCEPTS}"
    return Verdict(Condition.WARNING, "node_unreachable", summary, _remedy(rows))


def _nodes_differ(master: Status, rows: Sequence[Row]) -> Verdict | None:
    """Compare the lists of nodes here, too: nodes that do not list each other compare nothing."""
    if not (names := [row.name for row in rows if row.own and _votes(row.own) != _votes(master)]):
        return None
    summary = f"The nodes or votes in the config of {', '.join(names)} differ from those of the master {master.node}"
    remedy = "make `nodes` equal in all configs, and restart the nodes that have changed"
    return Verdict(Condition.WARNING, Reason.SETTINGS_DIFFER.value, f"{summary}: {_STILL_ACCEPTS}", remedy)


def _node_has_problem(_: Status, rows: Sequence[Row]) -> Verdict | None:
    if (found := _first_problem(rows)) is None:
        return None
    name, problem = found
    return Verdict(Condition.WARNING, problem.reason, f"{name} needs attention: {problem.text}", problem.remedy)


def _first_problem(rows: Sequence[Row]) -> tuple[str, Problem] | None:
    """Return the most serious problem that a node has found, with the node's name."""
    rank = {reason.value: index for index, reason in enumerate(Reason)}
    found = [
        (row.name, each) for row in rows for each in row.problems if each.reason != Reason.LINK_DOWN or row.links_down
    ]
    return min(found, key=lambda each: rank.get(each[1].reason, len(rank)), default=None)


def _node_behind(_: Status, rows: Sequence[Row]) -> Verdict | None:
    if not (names := [row.name for row in rows if row.health == "DEGRADED"]):
        return None
    summary = f"{', '.join(names)} {'is' if len(names) == 1 else 'are'} behind: {_STILL_ACCEPTS}"
    remedy = "wait; if the lag does not fall, check the disk and the network there, and limits.catch_up_rate"
    return Verdict(Condition.WARNING, "node_behind", summary, remedy)


def _partial_view(_: Status, rows: Sequence[Row]) -> Verdict | None:
    if not (names := ", ".join(row.name for row in rows if row.is_out_of_reach)):
        return None
    summary = f"Cannot tell everything from here: only the master reports on {names}; the cluster accepts posts"
    return Verdict(Condition.WARNING, "partial_view", summary, "ask from a host that reaches the nodes' own addresses")


def _node_needs_attention(_: Status, rows: Sequence[Row]) -> Verdict | None:
    if not (names := [row.name for row in rows if row.condition is not Condition.OK]):
        return None
    summary = f"{', '.join(names)} {'needs' if len(names) == 1 else 'need'} attention: {_STILL_ACCEPTS}"
    return Verdict(Condition.WARNING, "node_needs_attention", summary, _SEE_NOTES)


def _no_failover(_: Status, rows: Sequence[Row]) -> Verdict | None:
    if not failover_text(rows).startswith("NONE"):
        return None
    return Verdict(
        Condition.WARNING, "no_failover", f"There is no failover: {_STILL_ACCEPTS}", "see the reason under failover"
    )


def _mixed_versions(_: Status, rows: Sequence[Row]) -> Verdict | None:
    if len(versions := sorted({row.own.version for row in rows if row.own})) == 1:
        return None
    summary = f"The nodes run the versions {', '.join(versions)}: {_STILL_ACCEPTS}"
    return Verdict(Condition.WARNING, "mixed_versions", summary, "upgrade the older nodes, one at a time")


def _archive_broken(master: Status, _: Sequence[Row]) -> Verdict | None:
    for consumer in master.consumers:
        if consumer.fault:
            summary = f"The archive of the consumer {consumer.name} is broken: {consumer.fault}"
            remedy = "read the archiver's log, and remove the cause; see docs/use/archive.md"
            return Verdict(Condition.WARNING, "archive_broken", summary, remedy)
    return None


def _archive_not_awaited(master: Status, rows: Sequence[Row]) -> Verdict | None:
    archives = ", ".join(consumer.name for consumer in master.consumers if consumer.released is not None)
    nodes = ", ".join(row.name for row in rows if row.own and row.own.wait_for_unset)
    if not (archives and nodes):
        return None
    summary = f"Retention does not wait for the archive: {nodes} can drop records that are not archived"
    remedy = f"set retention.wait_for to [{archives}], or to [] if that is intended"
    return Verdict(Condition.WARNING, "archive_not_awaited", summary, remedy)


def _consumer_late(master: Status, _: Sequence[Row]) -> Verdict | None:
    if not (late := [each for each in master.consumers if each.is_late]):
        return None
    names, age = ", ".join(each.name for each in late), period_text(max(each.lag_ms for each in late) / 1000)
    summary = f"The consumer{' ' if len(late) == 1 else 's '}{names} {'is' if len(late) == 1 else 'are'} late"
    remedy = "check the program that consumes, and its log; or remove a consumer that is no longer used"
    return Verdict(Condition.WARNING, "consumer_late", f"{summary}: records have waited for {age}", remedy)


def _consumer_expired(master: Status, rows: Sequence[Row]) -> Verdict | None:
    begin = max(row.own.begin for row in rows if row.own)
    if (first := next((each for each in master.consumers if each.position < begin), None)) is None:
        return None
    summary = f"The consumer {first.name} has missed records: offsets {first.position} to {begin - 1} were dropped"
    remedy = f"to skip them: replicad-cli consumers reset {first.name} --to start"
    return Verdict(Condition.WARNING, "consumer_expired", summary, remedy)


def _retention_waits(master: Status, rows: Sequence[Row]) -> Verdict | None:
    names = {each.name for each in master.consumers}
    if unknown := [
        name for name in master.wait_for if name not in names and f"{name}, which" in master.retention_waits
    ]:
        summary = f"Retention drops nothing: it waits for the consumer {unknown[0]}, which does not exist"
        remedy = f"correct retention.wait_for, or run: replicad-cli consumers add {unknown[0]} --from start"
        return Verdict(Condition.WARNING, "retention_waits", summary, remedy)
    for consumer in master.consumers:
        if consumer.name in master.wait_for and consumer.released is None and not consumer.plain:
            summary = f"Retention drops nothing: no archiver has released records for the consumer {consumer.name}"
            remedy = f"start or upgrade it; if this is no archive: replicad-cli consumers reset {consumer.name} --plain"
            return Verdict(Condition.WARNING, "retention_waits", summary, remedy)
    if (own := next((each for each in (master, *(row.own for row in rows)) if each and each.overdue), None)) is None:
        return None
    summary = f"Retention is late: {own.node} has {own.overdue} records that expired more than a day ago"
    remedy = f"it waits for {own.retention_waits or 'its next check'}; see docs/operate/retention.md"
    return Verdict(Condition.WARNING, "retention_waits", summary, remedy)


def retention_text(rows: Sequence[Row]) -> str:
    """Return where the log begins, and what retention waits for; "" if it is off and nothing was dropped."""
    nodes = [row.own for row in rows if row.own]
    own, begins = _newest_master(nodes) or nodes[0], {each.node: each.begin for each in nodes}
    if not (own.keep_ms or any(begins.values())):
        return ""
    others = ", ".join(f"on {node} at {begin}" for node, begin in begins.items() if begin != own.begin)
    parts = (
        f"keep {period_text(own.keep_ms / 1000)}" if own.keep_ms else "off",
        f"the log begins at offset {own.begin}{others and f', {others}'}",
        f"older records may be in {', '.join(own.wait_for)}" if own.begin and own.wait_for else "",
        own.retention_waits and f"waits for {own.retention_waits}",
    )
    return "; ".join(filter(None, parts))


#: The checks of a cluster with a master. The first problem is the verdict, so causes come before their effects.
_CHECKS = (
    _two_masters,
    _master_cannot_commit,
    _node_unreachable,
    _nodes_differ,
    _node_has_problem,
    _partial_view,
    _node_behind,
    _node_needs_attention,
    _no_failover,
    _mixed_versions,
    _archive_broken,
    _consumer_expired,
    _archive_not_awaited,
    _consumer_late,
    _retention_waits,
)


def _remedy(rows: Sequence[Row], *, otherwise: str = "") -> str:
    """Return what to do about the nodes that do not answer; if all answer, about the first problem."""
    remedies = []
    if stopped := _unreachable([row for row in rows if not row.runs]):
        remedies.append(f"start {stopped}")
    if hidden := _unreachable([row for row in rows if row.runs]):
        remedies.append(f"other nodes hear {hidden}: check the address in `nodes`, the firewalls and the certificate")
    found = _first_problem(rows)
    return "; ".join(remedies) or (found[1].remedy if found else otherwise)


def _unreachable(rows: Sequence[Row]) -> str:
    """Return the names of the nodes that do not answer; the address, if no node knows it."""
    return ", ".join(row.name if row.seen else row.address for row in rows if not (row.own or row.is_out_of_reach))
