"""Read the surviving data from a corrupt database in order to rebuild it.

Lost batches can be fetched from other nodes, but the node's promise is stored only locally. The database therefore
cannot be salvaged if the promise is unreadable.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from replicad.errors import CorruptionError, PromiseLostError
from replicad.log.base import Base
from replicad.log.batch import Batch
from replicad.log.erasure import Order
from replicad.log.limits import MAX_INT64
from replicad.log.state import NO_STAMPS, Membership, Stamps
from replicad.storage.errors import opening, translated
from replicad.storage.sqlite import database, schema
from replicad.storage.sqlite.batches import intact_batch, next_intact
from replicad.storage.sqlite.orders import stored_orders
from replicad.storage.sqlite.state import intact_state, stored_base, stored_stamps


@dataclass(frozen=True, slots=True)
class Salvaged:
    """The readable content of a corrupt database."""

    connection: sqlite3.Connection
    node: str
    promised_epoch: int
    promised_to: str
    commit_size: int
    membership: Membership
    size: int  # size of the old log, all of which may have been acknowledged

    def is_superseded(self, *, size: int, last_epoch: int) -> bool:
        """Return whether a rebuilt log of committed records can safely replace this log, even if this log is longer.

        The rebuilt log must reach this node's commit size and end in an epoch later than the node's promised epoch. It
        then contains every record from earlier epochs that can ever be committed (Raft paper, section 5.4). This is
        sufficient because the node has not acknowledged any record from an epoch later than its promised epoch.
        """
        return last_epoch > self.promised_epoch and size >= self.commit_size

    def base(self) -> Base | None:
        """Return the log base, or None if it is absent or corrupt."""
        with suppress(sqlite3.DatabaseError, CorruptionError):
            return stored_base(self.connection)
        return None

    def stamps(self) -> Stamps:
        """Return the rollback counters, or the defaults for a new disk if they are unreadable."""
        with suppress(sqlite3.DatabaseError):
            return stored_stamps(self.connection)
        return NO_STAMPS

    def orders(self) -> list[Order]:
        """Return the erasure orders that are still readable."""
        return stored_orders(self.connection)

    def batch_at(self, offset: int) -> Batch | None:
        """Return the batch that starts at ``offset``, if it is intact."""
        return intact_batch(self.connection, offset)

    def next_after(self, offset: int) -> int:
        """Return the offset of the next intact batch, or MAX_INT64 if there is none."""
        with suppress(sqlite3.DatabaseError, CorruptionError):
            return next_intact(self.connection, offset)
        return MAX_INT64


@contextmanager
def salvaging(path: Path, *, cluster: str, node: str) -> Iterator[Salvaged]:
    """Open a corrupt database read-only. The WAL is ignored, so call :func:`apply_wal` first.

    Raises PromiseLostError if the promise is unreadable, or DataDirectoryError if the log belongs to another node.
    """
    with opening(path), closing(database.connect(path, mode=database.IMMUTABLE)) as connection:
        try:
            database.allow_missing_pages(connection)
            database.set_up(connection, cache_kib=database.READER_CACHE_KIB)
            schema.check_meta(connection, path, cluster=cluster, node=node)
            state = intact_state(connection)
        except PromiseLostError:  # a CorruptionError subclass that needs no wrapping
            raise
        except (sqlite3.DatabaseError, UnicodeDecodeError, CorruptionError) as exc:
            raise PromiseLostError(f"this node's stored promise cannot be read ({exc})") from exc
        yield Salvaged(
            connection, node, state.promised_epoch, state.promised_to, state.commit_size, state.membership, state.size
        )


def apply_wal(path: Path) -> None:
    """Checkpoint the WAL into the database.

    This works even if the database is corrupt, because SQLite copies the pages without parsing them.
    """
    wal = database.wal_path(path)
    if not database.wal_bytes(path):
        return
    database.check_wal(path)
    with translated(f"apply {wal}"), closing(database.connect(path, mode="rw")) as connection:
        database.allow_missing_pages(connection)
        busy, frames, copied = connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
    if busy or frames != copied or database.wal_bytes(path):
        raise CorruptionError(f"{wal}, which contains the newest records, cannot be applied to {path.name}")
