"""Apply the configured rate limits to posts."""

from __future__ import annotations

import asyncio

from replicad.config.live import LiveConfig
from replicad.limits.fair_scheduling import FairScheduler
from replicad.log.record import Messages
from replicad.security.roles import ANONYMOUS
from replicad.server.node.rate_limit import Rate, Rates, stored_bytes
from replicad.server.transport.gate import Gate


class RateLimits:
    """Per-principal and total limits on the messages and bytes posted per second."""

    def __init__(self, live: LiveConfig, gate: Gate, scheduler: FairScheduler) -> None:
        self._live = live
        self._scheduler = scheduler
        self._access = gate.access
        self._limit_log = gate.limit_log
        self._rates = Rates()

    def apply_to(self, author: str) -> bool:
        """Return whether the author is subject to any rate limit."""
        return self._rates_of(author) != (Rate(), Rate())

    def _rates_of(self, author: str) -> tuple[Rate, Rate]:
        """Return the individual and the total limit."""
        limits = self._live.config.limits
        principal = self._access.principals.names.get(author, ANONYMOUS)
        individual = Rate(principal.rate or limits.principal_rate, principal.rate_bytes or limits.principal_bytes)
        return individual, Rate(limits.total_rate, limits.total_bytes)

    def check(self, author: str, message_count: int) -> None:
        """Raise RateLimited if the message count alone would exceed a limit. Does not consume any quota."""
        self._admit(author, message_count=message_count, size_bytes=0, take=False)

    def charge(self, author: str, messages: Messages) -> None:
        """Charge messages to the author's rate limits. Raises RateLimited."""
        self._admit(author, message_count=len(messages), size_bytes=stored_bytes(messages, author), take=True)

    def _admit(self, author: str, *, message_count: int, size_bytes: int, take: bool) -> None:
        """Raise RateLimited if these amounts exceed a limit. Otherwise, consume the quota if ``take`` is set."""
        individual, total = self._rates_of(author)
        principal = self._access.principals.names.get(author, ANONYMOUS)
        wait_s, limit = self._rates.admit(
            author,
            individual=individual,
            total=total,
            burst_s=self._live.tuning.burst_s,
            individual_burst_s=principal.burst_s,
            messages=message_count,
            size_bytes=size_bytes,
            now=asyncio.get_running_loop().time(),
            writers=self._access.writers,
            take=take,
        )
        if wait_s:
            self._scheduler.of(author).rejected()  # a client that ignores the error must not delay the others
            text = f"rate limit reached: {limit}; try again in {max(round(wait_s, 3), 0.001):g} s"
            raise self._limit_log.rejection("rate", text, principal=author, retry_after_s=wait_s)
