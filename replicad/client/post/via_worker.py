"""Post through a worker, if the client cannot connect to the master.

Workers forward only the public PostStream. It costs more for each message, so it is not the usual way.

A worker is a node that is not the master.
"""

from __future__ import annotations

from replicad.errors import NotMaster, ServiceError

#: Workers must name an unreachable master for this long. If it has crashed, they stop naming it sooner.
VIA_WORKER_S = 1.0


class ViaWorker:
    """Decides whether a new stream goes through a worker."""

    def __init__(self) -> None:
        self._master = ""  # the address of a master that a worker has named, and that the client did not reach
        self._since = 0.0  # when it was first named

    def is_needed(self, last_error: ServiceError | None, connected: str, now: float) -> bool:
        """Return whether the new stream must ask the node to forward the posts.

        Args:
            last_error: The error that has ended the previous stream.
            connected: The address that the client has reached now.
            now: The time in seconds, by the loop's clock.
        """
        if not isinstance(last_error, NotMaster) or last_error.master_address in ("", connected):
            self._master = ""
        elif last_error.master_address != self._master:
            self._master = last_error.master_address
            self._since = now
        return bool(self._master) and now - self._since >= VIA_WORKER_S
