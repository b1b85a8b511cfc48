"""Log storage in a single SQLite database, DATA/log.db. This package contains all SQL that accesses the log.

The tables are defined in :mod:`replicad.storage.sqlite.schema`:

==========  ========================================================================================================
blocks      The records, up to 64 per compressed row.
batches     One row per signed batch, with its offsets, epoch, timestamp, root and signature.
state       A single row with the promised epoch and master, log size, commit size, greatest ID and membership
            (:class:`replicad.log.state.Membership`).
id_buckets  The hashes and offsets of all IDs, used for deduplication.
id_journal  ID hashes that have not yet been flushed to their buckets.
ids         An ordered index of the reserved IDs, which identify internal records.
ids_copy    A duplicate of ``ids``. Readers compare the two to detect modified or missing rows.
times       The minimum and maximum timestamp in each span of offsets, used to find and count records by time.
tiles       Merkle tree hashes, 256 per row, so that roots can be computed without reading every record.
orders      The erasure orders, which retention does not delete. Created when the first one is stored.
meta        The schema version, cluster name, node name, ID hashing secret and log base (:mod:`replicad.log.base`).
==========  ========================================================================================================

The write path:

1. The core verifies new batches and passes them to :meth:`SqliteStore.append`.
2. A single transaction inserts the batches, records, IDs and tiles, and advances the log size and commit size.
3. SQLite writes the modified pages to the write-ahead log (WAL), DATA/log.db-wal, and syncs it. Only then does
   ``append`` return, allowing the node to acknowledge the records.
4. When the WAL reaches 16 MiB, a WAL checkpoint copies its pages into log.db.

Retention writes the new log base in one small transaction. From then on, reads ignore rows below the start offset, and
a sweep removes them incrementally. The file does not shrink, but SQLite reuses the freed pages.

Readers use separate connections and see only committed transactions.

Modules:

- ``database`` manages the file and its connections, ``schema`` defines the tables, and ``wal`` inspects the WAL.
- ``blocks``, ``batches``, ``state``, ``times``, ``tree`` and ``orders`` each access one table through the caller's
  connection, and the ``ids`` package implements the ID index. ``rows``, ``insert``, ``derived``, ``steps``, ``scrub``
  and ``sweep`` span several tables.
- ``reader`` and ``store`` build on these to implement :mod:`replicad.storage.store`. ``writer`` manages the store's
  write connection.
- ``inspection``, ``offline``, ``row_copy``, ``salvage`` and ``signers`` support commands such as verify, backup,
  restore and rebuild.
"""

from replicad.storage.sqlite.store import SqliteStore

__all__ = ["SqliteStore"]
