"""The rules by which a request changes a consumer.

Each rule returns the state after the request. If that equals the state before, nothing is written: a repeated request
succeeds. Otherwise the state has the next number, which makes its record a compare-and-set.

Retention can wait for a consumer, so these rules also decide what may be deleted:

- A *plain* consumer allows to drop the records below its position.
- An archiver allows only what it has *released*: expired records that it has just found intact in the archive.
- An admin can *give up* records, which allows to drop them although the consumer may lack them.
- A position from a token that is *limited* to streams allows nothing: the consumer lacks the records of all others.

A *consumer* is a named reader, and its *position* is the next offset that it must process. It *commits* to move that
position. The *origin* is the log's name, which a restore changes, and the *begin* is its oldest kept offset.
"""

from __future__ import annotations

import asyncio
import time
from functools import partial
from typing import Protocol

from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.errors import (
    BadRequest,
    ErrorVariant,
    Forbidden,
    IdConflict,
    NotFound,
    OffsetExpired,
)
from replicad.log.position import ADD, CHANGE, COMMIT, NOTE_CHARS, REMOVE, RESET, Position
from replicad.node.runtime import origin_at
from replicad.security.roles import outside_of_streams
from replicad.services.consumers.positions import MAX_CONSUMERS, Positions
from replicad.services.context import NodeContext
from replicad.services.reading.reader import LogReader
from replicad.transport.access import Access
from replicad.transport.call import Call
from replicad.v1 import log_pb2 as pb
from replicad.wire.consumers import Change
from replicad.wire.filters import ms_rounded_up

DEFAULT_WARN_AFTER_MS = 3 * 3_600_000  # well above the hour for which the archiver lets records wait
MAX_WARN_AFTER_MS = 10**12  # about 30 years
FUTURE_MS = 60_000  # a later time for a position is a mistake, which would skip all records


class RetentionView(Protocol):
    """What consumers need to know of retention."""

    @property
    def expired_size(self) -> int:
        """The size below which records have expired by this node's clock."""

    def common_begin(self, commit_size: int) -> int:
        """Return the oldest offset that all nodes keep. This reads the disk."""


