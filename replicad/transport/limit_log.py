"""Log and count that a caller has reached a limit."""

from __future__ import annotations

from typing import Literal, get_args

from replicad.errors import RateLimited
from replicad.process.logger import Logger

Limit = Literal["calls", "connections", "sockets", "rate", "size", "waiting_posts", "backlog", "processor", "conflicts"]


class LimitLog:
    """``counts`` has how often each limit was reached since the start."""

    def __init__(self, log: Logger) -> None:
        self._log = log
        self.counts: dict[str, int] = dict.fromkeys(get_args(Limit), 0)

    def reached(self, limit: Limit, text: str, *, principal: str = "", peer: str = "") -> None:
        """Report the limit. The caller is a principal or, without a token, the address ``peer``."""
        self.counts[limit] += 1
        caller = {"principal": principal} if principal else {"peer": peer}
        self._log.warning("limit_reached", text, reason=limit, **caller)

    def refusal(
        self, limit: Limit, text: str, *, principal: str = "", peer: str = "", retry_after_s: float = 1.0
    ) -> RateLimited:
        """Report the limit, and return the error for the caller."""
        self.reached(limit, text, principal=principal, peer=peer)
        return RateLimited(text, retry_after_s=retry_after_s)

    def report_slowdown(self, principal: str) -> None:
        """Report that the principal's calls wait for their turn on the processor."""
        text = f"calls of {principal} wait: they use more than a share of the processor"
        self.reached("processor", text, principal=principal)
