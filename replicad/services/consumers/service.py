"""The methods for named consumers. Only the master answers them; a worker forwards the call.

Each change is the next position record of a name (:mod:`replicad.log.position`).
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from replicad.config.live import LiveConfig
from replicad.config.principals import Role
from replicad.core.master import Master
from replicad.errors import (
    BadRequest,
    Forbidden,
    IdConflict,
    NotFound,
    NotMaster,
    OffsetExpired,
    Unavailable,
    WriteConcernTimeout,
)
from replicad.log.base import Retain
from replicad.log.parsing import parse_request
from replicad.log.position import ADD, CHANGE, COMMIT, NOTE_CHARS, REMOVE, RESET, Position
from replicad.node.runtime import Runtime, origin_at
from replicad.services.consumers.positions import MAX_CONSUMERS, Positions
from replicad.services.post.service import PostMethods, append_committed
from replicad.services.reading import ReadMethods
from replicad.transport.access import Access
from replicad.transport.forwarding import RETRY_S, Forwarder
from replicad.transport.gate import UnaryMethod
from replicad.v1 import log_pb2 as pb
from replicad.wire.consumers import Change, Request, checked_name, method_of
from replicad.wire.filters import ms_rounded_up

REQUESTS = (
    *(pb.ListConsumersRequest, pb.AddConsumerRequest, pb.ResetConsumerRequest),
    *(pb.RemoveConsumerRequest, pb.CommitConsumerRequest),
)
WARN_AFTER_MS = 3 * 3_600_000  # by default; the archiver lets records wait for an hour
MAX_WARN_AFTER_MS = 10**12
FUTURE_MS = 60_000  # a later time for a position is a mistake, which would skip all records
PACE_S = 0.1  # before each commit is written: an owner needs only the role reader, and must not fill the disk
WATCH_S = 1.0  # between two updates for the status and the metrics


class ConsumerMethods:
    """Handles ListConsumers, AddConsumer, ResetConsumer, RemoveConsumer and CommitConsumer."""

    def __init__(
        self,
        runtime: Runtime,
        live: LiveConfig,
        *,
        expired: Callable[[], int],
        last_retain: Callable[[int], Retain | None],
        access: Access,
        posting: PostMethods,
        reading: ReadMethods,
        forwarder: Forwarder,
    ) -> None:
        """``expired`` returns the size below which records have expired on this node."""
        self._live = live
        self._expired = expired
        self._last_retain = last_retain
        self._runtime, self._positions = runtime, Positions(runtime.store)
        self._access, self._posting, self._reading, self._forwarder = access, posting, reading, forwarder
        self._latest: tuple[int, Sequence[pb.Consumer]] = (0, ())  # with the commit size of its time

    @property
    def latest(self) -> Sequence[pb.Consumer]:
        """All consumers, at most WATCH_S old. Only the master has any."""
        return self._latest[1] if isinstance(self._runtime.machine, Master) else ()

    async def run(self) -> None:
        """Update ``latest`` until cancelled."""
        runtime = self._runtime
        while True:
            with suppress(Unavailable, OffsetExpired):  # the damage is reported
                has_any = partial(self._positions.has_any, runtime.machine.log.commit_size)
                if isinstance(runtime.machine, Master) and await runtime.read(has_any):
                    await self._all(await runtime.visible_size("committed"))  # which can need a write
            await asyncio.sleep(WATCH_S)

    def method(self, kind: type[Request]) -> UnaryMethod:
        """Return the handler of such requests. All responses have the encoding of ListConsumersResponse."""

        async def handle(data: bytes, author: str) -> bytes:
            request = parse_request(kind, data)
            if request.name or not isinstance(request, pb.ListConsumersRequest):
                checked_name(request.name)
            try:
                consumers = await self._answer(request, author)
            except NotMaster as refusal:
                return await self._forwarder.unary(method_of(kind), data, author, refusal)
            return pb.ListConsumersResponse(consumers=consumers).SerializeToString()

        return handle

    async def _answer(self, request: Request, author: str) -> Sequence[pb.Consumer]:
        runtime, master = self._runtime, self._runtime.machine
        self._posting.check_master()
        if not origin_at(master):
            raise Unavailable("consumers begin when all nodes have run release 0.4; see `replicad-cli status`")
        size = await self._reading.readable_size("linearizable", 0)
        if not request.name:
            return await self._all(size, author)
        newest = await runtime.read(partial(self._positions.newest, request.name, size), author)
        if isinstance(request, pb.ListConsumersRequest):
            state = _existing(request.name, newest)
        elif (state := await self._changed(request, newest, size, author)) != newest:
            self._posting.check_master()
            if runtime.machine is not master:
                raise Unavailable("the master has just changed; try again", retry_after_s=RETRY_S)
            await self._append(state, author)
            size = await runtime.visible_size("committed")
            if not isinstance(request, pb.CommitConsumerRequest):
                await self._all(size, author)
        return [await runtime.read(partial(self._described, state, size, origin_at(master)), author)]

    async def _changed(self, request: Change, newest: Position | None, size: int, author: str) -> Position:
        """Return the state after the request; ``newest`` if there is nothing to write. Raises ServiceError."""
        if isinstance(request, pb.AddConsumerRequest):
            return await self._added(request, newest, size, author)
        state = _existing(request.name, newest)
        if isinstance(request, pb.CommitConsumerRequest):
            return await self._committed(request, state, size, author)
        state = state._replace(number=state.number + 1)
        if isinstance(request, pb.RemoveConsumerRequest):
            return state._replace(action=REMOVE)
        return await self._reset(request, state, size, author)

    async def _reset(self, request: pb.ResetConsumerRequest, state: Position, size: int, author: str) -> Position:
        if request == pb.ResetConsumerRequest(name=request.name):
            raise BadRequest("the request changes nothing; give a position, an owner or another setting")
        state = state._replace(action=CHANGE, warn_after_ms=_checked_ms(request.warn_after_ms) or state.warn_after_ms)
        if request.HasField("owner"):
            state = state._replace(owner=self._checked_owner(request.owner))
            if state.released:  # the former owner may not deserve trust
                state = state._replace(released=0)
        if request.HasField("plain"):
            if request.plain and state.released is not None:
                raise BadRequest(
                    f"{state.name} is the consumer of an archiver, and cannot be plain; to let retention drop records "
                    f"that may not be archived: replicad-cli consumers reset {state.name} --give-up-below OFFSET"
                )
            state = state._replace(plain=request.plain)
        if request.HasField("place"):
            state = state.moved(RESET, await self._position_of(request.place, size, author), origin=self._origin)
        if request.HasField("give_up_below"):
            if request.give_up_below > size:
                raise BadRequest(f"give_up_below is {request.give_up_below}; give at most {size}, the end of the log")
            state = state._replace(given_up=request.give_up_below, position=max(state.position, request.give_up_below))
        return state

    async def _added(self, request: pb.AddConsumerRequest, newest: Position | None, size: int, author: str) -> Position:
        name, position = request.name, await self._position_of(request.place, size, author)
        settings = self._checked_owner(request.owner), _checked_ms(request.warn_after_ms) or WARN_AFTER_MS
        state = Position(
            name, newest.number + 1 if newest else 1, ADD, self._origin, position, *settings, plain=request.plain
        )
        if newest and newest.action != REMOVE:
            if newest[2:] == state[2:]:
                return newest
            raise IdConflict(f"the consumer {name} exists, at position {newest.position}; to change it, reset it")
        if len(await self._all(size, author)) >= MAX_CONSUMERS:
            raise BadRequest(f"the log has {MAX_CONSUMERS} consumers, the maximum; remove one")
        return state

    async def _committed(self, request: pb.CommitConsumerRequest, state: Position, size: int, author: str) -> Position:
        name, position, origin = state.name, request.position, self._origin
        if author != state.owner and not self._access.caller_has(Role.ADMIN):
            raise Forbidden(
                f"{author} is not the owner of the consumer {name}; an admin can change that: "
                f"replicad-cli consumers reset {name} --owner {author}"
            )
        if not request.version:
            raise BadRequest("a commit must have the consumer's version")
        wanted = state.moved(COMMIT, position, origin=origin, note=_checked_text("note", request.note))
        is_from_archiver = request.HasField("archive")
        if is_from_archiver:
            wanted = _with_report(wanted, request.archive, expired=self._expired())
        if request.version != _version(state.number, origin):
            if request.version == _version(state.number - 1, origin) and wanted == state:  # a repeated request
                return state
            raise _conflict(name)
        least = 0 if is_from_archiver else state.position
        if not least <= position <= size:
            raise BadRequest(f"position is {position}; it must be from {least} to {size}, the end of the log")
        if not is_from_archiver:
            find = partial(self._positions.first_waiting, state, size, now_ms=_now_ms())
            _, waiting_since = await self._runtime.read(find, author)
            if waiting_since is None or position == state.position:  # or idle consumers answer each other for ever
                return state
        await asyncio.sleep(PACE_S)
        return wanted._replace(number=state.number + 1)

    async def _append(self, state: Position, author: str) -> None:
        message = state.message()
        self._posting.charge(author, message)
        try:
            await append_committed(self._runtime, message, author)
        except IdConflict as exc:
            raise _conflict(state.name) from exc
        except WriteConcernTimeout as exc:
            raise Unavailable(f"no majority has the change of {state.name} yet; try again") from exc

    @property
    def _origin(self) -> str:
        return origin_at(self._runtime.machine)

    def _checked_owner(self, owner: str) -> str:
        if owner and not self._access.can_read(owner):
            raise BadRequest(f"owner {owner[:70]!r} is no principal with the role reader; create its token first")
        return owner

    async def _position_of(self, place: pb.Place, size: int, author: str) -> int:
        store = self._runtime.store
        start = await self._runtime.read(partial(self._begin, size), author)
        if place.HasField("time"):
            if ms_rounded_up(place.time) > _now_ms() + FUTURE_MS:
                raise BadRequest("the time is in the future; to skip all records, give the position end")
            read = partial(store.read, start, max_bytes=1, until_offset=size, since_ms=ms_rounded_up(place.time))
            position = next((batch.first_offset for batch in await self._runtime.read(read, author)), size)
            if position == start > 0:
                text = f"records since that time may have been dropped: the log begins at offset {start}"
                raise OffsetExpired(text, offset=start)
            return position
        if not (place.start or place.end or place.HasField("offset")):
            raise BadRequest("the request has no position; give start, end, an offset or a time")
        if place.offset > size:
            raise BadRequest(f"offset {place.offset} is beyond the log, which has {size} records; give at most that")
        position = size if place.end else start if place.start else place.offset
        self._reading.check_kept(position)
        return position

    async def _all(self, size: int, principal: str = "") -> Sequence[pb.Consumer]:
        origin = self._origin
        consumers = await self._runtime.read(
            lambda: [self._described(each, size, origin) for each in self._positions.all(size)], principal
        )
        if size >= self._latest[0]:
            self._latest = size, consumers
        return consumers

    def _described(self, state: Position, size: int, origin: str) -> pb.Consumer:
        offset, time_ms = self._positions.first_waiting(state, size, now_ms=_now_ms())
        return pb.Consumer(
            name=state.name,
            position=state.position,
            owner=state.owner,
            note=state.note,
            version=_version(state.number, origin),
            lag=size - offset,
            lag_ms=0 if time_ms is None else max(0, _now_ms() - time_ms),
            warn_after_ms=state.warn_after_ms,
            action=state.action,
            origin=state.origin,
            commit_size=size,
            released=state.released,
            release_age_ms=abs(_now_ms() - state.released_ms) if state.released_ms else 0,
            fault=state.fault,
            plain=state.plain,
            given_up=state.given_up,
            begin=self._begin(size),
            expired=self._expired_for(state, size),
        )

    def _begin(self, size: int) -> int:
        """Return the oldest offset that all nodes keep: others may have obeyed a retain record before this one."""
        retain = self._last_retain(size)
        return max(self._runtime.store.begin, retain.begin if retain else 0)

    def _expired_for(self, state: Position, size: int) -> int:
        """Return up to where an archiver should release. It would be too early for what others have not even read."""
        retention = self._live.config.retention
        if retention is None:
            return 0
        others = [self._positions.newest(name, size) for name in retention.consumers if name != state.name]
        return min([self._expired(), *(other.position if other else 0 for other in others)])


def _with_report(state: Position, report: pb.ArchiveReport, *, expired: int) -> Position:
    """Return the state after an archiver's commit. Nothing else raises ``released``."""
    state = state._replace(released=state.released or 0, plain=False, fault=_checked_text("fault", report.fault))
    if not report.HasField("released"):
        return state
    if report.released > state.position:
        raise BadRequest(f"released is {report.released}; give at most the position, {state.position}")
    # A release in advance would outlast a stolen token. It is no error: a new master can count fewer as expired.
    return state._replace(released=min(report.released, expired), released_ms=_now_ms())


def _checked_text(field: str, text: str) -> str:
    if len(text) > NOTE_CHARS or not (text.isascii() and text.isprintable()):
        raise BadRequest(f"invalid {field}: a {field} has at most {NOTE_CHARS} characters of printable ASCII")
    return text


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _version(number: int, origin: str) -> str:
    """It has the history: after a restore, the offsets that a running consumer has read belong to other records."""
    return f"{number}-{origin.rpartition('-')[2]}"


def _existing(name: str, state: Position | None) -> Position:
    if state is None or state.action == REMOVE:
        raise NotFound(
            f"there is no consumer {name}; an admin can create it: replicad-cli consumers add {name} --from start"
        )
    return state


def _checked_ms(warn_after_ms: int) -> int:
    if warn_after_ms > MAX_WARN_AFTER_MS:
        raise BadRequest(f"warn_after_ms is {warn_after_ms}; give at most {MAX_WARN_AFTER_MS}")
    return warn_after_ms


def _conflict(name: str) -> IdConflict:
    return IdConflict(
        f"the consumer {name} has changed: another instance has committed, an admin has reset it, or the log was "
        "restored; start again from its position"
    )
