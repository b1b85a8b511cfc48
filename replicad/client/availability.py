"""Log one warning when the cluster becomes unavailable and another when it recovers."""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence

from replicad.errors import NotMaster, ServiceError, Unavailable

LOGGER_NAME = "replicad.client"

_logger = logging.getLogger(LOGGER_NAME)
_logger.addHandler(logging.NullHandler())  # stay silent unless the application configures logging


class Availability:
    """Tracks whether a client can reach its cluster.

    After a failed post, the cluster is considered unavailable until another post succeeds. A successful read does not
    show that the cluster has recovered, because nodes serve reads even when there is no master.
    """

    def __init__(self, addresses: Sequence[str]) -> None:
        self._addresses = ",".join(addresses)
        self._outage_at: float | None = None  # monotonic time at which the current outage was detected
        self._posts_fail = False  # whether a post has failed during the current outage

    def failed(self, error: ServiceError | None, *, post: bool = False) -> None:
        """Record a request that timed out or is badly delayed. Errors unrelated to availability are ignored."""
        if not isinstance(error, NotMaster | Unavailable):
            return
        if error.offset is not None:  # the node is reachable and reported a corrupt record
            return
        if post:
            self._posts_fail = True
        if self._outage_at is None:
            self._outage_at = time.monotonic()
            _logger.warning("the cluster at %s is unavailable: %s", self._addresses, error)

    def succeeded(self, *, post: bool = False) -> None:
        """Record a successful response from a node."""
        if self._outage_at is not None and (post or not self._posts_fail):
            outage_s = time.monotonic() - self._outage_at
            self._outage_at = None
            self._posts_fail = False
            # Use the same level as above, so that any log that shows the outage also shows the recovery.
            _logger.warning("the cluster at %s is available again after %.1f s", self._addresses, outage_s)
