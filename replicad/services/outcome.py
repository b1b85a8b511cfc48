"""Outcome: whether the message with an id is in the log, and where.

A client asks after a post whose answer was lost, and relies on a "no". So only a master that a majority has just
confirmed answers NOT_FOUND: it has every acknowledged record. Any node can answer "yes".

The gateway stores an event of a log shipper under an id that only begins with the sender's own, its *key*
(:mod:`replicad.log.source_ids`). If a caller gives such a key, the error names the ids of these records.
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
from replicad.security.roles import authorize_id
from replicad.services.context import NodeContext
from replicad.services.reading.reader import LogReader
from replicad.services.service import Service
from replicad.transport.call import Call, Methods
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from replicad.wire.filters import Filter

_KEY_RECORDS = 32  # that are looked at for an error's text; each can cost the read of a block


class OutcomeService(Service):
    """Finds a record by its id."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._runtime = node.runtime

    def methods(self) -> Methods:
        return {rpcs.OUTCOME: self._outcome}

    async def _outcome(self, call: Call) -> bytes:
        request = parse_request(pb.OutcomeRequest, call.request)
        offset = await self.find(request.id, call)
        machine = self._runtime.machine
        # The order matters. An uncommitted record can be replaced, and the other one committed. Only a record that is
        # read after the commit size shows that the committed record has this id.
        is_committed = await self._runtime.visible_size("committed") > offset
        record = await self._record(request.id, offset, call.principal.name)
        nodes = machine.nodes_with(offset + 1) if isinstance(machine, Master) else 1  # a worker knows only of itself
        response = pb.OutcomeResponse(offset=offset, epoch=record.epoch, committed=is_committed, nodes=nodes)
        response.time.FromMilliseconds(record.time_ms)
        call.trace.returned(1, [range(offset, offset + 1)], only_system=record.id.startswith(RESERVED_ID_PREFIX))
        return response.SerializeToString()

    async def find(self, message_id: str, call: Call) -> int:
        """Return the offset of the message. Raises ServiceError; NotMaster on a worker that lacks it.

        Another record can take that offset until it is committed, so compare the id of the record that you read there.
        """
        call.trace.asked(Filter(id=message_id))
        authorize_id(call.principal, message_id)
        try:
            return await self._find_exactly(message_id, call.principal.name)
        except (NotFound, BadRequest) as error:  # a key need not be a valid id
            if record_ids := await self._ids_with_key(message_id, call):
                raise NotFound(stored_as_text(message_id, record_ids), variant=ErrorVariant.SOURCE_EVENT_ID) from error
            raise

    async def _find_exactly(self, message_id: str, principal: str) -> int:
        if not (has_id_length(message_id) and message_id.isascii() and message_id.isprintable()):
            raise BadRequest(f"invalid id: an id has 1 to {MAX_ID_BYTES} characters of printable ASCII")
        runtime = self._runtime
        runtime.check_readable("committed")
        offset = await self._offset_of(message_id, principal)
        if offset is None:
            await self._node.confirm_master(f"outcome of id {message_id!r}", self._node.tuning.read_wait_s)
            # Look again: this node may have become the master, with a longer log, since the first look.
            offset = await self._offset_of(message_id, principal)
        if offset is None:
            raise await self._not_found(message_id)
        return offset

    async def _offset_of(self, message_id: str, principal: str) -> int | None:
        """Return the offset of the id on this node's disk, or None. Wait for a record that is being written."""
        runtime = self._runtime
        if isinstance(runtime.machine, Master):
            offset = runtime.machine.posts.ids.get(message_id)
            if offset is not None and runtime.store.begin <= offset < runtime.log.stored_size:
                return offset  # most receipts are for a record that was just posted
            wait_s = self._node.tuning.read_wait_s
            if offset is not None and not await runtime.wait_for_size("local", offset + 1, wait_s):
                raise Unavailable(f"offset {offset} is not on this node's disk after {wait_s:g} s; try again")
        offsets = await runtime.read(lambda: runtime.store.find_ids([message_id]), principal)
        return offsets.get(message_id)

    async def _ids_with_key(self, key: str, call: Call) -> list[str]:
        """Return some ids of the records with this key, the oldest first. A mere writer gets only its own.

        Raises NotFound if there are too many records to tell.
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
                # The error's text may be about another author's record.
                raise Unavailable("this node cannot look up the id now; try again") from error
            has_role = call.has_role(Role.READER) or record.author == principal
            if has_role and streams.includes_id(record.id) and has_key(record.id, key=key):
                record_ids.append(record.id)
                call.trace.returned(1, [range(offset, offset + 1)], only_system=False)
        if not record_ids and len(offsets) == _KEY_RECORDS:
            raise NotFound(
                f"no record has exactly this id, and {STORED_AS} too many records to look for yours",
                variant=ErrorVariant.SOURCE_EVENT_ID,
            )
        return record_ids

    async def _record(self, message_id: str, offset: int, principal: str) -> StoredRecord:
        """Return the record with that id.

        Raises Unavailable if it cannot be read, or if this node has truncated it for a new master since, and perhaps
        stored another.
        """
        record = await self._record_at(offset, message_id, principal)
        if record.id != message_id:
            raise self._truncated(message_id)
        return record

    async def _record_at(self, offset: int, message_id: str, principal: str) -> StoredRecord:
        """Return the record at the offset that the index has for this id or key. Raises Unavailable, OffsetExpired."""
        runtime = self._runtime
        try:
            [record] = await runtime.disk.read(lambda: list(runtime.store.records([offset])), principal)
        except CorruptionError as exc:
            if offset >= runtime.log.stored_size:  # it is missing for a good reason
                raise self._truncated(message_id) from None
            raise runtime.damaged(exc) from exc
        return record

    def _truncated(self, message_id: str) -> Unavailable:
        text = f"{self._node.config.node} has truncated uncommitted records since, including {message_id!r}"
        return Unavailable(f"{text}; ask the master")

    async def _not_found(self, message_id: str) -> NotFound:
        """Return the error for a missing id. If retention has dropped records, the id may have been among them."""
        text = f"id {message_id!r} is not in the log"
        if begin := self._runtime.store.begin:
            hint = await LogReader(self._node).retention_hint(begin)
            return NotFound(f"{text} from offset {begin} on; {hint}", offset=begin)
        return NotFound(text)
