"""Determine which records this node may delete, and apply retention records only within that limit.

A record may be deleted only if it has expired according to this node's clock (``Ages``) and the consumers that
retention waits for no longer need it (``Consent``).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

from replicad.config.model import Retention
from replicad.log.base import Base
from replicad.server.services.retention import expiry
from replicad.server.services.retention.ages import Ages, ReadInThread
from replicad.server.services.retention.clock_watch import ClockWatch
from replicad.server.services.retention.expiry import Consent
from replicad.storage.store import Readable


class Dropper:
    """Applies committed retention records, provided that this node's config, clock and consumers allow it."""

    def __init__(
        self,
        store: Readable,
        clock: ClockWatch,
        *,
        settings: Callable[[], Retention | None],
        read: ReadInThread,
        drop: Callable[[Base], Awaitable[None]],
    ) -> None:
        """``settings`` returns the current retention settings. ``drop`` deletes the records before a given log base."""
        self._store = store
        self._clock = clock
        self._settings = settings
        self._read = read
        self._drop = drop
        self.ages = Ages(settings())
        self.consent = Consent(0)  # from the consumers that retention waits for

    def set_ages(self, ages: Ages) -> None:
        """Update the record ages.

        If the retention settings changed, also reset ``consent``, because ``retention.wait_for`` may now list different
        consumers.
        """
        if ages.settings != self.ages.settings:
            self.consent = Consent(0)
        self.ages = ages

    @property
    def allowed_size(self) -> int:
        """The offset below which this node allows deletion. This value is sent to the master as the node's vote."""
        is_outdated = self.ages.settings != self._settings()  # after a reload
        if is_outdated or not self._clock.is_trusted:
            return 0
        return min(self.ages.expired_size, self.consent.size)

    async def drop_allowed(self, settings: Retention, *, commit_size: int) -> None:
        """Apply the latest committed retention record whose start offset does not exceed ``allowed_size``.

        The caller must first compute ``self.consent`` from the same ``settings``.
        """
        base = await self._read(partial(expiry.base_to_drop, self._store, self.allowed_size, size=commit_size))
        # Recheck, because a reload during the read may have increased ``keep`` or added a consumer to wait for.
        if base and settings == self._settings() and base.begin <= self.allowed_size:
            await self._drop(base)
