"""The ID index, which the master uses to deduplicate messages and readers use to look up records.

A B-tree of random IDs would dirty one page per insert and store a second copy of every ID. This hash index needs only 7
bytes per ID and writes its pages sequentially.

IDs are hashed with a per-database secret so that clients cannot craft collisions. The hash selects one of 65,536
*buckets* and provides a 3-byte *tag*. Each bucket is a list of (tag, offset) *entries*. A matching entry is only a
candidate, which the lookup confirms by reading the record and comparing its ID.

New entries wait in memory. Whenever the log size reaches a multiple of 64, the append *flushes* the waiting entries of
the next 16 buckets to their rows, so a full *round* over all buckets takes 262,144 records. To bound the row size, a
new *generation* of rows starts every 64 rounds. A lookup reads one row per generation, unless a Bloom filter rules it
out.

The index must never report an existing ID as new. The log size alone determines which rows must exist and the round in
which each was last written, and every row stores that round along with a checksum. A corrupt, missing or stale row
therefore causes lookups to fail until it is rebuilt from the records.

Modules:

- ``entries`` computes entries, and ``schedule`` determines when they are flushed. Neither accesses the database.
- ``buckets`` manages the ``id_buckets`` table.
- ``waiting`` manages the in-memory entries and the ``id_journal`` table, from which they are restored at startup.
- ``lookup`` searches both stored and waiting entries, with the help of ``filters``.
- ``repair`` rebuilds corrupt buckets, and ``duplicates`` checks that no ID is stored twice.
- ``reserved`` manages the ``ids`` table and its copy, an ordered index that contains only reserved IDs.
"""
