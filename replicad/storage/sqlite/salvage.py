"""Read what is left of a damaged database, so that a new one can be built from it.

Lost batches can come from other nodes. The node's promise (the highest epoch that it has accepted) cannot, so nothing
is salvaged without it.

Retention drops old records. The *begin* is the oldest offset that is kept, and the *base* has the hashes that stand for
the records below it. The *WAL* is SQLite's write-ahead log, a second file with the newest commits.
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
from replicad.log.limits import MAX_INT64
from replicad.log.state import NO_STAMPS, Membership, Stamps
from replicad.storage.errors import opening, translated
from replicad.storage.sqlite import database, schema
from replicad.storage.sqlite.batches import intact_batch, next_intact
from replicad.storage.sqlite.state import intact_state, stored_base, stored_stamps


@dataclass(frozen=True, slots=True)
class Salvaged:
    """The readable content of a damaged database."""

    connection: sqlite3.Connection
    node: str
    promised_epoch: int
    promised_to: str
    commit_size: int
    membership: Membership
    size: int  # of the old log, whose records may all have been acknowledged

    def is_superseded(self, *, size: int, last_epoch: int) -> bool:
        """Return whether a log of committed records can replace the old one, even if it is shorter.

        The node has acknowledged nothing in an epoch above its promise. Once a record of such an epoch is committed,
        all records of earlier epochs that can ever be committed precede it (the Raft paper, section 5.4).
        """
        return last_epoch > self.promised_epoch and size >= self.commit_size

    def base(self) -> Base | None:
        """Return the base, if there is one and it is intact."""
        with suppress(sqlite3.DatabaseError, CorruptionError):
            return stored_base(self.connection)
        return None

    def stamps(self) -> Stamps:
        """Return the stamps; those of a new disk if they cannot be read."""
        with suppress(sqlite3.DatabaseError):
            return stored_stamps(self.connection)
        return NO_STAMPS

    def batch_at(self, offset: int) -> Batch | None:
        """Return the batch that begins at ``offset``, if it is intact."""
        return intact_batch(self.connection, offset)

    def next_after(self, offset: int) -> int:
        """Return the offset of the next intact batch; MAX_INT64 if there is none."""
        with suppress(sqlite3.DatabaseError, CorruptionError):
            return next_intact(self.connection, offset)
        return MAX_INT64


@contextmanager
def salvaging(path: Path, *, cluster: str, node: str) -> Iterator[Salvaged]:
    """Open a damaged database without changing it. This ignores its WAL, so call :func:`apply_wal` first.

    Raises PromiseLostError if the promise cannot be read; DataDirectoryError if it is the log of another node.
    """
    with opening(path), closing(database.connect(path, mode=database.IMMUTABLE)) as connection:
        try:
            database.allow_missing_pages(connection)
            database.set_up(connection, cache_kib=database.READER_CACHE_KIB)
            schema.check_meta(connection, path, cluster=cluster, node=node)
            state = intact_state(connection)
        except PromiseLostError:  # a CorruptionError that has the right text already
            raise
        except (sqlite3.DatabaseError, UnicodeDecodeError, CorruptionError) as exc:
            raise PromiseLostError(f"the stored promise of this node cannot be read ({exc})") from exc
        yield Salvaged(
            connection, node, state.promised_epoch, state.promised_to, state.commit_size, state.membership, state.size
        )


def apply_wal(path: Path) -> None:
    """Move the write-ahead log into the database. SQLite does not parse the pages, so damage does not prevent it."""
    wal = database.wal_path(path)
    if not database.wal_bytes(path):
        return
    database.check_wal(path)
    with translated(f"apply {wal}"), closing(database.connect(path, mode="rw")) as connection:
        database.allow_missing_pages(connection)
        busy, frames, copied = connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
    if busy or frames != copied or database.wal_bytes(path):
        raise CorruptionError(f"{wal}, which has the newest records, cannot be applied to {path.name}")
