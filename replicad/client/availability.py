"""Log once when the cluster becomes unavailable, and once when it is available again."""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence

from replicad.errors import NotMaster, ServiceError, Unavailable

LOGGER_NAME = "replicad.client"

_logger = logging.getLogger(LOGGER_NAME)
_logger.addHandler(logging.NullHandler())  # a program that has not set up logging prints nothing


class Availability:
    """Whether a client reaches its cluster.

    If posts have failed, only a post shows that the cluster is back: nodes without a master still answer reads.
    """

    def __init__(self, addresses: Sequence[str]) -> None:
        self._addresses = ",".join(addresses)
        self._outage_at: float | None = None  # when the current outage was noticed, by the monotonic clock
        self._posts_fail = False  # in the current outage

    def failed(self, error: ServiceError | None, *, post: bool = False) -> None:
        """Note that a call has timed out or waits long. Errors that are not about reaching a node are ignored."""
        if not isinstance(error, NotMaster | Unavailable):
            return
        if error.offset is not None:  # a node has answered that a record is damaged
            return
        if post:
            self._posts_fail = True
        if self._outage_at is None:
            self._outage_at = time.monotonic()
            _logger.warning("the cluster at %s is unavailable: %s", self._addresses, error)

    def answered(self, *, post: bool = False) -> None:
        """Note that a node has answered a call."""
        if self._outage_at is not None and (post or not self._posts_fail):
            outage_s = time.monotonic() - self._outage_at
            self._outage_at = None
            self._posts_fail = False
            # A warning, too: a log that shows the outage must also show its end.
            _logger.warning("the cluster at %s is available again after %.1f s", self._addresses, outage_s)
