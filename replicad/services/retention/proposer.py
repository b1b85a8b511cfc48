"""The master's part of retention: collect the votes, and append a retain record.

A node's *vote* is the size below which it allows to drop records. A *retain record* proposes a new begin of the log.

The *begin* is the oldest offset that a node keeps. The *consent* says how far the consumers in ``retention.wait_for``
no longer need the records. *Overdue* records expired more than a day ago; the status names who holds them back.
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
from replicad.services.consumers.positions import Positions
from replicad.services.retention import expiry
from replicad.services.retention.ages import ReadInThread
from replicad.services.retention.blockers import Wait, WaitKind
from replicad.services.retention.expiry import Consent
from replicad.storage.store import Readable


class Proposer:
    """Proposes to drop what a majority of the voters allows. It asks them less often while nothing changes."""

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
        """``vote_of`` asks a node by its name. ``append`` returns when a majority has the messages."""
        self._store = store
        self._positions = positions
        self._tuning = tuning
        self._read = read
        self._vote_of = vote_of
        self._append = append
        self.wait: Wait | None = None  # who held back overdue records at the last vote
        self._situation: object = None  # at the last call of take_turn
        self._ask_delay_s = tuning.retention_check_s  # doubles with each vote in the same situation
        self._ask_at = 0.0  # the end of that delay, by the monotonic clock
        self._pause_until = 0.0  # the end of the pause after a retain record

    def take_turn(self, situation: object, *, now_s: float) -> bool:
        """Return whether to ask the voters now. If so, the delay until the next turn begins.

        ``situation`` is only compared with the former one. If it differs, the votes may differ too, so the delay ends.
        """
        if situation != self._situation:
            self._situation = situation
            self._ask_at = 0.0
            self._ask_delay_s = self._tuning.retention_check_s
        if now_s < max(self._ask_at, self._pause_until):
            return False
        self._ask_at = now_s + self._ask_delay_s
        self._ask_delay_s = min(2 * self._ask_delay_s, self._tuning.retention_propose_s)
        return True

    def end_pause(self) -> None:
        """Allow the next retain record, however recent the last one is."""
        self._pause_until = 0.0

    async def propose(self, voters: Sequence[str], consent: Consent, *, commit_size: int, overdue_size: int) -> None:
        """Append a retain record if the voters and the consumers allow more than the last one. Raises ServiceError."""
        sizes = await asyncio.gather(*(self._ask(name) for name in voters))
        votes = dict(zip(voters, sizes, strict=True))
        self.wait = _who_holds_back(overdue_size, votes, consent)
        allowed = min(consent.size, expiry.majority_size(votes, voters))
        retain = await self._read(partial(expiry.next_retain, self._store, allowed, size=commit_size))
        if retain is None:
            return
        # The state of a consumer is a record too. If its newest one would be dropped, it is first written again.
        for consumer in await self._read(partial(self._positions.renewed, retain.begin, commit_size)):
            await self._append(consumer.message())
        await self._append(retain.message())
        self._pause_until = time.monotonic() + self._tuning.retention_propose_s

    async def _ask(self, name: str) -> int:
        try:
            return await self._vote_of(name)
        except (ServiceError, PeerError):
            return 0  # a voter that does not answer allows nothing


def _who_holds_back(size: int, votes: Mapping[str, int], consent: Consent) -> Wait | None:
    """Return who does not allow to drop the records below ``size``; None if all do."""
    if consent.size < size:
        return consent.wait
    refusing = [name for name, vote in votes.items() if vote < size]
    if refusing:
        return Wait(WaitKind.VOTERS, f"the voters {', '.join(refusing)}")
    return None
