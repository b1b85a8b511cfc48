"""Checkpoints, cosignatures and receipts (docs/internals/adr/0043).

The master signs a checkpoint on behalf of the log, and each voter with the same committed records adds a cosignature. A
receipt proves that a record is included in such a checkpoint.

The core is not involved, because nodes sign only committed records, which never change. Checkpoints are created on
demand and cached in the master's memory, so they add no overhead to posts or to an idle cluster.
"""
