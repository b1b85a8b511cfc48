"""Slow down failed authentications by address, and log them. Callers with a valid token are never slowed.

The memory for addresses is bounded.
"""

from __future__ import annotations

import asyncio
import ipaddress
import time
from collections import Counter, OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache
from urllib.parse import unquote

from replicad.config.tuning import Tuning
from replicad.errors import RateLimited
from replicad.process.logger import Logger
from replicad.security.roles import Refused

# The limits of an installed node. The gateway applies them too, and must stay within them.
AUTH_FAILURES = Tuning().auth_failures
AUTH_WAITING = Tuning().auth_waiting
AUTH_DELAY_S = Tuning().auth_delay_s
FORGET_S = 60.0  # after this time without a failure an address starts from zero
FIRST_DELAY_S = 0.1  # doubles with each further failure
WAITING = 1024  # delayed answers at a time, of all addresses: about 30 KiB of memory each
ADDRESSES = 4096  # remembered at a time
TRUSTED = 4096  # connections that have presented a valid token and are not limited

LOCKED_OUT = "too many failed authentications from this address; only connections with a valid token go on"


@dataclass(slots=True)
class _Failures:
    count: int = 0
    last: float = 0.0


class Guard:
    """Delays the answers to failed authentications. A token is checked first, and a valid one is never delayed.

    While ``waiting`` answers to an address are delayed, its new connections get 429 and their tokens are not checked.
    Otherwise parallel guesses would not be slowed down.
    """

    def __init__(
        self, *, free: int, waiting: int, longest_s: float, log: Logger, clock: Callable[[], float] = time.monotonic
    ) -> None:
        """Answer ``free`` failures of an address at once, and delay at most ``waiting`` answers to it at a time."""
        self._free, self._waiting_max, self._longest_s = free, waiting, longest_s
        self._log, self._clock = log, clock
        self._failures: OrderedDict[str, _Failures] = OrderedDict()
        self._waiting: Counter[str] = Counter()
        self.trusted: OrderedDict[str, str] = OrderedDict()  # the principal of each connection's last call
        self.refused: Counter[str] = Counter()  # by reason, since the start

    def check(self, peer: str) -> None:
        """Check whether a token from this peer may be verified. Raises RateLimited."""
        if not self._waiting or peer in self.trusted:
            return
        address = host_of(peer)
        full = self._waiting.total() >= WAITING and address in self._failures
        if full or self._waiting[address] >= self._waiting_max:
            error = RateLimited(LOCKED_OUT, retry_after_s=1.0)
            error.locked_out = True
            raise error

    def has_failed(self, peer: str) -> bool:
        """Return whether this peer's address has had a failure within FORGET_S."""
        known = self._failures.get(host_of(peer))
        return known is not None and self._clock() - known.last <= FORGET_S

    def succeeded(self, peer: str, principal: str = "") -> None:
        """Record that this connection has presented a valid token."""
        self.trusted[peer] = principal
        self.trusted.move_to_end(peer)
        if len(self.trusted) > TRUSTED:
            self.trusted.popitem(last=False)

    async def failed(self, peer: str, refused: Refused) -> None:
        """Log a failure, and return when it may be answered."""
        self.refused[refused.reason] += 1
        self.trusted.pop(peer, None)
        address = host_of(peer)
        delay_s = self._delay_s(address)
        self._log.warning(
            "unauthorized",
            f"a call from {address} was refused: its token or certificate is {refused.reason}",
            peer=address,
            reason=refused.reason,
            principal=refused.principal,
            delay_ms=int(delay_s * 1000),
        )
        if not delay_s:
            return
        self._waiting[address] += 1
        try:
            await asyncio.sleep(delay_s)
        finally:
            self._waiting[address] -= 1
            if self._waiting[address] <= 0:
                del self._waiting[address]

    def _delay_s(self, address: str) -> float:
        now = self._clock()
        known = self._failures.setdefault(address, _Failures())
        self._failures.move_to_end(address)
        if len(self._failures) > ADDRESSES:
            self._failures.popitem(last=False)
        if now - known.last > FORGET_S:
            known.count = 0
        known.count, known.last = known.count + 1, now
        beyond = known.count - self._free
        return 0.0 if beyond <= 0 else min(self._longest_s, FIRST_DELAY_S * 2.0 ** min(beyond - 1, 30))


@lru_cache(maxsize=ADDRESSES)
def host_of(peer: str) -> str:
    """Return the IP address in gRPC's name of a peer; for IPv6 its /64 network, which is usually one customer's."""
    kind, _, rest = peer.partition(":")
    if kind not in ("ipv4", "ipv6"):
        return kind
    host = unquote(rest).rpartition(":")[0].strip("[]").partition("%")[0]
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return kind
    if isinstance(address, ipaddress.IPv6Address) and not address.is_loopback:
        return str(address.ipv4_mapped or ipaddress.IPv6Network((address, 64), strict=False))
    return str(address)
