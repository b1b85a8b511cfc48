"""The search engine and its index, used by nodes, the archive and the auditor. See docs/internals/search.md.

:mod:`replicad.query` alone defines whether a record matches. The index only saves work: any record that it does not
cover, or cannot decide, is read from the log and evaluated.

Each module or package imports only those below it:

- ``scan`` evaluates a request on records from any source, without a node or an index.
- ``child`` is the main loop of a node's search processes.
- ``explanation`` writes a result's hints, and ``request`` parses and authorizes a request.
- ``engine`` advances a ``SearchState`` by one index lookup, or by evaluating some records.
- ``index`` builds and tracks the splits.
- ``process`` is the boundary between a node and its search processes.

The package imports the foundation, ``query``, ``wire``, ``security`` and ``config``, but no program and no client.
Whatever needs a running node is in :mod:`replicad.server.services.search`.

A stream-limited search must not reveal what other streams contain, even through its timing or page boundaries. Streams
are therefore not an ordinary condition: every step restricts itself to them before it looks at any content.

Start with engine/execution.py, and then read index/documents.py.
"""
