"""Collect retention votes on the master and append retention records.

A node's *vote* is the offset below which it allows deletion. If records are overdue, meaning that they expired more
than a day ago, the status names the voters or consumer holding them back.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial

from replicad.config.tuning import Tuning
from replicad.errors import (
    PeerError,
    ServiceError,
)
from replicad.log.record import Messages
from replicad.server.services.consumers.positions import Positions
from replicad.server.services.retention import expiry
from replicad.server.services.retention.ages import ReadInThread
from replicad.server.services.retention.blockers import Wait, WaitKind
from replicad.server.services.retention.expiry import Consent
from replicad.storage.store import Readable


class Proposer:
    """Polls the voters and proposes the deletions that a majority allows.

    The polling interval increases for as long as nothing changes.
    """

    def __init__(
        self,
        store: Readable,
        positions: Positions,
        tuning: Tuning,
        *,
        read: ReadInThread,
        vote_of: Callable[[str], Awaitable[int]],
        append: Callable[[Messages], Awaitable[None]],
    ) -> None:
        """``vote_of`` fetches the named node's vote. ``append`` appends messages and waits for them to commit."""
        self._store = store
        self._positions = positions
        self._tuning = tuning
        self._read = read
        self._vote_of = vote_of
        self._append = append
        self.wait: Wait | None = None  # the blocker for overdue records at the last poll
        self._situation: object = None  # as of the last start_poll_if_due() call
        self._poll_delay_s = tuning.retention_check_s  # doubles with each poll while the situation is unchanged
        self._poll_at = 0.0  # monotonic time of the next poll
        self._pause_until = 0.0  # the end of the pause after a retention record

    def start_poll_if_due(self, situation: object, *, now_s: float) -> bool:
        """Return whether to poll the voters now and, if so, schedule the next poll.

        ``situation`` is an opaque summary of the state that can affect the votes. If it has changed, the polling
        backoff is reset.
        """
        if situation != self._situation:
            self._situation = situation
            self._poll_at = 0.0
            self._poll_delay_s = self._tuning.retention_check_s
        if now_s < max(self._poll_at, self._pause_until):
            return False
        self._poll_at = now_s + self._poll_delay_s
        self._poll_delay_s = min(2 * self._poll_delay_s, self._tuning.retention_propose_s)
        return True

    def end_pause(self) -> None:
        """Allow the next retention record to be appended without waiting for the usual minimum interval."""
        self._pause_until = 0.0

    async def propose(self, voters: Sequence[str], consent: Consent, *, commit_size: int, overdue_size: int) -> None:
        """Append a retention record if the voters and consumers allow further deletion. Raises ServiceError."""
        sizes = await asyncio.gather(*(self._vote_or_zero(name) for name in voters))
        votes = dict(zip(voters, sizes, strict=True))
        self.wait = _who_holds_back(overdue_size, votes, consent)
        allowed = min(consent.size, expiry.majority_size(votes, voters))
        retain = await self._read(partial(expiry.next_retain, self._store, allowed, size=commit_size))
        if retain is None:
            return
        # Consumer state is also stored in records, so first rewrite any state that would otherwise be deleted.
        for consumer in await self._read(partial(self._positions.renewed, retain.begin, commit_size)):
            await self._append(consumer.message())
        await self._append(retain.message())
        self._pause_until = time.monotonic() + self._tuning.retention_propose_s

    async def _vote_or_zero(self, name: str) -> int:
        try:
            return await self._vote_of(name)
        except (ServiceError, PeerError):
            return 0  # an unresponsive voter does not allow any deletion


def _who_holds_back(size: int, votes: Mapping[str, int], consent: Consent) -> Wait | None:
    """Return the consumer or voters blocking deletion below ``size``, or None."""
    if consent.size < size:
        return consent.wait
    dissenting = [name for name, vote in votes.items() if vote < size]
    if dissenting:
        return Wait(WaitKind.VOTERS, f"the voters {', '.join(dissenting)}")
    return None
