"""Find the largest size at which two logs agree, by a binary search over the roots of their trees.

Two logs with the same root at a size have the same records below it, so log2(n) comparisons are enough. Raft searches
backwards one entry (or one term) at a time; here the number of queries does not depend on how many records differ.

A *size* is a number of records, and the *root* at a size is the hash of the Merkle tree over that many. A master
searches before it sends or fetches records, because a failed master can leave different last records on different
nodes. The peer's Promise, its first answer to a master, has the size and root of its whole log.
"""

from __future__ import annotations

from replicad.core.effects import Effect, ReadRoot, Send
from replicad.core.local_log import LocalLog
from replicad.core.messages import Promise, RootQuery

NO_AGREEMENT = -1  # the logs differ even at the lower end of the search; it compares as less than every size


class PrefixSearch:
    """The binary search, without any I/O.

    The logs are assumed to agree at ``low``. The assumption is checked too, before the search ends.

    Compare the roots at size :attr:`next_size` and call :meth:`answer`, until :attr:`next_size` is None. Then
    :attr:`agreed` is the result, or NO_AGREEMENT if the logs differ below ``low``.
    """

    __slots__ = ("_compared", "_differs", "_low", "next_size")

    def __init__(self, *, low: int, high: int) -> None:
        self._low = low  # the largest size at which the logs agree, as far as is known or assumed
        self._differs = high + 1  # the smallest size at which they differ
        self._compared = False  # whether the roots at _low were compared
        self.next_size: int | None = high  # usually one log is a prefix of the other, and this ends the search

    @property
    def agreed(self) -> int:
        return self._low if self._compared else NO_AGREEMENT

    def answer(self, same: bool) -> None:
        """Take the result of the comparison at :attr:`next_size`, and choose the next size."""
        size = self.next_size
        if size is None:
            return
        if same:
            self._low = size
            self._compared = True
        elif size <= self._low:
            self.next_size = None  # the assumption was wrong
            return
        else:
            self._differs = size
        if self._differs - self._low > 1:
            self.next_size = (self._low + self._differs) // 2
        elif self._compared:
            self.next_size = None
        else:
            self.next_size = self._low  # only the assumption is left to check


class RootSearch:
    """A :class:`PrefixSearch` against one peer: requests both roots at each size and compares them.

    Roots that are in memory or in the peer's Promise are not requested.
    """

    __slots__ = ("_own_root", "_peer_root", "_promise", "_search", "_session", "low", "peer", "steps")

    def __init__(self, peer: str, session: int, promise: Promise, *, low: int, high: int) -> None:
        """Search between the sizes ``low`` and ``high``. ``session`` marks the requests to this node's disk."""
        self.peer = peer
        self.low = low
        self.steps = 0  # comparisons that had to wait for a root
        self._session = session
        self._promise = promise
        self._search = PrefixSearch(low=min(low, high), high=high)
        # The two roots of the current comparison; None until they have arrived.
        self._own_root: bytes | None = None
        self._peer_root: bytes | None = None

    @property
    def agreed(self) -> int | None:
        """The result once it is known, else None; NO_AGREEMENT if the logs differ below ``low``."""
        return self._search.agreed if self._search.next_size is None else None

    def ask(self, log: LocalLog) -> list[Effect]:
        """Request the roots for the next comparison.

        The caller passes the answers to :meth:`own_root` and :meth:`peer_root`, until :attr:`agreed` has the result.
        """
        while (size := self._search.next_size) is not None:
            self._own_root = log.known_root(size)
            self._peer_root = self._promise.root if size == self._promise.size else None
            effects: list[Effect] = []
            if self._own_root is None:
                log.pending_root_reads += 1
                effects.append(ReadRoot(self.peer, self._session, size))
            if self._peer_root is None:
                effects.append(Send(self.peer, RootQuery(size)))
            if effects:
                return effects
            self._search.answer(self._own_root == self._peer_root)
        return []

    def own_root(self, size: int, root: bytes, log: LocalLog) -> list[Effect]:
        """Take a root from this node's disk. One for another size is a late answer, and is ignored."""
        if size == self._search.next_size:
            self._own_root = root
        return self._compare(log)

    def peer_root(self, size: int, root: bytes, log: LocalLog) -> list[Effect]:
        """Take a root from the peer. One for another size is a late answer, and is ignored."""
        if size == self._search.next_size:
            self._peer_root = root
        return self._compare(log)

    def _compare(self, log: LocalLog) -> list[Effect]:
        """Compare the roots once both are there, and ask for the next pair."""
        if self._own_root is None or self._peer_root is None:
            return []
        self._search.answer(self._own_root == self._peer_root)
        self._own_root = None
        self._peer_root = None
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
