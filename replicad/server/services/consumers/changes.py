"""State transitions for consumers.

Each transition returns the consumer's state after a request. If the state is unchanged, nothing is written, so a
repeated request succeeds. Otherwise, the new state carries the next sequence number, which makes appending its record a
compare-and-set.

Because retention can wait for a consumer, these rules also determine what may be deleted:

- A *plain* consumer allows the records below its position to be deleted.
- An archiver must approve deletion (``released``) after verifying that the expired records are intact in the archive.
- Only an admin can make a consumer an archiver's, because retention waits for all archivers by default.
- An admin can *give up* records, allowing their deletion even though the consumer may not have received them.
- A position committed with a stream-limited token does not allow any deletion, because the consumer has not seen the
  other streams.
- A legal hold cannot advance or be removed, so that only a change of the configuration releases its records.
"""

from __future__ import annotations

import asyncio
import time
from functools import partial
from typing import Protocol

from replicad.config.model import Retention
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
from replicad.log.limits import MAX_INT64
from replicad.log.position import ADD, CHANGE, COMMIT, NOTE_CHARS, REMOVE, RESET, Position
from replicad.query.filters import ms_rounded_up
from replicad.security.roles import outside_of_streams
from replicad.server.node.runtime import origin_at
from replicad.server.services.consumers.positions import MAX_CONSUMERS, Positions
from replicad.server.services.context import NodeContext
from replicad.server.services.reading.reader import LogReader
from replicad.server.transport.access import Access
from replicad.server.transport.call import Call
from replicad.v1 import log_pb2 as pb
from replicad.wire.consumers import Change

DEFAULT_WARN_AFTER_MS = 3 * 3_600_000  # well above the one hour by which the archiver may defer records
MAX_WARN_AFTER_MS = 10**12  # about 30 years
FUTURE_MS = 60_000  # a time further ahead than this is a mistake that would skip all records


class RetentionView(Protocol):
    """The retention state that consumers depend on."""

    @property
    def expired_size(self) -> int:
        """The offset below which records have expired according to this node's clock."""

    def common_begin(self, commit_size: int) -> int:
        """Return the oldest offset that all nodes retain. Reads from disk."""