class Changes:
    """Applies requests to states. ``size`` is always the commit size that the call has read linearizably."""

    def __init__(self, node: NodeContext, positions: Positions, access: Access, retention: RetentionView) -> None:
        self._node = node
        self._runtime = node.runtime
        self._reader = LogReader(node)
        self._positions = positions
        self._access = access
        self._retention = retention

    async def apply(self, request: Change, newest: Position | None, size: int, call: Call) -> Position:
        """Return the state after the request. ``newest`` is the name's last record, if any. Raises ServiceError."""
        if isinstance(request, pb.AddConsumerRequest):
            return await self._add(request, newest, size, call)
        state = existing(request.name, newest, call.principal)
        if isinstance(request, pb.CommitConsumerRequest):
            return await self._commit(request, state, size, call)
        if isinstance(request, pb.ResetConsumerRequest):
            return await self._reset(request, state, size, call)
        return state._replace(number=state.number + 1, action=REMOVE)

    async def _add(self, request: pb.AddConsumerRequest, newest: Position | None, size: int, call: Call) -> Position:
        """Create a consumer. A name that was removed continues with its numbers, because their ids are taken."""
        position = await self._offset_of(request.place, size, call)
        state = Position(
            name=request.name,
            number=newest.number + 1 if newest else 1,
            action=ADD,
            origin=origin_at(self._runtime.machine),
            position=position,
            owner=self._checked_owner(request.owner),
            warn_after_ms=_checked_warn_after(request.warn_after_ms) or DEFAULT_WARN_AFTER_MS,
            plain=request.plain,
        )
        if newest and newest.action != REMOVE:
            is_repeated = state._replace(number=newest.number) == newest
            if is_repeated:
                return newest
            raise IdConflict(f"the consumer {state.name} exists, at position {newest.position}; to change it, reset it")
        consumers = await self._runtime.read(lambda: self._positions.all(size), call.principal.name)
        if len(consumers) >= MAX_CONSUMERS:
            raise BadRequest(f"the log has {MAX_CONSUMERS} consumers, the maximum; remove one")
        return state

    async def _reset(self, request: pb.ResetConsumerRequest, state: Position, size: int, call: Call) -> Position:
        """Apply an admin's changes. Fields that the request does not set keep their values."""
        if request == pb.ResetConsumerRequest(name=request.name):
            raise BadRequest("the request changes nothing; give a position, an owner or another setting")
        state = state._replace(number=state.number + 1, action=CHANGE)
        if request.warn_after_ms:
            state = state._replace(warn_after_ms=_checked_warn_after(request.warn_after_ms))
        if request.HasField("owner"):
            state = state._replace(owner=self._checked_owner(request.owner))
            if state.released:  # the former owner may not deserve trust
                state = state._replace(released=0)
        if request.HasField("plain"):
            has_archiver = state.released is not None
            if request.plain and has_archiver:
                raise BadRequest(
                    f"{state.name} is the consumer of an archiver, and cannot be plain; to let retention drop records "
                    f"that may not be archived: replicad-cli consumers reset {state.name} --give-up-below OFFSET"
                )
            state = state._replace(plain=request.plain)
        if request.HasField("place"):
            position = await self._offset_of(request.place, size, call)
            state = state.moved(RESET, position, origin=origin_at(self._runtime.machine))._replace(limited=False)
        if request.HasField("give_up_below"):
            if request.give_up_below > size:
                raise BadRequest(f"give_up_below is {request.give_up_below}; give at most {size}, the end of the log")
            state = state._replace(given_up=request.give_up_below, position=max(state.position, request.give_up_below))
        return state

    async def _commit(self, request: pb.CommitConsumerRequest, state: Position, size: int, call: Call) -> Position:
        """Record a consumer's progress, if nobody has changed it since the caller read its version."""
        caller = call.principal.name
        if caller != state.owner and not call.has_role(Role.ADMIN):
            raise Forbidden(
                f"{caller} is not the owner of the consumer {state.name}; an admin can change that: "
                f"replicad-cli consumers reset {state.name} --owner {caller}",
                variant=ErrorVariant.NOT_OWNER,
            )
        if not request.version:
            raise BadRequest("a commit must have the consumer's version")

        origin = origin_at(self._runtime.machine)
        committed = state.moved(COMMIT, request.position, origin=origin, note=_checked_text("note", request.note))
        is_from_archiver = request.HasField("archive")
        if call.principal.streams.is_limited:
            if is_from_archiver or self._needs_all_records(state):
                why = f"the consumer {state.name} is for an archive or for retention; use a token without streams"
                raise outside_of_streams(call.principal, why)
            committed = committed._replace(limited=True)
        if is_from_archiver:
            committed = _with_report(committed, request.archive, expired_size=self._retention.expired_size)

        is_repeated = request.version == version_of(state.number - 1, origin) and committed == state
        if is_repeated:
            return state
        if request.version != version_of(state.number, origin):
            raise conflict(state.name)

        least = 0 if is_from_archiver else state.position  # an archiver goes back if its archive has lost files
        if not least <= request.position <= size:
            raise BadRequest(f"position is {request.position}; it must be from {least} to {size}, the end of the log")
        if not is_from_archiver and not await self._is_progress(state, request.position, size, call):
            return state
        await asyncio.sleep(self._node.tuning.consumer_pace_s)
        return committed._replace(number=state.number + 1)

    def _needs_all_records(self, state: Position) -> bool:
        """Return whether the consumer has an archiver, or retention waits for it."""
        retention = self._node.config.retention
        return state.released is not None or (retention is not None and state.name in retention.consumers)

    async def _is_progress(self, state: Position, position: int, size: int, call: Call) -> bool:
        """Return whether a commit of this position is worth a record.

        It is not if only position records wait. Each commit is one, so idle consumers would answer each other for ever.
        """
        find = partial(self._positions.first_waiting, state, size, now_ms=now_ms())
        waiting = await self._runtime.read(find, call.principal.name)
        return waiting.time_ms is not None and position != state.position

    def _checked_owner(self, owner: str) -> str:
        if owner and not self._access.can_read(owner):
            raise BadRequest(f"owner {owner[:70]!r} is no principal with the role reader; create its token first")
        return owner

    async def _offset_of(self, place: pb.Place, size: int, call: Call) -> int:
        """Return the offset that a request gives as a time, as the start or the end of the log, or as a number."""
        begin = await self._runtime.read(lambda: self._retention.common_begin(size), call.principal.name)
        if place.HasField("time"):
            return await self._first_offset_since(ms_rounded_up(place.time), range(begin, size), call)
        if place.end:
            offset = size
        elif place.start:
            offset = begin
        elif not place.HasField("offset"):
            raise BadRequest("the request has no position; give start, end, an offset or a time")
        elif place.offset > size:
            raise BadRequest(f"offset {place.offset} is beyond the log, which has {size} records; give at most that")
        else:
            offset = place.offset
        await self._reader.check_kept(offset)
        return offset

    async def _first_offset_since(self, time_ms: int, kept: range, call: Call) -> int:
        """Return the first of the ``kept`` offsets whose record is not older than the time; else their end."""
        if time_ms > now_ms() + FUTURE_MS:
            raise BadRequest("the time is in the future; to skip all records, give the position end")
        store = self._runtime.store
        find_batch = partial(store.find_batch, kept.start, until_offset=kept.stop, since_ms=time_ms)
        batch = await self._runtime.read(find_batch, call.principal.name)
        offset = batch.first_offset if batch else kept.stop
        if kept.start > 0 and offset == kept.start:
            text = f"records since that time may have been dropped: the log begins at offset {kept.start}"
            raise OffsetExpired(f"{text}; {await self._reader.retention_hint(kept.start)}", offset=kept.start)
        return offset


