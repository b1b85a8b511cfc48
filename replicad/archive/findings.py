"""Search the rows of one archive file. This runs in a :class:`replicad.archive.tasks.FileTask`."""

from __future__ import annotations

import pickle
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import zstandard

from replicad.archive.parquet import ArchivedRange
from replicad.errors import BadRequest
from replicad.log.batch import Tile
from replicad.log.erasure import Order, Orders
from replicad.log.record import SALT_BYTES
from replicad.log.tree import HASH_BYTES, TILE_WIDTH, edge_start
from replicad.query.event import EVENT_TIME, Event
from replicad.search.engine.collectors import Tally
from replicad.search.request import parse_search
from replicad.search.scan import Observations, RecordScan
from replicad.v1 import log_pb2 as pb
from replicad.wire.public import ReadRequest
from replicad.wire.records import Record

SEGMENT_BYTES = 4 << 20  # results are handed over at about this size, which bounds the memory on both sides
_MATCH_BYTES = 512  # the memory of a match, without its content


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchPlan:
    """What to search for, and what to keep of the matches."""

    request: ReadRequest  # ``limit``, ``newest_first`` and whether ``event_order`` is set select the matches to list
    event_time: tuple[str, ...] = ()  # the nodes' search.event_time setting
    is_count: bool = False
    is_evidence: bool = False
    only_exact_id: bool = False  # omit the records that have the filter's ID merely as their key


class ArchivedMatch(NamedTuple):
    """A record to list. Matches sort in the requested order, oldest first."""

    event_ms: int  # 0 unless they are listed in event order
    offset: int
    record: Record
    leaf: bytes  # this and the salt are set only for evidence
    salt: bytes


@dataclass(slots=True)
class Findings:
    """The result for one segment of a file."""

    total: int = 0  # the number of matches
    with_exact_id: int = 0
    withheld: list[tuple[int, int]] = field(
        default_factory=list
    )  # (offset, time_ms) of the content that orders removed
    counts: list[bytes] = field(default_factory=list)  # encoded CountResponse messages
    matches: bytes = b""  # a packed list of ArchivedMatch, which need not be unpacked in order to read the rest
    tiles: list[Tile] = field(default_factory=list)  # for evidence; they replace the same tiles of earlier segments
    observations: Observations = field(default_factory=Observations)
    #: Not raised right away, because the record may turn out to be forged or to belong to another history.
    error: BadRequest | None = None


def pack(value: object) -> bytes:
    return zstandard.compress(pickle.dumps(value), 1)


def unpack(content: bytes) -> Any:
    """Reverse :func:`pack`. The content must come from this command or its workers."""
    return pickle.loads(zstandard.decompress(content))  # noqa: S301


class FileSearch:
    """A :data:`replicad.archive.tasks.Visitor` whose segments contain packed :class:`Findings`."""

    def __init__(self, plan: SearchPlan, orders: Sequence[Order]) -> None:
        """The records that ``orders`` cover are treated as erased, even if the file still has their content."""
        parsed = parse_search(plan.request)
        self._plan = plan
        self._orders = Orders(orders)
        self._scan = RecordScan(parsed, event_time=plan.event_time)
        self._tally = Tally(parsed.grouping)
        self._start_segment()

    def _start_segment(self) -> None:
        self._found = Findings()
        self._scan.observations = self._found.observations
        self._matches: list[ArchivedMatch] = []
        self._size_bytes = 0

    def __call__(self, part: ArchivedRange, must_end: bool) -> bytes | None:
        found = self._found
        for offset in self._orders.offsets_in(part.offsets):
            stored = part.records.at(offset - part.offsets.start, offset=offset)
            if not stored.is_erased and self._orders.covers(stored.id, offset=offset, time_ms=stored.time_ms):
                found.withheld.append((offset, stored.time_ms))
        part = part.with_orders_applied(self._orders)
        try:
            for event in self._scan.matches(part.block):
                self._add(event, part)
        except BadRequest as error:
            found.error = found.error or error
        if self._plan.is_evidence:
            found.tiles += [tile for tile in part.tiles if len(tile.hashes) == TILE_WIDTH * HASH_BYTES]
            self._size_bytes += HASH_BYTES * len(part.hashes)
        if not must_end and self._size_bytes < SEGMENT_BYTES:
            return None
        request = self._plan.request
        matches = sorted(self._matches, reverse=request.newest_first)[: request.limit]
        found.matches = pack(matches)
        if self._plan.is_evidence:
            found.tiles = _needed_tiles(found.tiles, matches, part)
        self._write_tally()
        self._start_segment()
        return pack(found)

    def _add(self, event: Event, part: ArchivedRange) -> None:
        plan = self._plan
        record = Record(*event.record)
        if record.id == plan.request.filter.id:
            self._found.with_exact_id += 1
        elif plan.only_exact_id:
            return
        self._found.total += 1
        if plan.is_count:
            if self._tally.has_enough:
                self._write_tally()
            self._tally.add(event)
            return
        index = record.offset - part.block.first_offset
        event_ms = event.time_ms(EVENT_TIME) if plan.request.event_order else 0
        leaf = part.records.leaves[index] if plan.is_evidence else b""
        salt = part.records.salts[SALT_BYTES * index : SALT_BYTES * (index + 1)] if plan.is_evidence else b""
        self._matches.append(ArchivedMatch(event_ms, record.offset, record, leaf, salt))
        self._size_bytes += _MATCH_BYTES + len(record.payload) + len(part.block.headers[index])

    def _write_tally(self) -> None:
        if self._tally.total:
            response = pb.CountResponse()
            self._tally.write(response)
            self._found.counts.append(response.SerializeToString())
            self._size_bytes += self._tally.size_bytes
            self._tally = Tally(self._tally.grouping)


def _needed_tiles(full: Sequence[Tile], matches: Sequence[ArchivedMatch], last: ArchivedRange) -> list[Tile]:
    """Return the tiles of a segment that inclusion proofs may need, including the partial ones at its end.

    Leaf hashes are needed only in a tile with a match. The first tile may have one in an earlier segment.
    """
    indexes = {match.offset // TILE_WIDTH for match in matches}
    tiles = [tile for tile in full if tile.level > 0 or tile.index in indexes or tile is full[0]]
    for level, hashes in enumerate(last.tree.edge()):
        tiles.append(Tile(level, edge_start(last.tree.size, level) // TILE_WIDTH, hashes))
    return tiles
