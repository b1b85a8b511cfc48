"""Search a request's offsets for the records that make a caveat apply (:mod:`replicad.query.caveats`).

Each request does a bounded amount of this work. Its progress is cached, so that the next page of the same result
continues from there instead of searching the same offsets again.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from replicad.limits.quota import Share
from replicad.log.streams import Streams
from replicad.query.caveats import Caveat
from replicad.query.conditions import Or
from replicad.query.hints import Hint
from replicad.search.engine.collectors import FirstMatch
from replicad.server.services.search.runner import SearchRunner

MAX_CAVEAT_HINTS = 4  # each one takes a search
MAX_CACHED_QUERIES = 64


class _SearchState(NamedTuple):
    searched: range
    found_at: Mapping[Hint, int]  # the offset of a record to which each hint applies

    def can_continue_in(self, offsets: range) -> bool:
        is_adjacent = offsets.start in self.searched or offsets.start == self.searched.stop
        return is_adjacent and all(offset in offsets for offset in self.found_at.values())


class CaveatSearch:
    def __init__(self, runner: SearchRunner) -> None:
        self._runner = runner
        self._progress: dict[object, _SearchState] = {}  # least recently used first

    async def hints(
        self, caveats: tuple[Caveat, ...], offsets: range, share: Share, *, streams: Streams, may_read_all: bool
    ) -> list[Hint]:
        """Return the hints that apply to a record in these offsets and streams. Raises ServiceError."""
        key = (share.principal, streams, caveats, offsets.step)
        progress = self._progress.pop(key, None)
        if progress is None or not progress.can_continue_in(offsets):
            progress = _SearchState(offsets[:0], {})
        found_at = dict(progress.found_at)
        remaining = range(progress.searched.stop, offsets.stop, offsets.step)
        while remaining and len(found_at) < min(len(caveats), MAX_CAVEAT_HINTS):
            conditions = tuple(caveat.condition for caveat in caveats if caveat.hint not in found_at)
            first, remaining = await self._runner.collect(
                FirstMatch(conditions), Or(conditions), remaining, share, streams=streams, may_read_all=may_read_all
            )
            if not first.has_enough:
                break
            found_at |= {caveat.hint: remaining.start for caveat in caveats if caveat.condition in first.met}
        self._progress[key] = _SearchState(range(progress.searched.start, remaining.start, offsets.step), found_at)
        if len(self._progress) > MAX_CACHED_QUERIES:
            del self._progress[next(iter(self._progress))]
        return list(found_at)[:MAX_CAVEAT_HINTS]
