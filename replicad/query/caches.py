"""Caches for what a query determines. A hit is faster than a miss, so it must not reveal who has searched for what."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from functools import lru_cache
from typing import Generic, TypeVar, TypeVarTuple

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")

#: The principal for whom the current thread or task is searching.
SEARCHER = ContextVar("searcher", default="")


def call_for(principal: str, work: Callable[[], T]) -> T:
    """Return ``work()``, which uses this principal's cache entries."""
    token = SEARCHER.set(principal)
    try:
        return work()
    finally:
        SEARCHER.reset(token)


class PrivateCache(Generic[*Arguments, T]):
    """Like ``lru_cache``, except that a principal never gets an entry that another one has caused."""

    def __init__(self, function: Callable[[*Arguments], T], *, maxsize: int) -> None:
        self._cached = lru_cache(maxsize)(lambda _, arguments: function(*arguments))
        self.cache_clear = self._cached.cache_clear
        self.cache_info = self._cached.cache_info

    def __call__(self, *arguments: *Arguments) -> T:
        return self._cached(SEARCHER.get(), arguments)


def private_cache(maxsize: int) -> Callable[[Callable[[*Arguments], T]], PrivateCache[*Arguments, T]]:
    return lambda function: PrivateCache(function, maxsize=maxsize)
