"""Slow down the guessing of tokens, and log failed authentications (docs/understand/adr/0020).

The first failures of an address are answered at once. After those, each answer waits twice as long as the one before. A
delay alone would not slow down parallel guesses. So while many answers to an address wait, it is *locked out*: its
calls get 429, and their tokens are not even checked. A connection that has shown a valid token is *trusted* and exempt,
so that an attacker at the same address cannot cut it off.

A *peer* is gRPC's name for one connection, such as ``ipv4:192.0.2.1:40000``. Strangers can create any number of them,
so every table by peer or address has a limit.

A *principal* is the named caller to whom a token belongs.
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
from replicad.errors import ErrorVariant, RateLimited
from replicad.process.logger import Logger
from replicad.security.roles import LoginRejected

# The limits of an installed node. The gateway applies them too, and must stay within them.
AUTH_FAILURES = Tuning().auth_failures
AUTH_WAITING = Tuning().auth_waiting
AUTH_DELAY_S = Tuning().auth_delay_s
FIRST_DELAY_S = Tuning().auth_first_delay_s
FORGET_S = 60.0  # after this time without a failure an address starts from zero
WAITING = 1024  # delayed answers at a time, of all addresses: about 30 KiB of memory each
ADDRESSES = 4096  # addresses whose failures are remembered
TRUSTED = 4096  # connections that have presented a valid token and are not limited
_MAX_DOUBLINGS = 30  # without a limit, the power would overflow a float after many failures

LOCKED_OUT = "too many failed authentications from this address; only connections with a valid token go on"


@dataclass(slots=True)
class _Failures:
    """The recent failures of one address."""

    count: int = 0
    latest_at: float = 0.0


class Guard:
    """The failures of all addresses.

    Call :meth:`check` before you verify a token, and :meth:`succeeded` or :meth:`failed` afterwards.
    """

    def __init__(
        self,
        *,
        free: int,
        waiting: int,
        longest_s: float,
        log: Logger,
        first_s: float = FIRST_DELAY_S,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Start without any failures.

        Args:
            free: The failures of an address that are answered at once.
            waiting: The number of delayed answers to an address at which it is locked out.
            longest_s: The longest delay.
            log: Gets a warning for each failure.
            first_s: The first delay. It doubles with each further failure.
            clock: Returns the time in seconds.
        """
        self._free = free
        self._waiting_max = waiting
        self._first_s = first_s
        self._longest_s = longest_s
        self._log = log
        self._clock = clock
        self._failures: OrderedDict[str, _Failures] = OrderedDict()  # by address, the least recent first
        self._waiting: Counter[str] = Counter()  # the answers that are being delayed, by address
        self.trusted: OrderedDict[str, str] = OrderedDict()  # the principal of each connection's last call
        self.refused: Counter[str] = Counter()  # by reason, since the start

    def check(self, peer: str) -> None:
        """Check whether a token from this peer may be verified. Raises RateLimited."""
        if not self._waiting or peer in self.trusted:
            return
        address = host_of(peer)
        # If too many answers wait in total, every address with a failure is locked out, but no other one.
        is_full = self._waiting.total() >= WAITING and address in self._failures
        if is_full or self._waiting[address] >= self._waiting_max:
            raise RateLimited(LOCKED_OUT, retry_after_s=1.0, variant=ErrorVariant.LOCKED_OUT)

    def has_failed(self, peer: str) -> bool:
        """Return whether this peer's address has had a failure within FORGET_S.

        The gateway checks the tokens of such addresses in a separate queue.
        """
        failures = self._failures.get(host_of(peer))
        return failures is not None and self._clock() - failures.latest_at <= FORGET_S

    def succeeded(self, peer: str, principal: str = "") -> None:
        """Record that this connection has presented a valid token."""
        self.trusted[peer] = principal
        self.trusted.move_to_end(peer)
        if len(self.trusted) > TRUSTED:
            self.trusted.popitem(last=False)

    async def failed(self, peer: str, refused: LoginRejected) -> None:
        """Log a failure, and return when it may be answered."""
        self.refused[refused.reason] += 1
        self.trusted.pop(peer, None)
        address = host_of(peer)
        delay_s = self._count_failure(address)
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

    def _count_failure(self, address: str) -> float:
        """Count a failure of this address, and return the seconds by which its answer is delayed."""
        now = self._clock()
        failures = self._failures.setdefault(address, _Failures())
        self._failures.move_to_end(address)
        if len(self._failures) > ADDRESSES:
            self._failures.popitem(last=False)
        if now - failures.latest_at > FORGET_S:
            failures.count = 0
        failures.count += 1
        failures.latest_at = now
        beyond_free = failures.count - self._free
        if beyond_free <= 0:
            return 0.0
        doublings = min(beyond_free - 1, _MAX_DOUBLINGS)
        return min(self._longest_s, self._first_s * 2.0**doublings)


@lru_cache(maxsize=ADDRESSES)
def host_of(peer: str) -> str:
    """Return the IP address in gRPC's name of a peer; for IPv6 its /64 network, which is usually one customer's.

    For a peer without an IP address, return its kind, such as "unix".
    """
    address = ip_of(peer)
    if ":" in address and address != "::1":
        return str(ipaddress.IPv6Network((address, 64), strict=False))
    return address


@lru_cache(maxsize=ADDRESSES)
def ip_of(peer: str) -> str:
    """Return the whole IP address in gRPC's name of a peer, or else its kind."""
    kind, _, rest = peer.partition(":")
    if kind not in ("ipv4", "ipv6"):
        return kind
    host, _, _port = unquote(rest).rpartition(":")  # gRPC may write the brackets of IPv6 as %5B and %5D
    host, _, _scope = host.strip("[]").partition("%")
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return kind
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped:
        return str(address.ipv4_mapped)
    return str(address)
