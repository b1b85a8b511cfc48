"""Checkpoints, their cosignatures, and receipts (docs/understand/adr/0043).

A *checkpoint* is the log's name, a size, and the root of the Merkle tree at that size. The master signs it in the
log's name, and each voter adds a *cosignature* if it has the same committed records. A *receipt* proves that one record
is in the tree of such a checkpoint.

The core is not involved: a node signs only committed records, and those never change. A checkpoint is made on demand
and kept in the master's memory, so an idle cluster does nothing, and a post costs nothing.
"""
