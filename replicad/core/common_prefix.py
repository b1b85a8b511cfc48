"""Find the largest size at which two logs agree, by a binary search over the roots of their trees.

Two logs with the same root at a size have the same records below it, so log2(n) comparisons are enough. Raft searches
backwards one entry (or one term) at a time; here the number of queries does not depend on how many records differ.
"""

from __future__ import annotations

from replicad.core.effects import Effect, ReadRoot, Send
from replicad.core.messages import Promise, RootQuery
from replicad.core.ownlog import OwnLog


class PrefixSearch:
    """The binary search, without any I/O.

    The logs are assumed to agree at ``low``. The assumption is checked too, before the search ends.

    Compare the roots at size :attr:`next_size` and call :meth:`answer`, until :attr:`next_size` is None. Then
    :attr:`agreed` is the result, or -1 if the logs differ below ``low``.
    """

    __slots__ = ("_compared", "_differs", "_low", "next_size")

    def __init__(self, *, low: int, high: int) -> None:
        self._low, self._differs = low, high + 1
        self._compared = False  # whether the roots at _low were compared
        self.next_size: int | None = high

    @property
    def agreed(self) -> int:
        return self._low if self._compared else -1

    def answer(self, same: bool) -> None:
        asked = self.next_size
        if asked is None:
            return
        if same:
            self._low, self._compared = asked, True
        elif asked <= self._low:
            self.next_size = None  # the assumption was wrong
            return
        else:
            self._differs = asked
        if self._differs - self._low > 1:
            self.next_size = (self._low + self._differs) // 2
        else:
            self.next_size = None if self._compared else self._low


class RootSearch:
    """A :class:`PrefixSearch` against one peer: requests both roots at each size and compares them.

    Roots that are in memory or in the peer's Promise are not requested.
    """

    __slots__ = ("_own", "_peer_root", "_promise", "_search", "_session", "low", "peer", "steps")

    def __init__(self, peer: str, session: int, promise: Promise, *, low: int, high: int) -> None:
        self.peer, self.low = peer, low
        self.steps = 0  # comparisons that had to wait for a root
        self._session, self._promise = session, promise
        self._search = PrefixSearch(low=min(low, high), high=high)
        self._own: bytes | None = None
        self._peer_root: bytes | None = None

    @property
    def agreed(self) -> int | None:
        """The result once it is known, else None; -1 if the logs differ below ``low``."""
        return self._search.agreed if self._search.next_size is None else None

    def ask(self, log: OwnLog) -> list[Effect]:
        """Request the roots for the next comparison."""
        while (size := self._search.next_size) is not None:
            self._own = log.known_root(size)
            self._peer_root = self._promise.root if size == self._promise.size else None
            effects: list[Effect] = []
            if self._own is None:
                log.pending_root_reads += 1
                effects.append(ReadRoot(self.peer, self._session, size))
            if self._peer_root is None:
                effects.append(Send(self.peer, RootQuery(size)))
            if effects:
                return effects
            self._search.answer(self._own == self._peer_root)
        return []

    def own_root(self, size: int, root: bytes, log: OwnLog) -> list[Effect]:
        if size == self._search.next_size:
            self._own = root
        return self._compare(log)

    def peer_root(self, size: int, root: bytes, log: OwnLog) -> list[Effect]:
        if size == self._search.next_size:
            self._peer_root = root
        return self._compare(log)

    def _compare(self, log: OwnLog) -> list[Effect]:
        if self._own is None or self._peer_root is None:
            return []
        self._search.answer(self._own == self._peer_root)
        self._own = self._peer_root = None
        self.steps += 1
        return self.ask(log)


def fork_text(node: str, commit_size: int) -> str:
    """Return the error text for logs of this master and ``node`` that differ in committed records."""
    return (
        f"fork: the logs of {node} and of this master differ in committed records, below offset {commit_size}: each may"
        " have acknowledged messages that the other does not have; do not delete the data directory of either node;"
        " choose one log and run `replicad-cli reset --follow NODE` on the nodes with the other one: see"
        " /usr/share/doc/replicad/docs/operate/troubleshooting.md"
    )
