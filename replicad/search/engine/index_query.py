"""The description of a search that the node sends to its search processes."""

from __future__ import annotations

import pickle
from collections.abc import Callable
from dataclasses import dataclass, fields
from functools import cached_property, lru_cache

from replicad.config.model import SearchSettings
from replicad.log.streams import Streams
from replicad.query.conditions import Condition
from replicad.query.event import ID, OVERSIZED, TIME
from replicad.search.engine.collectors import Grouping
from replicad.search.engine.matching import Matcher
from replicad.search.index.documents import is_metadata_field


@dataclass(frozen=True, kw_only=True)
class IndexQuery:
    """Everything other than the split that determines a plan.

    It travels with every step and is a cache key for every split, so it is pickled and hashed only once.
    """

    principal: str  # keeps the caches apart, whose speed would otherwise reveal another principal's searches
    condition: Condition
    grouping: Grouping | None  # None unless the search is a count
    streams: Streams
    is_isolated: bool  # the caller is not allowed to read other streams
    settings: SearchSettings
    value_chars: int  # see IndexLimits
    budget: float  # see SearchLimits.plan_budget
    extract: str = ""  # see replicad.query.extract
    undecided: Condition | None = None  # see Matcher

    def is_indexed(self, field: str) -> bool:
        return field in (TIME, OVERSIZED) or is_metadata_field(field) or (self.settings.fields and field != ID)

    @cached_property
    def matcher(self) -> Matcher:
        return Matcher(
            self.condition, extract=self.extract, event_time=self.settings.event_time, undecided=self.undecided
        )

    @cached_property
    def _pickled(self) -> bytes:
        return pickle.dumps({field.name: getattr(self, field.name) for field in fields(self)})

    @cached_property
    def _hash(self) -> int:
        return hash((self.principal, self.condition, self.grouping, self.streams))

    def __hash__(self) -> int:
        return self._hash

    def __reduce__(self) -> tuple[Callable[[bytes], IndexQuery], tuple[bytes]]:
        return _unpickled, (self._pickled,)


@lru_cache(maxsize=16)
def _unpickled(pickled: bytes) -> IndexQuery:
    query = IndexQuery(**pickle.loads(pickled))  # noqa: S301 - from our own process
    vars(query)["_pickled"] = pickled
    return query