class Changes:
    """Computes a consumer's new state for each request.

    In all methods, ``size`` is the commit size that the RPC obtained from a linearizable read.
    """

    def __init__(self, node: NodeContext, positions: Positions, access: Access, retention: RetentionView) -> None:
        self._node = node
        self._runtime = node.runtime
        self._reader = LogReader(node)
        self._positions = positions
        self._access = access
        self._retention = retention

    async def apply(self, request: Change, newest: Position | None, size: int, call: Call) -> Position:
        """Return the consumer state that results from ``request``. Raises ServiceError.

        ``newest`` is the consumer's current state, or None if it has none.
        """
        if isinstance(request, pb.AddConsumerRequest | pb.ResetConsumerRequest) and request.plain and request.archiver:
            raise BadRequest("a consumer cannot be both `plain` and an `archiver`; specify only one")
        if isinstance(request, pb.AddConsumerRequest):
            return await self._add(request, newest, size, call)
        state = existing(request.name, newest, call.principal)
        if isinstance(request, pb.CommitConsumerRequest):
            changed = await self._commit(request, state, size, call)
        elif isinstance(request, pb.ResetConsumerRequest):
            changed = await self._reset(request, state, size, call)
        else:
            changed = state._replace(number=state.number + 1, action=REMOVE)
        if self.is_hold(state) and (changed.position > state.position or not self.is_hold(changed)):
            raise BadRequest(
                f"consumer {state.name} is a legal hold, so it cannot advance or be removed; read its records with "
                "`replicad-cli list`, or release them by deleting it from retention.holds on all nodes"
            )
        return changed

    def is_hold(self, state: Position) -> bool:
        """Return whether the consumer is a legal hold. An archiver's never is, because it must keep advancing."""
        retention = self._node.config.retention
        is_listed = retention is not None and state.name in retention.holds
        return is_listed and state.released is None and not state.archiver and state.action != REMOVE

    async def _add(self, request: pb.AddConsumerRequest, newest: Position | None, size: int, call: Call) -> Position:
        """Create a consumer.

        If the name was used before, sequence numbers continue where they left off, so that record IDs remain unique.
        """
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
            archiver=request.archiver,
        )
        if newest and newest.action != REMOVE:
            is_repeated = state._replace(number=newest.number) == newest
            if is_repeated:
                return newest
            raise IdConflict(
                f"consumer {state.name} already exists at position {newest.position}; to change it, use `replicad-cli "
                "consumers reset`"
            )
        consumers = await self._runtime.read(lambda: self._positions.all(size), call.principal.name)
        if len(consumers) >= MAX_CONSUMERS:
            raise BadRequest(f"the limit of {MAX_CONSUMERS} consumers has been reached; remove a consumer first")
        return state

    async def _reset(self, request: pb.ResetConsumerRequest, state: Position, size: int, call: Call) -> Position:
        """Apply an admin's changes. Fields that the request does not set keep their values."""
        if request == pb.ResetConsumerRequest(name=request.name):
            raise BadRequest("the request changes nothing; specify a position, an owner or another setting")
        state = state._replace(number=state.number + 1, action=CHANGE)
        if request.warn_after_ms:
            state = state._replace(warn_after_ms=_checked_warn_after(request.warn_after_ms))
        if request.HasField("owner"):
            state = state._replace(owner=self._checked_owner(request.owner))
            if state.released:  # the previous owner's approval may not be trustworthy
                state = state._replace(released=0)
        if request.HasField("plain"):
            has_archiver = state.released is not None
            if request.plain and has_archiver:
                raise BadRequest(
                    f"consumer {state.name} cannot be marked `plain`, because it belongs to an archiver; to let "
                    "retention delete records even if they have not been archived, run: replicad-cli consumers reset "
                    f"{state.name} --give-up-below OFFSET"
                )
            state = state._replace(plain=request.plain, archiver=state.archiver and not request.plain)
        if request.archiver:
            state = state._replace(plain=False, archiver=True)
        if request.HasField("place"):
            position = await self._offset_of(request.place, size, call)
            state = state.moved(RESET, position, origin=origin_at(self._runtime.machine))._replace(limited=False)
        if request.HasField("give_up_below"):
            if request.give_up_below > size:
                raise BadRequest(f"give_up_below ({request.give_up_below}) must not exceed the log size ({size})")
            state = state._replace(given_up=request.give_up_below, position=max(state.position, request.give_up_below))
        return state

    async def _commit(self, request: pb.CommitConsumerRequest, state: Position, size: int, call: Call) -> Position:
        """Record a consumer's progress, provided that the caller's version is still current."""
        check_owner(state, call)
        if not request.version:
            raise BadRequest("a commit must include the consumer's version")

        origin = origin_at(self._runtime.machine)
        committed = state.moved(COMMIT, request.position, origin=origin, note=checked_text("note", request.note))
        is_from_archiver = request.HasField("archive")
        if call.principal.streams.is_limited:
            if is_from_archiver or self._needs_all_records(state):
                why = (
                    f"consumer {state.name} is used for archiving or retention; use a token that is not stream-limited"
                )
                raise outside_of_streams(call.principal, why)
            committed = committed._replace(limited=True)
        if is_from_archiver:
            check_archiver(state, call, self._node.config.retention)
            committed = _with_report(committed, request.archive, expired_size=self._retention.expired_size)

        is_repeated = request.version == version_of(state.number - 1, origin) and committed == state
        if is_repeated:
            return state
        if request.version != version_of(state.number, origin):
            raise conflict(state.name)

        least = 0 if is_from_archiver else state.position  # an archiver rewinds if its archive has lost files
        if not least <= request.position <= size:
            raise BadRequest(
                f"position {request.position} is out of range; it must be between {least} and the log size ({size})"
            )
        if not is_from_archiver and not await self._is_progress(state, request.position, size, call):
            return state
        await asyncio.sleep(self._node.tuning.consumer_pace_s)
        return committed._replace(number=state.number + 1)

    def _needs_all_records(self, state: Position) -> bool:
        """Return whether the consumer belongs to an archiver, or retention waits for it."""
        if state.released is not None or state.archiver:
            return True
        retention = self._node.config.retention
        if retention is None:
            return False
        return state.name in retention.holds or retention.waits_for(state.name, is_archiver=state.is_archiver)

    async def _is_progress(self, state: Position, position: int, size: int, call: Call) -> bool:
        """Return whether committing this position warrants a new position record.

        Return False if the consumer's only unprocessed records are position records. Without this rule, each commit
        would create another record to consume, and idle consumers would keep committing forever.
        """
        find = partial(self._positions.first_waiting, state, size, now_ms=now_ms())
        waiting = await self._runtime.read(find, call.principal.name)
        return waiting.time_ms is not None and position != state.position

    def _checked_owner(self, owner: str) -> str:
        if owner and not self._access.can_read(owner):
            raise BadRequest(
                f"owner {owner[:70]!r} is not a principal with the reader role; create a reader token for the owner "
                "first"
            )
        return owner

    async def _offset_of(self, place: pb.Place, size: int, call: Call) -> int:
        """Resolve a position specified as a time, an offset, or the start or end of the log."""
        begin = await self._runtime.read(lambda: self._retention.common_begin(size), call.principal.name)
        if place.HasField("time"):
            return await self._first_offset_since(ms_rounded_up(place.time), range(begin, size), call)
        if place.end:
            offset = size
        elif place.start:
            offset = begin
        elif not place.HasField("offset"):
            raise BadRequest("missing position; specify start, end, an offset or a time")
        elif place.offset > size:
            raise BadRequest(f"offset {place.offset} is beyond the end of the log; specify at most {size}")
        else:
            offset = place.offset
        await self._reader.check_kept(offset)
        return offset

    async def _first_offset_since(self, time_ms: int, kept: range, call: Call) -> int:
        """Return the first offset in ``kept`` with a timestamp at or after ``time_ms``, or ``kept.stop``."""
        if time_ms > now_ms() + FUTURE_MS:
            raise BadRequest("the time is in the future; to skip all records, specify `end` as the position")
        store = self._runtime.store
        find_batch = partial(store.find_batch, kept.start, until_offset=kept.stop, since_ms=time_ms)
        batch = await self._runtime.read(find_batch, call.principal.name)
        offset = batch.first_offset if batch else kept.stop
        if kept.start > 0 and offset == kept.start:
            text = f"records since that time may have been deleted: the log starts at offset {kept.start}"
            raise OffsetExpired(f"{text}; {await self._reader.retention_hint(kept.start)}", offset=kept.start)
        return offset


