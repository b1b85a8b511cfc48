"""Serve the consumer RPCs and report consumer lag in the status and metrics. Only the master does either.

To update a consumer, the master performs a linearizable read of its latest position record and appends a record with
the next sequence number. Because that number is part of the record ID and IDs are unique, only one of two concurrent
updates can succeed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from copy import copy
from functools import partial
from typing import NamedTuple

from replicad.config.principals import Principal
from replicad.core.master import Master
from replicad.errors import (
    IdConflict,
    OffsetExpired,
    Unavailable,
    WriteConcernTimeout,
)
from replicad.log.parsing import parse_request
from replicad.log.position import Position
from replicad.process.metric import Metric, Values
from replicad.server.node.runtime import origin_at
from replicad.server.services.consumers.changes import (
    MAX_WARN_AFTER_MS,
    Changes,
    RetentionView,
    conflict,
    existing,
    may_see,
    now_ms,
    version_of,
)
from replicad.server.services.consumers.positions import Positions
from replicad.server.services.context import NodeContext, master_changed
from replicad.server.services.post.rate_limits import RateLimits
from replicad.server.services.reading.reader import LogReader
from replicad.server.services.restraint import RestraintService
from replicad.server.services.service import Service
from replicad.server.transport.access import Access
from replicad.server.transport.call import Call, Methods
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from replicad.wire.consumers import Change, checked_name
from replicad.wire.v1.log_pb2 import StatusResponse

WATCH_S = 1.0  # refresh interval for the status and metrics


class _Snapshot(NamedTuple):
    commit_size: int
    consumers: Sequence[pb.Consumer]


def consumers_for(principal: Principal, consumers: Iterable[pb.Consumer]) -> list[pb.Consumer]:
    """Filter and redact the consumers according to the principal's access."""
    visible = [copy(consumer) for consumer in consumers if may_see(principal, owner=consumer.owner)]
    if principal.streams.is_limited:
        for consumer in visible:
            consumer.expired = 0  # could reveal another consumer's position
    return visible


def _listing_for(principal: Principal, consumers: Iterable[pb.Consumer]) -> bytes:
    visible = consumers_for(principal, consumers)
    return pb.ListConsumersResponse(consumers=visible, streams=principal.streams.patterns).SerializeToString()


