"""Parse write concerns and track the posts that are waiting for them to be met."""

from __future__ import annotations

import heapq
from collections.abc import Iterable

from replicad.errors import BadRequest
from replicad.log.voters import commit_quorum

_MAX_DIGITS = 4  # longer client input is not parsed as a number
_SPARE_ENTRIES = 1024  # a heap this small is not worth rebuilding


def resolve(text: str, *, voters: int) -> int:
    """Return the number of nodes that a write concern requires in a cluster of ``voters`` voters.

    ``text`` must be "majority", "all" or a number no greater than ``voters``. Raises BadRequest otherwise.
    """
    if text == "majority":
        return commit_quorum(voters)
    if text == "all":
        return voters
    if text.isascii() and text.isdigit() and len(text) <= _MAX_DIGITS and 1 <= int(text) <= voters:
        return int(text)
    raise BadRequest(
        f"write concern {text[:32]!r} is invalid: this cluster has {voters} voters; use a number from 1 to {voters}, "
        "majority or all"
    )


class Waiting:
    """Tracks posts, by ticket, until their write concern is met or their deadline passes.

    1. Each ticket is returned once, by either :meth:`reached` or :meth:`expired`.
    2. A ticket that requires many nodes never delays one that requires fewer.

    Each ticket is in two heaps, ordered by size and by deadline. Removing an entry from the middle of a heap is
    expensive, so a finished ticket is removed only from ``_open`` and its heap entries are skipped later. The entries
    are plain tuples because every post creates two.
    """

    __slots__ = ("_by_nodes", "_deadlines", "_open")

    def __init__(self) -> None:
        self._by_nodes: dict[int, list[tuple[int, int]]] = {}  # for each write concern, a heap of (size, ticket)
        self._deadlines: list[tuple[float, int]] = []  # a heap of (deadline, ticket)
        self._open: set[int] = set()  # tickets that are still waiting

    def __len__(self) -> int:
        return len(self._open)

    def add(self, ticket: int, *, nodes: int, size: int, deadline: float) -> None:
        self._open.add(ticket)
        heapq.heappush(self._by_nodes.setdefault(nodes, []), (size, ticket))
        heapq.heappush(self._deadlines, (deadline, ticket))

    def reached(self, sizes: Iterable[int]) -> list[int]:
        """Remove and return the tickets whose write concern is met.

        ``sizes[n - 1]`` is the log size that at least n voters have on disk.
        """
        met = []
        for nodes, size in enumerate(sizes, start=1):
            heap = self._by_nodes.get(nodes)
            while heap:
                needed_size, ticket = heap[0]
                if needed_size > size:
                    break
                heapq.heappop(heap)
                if ticket in self._open:
                    self._open.remove(ticket)
                    met.append(ticket)
        return met

    def expired(self, now: float, *, at_most: float = float("inf")) -> list[int]:
        """Remove and return the tickets whose deadline has passed, earliest first."""
        late: list[int] = []
        while self._deadlines and len(late) < at_most:
            deadline, ticket = self._deadlines[0]
            if deadline > now:
                break
            heapq.heappop(self._deadlines)
            if ticket in self._open:
                self._open.remove(ticket)
                late.append(ticket)
        self._compact_heaps()
        return late

    def next_deadline(self) -> float:
        """Return when the next ticket expires, or infinity if none is waiting."""
        while self._deadlines:
            deadline, ticket = self._deadlines[0]
            if ticket in self._open:
                return deadline
            heapq.heappop(self._deadlines)
        return float("inf")

    def discard(self, tickets: Iterable[int]) -> None:
        """Remove these tickets."""
        self._open.difference_update(tickets)
        self._compact_heaps()

    def clear(self) -> list[int]:
        """Remove and return all tickets."""
        left = sorted(self._open)
        self._open.clear()
        self._by_nodes.clear()
        self._deadlines.clear()
        return left

    def _compact_heaps(self) -> None:
        """Rebuild heaps that are mostly stale, to keep memory use proportional to the number of waiting tickets."""
        max_entries = 2 * len(self._open) + _SPARE_ENTRIES
        if len(self._deadlines) > max_entries:
            self._deadlines = [(deadline, ticket) for deadline, ticket in self._deadlines if ticket in self._open]
            heapq.heapify(self._deadlines)
        for nodes, heap in self._by_nodes.items():
            if len(heap) > max_entries:
                self._by_nodes[nodes] = [(size, ticket) for size, ticket in heap if ticket in self._open]
                heapq.heapify(self._by_nodes[nodes])
