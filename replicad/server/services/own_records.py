"""The FindOwn RPC, with which an import learns what the log already contains (importer/overlap.py)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from replicad.errors import BadRequest, OffsetExpired, Unavailable
from replicad.log.parsing import parse_request
from replicad.log.record import MAX_ID_BYTES, parse_leaf
from replicad.security.roles import authorize_id
from replicad.server.services.context import NodeContext
from replicad.server.services.service import Service
from replicad.server.transport.call import Call, Methods
from replicad.wire import rpcs
from replicad.wire.v1.log_pb2 import FindOwnRequest, FindOwnResponse

NAMESAKES = 2  # the newest records with an ID's NAME that are examined
HEADERS_BYTES = 1 << 20  # in a response


class _Found(NamedTuple):
    offset: int
    id: str
    headers: bytes


class OwnRecordsService(Service):
    """Looks up many source entry IDs at once, among the records that the caller has posted."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._runtime = node.runtime

    def methods(self) -> Methods:
        return {rpcs.FIND_OWN: self._find_own}

    async def _find_own(self, call: Call) -> bytes:
        ids = list(parse_request(FindOwnRequest, call.request, fields=rpcs.FIND_OWN_IDS).ids)
        for record_id in ids:
            if len(record_id) > 2 * MAX_ID_BYTES:
                raise BadRequest("an ID is too long")
            authorize_id(call.principal, record_id)
        self._runtime.check_readable("committed")
        await self._node.confirm_master("looking up imported entries", self._node.tuning.read_wait_s)
        commit_size = await self._runtime.visible_size("committed")
        author = call.principal.name
        try:
            found = await self._runtime.read(lambda: self._read(ids, author), author)
        except OffsetExpired as exc:
            raise Unavailable("retention has just deleted some of the records; try again") from exc
        offsets = sorted({record.offset for records in found for record in records})
        if offsets and offsets[-1] >= commit_size:  # the caller would skip an entry that can still be lost
            raise Unavailable("some of the records are not committed yet; try again", retry_after_s=0.1)
        call.trace.returned(len(offsets), (range(offset, offset + 1) for offset in offsets), only_system=False)

        response = FindOwnResponse()
        left_bytes = HEADERS_BYTES
        for index, records in enumerate(found):
            if records:
                record = next((record for record in records if record.id.startswith(ids[index])), records[-1])
                left_bytes -= len(record.headers)
                headers = record.headers if left_bytes >= 0 else b""
                response.records.add(index=index, id=record.id, headers=headers, has_namesakes=len(records) > 1)
        return response.SerializeToString()

    def _read(self, ids: Sequence[str], author: str) -> list[list[_Found]]:
        """Return the author's records for each ID, oldest first. Raises CorruptionError or OffsetExpired."""
        store = self._runtime.store
        names = [record_id.rpartition("~")[0] for record_id in ids]
        by_name = store.offsets_with_names(names)
        exact = store.find_ids([record_id for record_id, offsets in zip(ids, by_name, strict=True) if offsets])
        candidates = [
            [exact[record_id]] if record_id in exact else offsets[-NAMESAKES:]
            for record_id, offsets in zip(ids, by_name, strict=True)
        ]
        own = {}
        left_bytes = HEADERS_BYTES
        for record in store.records(sorted(set[int]().union(*candidates))):
            leaf = parse_leaf(record.leaf)
            if leaf.author == author:
                headers = b"" if record.is_erased or left_bytes < 0 else record.headers
                left_bytes -= len(headers)
                own[record.offset] = _Found(record.offset, leaf.id, headers)
        return [
            [own[offset] for offset in offsets if offset in own and own[offset].id.startswith(f"{name}~")]
            for name, offsets in zip(names, candidates, strict=True)
        ]
