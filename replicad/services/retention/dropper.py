"""Decide what this node allows to drop, and obey the master's retain records only that far.

The *begin* is the oldest offset that a node keeps. A *retain record* is the master's proposal of a new begin. A *base*
has the hashes that stand for the records that retention has dropped. The *ages* say which records have expired by this
node's clock. The *consent* says how far the consumers in ``retention.wait_for``, such as an archiver, no longer need
them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

from replicad.config.model import Retention
from replicad.log.base import Base
from replicad.services.retention import expiry
from replicad.services.retention.ages import Ages, ReadInThread
from replicad.services.retention.clock_watch import ClockWatch
from replicad.services.retention.expiry import Consent
from replicad.storage.store import Readable


class Dropper:
    """Drops records if a committed retain record, this node's config and clock, and the consumers all allow it."""

    def __init__(
        self,
        store: Readable,
        clock: ClockWatch,
        *,
        settings: Callable[[], Retention | None],
        read: ReadInThread,
        drop: Callable[[Base], Awaitable[None]],
    ) -> None:
        """``settings`` returns those of the current config. ``drop`` lets the log begin at a base."""
        self._store = store
        self._clock = clock
        self._settings = settings
        self._read = read
        self._drop = drop
        self.ages = Ages(settings())
        self.consent = Consent(0)  # of the consumers in ``retention.wait_for``

    def set_ages(self, ages: Ages) -> None:
        """Use newly computed ages. Other settings may name other consumers, so they end the former consent."""
        if ages.settings != self.ages.settings:
            self.consent = Consent(0)
        self.ages = ages

    @property
    def allowed_size(self) -> int:
        """The size below which this node allows to drop records. The master asks for it as this node's vote."""
        is_outdated = self.ages.settings != self._settings()  # by a reload
        if is_outdated or not self._clock.is_trusted:
            return 0
        return min(self.ages.expired_size, self.consent.size)

    async def drop_allowed(self, settings: Retention, *, commit_size: int) -> None:
        """Obey the last retain record that this node allows. ``settings`` are those for which ``consent`` was read."""
        base = await self._read(partial(expiry.base_to_drop, self._store, self.allowed_size, size=commit_size))
        # Check again: during the read, a reload may have raised ``keep`` or added a consumer to wait for.
        if base and settings == self._settings() and base.begin <= self.allowed_size:
            await self._drop(base)
