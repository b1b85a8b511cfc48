"""Named readers whose positions are kept in the log.

The state of a consumer is its newest *position record* (:mod:`replicad.log.position`). ``positions`` reads these
records, ``changes`` decides what the next one is, and ``service`` appends it.
"""