def _with_report(state: Position, report: pb.ArchiveReport, *, expired_size: int) -> Position:
    """Apply an archiver's report to the consumer state.

    This is the only function that can advance the deletion approval (``released``).
    """
    state = state._replace(plain=False, fault=checked_text("fault", report.fault))
    if state.released is None:  # any number, even 0, permanently marks the consumer as an archiver's
        state = state._replace(released=0)
    if report.HasField("erasures_finished"):
        if report.erasures_finished > MAX_INT64:
            raise BadRequest(f"erasures_finished ({report.erasures_finished}) must not exceed {MAX_INT64}")
        state = state._replace(erasures_finished=report.erasures_finished)
    if not report.HasField("released"):
        return state
    if report.released > state.position:
        raise BadRequest(
            f"the `released` offset ({report.released}) must not exceed the consumer's position ({state.position})"
        )
    # Clamp the approval to expired records, or it would remain effective after a stolen token is revoked. Exceeding the
    # bound is not an error, because a new master may consider fewer records expired than the one the archiver queried.
    return state._replace(released=min(report.released, expired_size), released_ms=now_ms())


def checked_text(name: str, text: str) -> str:
    if len(text) > NOTE_CHARS or not (text.isascii() and text.isprintable()):
        raise BadRequest(f"invalid {name}: must be at most {NOTE_CHARS} printable ASCII characters")
    return text


def _checked_warn_after(warn_after_ms: int) -> int:
    if warn_after_ms > MAX_WARN_AFTER_MS:
        raise BadRequest(f"warn_after_ms ({warn_after_ms}) must not exceed {MAX_WARN_AFTER_MS}")
    return warn_after_ms


def now_ms() -> int:
    """Return the Unix time in milliseconds."""
    return time.time_ns() // 1_000_000


def version_of(number: int, origin: str) -> str:
    """Return a consumer state's version string, which a client must supply when committing a new position.

    The version consists of the sequence number and the log's history ID. The history ID is included because, after a
    restore, the offsets that a running consumer has read may refer to different records.
    """
    _, _, history = origin.rpartition("-")
    return f"{number}-{history}"


def may_see(principal: Principal, *, owner: str) -> bool:
    """Return whether a consumer with this owner is visible to the principal."""
    return not principal.streams.is_limited or owner == principal.name


def existing(name: str, state: Position | None, principal: Principal) -> Position:
    """Return ``state`` if the consumer exists and is visible to the principal. Otherwise, raise NotFound."""
    if state is not None and state.action != REMOVE and may_see(principal, owner=state.owner):
        return state
    if principal.is_signed:
        raise NotFound("a signed token cannot own a consumer; read from an offset that you save instead")
    remedy = f"an admin can create it with: replicad-cli consumers add {name} --from start"
    if principal.streams.is_limited:
        raise NotFound(f"{principal.name} does not own a consumer named {name}; {remedy} --owner {principal.name}")
    raise NotFound(f"consumer {name} does not exist; {remedy}")


def check_owner(state: Position, call: Call) -> None:
    """Raise Forbidden unless the caller owns the consumer or is an admin."""
    caller = call.principal.name
    if caller != state.owner and not call.has_role(Role.ADMIN):
        raise Forbidden(
            f"{caller} is not the owner of consumer {state.name}; an admin can transfer ownership with: "
            f"replicad-cli consumers reset {state.name} --owner {caller}",
            variant=ErrorVariant.NOT_OWNER,
        )


def check_archiver(state: Position, call: Call, retention: Retention | None) -> None:
    """Raise Forbidden unless an admin has meant this consumer for an archiver, or the caller is an admin."""
    is_listed = retention is not None and state.name in (retention.wait_for or ()) and not state.plain
    if not (state.is_archiver or is_listed or call.has_role(Role.ADMIN)):
        raise Forbidden(
            f"consumer {state.name} was not added for an archiver, and only an admin can change that, because "
            f"retention waits for archivers; as an admin, run: replicad-cli consumers reset {state.name} --archiver",
            variant=ErrorVariant.NOT_OWNER,
        )


def conflict(name: str) -> IdConflict:
    """Return the error for an update that failed because the consumer was modified concurrently."""
    return IdConflict(
        f"consumer {name} has changed: another instance committed, an admin reset it, or the log was restored; "
        "resume from its current position"
    )
