"""Retry policy: which errors to retry, after what delay and at which address.

A node that is not the master responds with NotMaster, which includes the master's address if it is known.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from copy import copy
from random import Random

from replicad.errors import (
    Applied,
    ErrorVariant,
    InternalError,
    NotMaster,
    OutcomeUnknown,
    RateLimited,
    ServiceError,
    StorageFull,
    Unavailable,
    WriteConcernTimeout,
)
from replicad.log.voters import MAX_VOTERS
from replicad.net.backoff import backoff_s

FIRST_DELAY_S = 0.02  # roughly how long a newly elected master takes to start accepting posts
MAX_DELAY_S = 1.0  # allows several attempts within a typical timeout
ELECTION_DELAY_S = 0.05  # maximum delay while nodes respond with NotMaster
REPAIR_S = 10.0  # fixing a full disk or a failed node takes at least this long
MIN_WAIT_S = 0.001  # used once a deadline has passed, because timeouts must be positive


def next_delay(attempt: int, rng: Random) -> float:
    """Return the delay in seconds before retry number ``attempt`` (zero-based)."""
    return backoff_s(attempt, low_s=FIRST_DELAY_S, high_s=MAX_DELAY_S, rng=rng)


def may_retry(error: ServiceError, left_s: float = 0.0) -> bool:
    """Return whether resending the same request within ``left_s`` seconds could succeed."""
    if error.variant == ErrorVariant.EVENT_TIME_DIFFERS:  # every node rejects it until an operator intervenes
        return False
    if error.variant in (ErrorVariant.STREAMS_DIFFER, ErrorVariant.QUERY_VERSION_DIFFERS):
        return False  # the read must restart; a tail would retry forever
    if isinstance(error, StorageFull | WriteConcernTimeout):
        return left_s > REPAIR_S
    if isinstance(error, NotMaster | Unavailable | RateLimited | OutcomeUnknown):
        return True
    # A retry can resolve an unknown outcome.
    return isinstance(error, InternalError) and error.applied is not Applied.NO


def expects_master(error: ServiceError) -> bool:
    """Return whether the error shows that the node is up and either knows the master or expects one to be elected."""
    return isinstance(error, NotMaster) or (isinstance(error, Unavailable) and bool(error.retry_after_s))


def copy_error(error: ServiceError, message: str | None = None, *, id: str = "") -> ServiceError:
    """Return a copy of the error, so that it can be raised in several callers without sharing a traceback.

    ``message`` and ``id`` override the original values.
    """
    result = copy(error)
    if message is not None:
        result.message = message
        result.args = (message,)
    result.id = id or error.id
    result.__cause__ = error.__cause__
    return result


class Route:
    """Chooses the next address to connect to.

    1. ``current`` is one of ``addresses``, or a master address from a redirect.
    2. After a failure, the next address is tried immediately until all have failed in a row. From then on, the delay
       grows regardless of the error, so that two nodes that redirect to each other cannot cause a busy loop.
    3. The first redirect to a given master is followed immediately.
    4. While any node expects a master, the delay is capped at ELECTION_DELAY_S.
    """

    def __init__(self, addresses: Sequence[str], rng: Random) -> None:
        self.addresses = tuple(addresses)
        self.current = self.addresses[0]
        self._following = deque([*self.addresses[1:], self.current])  # in order of preference
        self._failures = 0  # since the last success
        self._named: deque[str] = deque(maxlen=MAX_VOTERS)  # redirect targets since the last success
        self._fast_retry_until = 0  # keep delays short until _failures exceeds this
        self._rng = rng

    @property
    def candidates(self) -> list[str]:
        """All addresses in order of preference, starting with the current one."""
        return list(dict.fromkeys([self.current, *self._following]))

    def succeeded(self) -> None:
        """Reset the backoff after a success at the current address."""
        self._failures = 0
        self._fast_retry_until = 0
        self._named.clear()

    def failed(self, master_address: str = "", tried: str | None = None, *, fast_retry: bool = False) -> float:
        """Follow a redirect to the master, or move on to the next address if there is no redirect.

        Args:
            master_address: The master address reported by the node, or "".
            tried: The address that failed. If it is no longer current, a concurrent request has already moved on, so
                the route does not advance again.
            fast_retry: Whether the node expects a master soon; see :func:`expects_master`.

        Returns:
            The delay before the next attempt, in seconds.
        """
        if master_address and master_address != self.current:
            self.current = master_address
        elif tried is None or tried == self.current:
            if self._following[0] == self.current:
                self._following.rotate(-1)
            self.current = self._following[0]
            self._following.rotate(-1)
        self._failures += 1
        if fast_retry:  # applies for one pass through the addresses
            self._fast_retry_until = self._failures + len(self.addresses)
        if master_address and master_address not in self._named:
            self._named.append(master_address)
            return 0.0
        beyond_first_round = self._failures - len(self.addresses)
        if beyond_first_round <= 0:
            return 0.0
        high_s = ELECTION_DELAY_S if self._failures <= self._fast_retry_until else MAX_DELAY_S
        return backoff_s(beyond_first_round - 1, low_s=FIRST_DELAY_S, high_s=high_s, rng=self._rng)
