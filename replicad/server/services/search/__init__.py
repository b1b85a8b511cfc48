"""The List, Tail, Count and Fields RPCs, and the index behind them. See docs/understand/search.md.

:mod:`replicad.query` alone defines whether a record matches. The index only saves work: any record that it does not
cover, or cannot decide, is read from the log and evaluated.

The node authorizes requests, reads the log and tracks which splits are usable. Everything that parses payloads or calls
tantivy runs in child processes, where it can neither hold the node's GIL nor crash the node.

Each package imports only those below it:

- ``queries`` runs in the node. A ``SearchResponder`` turns a request into searches, which a ``SearchRunner`` drives.
- ``engine`` advances a ``SearchState`` by one index lookup, or by evaluating some records, usually in a child.
- ``index`` builds and tracks the splits.
- ``process`` is the boundary between the node and its children.

A stream-limited search must not reveal what other streams contain, even through its timing or page boundaries. Streams
are therefore not an ordinary condition: every step restricts itself to them before it looks at any content.
"""
