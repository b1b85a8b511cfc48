"""The List, Tail, Count and Fields RPCs, and the index behind them. See docs/understand/search.md.

:mod:`replicad.query` alone defines whether a record matches. The index only saves work: any record that it does not
cover, or cannot decide, is read from the log and evaluated.

The node authorizes requests, reads the log and tracks which splits are usable. Everything that parses payloads or calls
tantivy runs in child processes (``process``, ``child``), where it can neither hold the node's GIL nor crash the node.

- Queries: ``service``, ``answers`` and ``searching`` run in the node. They send an ``execution.Search`` to a child for
  each step, which is either an index lookup (``lookup``, ``planner``, ``terms``) or the evaluation of some records
  (``prefilter``, ``collectors``).
- Indexing: ``indexer``, ``builder`` and ``index`` run in the node, and ``writer`` and ``documents`` in a child.

A stream-limited search must not reveal what other streams contain, even through its timing or page boundaries. Streams
are therefore not an ordinary condition: every step restricts itself to them before it looks at any content.
"""
