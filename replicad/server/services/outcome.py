"""The Outcome RPC, which reports whether a message ID is in the log and at which offset.

Clients use it when the response to a post was lost, so a negative result must be reliable. Any node can confirm that a
record exists. NOT_FOUND, however, is returned only by a master that has just confirmed its leadership with a majority,
because such a master has every acknowledged record.

For events from log shippers, the sender's own event ID (the *key*) is only a prefix of the record ID; see
:mod:`replicad.log.source_ids`. If a caller passes a key instead of an ID, the error lists the matching record IDs.
"""

from __future__ import annotations

from functools import partial

from replicad.config.role import Role
from replicad.core.master import Master
from replicad.errors import (
    BadRequest,
    CorruptionError,
    ErrorVariant,
    NotFound,
    OffsetExpired,
    Unavailable,
)
from replicad.log.parsing import parse_request
from replicad.log.record import MAX_ID_BYTES, RESERVED_ID_PREFIX, StoredRecord, has_id_length
from replicad.log.source_ids import STORED_AS, has_key, stored_as_text
from replicad.query.filters import Filter
from replicad.security.roles import authorize_id
from replicad.server.services.context import NodeContext
from replicad.server.services.reading.reader import LogReader
from replicad.server.services.service import Service
from replicad.server.transport.call import Call, Methods
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs

_KEY_RECORDS = 32  # records examined to build an error message; each may cost a block read


