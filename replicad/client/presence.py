"""Log that the cluster is away and that it is back, once each."""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence

from replicad.errors import NotMaster, ServiceError, Unavailable

LOGGER_NAME = "replicad.client"
AWAY_S = 5.0  # that a post waits before the cluster counts as away: longer than a usual failover

_logger = logging.getLogger(LOGGER_NAME)
_logger.addHandler(logging.NullHandler())  # a program that has not set up logging prints nothing


class Presence:
    """Whether a client reaches its cluster.

    1. If posts have failed, only a post shows that the cluster is back: nodes without a master still answer reads.
    """

    def __init__(self, addresses: Sequence[str]) -> None:
        self._addresses = ",".join(addresses)
        self._away_at: float | None = None  # by the monotonic clock
        self._posts_fail = False

    def failed(self, error: ServiceError | None, *, post: bool = False) -> None:
        """Note that a call has timed out or waits long. Errors that are not about reaching a node are ignored."""
        if not isinstance(error, NotMaster | Unavailable) or error.offset is not None:
            return
        self._posts_fail |= post
        if self._away_at is None:
            self._away_at = time.monotonic()
            _logger.warning("the cluster at %s is unavailable: %s", self._addresses, error)

    def answered(self, *, post: bool = False) -> None:
        """Note that a node has answered a call."""
        if self._away_at is not None and (post or not self._posts_fail):
            away_s, self._away_at, self._posts_fail = time.monotonic() - self._away_at, None, False
            # A warning, too: whoever sees that the cluster is away must see that it is back.
            _logger.warning("the cluster at %s is available again after %.1f s", self._addresses, away_s)
