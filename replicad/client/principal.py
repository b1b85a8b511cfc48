"""A cache of the roles and streams granted to the client's principal.

Nodes can write an audit record for every denied request, so attempting a forbidden RPC could needlessly alarm
operators. The client therefore checks its permissions before using a restricted RPC. The cache only helps the client
choose an RPC; the nodes still authorize every request.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable

from replicad.client.types import Principal
from replicad.wire.v1.log_pb2 import PrincipalResponse

MAX_AGE_S = 10.0  # a token's roles and streams can change when the nodes reload


class KnownPrincipal:
    """Caches the principal briefly. Errors from ``fetch`` propagate to the caller."""

    def __init__(self, fetch: Callable[[], Awaitable[PrincipalResponse]], *, max_age_s: float = MAX_AGE_S) -> None:
        self._fetch = fetch
        self._max_age_s = max_age_s
        self._principal: Principal | None = None
        self._expires_at = 0.0  # monotonic time

    async def current(self) -> Principal:
        """Fetch the principal from a node and cache it."""
        response = await self._fetch()
        self._principal = Principal(response.name, tuple(response.roles), tuple(response.streams))
        self._expires_at = time.monotonic() + self._max_age_s
        return self._principal

    async def recent(self) -> Principal:
        """Return the cached principal, refreshing it if it has expired."""
        if self._principal is None or time.monotonic() >= self._expires_at:
            return await self.current()
        return self._principal

    def forget(self) -> None:
        """Invalidate the cache."""
        self._principal = None
