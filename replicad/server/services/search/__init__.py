"""The List, Tail, Count and Fields RPCs, which run :mod:`replicad.search` on a node. See docs/internals/search.md.

The node authorizes requests, reads the log and tracks which splits are usable. Everything that parses payloads or calls
tantivy runs in child processes, where it can neither hold the node's GIL nor crash the node.

``service`` implements the RPCs. ``responder`` turns a request into searches, including those for ``hints``, and
``runner`` drives each of them. ``indexer`` keeps the index up to date, at the speed that ``pacing`` allows.
"""
