"""Named readers whose positions are stored in the log.

A consumer's state is its latest position record (:mod:`replicad.log.position`). ``positions`` reads these records,
``changes`` computes the next one, and ``service`` appends it.
"""
