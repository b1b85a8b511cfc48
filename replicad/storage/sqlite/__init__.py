"""The node's log in one SQLite database, DATA/log.db. All SQL on the log is in this package.

Tables (the SQL is in :mod:`replicad.storage.sqlite.schema`):

==========  ========================================================================================================
blocks      The records, up to 64 in a compressed row.
batches     A row for each signed batch of records: its offsets, epoch, time, root and signature.
state       One row: the highest epoch that this node has promised, the node that it promised to follow, the log's size
            and commit size, its greatest id, and the membership (:class:`replicad.log.state.Membership`).
id_buckets  Hashes of all ids with their offsets, to find duplicates.
id_journal  The hashes that are not in their buckets yet.
ids         The ids of replicad's own records, in their order.
ids_copy    The same again. Readers compare the two, to notice a changed or missing row.
times       The oldest and the newest time of each span of offsets, to find and count records by time.
tiles       Hashes of the Merkle tree, 256 in a row, so that a root can be computed without reading all records.
meta        The schema version, the names of the cluster and the node, the secret with which ids are hashed, and the
            base (:mod:`replicad.log.base`).
==========  ========================================================================================================

The write path:

1. The core checks new batches and passes them to :meth:`SqliteStore.append`.
2. One transaction inserts the batches, their records, ids and tiles, and raises the size and the commit size.
3. SQLite writes the changed pages to the write-ahead log (WAL), DATA/log.db-wal, and syncs it. Then ``append`` returns,
   and only then the node acknowledges the records.
4. When the WAL has 16 MiB, a checkpoint copies its pages into log.db.

To drop records, one small transaction writes the base. Reads then ignore all rows below its begin, and a sweep deletes
them in short steps. The file does not shrink: SQLite reuses its pages.

Reads have connections of their own, and see only committed transactions.

In this package, a *checkpoint* is SQLite's, not the signed note of :mod:`replicad.log.checkpoint`.

The modules:

- ``database`` has the file and its connections, ``schema`` its tables, and ``wal`` the format of its WAL.
- ``blocks``, ``batches``, ``state``, ``times`` and ``tree`` each read and change one table, on the caller's
  connection. The package ``ids`` has the tables of ids. ``rows``, ``insert``, ``derived``, ``scrub`` and ``sweep``
  work on several.
- ``reader`` and ``store`` implement :mod:`replicad.storage.store` with these functions. ``writer`` is the store's
  connection.
- ``inspection``, ``offline``, ``salvage`` and ``signers`` serve commands such as verify, restore and rebuild.
"""

from replicad.storage.sqlite.store import SqliteStore

__all__ = ["SqliteStore"]