class ConsumerService(Service):
    """Lists and modifies consumers."""

    METRICS = (
        Metric(
            "archive_broken",
            "1 while the archiver reports an archive fault that it cannot repair. Only on the master.",
            label="consumer",
        ),
        Metric("consumer_lag_records", "Records the consumer has not processed. Only on the master.", label="consumer"),
        Metric("consumer_lag_seconds", "Age of the oldest unprocessed record. Only on the master.", label="consumer"),
        Metric(
            "consumer_warn_after_seconds",
            "Lag at which the consumer is reported as late. Only on the master.",
            label="consumer",
        ),
    )

    def __init__(
        self,
        node: NodeContext,
        access: Access,
        rate_limits: RateLimits,
        restraint: RestraintService,
        retention: RetentionView,
    ) -> None:
        self._node = node
        self._runtime = node.runtime
        self._reader = LogReader(node)
        self._rate_limits = rate_limits
        self._restraint = restraint
        self._retention = retention
        self._positions = Positions(node.runtime.store)
        self._changes = Changes(node, self._positions, access, retention)
        self._snapshot = _Snapshot(0, ())  # cached because the status and metrics must not read from disk

    def methods(self) -> Methods:
        return {
            rpcs.LIST_CONSUMERS: self._list,
            rpcs.ADD_CONSUMER: self._change,
            rpcs.RESET_CONSUMER: self._change,
            rpcs.REMOVE_CONSUMER: self._change,
            rpcs.COMMIT_CONSUMER: self._change,
        }

    async def run(self) -> None:
        """Refresh the snapshot periodically."""
        runtime = self._runtime
        while True:
            # The read itself reports corruption, and a concurrent deletion will have finished by the next iteration.
            with suppress(Unavailable, OffsetExpired):
                # visible_size() may write to disk, so skip it if there are no consumers.
                has_any = partial(self._positions.has_any, runtime.log.commit_size)
                if isinstance(runtime.machine, Master) and await runtime.read(has_any):
                    await self._read_all(await runtime.visible_size("committed"))
            await asyncio.sleep(WATCH_S)

    def metrics(self) -> Values:
        if self._node.acting_master is None:
            return {}
        consumers = self._snapshot.consumers
        return {
            "archive_broken": {consumer.name: bool(consumer.fault) for consumer in consumers},
            "consumer_lag_records": {consumer.name: consumer.lag for consumer in consumers},
            "consumer_lag_seconds": {consumer.name: consumer.lag_ms / 1000 for consumer in consumers},
            "consumer_warn_after_seconds": {consumer.name: consumer.warn_after_ms / 1000 for consumer in consumers},
        }

    def add_status(self, status: StatusResponse) -> None:
        if isinstance(self._runtime.machine, Master):
            status.consumers.extend(self._snapshot.consumers)

    async def _list(self, call: Call) -> bytes:
        """Handle ListConsumers: return the named consumer, or all consumers if no name is specified."""
        name = parse_request(pb.ListConsumersRequest, call.request).name
        if name:
            checked_name(name)
        caller = call.principal.name
        master = self._node.master_for_posts()
        size = await self._reader.readable_size("linearizable")
        if not name:
            consumers = await self._read_all(size, caller)
            return _listing_for(call.principal, consumers)
        newest = await self._runtime.read(partial(self._positions.newest, name, size), caller)
        state = existing(name, newest, call.principal)
        consumer = await self._runtime.read(partial(self._describe, state, size, origin_at(master)), caller)
        return _listing_for(call.principal, [consumer])

    async def _change(self, call: Call) -> bytes:
        """Handle the four RPCs that modify a consumer, and return the updated consumer."""
        runtime = self._runtime
        request: Change = parse_request(call.rpc.request, call.request)
        checked_name(request.name)
        caller = call.principal.name
        master = self._node.master_for_posts()
        size = await self._reader.readable_size("linearizable")
        newest = await runtime.read(partial(self._positions.newest, request.name, size), caller)

        state = await self._changes.apply(request, newest, size, call)
        if state != newest:
            if self._node.master_for_posts() is not master:  # the state was derived in another epoch
                raise master_changed()
            await self._append(state, caller)
            size = await runtime.visible_size("committed")
            if call.rpc is not rpcs.COMMIT_CONSUMER:
                await self._read_all(size, caller)  # make an admin's change visible in the status immediately

        consumer = await runtime.read(partial(self._describe, state, size, origin_at(master)), caller)
        [consumer] = consumers_for(call.principal, [consumer])
        response: bytes = call.rpc.response(consumer=consumer).SerializeToString()
        return response

    async def _append(self, state: Position, author: str) -> None:
        """Append the position record and wait for it to commit. Raises ServiceError."""
        message = state.message()
        if error := self._restraint.error_for(author, self._node.master()):
            self._restraint.rejected(author, error)
            raise error
        self._rate_limits.charge(author, message)
        retention = self._node.config.retention
        may_free_space = retention is not None and retention.waits_for(state.name, is_archiver=state.is_archiver)
        try:
            await self._node.append_committed(message, author, uses_reserve=may_free_space)
        except IdConflict as exc:
            raise conflict(state.name) from exc
        except WriteConcernTimeout as exc:
            raise Unavailable(f"the change to consumer {state.name} is not committed yet; try again") from exc

    async def _read_all(self, size: int, principal: str = "") -> Sequence[pb.Consumer]:
        """Return all consumers as of commit size ``size``, and update the cached consumer list."""
        origin = origin_at(self._runtime.machine)

        def describe_all() -> list[pb.Consumer]:
            awaited = self._awaited(size)
            return [self._describe(state, size, origin, awaited) for state in self._positions.all(size)]

        consumers = await self._runtime.read(describe_all, principal)
        if size >= self._snapshot.commit_size:  # a slow read must not replace the result of a later one
            self._snapshot = _Snapshot(size, consumers)
        return consumers

    def _describe(self, state: Position, size: int, origin: str, awaited: Sequence[str] | None = None) -> pb.Consumer:
        """Return the consumer's state and lag as of this commit size. Reads from disk.

        A caller that describes many consumers can pass the result of :meth:`_awaited`.
        """
        if awaited is None:
            awaited = self._awaited(size)
        waiting = self._positions.first_waiting(state, size, now_ms=now_ms())
        return pb.Consumer(
            name=state.name,
            position=state.position,
            owner=state.owner,
            note=state.note,
            version=version_of(state.number, origin),
            lag=size - waiting.offset,
            lag_ms=0 if waiting.time_ms is None else max(0, now_ms() - waiting.time_ms),
            warn_after_ms=MAX_WARN_AFTER_MS if self._changes.is_hold(state) else state.warn_after_ms,
            action=state.action,
            origin=state.origin,
            commit_size=size,
            released=state.released,
            # If a clock error dated the approval in the future, it must not be treated as recent.
            release_age_ms=abs(now_ms() - state.released_ms) if state.released_ms else 0,
            fault=state.fault,
            erasures_finished=state.erasures_finished,
            plain=state.plain,
            archiver=state.is_archiver,
            given_up=state.given_up,
            limited=state.limited,
            begin=self._retention.common_begin(size),
            expired=self._size_to_release(state.name, size, awaited),
        )

    def _awaited(self, size: int) -> Sequence[str]:
        settings = self._node.config.retention
        return self._positions.awaited(settings, size) if settings else ()

    def _size_to_release(self, archiver: str, size: int, awaited: Sequence[str]) -> int:
        """Return the offset up to which an archiver should verify its archive and approve deletion.

        Records that retention must keep for another consumer are excluded, because the approval could expire before
        they can be deleted.
        """
        if self._node.config.retention is None:
            return 0
        releasable = self._retention.expired_size
        for name in awaited:
            if name != archiver:
                other = self._positions.newest(name, size)
                releasable = min(releasable, other.position if other else 0)
        return releasable
