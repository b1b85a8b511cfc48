"""The schema-specific part of log verification, in parts that can run in separate processes.

Indexes and tiles are derived from the batches and are not signed, so they must match the batches exactly. We check that
each verified batch has its entries, then count rows at the end to rule out extra ones. Rows below the start offset are
ignored because they may not have been swept yet.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import cached_property
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from replicad.errors import CorruptionError, IdIndexCorruptionError, PeerError
from replicad.log.base import Base, parse_retention_record, retention_record_id, tree_of
from replicad.log.batch import Tile
from replicad.log.block import BLOCK_RECORDS, next_border
from replicad.log.erasure import ErasureAudit, Order
from replicad.log.limits import MAX_INT64
from replicad.log.range_check import CheckedRange, runs_in
from replicad.log.record import RESERVED_ID_PREFIX
from replicad.log.tree import TILE_WIDTH, Hashes, Tree, edge_start
from replicad.storage.sqlite import database, schema
from replicad.storage.sqlite.batches import log_end
from replicad.storage.sqlite.blocks import blocks_from
from replicad.storage.sqlite.derived import find_tile_corruption
from replicad.storage.sqlite.ids import reserved
from replicad.storage.sqlite.ids.duplicates import DuplicateCheck, check_steps
from replicad.storage.sqlite.ids.entries import are_in_order
from replicad.storage.sqlite.ids.lookup import IndexCheck, stored_ids
from replicad.storage.sqlite.ids.waiting import WaitingEntries
from replicad.storage.sqlite.orders import stored_orders
from replicad.storage.sqlite.state import NEW_STATE, intact_state, stored_base, stored_state
from replicad.storage.sqlite.steps import Signatures, check_step
from replicad.storage.sqlite.tree import LeafHashCache, read_tree, stored_row, tree_hashes
from replicad.storage.store import Corruption
from replicad.storage.tiles import partial_tiles

# A part takes about half a second, unless the log is so large that there would be too many of them.
PART_RECORDS = 8192
_PART_BYTES = 32 << 20
_MAX_PARTS = 4096
_STEP_BYTES = 4 << 20
_NO_SIGNATURES = Signatures()

_BATCH_CONTAINING = "SELECT max(first_offset) FROM batches WHERE first_offset <= ?"
# Rows below the start offset are skipped. Negative offsets are included so that they are reported as orphans.
_INDEXED_IDS = """SELECT CAST(ifnull(id, '') AS BLOB), "offset" FROM {table}
WHERE "offset" <= :last AND "offset" NOT BETWEEN 0 AND :begin - 1 ORDER BY "offset" """
_COUNT_INDEXED = 'SELECT count(*) FROM {table} WHERE "offset" BETWEEN ? AND ?'
_SURPLUS_BLOCK = "SELECT first_offset FROM blocks WHERE first_offset < 0 OR first_offset > ?"

_COUNT_EXPIRED_TILES = 'SELECT count(*) FROM tiles WHERE level = ? AND "index" >= 0 AND "index" < ?'
_COUNT_KEPT_BATCHES = "SELECT count(*) FROM batches WHERE first_offset NOT BETWEEN 0 AND ? - 1"


class InvalidLogError(Exception):
    """Aborts verification and is converted into a report. Never propagates outside :mod:`replicad.storage`."""

    def __init__(self, offset: int | None, reason: str, *, unknown_key: bool = False) -> None:
        super().__init__(reason)
        self.offset = offset  # first invalid batch, block or entry; None if no particular record is affected
        self.unknown_key = unknown_key  # a signature matches none of the keys


class SignerRun(NamedTuple):
    """Consecutive batches with the same epoch and signer."""

    epoch: int
    first_offset: int
    signer: str


@dataclass(slots=True)
class Verified:
    """A summary of consecutive verified batches."""

    tree: Tree  # includes their records
    last_epoch: int = 0
    batches: int = 0
    signers: list[SignerRun] = field(default_factory=list)
    erasure_audit: ErasureAudit = field(default_factory=ErasureAudit)
    retention_record_offset: int | None = None  # of the record that authorizes the start offset
    leaf_tiles: int = 0  # stored level 0 tiles that they complete
    reserved_ids: int = 0  # rows that the `ids` table must contain for them

    def add_signer(self, run: SignerRun) -> None:
        """Note the next run, unless it continues the last one."""
        if not self.signers or (run.epoch, run.signer) != (self.signers[-1].epoch, self.signers[-1].signer):
            self.signers.append(run)

    def extend(self, later: Verified) -> None:
        """Add the batches that follow."""
        self.tree = later.tree
        self.last_epoch = later.last_epoch
        self.batches += later.batches
        for run in later.signers:
            self.add_signer(run)
        self.erasure_audit.extend(later.erasure_audit)
        if later.retention_record_offset is not None:
            self.retention_record_offset = later.retention_record_offset
        self.leaf_tiles += later.leaf_tiles
        self.reserved_ids += later.reserved_ids


class Part(NamedTuple):
    """The result of :meth:`Inspection.check_part`, which is valid only if the log really has this state before it."""

    root_before: bytes
    epoch_before: int
    verified: Verified


def _surplus_id(offset: int) -> InvalidLogError:
    return InvalidLogError(offset, f"the ID index entry for offset {offset} does not match any record")


@contextmanager
def inspecting(path: Path, *, cluster: str | None) -> Iterator[Inspection]:
    """Open a database read-only. Raises DataDirectoryError if it is not this cluster's log, or StorageError."""
    with database.open_read_only(path) as connection:
        yield Inspection(connection, schema.read_meta(connection, path, cluster=cluster))


