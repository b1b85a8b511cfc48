"""Detect senders and archivers that have stopped (docs/internals/adr/0040).

``marks`` identifies the senders, ``sightings`` records when each was last seen working, and ``service`` updates, shares
and reports those times.
"""