class OutcomeService(Service):
    """Looks up records by ID."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._runtime = node.runtime

    def methods(self) -> Methods:
        return {rpcs.OUTCOME: self._outcome}

    async def _outcome(self, call: Call) -> bytes:
        request = parse_request(pb.OutcomeRequest, call.request)
        offset = await self.find(request.id, call)
        machine = self._runtime.machine
        # Read the commit size before the record. An uncommitted record can be replaced by another that then commits, so
        # only this order guarantees that the committed record has the requested ID.
        is_committed = await self._runtime.visible_size("committed") > offset
        record = await self._record(request.id, offset, call.principal.name)
        nodes = machine.nodes_with(offset + 1) if isinstance(machine, Master) else 1  # a worker can only count itself
        response = pb.OutcomeResponse(offset=offset, epoch=record.epoch, committed=is_committed, nodes=nodes)
        response.time.FromMilliseconds(record.time_ms)
        call.trace.returned(1, [range(offset, offset + 1)], only_system=record.id.startswith(RESERVED_ID_PREFIX))
        return response.SerializeToString()

    async def find(self, message_id: str, call: Call) -> int:
        """Return the message's offset. Raises ServiceError, including NotMaster if a worker cannot find the message.

        If the record is uncommitted, it can still be replaced. Callers that read the record at the returned offset must
        therefore verify its ID.
        """
        call.trace.set_filter(Filter(id=message_id))
        authorize_id(call.principal, message_id)
        try:
            return await self._find_exactly(message_id, call.principal.name)
        except (NotFound, BadRequest) as error:  # a key need not be a valid ID
            if record_ids := await self._ids_with_key(message_id, call):
                raise NotFound(stored_as_text(message_id, record_ids), variant=ErrorVariant.SOURCE_EVENT_ID) from error
            raise

    async def _find_exactly(self, message_id: str, principal: str) -> int:
        if not (has_id_length(message_id) and message_id.isascii() and message_id.isprintable()):
            raise BadRequest(f"invalid ID: must be 1 to {MAX_ID_BYTES} printable ASCII characters")
        runtime = self._runtime
        runtime.check_readable("committed")
        offset = await self._offset_of(message_id, principal)
        if offset is None:
            await self._node.confirm_master(f"looking up ID {message_id!r}", self._node.tuning.read_wait_s)
            # Repeat the lookup, because this node may have become master and gained records in the meantime.
            offset = await self._offset_of(message_id, principal)
        if offset is None:
            raise await self._not_found(message_id)
        return offset

    async def _offset_of(self, message_id: str, principal: str) -> int | None:
        """Return the ID's offset on this node's disk, or None. Waits if the record is still being written."""
        runtime = self._runtime
        if isinstance(runtime.machine, Master):
            offset = runtime.machine.posts.ids.get(message_id)
            if offset is not None and runtime.store.begin <= offset < runtime.log.stored_size:
                return offset  # most receipts are for a record that was just posted
            wait_s = self._node.tuning.read_wait_s
            if offset is not None and not await runtime.wait_for_size("local", offset + 1, wait_s):
                raise Unavailable(
                    f"timed out after {wait_s:g} s waiting for offset {offset} to be written to this node's disk; try "
                    "again"
                )
        offsets = await runtime.read(lambda: runtime.store.find_ids([message_id]), principal)
        return offsets.get(message_id)

    async def _ids_with_key(self, key: str, call: Call) -> list[str]:
        """Return the IDs of up to ``_KEY_RECORDS`` records derived from the sender's event ID ``key``, oldest first.

        Callers without the ``reader`` role see only their own records. Raises NotFound if the lookup reaches that limit
        and none of the records found is visible to the caller.
        """
        runtime = self._runtime
        principal = call.principal.name
        streams = call.principal.streams
        find = partial(runtime.store.offsets_with_key, key, limit=_KEY_RECORDS, streams=streams)
        offsets = await runtime.read(find, principal)
        record_ids = []
        for offset in offsets:
            try:
                record = await self._record_at(offset, key, principal)
            except OffsetExpired:
                continue
            except Unavailable as error:
                if call.has_role(Role.READER):
                    raise
                # The original message may refer to another author's record.
                raise Unavailable("this node cannot look up the ID right now; try again") from error
            has_role = call.has_role(Role.READER) or record.author in (principal, *call.principal.former_names)
            if has_role and streams.includes_id(record.id) and has_key(record.id, key=key):
                record_ids.append(record.id)
                call.trace.returned(1, [range(offset, offset + 1)], only_system=False)
        if not record_ids and len(offsets) == _KEY_RECORDS:
            raise NotFound(
                f"no record has this exact ID: {STORED_AS} a record with a longer ID, but the lookup was abandoned "
                "because too many IDs share this prefix",
                variant=ErrorVariant.SOURCE_EVENT_ID,
            )
        return record_ids

    async def _record(self, message_id: str, offset: int, principal: str) -> StoredRecord:
        """Return the record at ``offset`` after checking that it has the expected ID.

        Raises Unavailable if the record is unreadable, or was truncated (and possibly replaced) after a master change.
        """
        record = await self._record_at(offset, message_id, principal)
        if record.id != message_id:
            raise self._truncated(message_id)
        return record

    async def _record_at(self, offset: int, message_id: str, principal: str) -> StoredRecord:
        """Return the record at an offset found in the ID index. Raises Unavailable or OffsetExpired."""
        runtime = self._runtime
        try:
            [record] = await runtime.disk.read(lambda: list(runtime.store.records([offset])), principal)
        except CorruptionError as exc:
            if offset >= runtime.log.stored_size:  # truncated, not corrupt
                raise self._truncated(message_id) from None
            raise runtime.report_corruption(exc) from exc
        return record

    def _truncated(self, message_id: str) -> Unavailable:
        text = f"{self._node.config.node} has just truncated uncommitted records, including {message_id!r}"
        return Unavailable(f"{text}; query the master")

    async def _not_found(self, message_id: str) -> NotFound:
        """Return the error for an ID that was not found. If retention may have deleted the record, mention that."""
        text = f"ID {message_id!r} is not in the log"
        if begin := self._runtime.store.begin:
            hint = await LogReader(self._node).retention_hint(begin)
            return NotFound(f"{text} at or after offset {begin}; {hint}", offset=begin)
        return NotFound(text)
