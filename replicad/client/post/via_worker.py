"""Post through a worker when the client cannot connect to the master.

This is only a fallback, because forwarded posts must use the public PostStream RPC, which has a higher per-message
cost.
"""

from __future__ import annotations

from replicad.errors import NotMaster, ServiceError

#: The client falls back to a worker after being redirected to an unreachable master for this long. If the master has
#: crashed, the redirects stop before then.
VIA_WORKER_S = 1.0


class ViaWorker:
    """Decides whether a new stream goes through a worker."""

    def __init__(self) -> None:
        self._master = ""  # the unreachable master address that a worker redirected to
        self._since = 0.0  # time of the first such redirect

    def is_needed(self, last_error: ServiceError | None, connected: str, now: float) -> bool:
        """Return whether the new stream should ask the connected node to forward posts.

        Args:
            last_error: The error that closed the previous stream.
            connected: The address that the client is now connected to.
            now: The event loop time in seconds.
        """
        if not isinstance(last_error, NotMaster) or last_error.master_address in ("", connected):
            self._master = ""
        elif last_error.master_address != self._master:
            self._master = last_error.master_address
            self._since = now
        return bool(self._master) and now - self._since >= VIA_WORKER_S