class Inspection:
    """The checks of one database. Call :meth:`start` first. Failed checks raise InvalidLogError.

    SQLite errors propagate unchanged, so wrap calls in :func:`replicad.storage.errors.translated`.
    """

    def __init__(self, connection: sqlite3.Connection, meta: dict[str, str]) -> None:
        self._connection = connection
        self._meta_keys = set(meta)
        self._version = int(meta["schema_version"])
        self.cluster = meta.get("cluster", "")
        self.node = meta.get("node", "")
        self.note = meta.get(schema.CHECKPOINT_KEY)  # a backup's embedded checkpoint, if any
        # Set by start(). If it fails, the report uses these defaults.
        self.state = NEW_STATE
        self.base: Base | None = None
        self.begin = 0
        self._ids_from = 0  # all IDs from this offset onward must be indexed

    def orders(self) -> list[Order]:
        """Return the stored erasure orders, whose signatures the caller must verify."""
        return stored_orders(self._connection)

    def start(self) -> None:
        """Check the schema and load the state and log base."""
        schema.check_schema(self._connection)
        has_orders = self._connection.execute("SELECT 1 FROM sqlite_schema WHERE name = 'orders'").fetchone()
        if bool(has_orders) != (self._version == schema.ORDERS_SCHEMA_VERSION):
            raise InvalidLogError(None, f"the tables do not match schema version {self._version}")
        if self._meta_keys - {schema.CHECKPOINT_KEY} != schema.META_KEYS:
            raise InvalidLogError(
                None, f"table `meta` contains the keys {sorted(self._meta_keys)}, expected {sorted(schema.META_KEYS)}"
            )
        self._connection.execute("BEGIN")  # read from a consistent snapshot
        try:
            state = stored_state(self._connection)
            self.base = stored_base(self._connection)
        except CorruptionError as exc:
            raise InvalidLogError(None, str(exc)) from exc
        self.state = state
        self._ids_from = reserved.complete_from(self._connection)
        if self.base:
            self.begin = self.base.begin

    def parts(self) -> list[range]:
        """Split the retained batches into ranges of offsets. The last range is open-ended."""
        records = max(1, self.state.size - self.begin)  # not verified, but only a hint
        file_bytes = self._connection.execute("PRAGMA page_count").fetchone()[0] * database.PAGE_BYTES
        width = max(1, min(PART_RECORDS, records * _PART_BYTES // file_bytes), records // _MAX_PARTS)
        starts = {self.begin}
        with suppress(sqlite3.DatabaseError):  # reported with its offset by the part that cannot be read
            for offset in range(self.begin + width, self.state.size, width):
                starts.add(self._batch_start(offset))
        return [range(start, stop) for start, stop in pairwise([*sorted(starts), MAX_INT64])]

    def _batch_start(self, offset: int) -> int:
        """Return the first offset of the retained batch that contains this offset."""
        (start,) = self._connection.execute(_BATCH_CONTAINING, (offset,)).fetchone()
        return max(self.begin, start) if isinstance(start, int) else self.begin

    def summary_at(self, offset: int) -> Verified:
        """Return an empty summary that starts at a batch, with the stored tree, which is not verified."""
        if offset <= self.begin:
            return Verified(tree_of(self.base))
        return Verified(read_tree(self._connection, offset), log_end(self._connection, offset).last_epoch)

    def check_part(self, offsets: range, signatures: Signatures) -> Part:
        """Verify one of :meth:`parts` without waiting for the earlier ones, by starting from the stored tree."""
        verified = self.summary_at(offsets.start)
        part = Part(verified.tree.root(), verified.last_epoch, verified)
        self.check_batches(verified, until=offsets.stop, signatures=signatures)
        return part

    def check_batches(self, verified: Verified, *, until: int, signatures: Signatures) -> None:
        """Verify the batches that follow ``verified`` and start below ``until``, and add them to it."""
        for checked in self.checked_ranges(verified, until=until, signatures=signatures):
            self._check_ids(checked)
            self._add(checked, verified)

    def checked_ranges(
        self, after: Verified, *, until: int, signatures: Signatures = _NO_SIGNATURES
    ) -> Iterator[CheckedRange]:
        """Like :meth:`check_batches`, but yield the batches instead, and ignore the ID index."""
        tree = after.tree
        last_epoch = after.last_epoch
        while True:
            ranges, error = check_step(
                self._connection, tree, last_epoch=last_epoch, until=until, max_bytes=_STEP_BYTES, signatures=signatures
            )
            for checked in ranges:
                yield checked
                tree = checked.tree
                last_epoch = checked.heads[-1].epoch
            if isinstance(error, PeerError):
                unknown_key = error.reason in ("signer", "signature")
                raise InvalidLogError(tree.size, f"{error.reason}: {error}", unknown_key=unknown_key)
            if isinstance(error, CorruptionError):
                raise InvalidLogError(error.offset, str(error))
            if error:
                raise error
            if not ranges:
                return

    def _add(self, checked: CheckedRange, verified: Verified) -> None:
        verified.tree = checked.tree
        verified.last_epoch = checked.heads[-1].epoch
        verified.batches += len(checked.heads)
        for head, *_ in runs_in(checked.heads):
            verified.add_signer(SignerRun(head.epoch, head.first_offset, head.signer))
        leaf_tiles = [tile.index for tile in checked.tiles if tile.level == 0]
        verified.leaf_tiles += sum(stored_row(self._connection, 0, index) is not None for index in leaf_tiles)

        first = checked.offsets.start
        system = reserved.reserved_among(checked.ids, first)
        verified.reserved_ids += sum(offset >= self._ids_from for offset in system.values())
        verified.erasure_audit.add_records(checked.records, checked.ids, first_offset=first)
        if self.base and (offset := system.get(retention_record_id(self.begin))) is not None:
            with suppress(ValueError):  # an invalid retention record authorizes nothing
                if parse_retention_record(checked.block.payloads[offset - first]) == self.base.retain:
                    verified.retention_record_offset = offset

    @cached_property
    def _waiting(self) -> WaitingEntries | CorruptionError:
        """The in-memory ID index entries that a node would load at startup, or the error raised while loading them."""
        try:
            return WaitingEntries(self._connection, begin=self.begin, size=intact_state(self._connection).size)
        except CorruptionError as exc:
            return exc

    def _check_ids(self, checked: CheckedRange) -> None:
        """Check that the master would recognize each of these IDs as a duplicate."""
        # The master skips the lookup for any ID above greatest_id.
        if self.state.intact and (greatest := reserved.greatest_posted(checked.ids)) > self.state.greatest_id:
            head = checked.head_at(checked.offsets[checked.ids.index(greatest)])
            raise InvalidLogError(head.first_offset, "the batch contains an ID that sorts after the stored greatest_id")
        # A corrupt index or state is reported later, so that the report shows how many records are valid.
        if isinstance(self._waiting, CorruptionError) or checked.offsets.stop > self.state.size:
            return
        check = IndexCheck(self._waiting, checked.ids, checked.offsets.start)
        with suppress(IdIndexCorruptionError):
            check.fetch(self._connection, begin=self.begin)
            if first := min(check.missing(), key=lambda fault: fault.offset, default=None):
                raise InvalidLogError(first.offset, first.reason)

    def check_buckets(self, numbers: range) -> list[Corruption]:
        """Check these buckets of the ID index, and return the first duplicate ID in them, if there is one."""
        waiting = self._waiting
        if isinstance(waiting, CorruptionError):
            raise InvalidLogError(waiting.offset, str(waiting))
        schedule = waiting.buckets.schedule
        size = self.state.size
        duplicates: list[Corruption] = []
        for step in check_steps(size - self.begin, numbers):
            # Reordered entries do not hide any IDs yet, but would cause a later flush to prune the wrong ones.
            flushes = schedule.required_rows(step, begin=self.begin, size=size)
            for row, entries in waiting.buckets.fetch(self._connection, flushes).items():
                offsets = range(schedule.first_flush(row) - schedule.round_records, flushes[row])
                if entries is None or not are_in_order(entries, offsets):
                    raise InvalidLogError(None, str(IdIndexCorruptionError(row)))
            for bucket in step:
                entries = waiting.by_bucket[bucket]
                if entries and not are_in_order(entries, range(schedule.last_flush(bucket, size), size)):
                    raise InvalidLogError(None, "the ID index journal does not match the log")
            check = DuplicateCheck(waiting, step)
            check.fetch(self._connection, begin=self.begin)
            duplicates = sorted([*duplicates, *check.duplicates(self._connection, unique_from=self._ids_from)])[:1]
        return duplicates

    def check_surplus_blocks(self, size: int) -> None:
        """Check that no block extends past the last verified record. Earlier overlaps have been detected already."""
        last_offset = -1  # first offset of the last legitimate block
        if size:
            # Read sequentially, as verification did. A direct lookup could find a forged block inside the last one.
            last_border = next_border(size - 1) - BLOCK_RECORDS
            *_, last = blocks_from(self._connection, max(self.begin, last_border), size)
            if last.end != size:
                raise InvalidLogError(size, "the last block contains records that do not belong to any batch")
            last_offset = last.first_offset
        if row := self._connection.execute(_SURPLUS_BLOCK, (last_offset,)).fetchone():
            raise InvalidLogError(None, f"the block at offset {row[0]} does not belong to any batch")

    def check_surplus_tiles(self, verified: Verified) -> None:
        """After the last batch, check that there are no extra tiles and no extra hashes within a tile."""
        size = verified.tree.size
        # Each level must be complete from the tile containing the start offset. Older tiles may not be swept yet.
        first_kept = {level: index for level, index, _length in partial_tiles(self.begin)}
        expected = verified.leaf_tiles
        for level, hashes in enumerate(verified.tree.edge()[1:], start=1):
            last = Tile(level, edge_start(size, level) // TILE_WIDTH, hashes)
            if hashes and (corruption := find_tile_corruption(self._connection, last)):
                raise InvalidLogError(corruption.offset, corruption.reason)
            expected += last.index - first_kept.get(level, 0) + (1 if hashes else 0)
        (tiles,) = self._connection.execute("SELECT count(*) FROM tiles").fetchone()
        for level, index in first_kept.items():
            (expired,) = self._connection.execute(_COUNT_EXPIRED_TILES, (level, index)).fetchone()
            tiles -= expired
        if tiles != expected:
            raise InvalidLogError(size, f"found {tiles} Merkle tree tiles, expected {expected}")

    def check_surplus_ids(self, verified: Verified, *, last_offset: int = MAX_INT64) -> None:
        """Check that every reserved ID indexed at or below ``last_offset`` belongs to a verified record."""
        for table in reserved.TABLES:
            count_query = _COUNT_INDEXED.format(table=table)
            (rows,) = self._connection.execute(count_query, (self._ids_from, last_offset)).fetchone()
            # Each record from _ids_from onward is known to have its row, so those rows only need to be counted.
            last = last_offset if rows != verified.reserved_ids else min(last_offset, self._ids_from - 1)
            bounds = {"begin": self.begin, "last": last}
            for record_id, offset in self._connection.execute(_INDEXED_IDS.format(table=table), bounds):
                is_plausible = 0 <= offset < verified.tree.size and record_id.startswith(RESERVED_ID_PREFIX.encode())
                if not is_plausible or (offset, record_id) not in stored_ids(self._connection, {offset}):
                    raise _surplus_id(offset)
            if rows != verified.reserved_ids:
                raise InvalidLogError(None, f"table {table} has {rows} rows, expected {verified.reserved_ids}")

    def check_surplus_batches(self, verified: int) -> None:
        """Check that the number of stored batches equals the number verified."""
        (rows,) = self._connection.execute(_COUNT_KEPT_BATCHES, (self.begin,)).fetchone()
        if rows != verified:
            raise InvalidLogError(None, f"found {rows} batches, expected {verified}")

    def check_structure(self) -> str:
        """Run SQLite's integrity check, and return its first complaint or "ok"."""
        return str(self._connection.execute("PRAGMA integrity_check(1)").fetchone()[0])

    def tree_hashes(self, size: int) -> Hashes:
        """Return a hash lookup function for the stored tree. All ``size`` records must have been verified."""
        return tree_hashes(self._connection, self.state._replace(size=size), LeafHashCache())
