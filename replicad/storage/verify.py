"""Verify a log offline, with only the public keys.

The log is undamaged if every batch passes the checks of a worker, from the first kept one on, and if the indexes and
tiles match it exactly. A log that begins after offset 0 must have the retain record that allows it. Only checkpoints
prove it (:mod:`replicad.storage.evidence`). Nothing in the data directory is trusted, and nothing is changed.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from replicad.errors import (
    DamagedError,
    DataDirectoryError,
    PeerError,
    PromiseLostError,
    StorageError,
    VerificationError,
)
from replicad.files import exists
from replicad.log.base import Base, begin_of, parse_retain, retain_id, tree_of
from replicad.log.batch import Batch, Tile
from replicad.log.body import decode_records
from replicad.log.check import check_batch, check_records
from replicad.log.keyring import Keyring
from replicad.log.limits import MAX_INT64
from replicad.log.state import Membership
from replicad.log.tree import Tree, root_at
from replicad.storage.errors import opening, translated
from replicad.storage.evidence import NO_EVIDENCE, NO_PROOF, Evidence, Proof
from replicad.storage.lock import DirectoryLock
from replicad.storage.sqlite import schema
from replicad.storage.sqlite.derived import find_entry_damage, find_tile_damage
from replicad.storage.sqlite.reader import (
    StoredState,
    has_valid_ranges,
    id_bound,
    stored_base,
    stored_batches,
    stored_state,
    tree_hashes,
)
from replicad.storage.store import Corruption
from replicad.storage.tiles import partial_tiles


@dataclass(frozen=True, slots=True)
class Violation:
    """Why a log is not valid."""

    offset: int | None  # of the first invalid record; None if the error concerns no record
    reason: str
    unknown_key: bool = False  # the signature matches none of the given keys: it is forged, or a key is missing
    check: str = ""  # the failed check of a checkpoint; "" if the log is damaged


class Signing(NamedTuple):
    """Consecutive batches of one epoch with one signer."""

    epoch: int
    first_offset: int
    signer: str


@dataclass(frozen=True, slots=True)
class Report:
    """The result of a verification.

    ``records``, ``batches``, ``epochs``, ``last_epoch`` and ``root`` describe the valid prefix of the log. That is
    the whole log if ``fault`` is None. (An invalid index or tile may concern a record below ``records``.)
    """

    cluster: str
    node: str  # from the table meta
    records: int
    batches: int
    epochs: int  # the number of different epochs
    last_epoch: int  # 0 for none
    root: bytes
    commit_size: int  # from the table state
    fault: Violation | None
    signers: tuple[Signing, ...] = ()
    proof: Proof = NO_PROOF
    begin: int = 0  # the records below it were dropped; ``records`` includes them

    @property
    def ok(self) -> bool:
        return self.fault is None


class _ViolationError(Exception):
    """Ends a verification; never leaves this module."""

    def __init__(self, offset: int | None, reason: str, *, unknown_key: bool = False) -> None:
        super().__init__(reason)
        self.violation = Violation(offset, reason, unknown_key)


def verify_directory(
    data_dir: Path,
    *,
    cluster: str,
    keyring: Keyring,
    evidence: Evidence = NO_EVIDENCE,
) -> Report:
    """Verify all records, roots and signatures of a log, and its indexes and tiles. Compare it with checkpoints.

    ``data_dir`` is the data directory of a stopped node, a copy of one, or a backup. Keeps only a few batches in
    memory. Returns a report even if the log is not valid. Raises DataDirectoryError, with the remedy, if there is no
    log, a daemon uses it, it is of another cluster or schema version, or it cannot be opened. Raises DamagedError if
    nothing can be read.
    """
    path = schema.existing_database(data_dir)
    if path == data_dir:
        schema.check_backup(path)
    with nullcontext() if path == data_dir else closing(DirectoryLock(data_dir, shared=True)):
        with open_read_only(path) as connection:
            verification = _Verification(connection, path, cluster, keyring)
            violation: Violation | None = None
            try:
                with translated(f"read {path}"):
                    verification.run()
                    verification.prove(evidence)
            except VerificationError as exc:
                violation = Violation(None, str(exc), check=exc.check)
            except _ViolationError as exc:
                violation = exc.violation
            except StorageError as exc:
                violation = Violation(verification.tree.size, str(exc))
        if violation is None:
            try:
                schema.check_wal(path)
            except PromiseLostError as exc:
                violation = Violation(verification.tree.size, str(exc))
        return verification.report(violation)


@contextmanager
def open_read_only(path: Path) -> Iterator[sqlite3.Connection]:
    """Open a read-only connection. If there is a WAL, SQLite must be able to write its shared index beside it."""
    wal = schema.wal_path(path)
    no_wal = not exists(wal) or wal.stat().st_size == 0
    with opening(path):
        connection = schema.connect(path, mode="ro&immutable=1" if no_wal else "ro")
    with closing(connection):
        try:
            with opening(path):
                schema.set_up(connection, cache_kib=schema.WRITER_CACHE_KIB)
                connection.execute("PRAGMA cell_size_check = ON")
                connection.execute("SELECT count(*) FROM sqlite_schema").fetchone()  # SQLite opens the file only now
        except DataDirectoryError as exc:
            if no_wal:
                raise
            raise DataDirectoryError(
                f"{exc}. The newest batches are in {wal.name}, which SQLite can read only if it may write "
                f"{path.name}-shm in the same directory: copy the directory to where you may write, and verify the copy"
            ) from exc
        yield connection


class _Verification:
    """One pass over the log; ``tree`` is over the records that have been verified so far."""

    def __init__(
        self,
        connection: sqlite3.Connection,
        path: Path,
        cluster: str,
        keyring: Keyring,
    ) -> None:
        self._connection = connection
        self._check = partial(check_batch, cluster=cluster, keyring=keyring)
        self.tree = Tree()
        self._base: Base | None = None
        self._begin = self._ids_from = 0
        self._retain_offset: int | None = None  # of the record that allows the begin
        self._last_tiles: dict[int, Tile] = {}  # of each level
        self._batches = self._epochs = self._last_epoch = 0
        self._signers: list[Signing] = []
        self._proof = NO_PROOF
        self._meta = schema.read_meta(connection, path, cluster=cluster)
        self._state = StoredState(0, "", 0, Membership(), intact=True)

    def run(self) -> None:
        """Verify the log. Raises _ViolationError for the first invalid record."""
        schema.check_schema(self._connection)
        if self._meta.keys() - {schema.CHECKPOINT_KEY} != schema.META_KEYS:
            raise _ViolationError(None, f"meta has the rows {sorted(self._meta)}, not {sorted(schema.META_KEYS)}")
        self._connection.execute("BEGIN")  # all statements see the same state of the log
        try:
            self._state, self._base = stored_state(self._connection), stored_base(self._connection)
        except DamagedError as exc:
            raise _ViolationError(None, str(exc)) from exc
        self.tree, self._begin, self._ids_from = tree_of(self._base), begin_of(self._base), id_bound(self._connection)
        if self._base:
            self._last_tiles = {tile.level: tile for tile in self._base.tiles()}
        try:
            for batch, intact in stored_batches(self._connection, self._begin):
                self._check_batch(batch)
                if not intact:
                    raise _ViolationError(batch.first_offset, f"the batch at {batch.first_offset} has a wrong checksum")
            self._check_last_tiles()
        except _ViolationError:
            self._check_surplus_ids(self.tree.size - 1)  # their offsets are lower than the one just found
            raise
        self._check_surplus_ids(MAX_INT64)
        self._check_end()

    def prove(self, evidence: Evidence) -> None:
        """Compare the verified log with checkpoints. Raises VerificationError."""
        root = partial(root_at, tree_hashes(self._connection, self.tree.size))
        self._proof = evidence.prove(
            self._meta.get(schema.CHECKPOINT_KEY), sizes=range(self._begin, self.tree.size + 1), root_at=root
        )
        if self._proof.cosigned and self._proof.size <= (self._retain_offset or -1):  # any one key can append it
            text = f"it begins at offset {self._begin}, and no checkpoint proves the retain record that allows this"
            raise VerificationError("begin", f"{text}: its older records were cut off, or you need a newer checkpoint")

    def report(self, violation: Violation | None) -> Report:
        return Report(
            cluster=self._meta["cluster"],
            node=self._meta.get("node", ""),
            records=self.tree.size,
            batches=self._batches,
            epochs=self._epochs,
            last_epoch=self._last_epoch,
            root=self.tree.root(),
            commit_size=self._state.commit_size,
            fault=violation,
            signers=tuple(self._signers),
            proof=self._proof,
            begin=self._begin,
        )

    def _check_batch(self, batch: Batch) -> None:
        if not has_valid_ranges(batch):
            raise _ViolationError(self.tree.size, f"the batch at offset {batch.first_offset} has invalid numbers")
        try:
            append, tree = self._check(batch, tree=self.tree, last_epoch=self._last_epoch)
        except PeerError as exc:
            unknown_key = exc.reason in ("signer", "signature")
            raise _ViolationError(self._locate(batch), f"{exc.reason}: {exc}", unknown_key=unknown_key) from exc
        _raise(find_entry_damage(self._connection, append, ids_from=self._ids_from))
        if self._base and (own := retain_id(self._begin)) in append.ids:
            index = append.ids.index(own)
            if _is_record_of(self._base, decode_records(batch.body).payloads[index]):
                self._retain_offset = batch.first_offset + index
        self._last_tiles |= {tile.level: tile for tile in append.tiles}
        self.tree = tree
        self._batches += 1
        if batch.epoch != self._last_epoch or batch.signer != self._signers[-1].signer:
            self._signers.append(Signing(batch.epoch, batch.first_offset, batch.signer))
        self._epochs += batch.epoch != self._last_epoch
        self._last_epoch = batch.epoch

    def _locate(self, batch: Batch) -> int:
        """Return the offset of the first invalid record of a batch; if that is unknown, of the batch."""
        if batch.first_offset != self.tree.size:
            return self.tree.size
        try:
            records = decode_records(batch.body)
        except PeerError:
            return batch.first_offset
        if len(records) != batch.count:
            return batch.first_offset
        for index in range(batch.count):
            offset = batch.first_offset + index
            if records.leaves[index][:1] != records.leaves[0][:1]:  # another version
                return offset
            try:
                check_records(replace(batch, first_offset=offset, count=1), records.cut(index, index + 1))
            except PeerError:
                return offset
        return batch.first_offset

    def _check_last_tiles(self) -> None:
        """Check the last tile of each level, which may be partial, and that there are no surplus tiles."""
        for tile in self._last_tiles.values():
            _raise(find_tile_damage(self._connection, tile))
        dropped = {level: index for level, index, _ in partial_tiles(self._begin)}  # the sweep may not have ended
        expected = sum(tile.index + 1 - dropped.get(tile.level, 0) for tile in self._last_tiles.values())
        (tiles,) = self._connection.execute("SELECT count(*) FROM tiles").fetchone()
        query = 'SELECT count(*) FROM tiles WHERE level = ? AND "index" >= 0 AND "index" < ?'
        tiles -= sum(self._connection.execute(query, place).fetchone()[0] for place in dropped.items())
        if tiles != expected:
            raise _ViolationError(self.tree.size, f"there are {tiles} tiles, but the log has {expected}")

    def _check_surplus_ids(self, last: int) -> None:
        """Check that the index has no ids up to offset ``last`` other than those of the verified records."""
        place = {"last": last, "first": self._ids_from, "size": self.tree.size}
        rows = 'FROM ids WHERE "offset" <= :last AND "offset" NOT BETWEEN 0 AND :first - 1'
        (count,) = self._connection.execute(f"SELECT count(*) {rows}", place).fetchone()
        if count == max(0, self.tree.size - self._ids_from):
            return
        surplus = 'GROUP BY "offset" HAVING "offset" < 0 OR "offset" >= :size OR count(*) > 1'
        (offset,) = self._connection.execute(f'SELECT "offset" {rows} {surplus} LIMIT 1', place).fetchone() or (None,)
        raise _ViolationError(offset, f"the index of ids has an id at offset {offset} that no record has")

    def _check_end(self) -> None:
        size, state = self.tree.size, self._state
        if self._base and self._retain_offset is None:
            why = "its older records were cut off, or the node has not caught up since it got its base"
            raise _ViolationError(None, f"it begins at offset {self._begin}, but has no retain record for that: {why}")
        query = "SELECT count(*) FROM batches WHERE first_offset NOT BETWEEN 0 AND ? - 1"
        (rows,) = self._connection.execute(query, (self._begin,)).fetchone()
        if rows != self._batches:
            raise _ViolationError(None, f"there are {rows} batches, but the log consists of {self._batches}")
        if not 0 <= state.commit_size <= size:
            raise _ViolationError(size, f"the commit size is {state.commit_size}, but the log has {size} records")
        if state.promised_epoch < self._last_epoch:
            text = f"the promised epoch is {state.promised_epoch}, but the last record is of epoch {self._last_epoch}"
            raise _ViolationError(None, text)
        if not state.intact:
            raise _ViolationError(None, "the stored promise of the node is damaged: its checksum is wrong")
        damage = self._connection.execute("PRAGMA integrity_check(1)").fetchone()[0]
        if damage != "ok":
            raise _ViolationError(None, f"the database file is damaged: {damage}")


def _is_record_of(base: Base, payload: bytes) -> bool:
    try:
        return parse_retain(payload) == base.retain
    except ValueError:
        return False


def _raise(mismatch: Corruption | None) -> None:
    if mismatch is not None:
        raise _ViolationError(mismatch.offset, mismatch.reason)
