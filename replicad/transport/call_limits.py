"""Limit the calls that are open at a time, so that no caller can lock out another.

There are four kinds of calls:

- Nodes have no limit: clients must not be able to lock out the master.
- A method that needs no token has a few calls, of which one address gets at most half.
- A client has CONNECTION_CALLS calls on one connection, ``limits.principal_calls`` in all, and a share of the
  ``limits.connections`` connections that have calls.
- An admin whom these limits refuse still has ADMIN_CALLS calls, to see the status and to act.

``peer`` is gRPC's name for a connection: the caller's address and port.

A *principal* is a caller's name. Its *share* is three quarters of what the other principals leave.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, NamedTuple

from replicad.config.live import LiveConfig
from replicad.config.role import Role
from replicad.core.shares import Shares
from replicad.net.fair_scheduling import FairScheduler
from replicad.net.guard import host_of
from replicad.transport.call import Call
from replicad.transport.limit_log import Limit, LimitLog

CONNECTION_CALLS = 1024
ADMIN_CALLS = 32


class _ReachedLimit(NamedTuple):
    limit: Limit
    text: str  # for the caller and the log


class CallLimits:
    """Counts the open calls, and refuses those beyond a limit."""

    def __init__(self, live: LiveConfig, turns: FairScheduler, limit_log: LimitLog) -> None:
        self._live = live
        self._turns = turns
        self._limit_log = limit_log

        self._client_calls_by_peer: Counter[str] = Counter()
        self._client_calls_by_principal: Counter[str] = Counter()
        self._connections = Shares()  # those with calls of clients, by principal
        self._connection_owners: dict[str, str] = {}  # by peer: the principal of its first call, for which it counts

        self._exempt_calls_by_peer: Counter[str] = Counter()  # of nodes, and of admins beyond the limits
        self._exempt_calls_by_admin: Counter[str] = Counter()

        self._anonymous_calls_by_path: Counter[str] = Counter()
        self._anonymous_calls_by_path_and_host: Counter[tuple[str, str]] = Counter()

    @property
    def connections(self) -> int:
        """The number of clients' connections with open calls."""
        return len(self._client_calls_by_peer)

    def busy_peers(self) -> list[str]:
        """Return the connections on which an authenticated caller has an open call.

        They are spared when the node closes idle connections of a crowded port.
        """
        return [*self._client_calls_by_peer, *self._exempt_calls_by_peer]

    def counting(self, call: Call) -> AbstractContextManager[None]:
        """Return a context in which the call counts as open. Raises RateLimited."""
        peer = call.context.peer()
        name = call.principal.name
        if call.rpc.is_for_nodes:
            return _counting(self._exempt_calls_by_peer, peer)
        if call.rpc.needs_no_token:
            return self._counting_anonymous(call.rpc.path, host=host_of(peer))

        if call.rpc.is_post:
            self._turns.of(name).post_arrived(open_calls=self._client_calls_by_principal[name])
        reached = self._reached_limit(peer, principal=name)
        if reached is None:
            return self._counting_client(peer, principal=name)
        if is_admin_call(call) and self._exempt_calls_by_admin[name] < ADMIN_CALLS:
            return self._counting_admin(peer, principal=name)
        self._turns.of(name).refused()  # a refusal costs processor time, too
        raise self._limit_log.refusal(reached.limit, reached.text, principal=name)

    def _reached_limit(self, peer: str, *, principal: str) -> _ReachedLimit | None:
        """Return the limit that refuses another call of this client; None if there is room."""
        limits = self._live.config.limits
        if self._client_calls_by_peer[peer] >= CONNECTION_CALLS:
            return _ReachedLimit("calls", f"this connection has {CONNECTION_CALLS} open calls, the maximum")
        if self._client_calls_by_principal[principal] >= limits.principal_calls:
            return _ReachedLimit(
                "calls", f"{principal} has {limits.principal_calls} open calls (limits.principal_calls)"
            )
        is_new_connection = peer not in self._client_calls_by_peer
        if is_new_connection and not self._connections.has_room(principal, limits.connections):
            text = (
                f"{principal} has its share of the connections with open calls: {self._connections.of(principal)} of "
                f"{self._connections.total}, and limits.connections is {limits.connections}"
            )
            return _ReachedLimit("connections", text)
        return None

    @contextmanager
    def _counting_client(self, peer: str, *, principal: str) -> Iterator[None]:
        """Count a client's call. Its connection counts from the start of the first call to the end of the last."""
        if peer not in self._client_calls_by_peer:
            self._connection_owners[peer] = principal
            self._connections.take(principal)
        self._client_calls_by_peer[peer] += 1
        self._client_calls_by_principal[principal] += 1
        try:
            yield
        finally:
            _count_down(self._client_calls_by_peer, peer)
            _count_down(self._client_calls_by_principal, principal)
            if peer not in self._client_calls_by_peer:
                self._connections.give(self._connection_owners.pop(peer))

    @contextmanager
    def _counting_admin(self, peer: str, *, principal: str) -> Iterator[None]:
        with _counting(self._exempt_calls_by_peer, peer), _counting(self._exempt_calls_by_admin, principal):
            yield

    @contextmanager
    def _counting_anonymous(self, path: str, *, host: str) -> Iterator[None]:
        """Count a call without a token. Raises RateLimited."""
        limit = self._live.tuning.anonymous_calls
        if self._anonymous_calls_by_path[path] >= limit:
            raise self._limit_log.refusal("calls", f"this method has {limit} open calls, the maximum", peer=host)
        if self._anonymous_calls_by_path_and_host[path, host] >= limit / 2:  # health checks of others must succeed
            text = f"this address has half of the {limit} open calls that this method allows"
            raise self._limit_log.refusal("calls", text, peer=host)
        with (
            _counting(self._anonymous_calls_by_path, path),
            _counting(self._anonymous_calls_by_path_and_host, (path, host)),
        ):
            yield


def is_admin_call(call: Call) -> bool:
    """Return whether the role admin allows this call. An admin who reads records is a client like any other."""
    return Role.ADMIN in call.rpc.roles and Role.ADMIN in call.principal.roles


@contextmanager
def _counting(counter: Counter[Any], key: Hashable) -> Iterator[None]:
    """Add one to the key's count during the block."""
    counter[key] += 1
    try:
        yield
    finally:
        _count_down(counter, key)


def _count_down(counter: Counter[Any], key: Hashable) -> None:
    counter[key] -= 1
    if not counter[key]:
        del counter[key]  # callers choose the keys, so kept zeros would grow without a limit
