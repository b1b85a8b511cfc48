"""Erase the content of records on every node, under signed orders (:mod:`replicad.log.order_book`).

An order passes through these stages on each node:

1. *Pending*: it is in the node's order book, because a client submitted it or a peer had it (orders.py).
2. *Committed*: the master has appended its erasure record, and the commit is on this node's disk.
3. *Applied*: the node has rewritten the covered batches, and no longer serves their content from any cache or index
   (eraser.py).
4. *Finished*: the content is also gone from the index files, the write-ahead log and rows that retention had hidden.

No stage holds up reads or posts, so the content is readable on a node until that node has applied the order.
"""
