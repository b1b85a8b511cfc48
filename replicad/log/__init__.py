"""The log's data model: records, batches, the Merkle tree over them, and signatures. It uses no clock and no I/O.

A *record* is one message with its offset, epoch, time and author. A *batch* is what a master signs, replicates and
stores at once. Each batch carries the root of the Merkle tree over the whole log up to its end, so that two nodes whose
logs have the same root at a size have the same records below it.

An *epoch* is the number of a master's term. A *size* is a number of records, counted from offset 0.
"""
