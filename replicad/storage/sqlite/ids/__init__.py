"""The index of ids, with which the master finds duplicates, and readers find a record by its id.

A B-tree of random ids changes one page for each id, and stores each id a second time. This index stores 7 bytes for an
id, and writes its pages in order.

An id is hashed with a secret of the log's file, so that nobody can choose ids that collide. The hash selects one of
65,536 *buckets*, and gives a *tag* of 3 bytes. A bucket is a list of *entries*: a tag and an offset. An entry is only a
hint. A look-up reads the record, and compares its id.

New entries wait in memory. Whenever the log's size reaches a multiple of 64, the next 16 buckets have their *turn*: the
append adds their waiting entries to their rows. So a *round* over all buckets takes 262,144 records. After 64 rounds a
new *generation* of rows begins, which limits the size of a row. A look-up reads one row of each generation.

The answer "this id is new" must never be wrong. The log's size alone determines which rows must exist, and in which
round each was written last. A row has that round and a checksum. So a row that is damaged, missing or outdated makes
the look-up fail, until it is rebuilt from the records.

The modules:

- ``entries`` computes entries, and ``schedule`` the turns. Neither knows the database.
- ``buckets`` has the table ``id_buckets``.
- ``waiting`` has the entries in memory, and the table ``id_journal``, from which a start restores them.
- ``lookup`` answers from both, and ``repair`` rebuilds damaged buckets.
- ``reserved`` has the table ``ids`` and its copy: an ordered index of only the ids of replicad's own records.
"""