def _with_report(state: Position, report: pb.ArchiveReport, *, expired_size: int) -> Position:
    """Return the state after an archiver's commit. Nothing else raises ``released``."""
    state = state._replace(plain=False, fault=_checked_text("fault", report.fault))
    if state.released is None:  # a number, even 0, marks the consumer as an archiver's from now on
        state = state._replace(released=0)
    if not report.HasField("released"):
        return state
    if report.released > state.position:
        raise BadRequest(f"released is {report.released}; give at most the position, {state.position}")
    # A release of records that have not expired would outlast the revocation of a stolen token, so it is cut. It is no
    # error, because a new master can count fewer records as expired than the one that the archiver has asked.
    return state._replace(released=min(report.released, expired_size), released_ms=now_ms())


def _checked_text(name: str, text: str) -> str:
    if len(text) > NOTE_CHARS or not (text.isascii() and text.isprintable()):
        raise BadRequest(f"invalid {name}: a {name} has at most {NOTE_CHARS} characters of printable ASCII")
    return text


def _checked_warn_after(warn_after_ms: int) -> int:
    if warn_after_ms > MAX_WARN_AFTER_MS:
        raise BadRequest(f"warn_after_ms is {warn_after_ms}; give at most {MAX_WARN_AFTER_MS}")
    return warn_after_ms


def now_ms() -> int:
    """Return the milliseconds since 1970."""
    return time.time_ns() // 1_000_000


def version_of(number: int, origin: str) -> str:
    """Return the version that a commit must quote for the state with this number.

    It includes the history, the part of the log's origin that a restore renews: the offsets that a running consumer has
    read may belong to other records afterwards.
    """
    _, _, history = origin.rpartition("-")
    return f"{number}-{history}"


def may_see(principal: Principal, *, owner: str) -> bool:
    """Return whether the principal may know of a consumer with this owner."""
    return not principal.streams.is_limited or owner == principal.name


def existing(name: str, state: Position | None, principal: Principal) -> Position:
    """Return the last state of a name. Raises NotFound if it has none, was removed, or is hidden from the principal."""
    if state is not None and state.action != REMOVE and may_see(principal, owner=state.owner):
        return state
    remedy = f"an admin can create it: replicad-cli consumers add {name} --from start"
    if principal.streams.is_limited:
        raise NotFound(f"{principal.name} owns no consumer {name}; {remedy} --owner {principal.name}")
    raise NotFound(f"there is no consumer {name}; {remedy}")


def conflict(name: str) -> IdConflict:
    """Return the error for a change that another one has overtaken."""
    return IdConflict(
        f"the consumer {name} has changed: another instance has committed, an admin has reset it, or the log was "
        "restored; start again from its position"
    )
