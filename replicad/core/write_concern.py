"""Write concerns: on how many voters a post must be on disk before it is answered, and the posts that wait for it."""

from __future__ import annotations

import heapq
from collections.abc import Iterable

from replicad.errors import BadRequest
from replicad.log.voters import commit_quorum

_MAX_DIGITS = 4  # a client's text is not converted to a number if it is longer
_SPARE_ENTRIES = 1024  # a heap this small is not worth rebuilding


def resolve(text: str, *, voters: int) -> int:
    """Return the number of nodes for a write concern, in a cluster with so many voters.

    ``text`` is a number, "majority" or "all". Raises BadRequest for anything else, and for more nodes than there are.
    """
    if text == "majority":
        return commit_quorum(voters)
    if text == "all":
        return voters
    if text.isascii() and text.isdigit() and len(text) <= _MAX_DIGITS and 1 <= int(text) <= voters:
        return int(text)
    raise BadRequest(
        f"write concern {text[:32]!r} is invalid: this cluster has {voters} voters; use 1 to {voters}, majority or all"
    )


class Waiting:
    """Tickets that wait until ``nodes`` voters have the log up to ``size`` on disk, or until their deadline.

    1. Each ticket is returned once, by :meth:`reached` or by :meth:`expired`.
    2. A ticket that waits for many nodes never delays one that waits for fewer.

    A ticket is the number of a post. Each is in two heaps, one by size and one by deadline. An entry cannot be removed
    cheaply from the middle of a heap. So a ticket that ends is only removed from ``_open``, and its entries are skipped
    later. They are plain tuples, because each post creates two.
    """

    __slots__ = ("_by_nodes", "_deadlines", "_open")

    def __init__(self) -> None:
        self._by_nodes: dict[int, list[tuple[int, int]]] = {}  # for each write concern, a heap of (size, ticket)
        self._deadlines: list[tuple[float, int]] = []  # a heap of (deadline, ticket)
        self._open: set[int] = set()  # the tickets that still wait

    def __len__(self) -> int:
        return len(self._open)

    def add(self, ticket: int, *, nodes: int, size: int, deadline: float) -> None:
        self._open.add(ticket)
        heapq.heappush(self._by_nodes.setdefault(nodes, []), (size, ticket))
        heapq.heappush(self._deadlines, (deadline, ticket))

    def reached(self, sizes: Iterable[int]) -> list[int]:
        """Remove and return the tickets that are met. ``sizes[n - 1]`` is the size that n voters have on disk."""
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
        """Remove and return the tickets whose deadline has passed, the earliest first."""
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
        """Return when the next ticket expires; infinity if none waits."""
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
        """Rebuild heaps in which most tickets are closed, so that memory stays in proportion to the open ones."""
        max_entries = 2 * len(self._open) + _SPARE_ENTRIES
        if len(self._deadlines) > max_entries:
            self._deadlines = [(deadline, ticket) for deadline, ticket in self._deadlines if ticket in self._open]
            heapq.heapify(self._deadlines)
        for nodes, heap in self._by_nodes.items():
            if len(heap) > max_entries:
                self._by_nodes[nodes] = [(size, ticket) for size, ticket in heap if ticket in self._open]
                heapq.heapify(self._by_nodes[nodes])
