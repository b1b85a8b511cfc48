"""Logging and counters for callers that reach a limit."""

from __future__ import annotations

from typing import Literal, get_args

from replicad.errors import RateLimited
from replicad.process.logger import Logger

Limit = Literal[
    "calls",
    "connections",
    "sockets",
    "rate",
    "size",
    "waiting_posts",
    "backlog",
    "processor",
    "flood",
    "memory",
    "disk",
]


class LimitLog:
    """Logs an event whenever a caller reaches a limit. ``counts`` tracks how often this has happened since startup."""

    def __init__(self, log: Logger) -> None:
        self._log = log
        self.counts: dict[str, int] = dict.fromkeys(get_args(Limit), 0)

    def reached(self, limit: Limit, text: str, *, principal: str = "", peer: str = "") -> None:
        """Log that a caller reached a limit. Pass ``principal``, or ``peer`` if the caller is unauthenticated."""
        self.counts[limit] += 1
        caller = {"principal": principal} if principal else {"peer": peer}
        self._log.warning("limit_reached", text, reason=limit, **caller)

    def rejection(
        self, limit: Limit, text: str, *, principal: str = "", peer: str = "", retry_after_s: float = 1.0
    ) -> RateLimited:
        """Log that a caller reached a limit, and return the error to send to that caller."""
        self.reached(limit, text, principal=principal, peer=peer)
        return RateLimited(text, retry_after_s=retry_after_s)

    def report_slowdown(self, principal: str) -> None:
        """Report that the principal's RPCs are waiting for a CPU time slice."""
        text = f"throttling requests from {principal}: they exceed a fair share of CPU time"
        self.reached("processor", text, principal=principal)
