"""Access the metadata and state of a database that is not open as a store. Used by init, backup and restore."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from replicad.log.batch import Batch
from replicad.log.erasure import Order
from replicad.log.state import Stamps
from replicad.storage.errors import opening, translated
from replicad.storage.sqlite import database, schema
from replicad.storage.sqlite.batches import heads_from, last_batch_offset, log_end
from replicad.storage.sqlite.orders import stored_orders, write_orders
from replicad.storage.sqlite.state import (
    StoredState,
    intact_state,
    stored_stamps,
    stored_state,
    write_stamps,
    write_state,
)


class NodeState(NamedTuple):
    """What a node stores besides its records, and the Merkle root of those."""

    state: StoredState
    stamps: Stamps
    orders: list[Order]
    root: bytes


class OfflineLog:
    """A database to which the caller has exclusive access. Each change is a separate transaction."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection

    def state(self) -> StoredState:
        """Return the node's state. Raises PromiseLostError if it is corrupt."""
        return intact_state(self._connection)

    def node_state(self) -> NodeState:
        """Raises PromiseLostError if the state is corrupt."""
        connection = self._connection
        return NodeState(self.state(), stored_stamps(connection), stored_orders(connection), log_end(connection).root)

    def set_stamps(self, stamps: Stamps) -> None:
        """Replace the rollback counters."""
        write_stamps(self._connection, stamps)

    def last_head(self) -> Batch:
        """Return the last batch without its body. The log must not be empty."""
        [head] = heads_from(self._connection, last_batch_offset(self._connection) or 0)
        return head

    def set_state(self, state: StoredState) -> None:
        """Replace the node's state, bypassing the store's invariant checks."""
        write_state(self._connection, state)

    def set_orders(self, orders: Sequence[Order]) -> None:
        """Replace the stored erasure orders."""
        if orders or stored_orders(self._connection):
            self._connection.execute("BEGIN")
            write_orders(self._connection, orders)
            self._connection.execute("COMMIT")

    def assign_to(self, node: str) -> None:
        """Assign a copied backup to ``node``, removing its embedded checkpoint and old rollback counters."""
        self._connection.execute("UPDATE meta SET value = ? WHERE key = 'node'", (node,))
        self._connection.execute("DELETE FROM meta WHERE key IN (?, ?)", (schema.CHECKPOINT_KEY, schema.STAMPS_KEY))


@contextmanager
def editing_log(path: Path, *, cluster: str, node: str) -> Iterator[OfflineLog]:
    """Open a node's log, creating it if necessary. The caller must hold the data directory lock."""
    with translated(f"write {path}"):
        connection, wal = database.open_writer(path, cluster=cluster, node=node)
        with closing(wal), closing(connection):
            yield OfflineLog(connection)


@contextmanager
def editing_copy(path: Path) -> Iterator[OfflineLog]:
    """Open a copy of a backup for editing.

    When the ``with`` block exits, all changes are synced to the main database file, so the file can safely be renamed.
    """
    with opening(path), closing(database.connect(path, mode="rw")) as connection:
        connection.execute("PRAGMA synchronous = FULL")
        yield OfflineLog(connection)
    database.sync_closed(path)


def store_note(path: Path, note: str) -> None:
    """Embed a signed checkpoint in a new backup."""
    with translated(f"write {path}"), closing(database.connect(path, mode="rw")) as connection:
        connection.execute("INSERT INTO meta VALUES (?, ?)", (schema.CHECKPOINT_KEY, note))


class BackupClaims(NamedTuple):
    """What a backup says about itself. Nothing is verified."""

    log_id: int
    size: int
    root: bytes
    has_signed_orders: bool  # shows that erasure was enabled


def claims_of(path: Path, cluster: str) -> BackupClaims:
    """Read the end of a backup.

    Raises DataDirectoryError unless the file is a backup of this cluster that this release can read, or StorageError.
    """
    database.check_backup(path)
    with opening(path), closing(database.connect(path, mode=database.IMMUTABLE)) as connection:
        schema.read_meta(connection, path, cluster=cluster)
        end = log_end(connection)
        has_signed_orders = any(order.signatures for order in stored_orders(connection))
        return BackupClaims(stored_state(connection).membership.log_id, end.size, end.root, has_signed_orders)
