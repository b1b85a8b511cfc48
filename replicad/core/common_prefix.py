"""Find the longest common prefix of two logs by binary search over their Merkle roots.

If two logs have the same root at some size, all records below that size are identical, so log2(n) comparisons suffice.
Unlike in Raft, which searches backward one entry or term at a time, the number of queries does not depend on how many
records differ.

A failed master can leave nodes with different log tails, so a master runs this search before it sends or fetches any
records. The peer's Promise supplies the size and root of its complete log.
"""

from __future__ import annotations

from replicad.core.effects import Effect, ReadRoot, Send
from replicad.core.local_log import LocalLog
from replicad.core.messages import Promise, RootQuery

NO_AGREEMENT = -1  # the logs differ even at the lower bound; less than any size


class PrefixSearch:
    """The binary search itself, without I/O.

    The search assumes that the logs match at ``low``, and verifies that assumption before it finishes.

    Compare the roots at :attr:`next_size` and call :meth:`report` until :attr:`next_size` is None. :attr:`agreed` then
    holds the result, or NO_AGREEMENT if the logs differ below ``low``.
    """

    __slots__ = ("_compared", "_differs", "_low", "next_size")

    def __init__(self, *, low: int, high: int) -> None:
        self._low = low  # the largest size at which the logs are known or assumed to match
        self._differs = high + 1  # the smallest size at which they differ
        self._compared = False  # whether the roots at _low were compared
        self.next_size: int | None = high  # one log is usually a prefix of the other, so try that first

    @property
    def agreed(self) -> int:
        return self._low if self._compared else NO_AGREEMENT

    def report(self, same: bool) -> None:
        """Record the result of the comparison at :attr:`next_size` and choose the next size."""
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
    """Runs a :class:`PrefixSearch` against one peer by comparing the local and remote Merkle roots at each size.

    A root is requested only if it is not already available in memory or in the peer's Promise.
    """

    __slots__ = ("_own_root", "_peer_root", "_promise", "_search", "_session", "low", "peer", "steps")

    def __init__(self, peer: str, session: int, promise: Promise, *, low: int, high: int) -> None:
        """Prepare a search between the log sizes ``low`` and ``high``.

        ``session`` identifies the replication stream. It is attached to disk reads so that stale results can be
        discarded.
        """
        self.peer = peer
        self.low = low
        self.steps = 0  # comparisons that had to wait for a root
        self._session = session
        self._promise = promise
        self._search = PrefixSearch(low=min(low, high), high=high)
        # The two roots being compared; None until they arrive.
        self._own_root: bytes | None = None
        self._peer_root: bytes | None = None

    @property
    def agreed(self) -> int | None:
        """The size of the common prefix, or None while the search is running.

        The value is NO_AGREEMENT if the logs differ below ``low``.
        """
        return self._search.agreed if self._search.next_size is None else None

    def request_roots(self, log: LocalLog) -> list[Effect]:
        """Request the roots for the next comparison.

        The caller passes the responses to :meth:`own_root` and :meth:`peer_root` until :attr:`agreed` is set.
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
            self._search.report(self._own_root == self._peer_root)
        return []

    def own_root(self, size: int, root: bytes, log: LocalLog) -> list[Effect]:
        """Handle a root read from the local disk, ignoring stale results for other sizes."""
        if size == self._search.next_size:
            self._own_root = root
        return self._compare(log)

    def peer_root(self, size: int, root: bytes, log: LocalLog) -> list[Effect]:
        """Handle a root received from the peer, ignoring stale responses for other sizes."""
        if size == self._search.next_size:
            self._peer_root = root
        return self._compare(log)

    def _compare(self, log: LocalLog) -> list[Effect]:
        """Compare the roots once both have arrived, then request the next pair."""
        if self._own_root is None or self._peer_root is None:
            return []
        self._search.report(self._own_root == self._peer_root)
        self._own_root = None
        self._peer_root = None
        self.steps += 1
        return self.request_roots(log)


def fork_text(node: str, commit_size: int) -> str:
    """Return the error message for a fork between this master and ``node``."""
    return (
        f"fork: {node} and this master have different committed records below offset {commit_size}: each may"
        " have acknowledged messages that the other is missing; do not delete the data directory of either node;"
        " choose which log to keep and run `replicad-cli reset --follow NODE` on the nodes with the other log: see"
        " /usr/share/doc/replicad/docs/operate/troubleshooting.md"
    )
