"""Perform a state machine's disk reads in threads and deliver the results as events.

The state machine reads either to replicate data (batches, a Merkle root or the log base) or to check a post for
duplicates. If a read encounters corrupt records, it is retried, because the scrub may repair them in the meantime. If
the node changes roles during a read, the result is discarded.

Looking up an ID costs far less than handing the read to a thread and back, so concurrent single-message posts share
one read. They share nothing else: each is admitted, charged and answered separately. The first lookup starts at once,
and the others collect while it runs.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial

from replicad.core.effects import (
    BatchesRead,
    Event,
    FindIds,
    IdsFound,
    PeerRead,
    Read,
    ReadBatches,
    ReadContent,
    ReadFailed,
    ReadRoot,
    RootRead,
)
from replicad.core.master import Master
from replicad.core.worker import Worker
from replicad.errors import CorruptionError
from replicad.limits.token_bucket import TokenBucket
from replicad.server.node.host import Host, Machine
from replicad.server.node.reads import perform_read

CATCH_UP_BURST_S = 0.25  # a larger read is allowed, but delays subsequent reads
SHARED_LOOKUPS = 32  # per read; each duplicate among them decompresses a block, which delays the others
REPAIR_WAIT_S = 5.0  # how long a duplicate check waits for a corrupt record; longer than a repair takes


class LookupQueue:
    """Single-ID lookups that are waiting for a read. Authors take turns, so that a flood delays only its own posts."""

    def __init__(self) -> None:
        self._by_author: OrderedDict[str, deque[FindIds]] = OrderedDict()

    def put(self, author: str, lookup: FindIds) -> None:
        self._by_author.setdefault(author, deque()).append(lookup)

    def take(self) -> list[FindIds]:
        """Remove the lookups for the next read."""
        lookups: list[FindIds] = []
        while self._by_author and len(lookups) < SHARED_LOOKUPS:
            author, queue = self._by_author.popitem(last=False)
            lookups.append(queue.popleft())
            if queue:
                self._by_author[author] = queue
        return lookups


class MachineReads:
    """Runs, throttles and retries reads, and reports any corruption to ``on_corruption``."""

    def __init__(self, host: Host, *, on_corruption: Callable[[CorruptionError], None], retry_s: float) -> None:
        self._host = host
        self._on_corruption = on_corruption
        self._retry_s = retry_s
        self._loop = asyncio.get_running_loop()
        self.batches_read = 0  # batches read for peers since startup
        self._catch_up: TokenBucket | None = None  # None if unlimited
        self._corrupt_since: dict[int, float] = {}  # by ticket: when the post first hit a corrupt record
        self._lookups: dict[Master, LookupQueue] = {}  # present while a task is serving the queue
        self._tasks: set[asyncio.Task[None]] = set()  # strong references that prevent garbage collection

    def set_catch_up_rate(self, rate: int) -> None:
        """Limit reads for lagging workers to ``rate`` bytes per second; 0 means unlimited."""
        capacity = max(1.0, rate * CATCH_UP_BURST_S)
        self._catch_up = TokenBucket(rate=rate, capacity=capacity, now=self._loop.time()) if rate else None

    def forget_posts(self) -> None:
        """Stop tracking the posts that are waiting for a repair. Call this when the state machine is replaced."""
        self._corrupt_since.clear()

    def read_batches(self, effect: ReadBatches) -> None:
        """Start reading batches for a peer. If this node is the master, the catch-up rate limit applies."""
        if self._catch_up is not None and isinstance(self._host.machine, Master):
            # A read is charged only after it completes and its size is known, so one byte of credit is enough to start
            # it.
            wait_s = self._catch_up.wait_s(1, self._loop.time())
            if wait_s:
                self._read_later(min(wait_s, self._retry_s), effect)  # a reload may raise the rate
                return
        self.read(effect)

    def find_ids(self, effect: FindIds) -> None:
        """Start an ID lookup."""
        master = self._host.machine
        if len(effect.ids) > 1 or not isinstance(master, Master):
            self.read(effect)
            return
        if master not in self._lookups:
            self._lookups[master] = LookupQueue()
            self._start(self._serve_lookups(master))
        self._lookups[master].put(master.posts.author_of(effect.ticket), effect)

    async def _serve_lookups(self, master: Master) -> None:
        host = self._host
        while host.is_current(master) and (lookups := self._lookups[master].take()):
            ids = list({lookup.ids[0] for lookup in lookups})
            try:
                offsets = await host.disk.read(partial(host.store.find_ids, ids))
            except Exception:  # repeat them separately, so that only the affected post handles the error
                offsets = None
            for lookup in lookups:
                if not host.is_current(master):
                    break
                if offsets is None:
                    self.read(lookup)
                    continue
                self._corrupt_since.pop(lookup.ticket, None)
                known = {message_id: offsets[message_id] for message_id in lookup.ids if message_id in offsets}
                # Waiting for the author's turn would hold up the other authors, so its next post waits instead.
                with host.cpu_scheduler.of(master.posts.author_of(lookup.ticket)):
                    host.feed(IdsFound(lookup.ticket, known))
        del self._lookups[master]

    def read(self, effect: Read) -> None:
        """Start a disk read. If it is on behalf of a post, charge it to the time slice of the post's author."""
        host = self._host
        machine = host.machine
        author = ""
        if isinstance(effect, FindIds | ReadContent) and isinstance(machine, Master):
            author = machine.posts.author_of(effect.ticket)
        reading = host.disk.read(lambda: perform_read(host.store, effect), author)
        self._start(self._feed_result(reading, machine, effect, author))

    def _start(self, work: Coroutine[None, None, None]) -> None:
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _feed_result(self, reading: Awaitable[Event], machine: Machine, effect: Read, author: str) -> None:
        """Await a read and deliver its result. Any error other than corruption is a bug and stops the node."""
        host = self._host
        try:
            event = await reading
            if isinstance(effect, FindIds | ReadContent):
                self._corrupt_since.pop(effect.ticket, None)
            if isinstance(event, BatchesRead):
                self.batches_read += len(event.batches)
                if self._catch_up is not None:
                    self._catch_up.take(sum(len(batch.body) for batch in event.batches), self._loop.time())
            if author:
                # Comparing each message with the log is expensive, so do it in the author's time slice.
                await host.cpu_scheduler.of(author).wait()
                if host.is_current(machine):
                    with host.cpu_scheduler.of(author):
                        host.feed(event)
            elif host.is_current(machine):
                host.feed(event)
        except CorruptionError as exc:
            self._on_corruption(exc)
            self._read_again(machine, effect, exc)
        except Exception as exc:
            if host.is_current(machine):
                host.stop_with_error(exc)

    def _read_again(self, machine: Machine, effect: Read, fault: CorruptionError) -> None:
        """Schedule a retry of a read that encountered corruption.

        A read for a replication stream is retried for as long as the stream is open. A read for a post is retried for
        up to REPAIR_WAIT_S, after which the post fails.
        """
        now = self._loop.time()
        if isinstance(effect, PeerRead):
            link = self._host.links.get(effect.peer)
            if link is not None and isinstance(machine, Worker):
                # Do not keep a campaigning master waiting: it can fetch the records from another node.
                link.hang_up(str(fault))
            self._read_later(self._retry_s, effect)
            return
        since = self._corrupt_since.setdefault(effect.ticket, now)
        if now < since + REPAIR_WAIT_S:
            self._loop.call_later(self._retry_s, self._host.retry, machine, effect)
            return
        del self._corrupt_since[effect.ticket]
        if self._host.is_current(machine):
            text = f"{fault}; look up the post's outcome on another node"
            self._host.feed(ReadFailed(effect.ticket, text, in_record=fault.offset is not None))

    def _read_later(self, wait_s: float, effect: PeerRead) -> None:
        """Perform a read after ``wait_s`` seconds, unless the replication stream that needs it has closed."""
        machine = self._host.machine
        link = self._host.links.get(effect.peer)

        def retry() -> None:
            if link is not None and self._host.links.get(effect.peer) is link:
                self._host.retry(machine, effect)
            elif isinstance(effect, ReadRoot) and self._host.is_current(machine):
                # The stream is closed, but the state machine counts pending root reads and needs a result for each.
                self._host.feed(RootRead(effect.peer, effect.session, effect.size, b""))

        self._loop.call_later(wait_s, retry)
