"""The log's data model: records, batches, the Merkle tree and signatures.

Each batch carries the Merkle root of the entire log up to its last record, so two nodes with the same root at a given
size hold identical records below that size. This package performs no I/O and never reads the clock.
"""
