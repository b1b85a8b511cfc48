"""The query language and its matching rules (docs/reference/search.md). This package performs no I/O.

``parser`` compiles a query into a tree of ``conditions``, and ``compiler`` adds the other read ``filters``. The leaves
test either the payload's ``text``, as tokenized by ``words``, or the ``values`` of a field, as extracted by ``event``.
``canonical`` formats a tree as a query, and ``preconditions`` derives what a record must contain in order to match.
``caveats``, ``mentions`` and ``facts`` derive the reasons why a result may not be what the user expects.

This package alone defines which records match. The index in :mod:`replicad.search` is only an optimization.
"""
