"""Perform the reads of a state machine in threads, and feed it the results.

A read serves either a stream to another node (batches, a root or the base), or a post whose ids must be compared with
the log. If it meets damaged records, it is tried again, because the scrub may repair them meanwhile. A result is
dropped if the node has changed its role since the read began.

A *root* is the hash of the log at one size. A *base* has the hashes that stand for the records that retention has
dropped. The *scrub* is the regular check of all stored records. A *ticket* is the number of a waiting post. Authors
take *turns* on the processor, so that none can hold up the others.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from replicad.core.effects import (
    BatchesRead,
    Event,
    FindIds,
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
from replicad.node.host import Host, Machine
from replicad.node.rate_limit import Bucket
from replicad.node.reads import perform_read

CATCH_UP_BURST_S = 0.25  # a larger read is allowed, and the following ones wait longer
DAMAGE_WAIT_S = 5.0  # longest wait of a post that must be compared with a damaged record; a repair takes less


class MachineReads:
    """Runs, delays and retries reads. It reports the damage that they find to ``damaged``."""

    def __init__(self, host: Host, *, damaged: Callable[[CorruptionError], None], retry_s: float) -> None:
        self._host = host
        self._damaged = damaged
        self._retry_s = retry_s
        self._loop = asyncio.get_running_loop()
        self.batches_read = 0  # for other nodes, since the start
        self._catch_up: Bucket | None = None  # None without a limit
        self._damaged_since: dict[int, float] = {}  # by ticket of a post: when its records were first found damaged
        self._tasks: set[asyncio.Task[None]] = set()  # kept, so that they are not garbage-collected

    def set_catch_up_rate(self, rate: int) -> None:
        """Limit the bytes per second that are read for workers that catch up; 0 is no limit."""
        self._catch_up = Bucket(rate, CATCH_UP_BURST_S, self._loop.time()) if rate else None

    def forget_posts(self) -> None:
        """Forget the posts that wait for a repair: their machine has been replaced."""
        self._damaged_since.clear()

    def read_batches(self, effect: ReadBatches) -> None:
        """Start a read of batches. On a master it first waits until the catch-up rate allows it."""
        if self._catch_up is not None and isinstance(self._host.machine, Master):
            # The size is known only after the read, and is charged then. To begin, one byte of credit is enough.
            wait_s = self._catch_up.wait_s(1, self._loop.time())
            if wait_s:
                self._read_later(min(wait_s, self._retry_s), effect)  # a reload may raise the rate meanwhile
                return
        self.read(effect)

    def read(self, effect: Read) -> None:
        """Start a read. If it serves a post, it counts towards the author's fair share of the node's time."""
        host = self._host
        machine = host.machine
        author = ""
        if isinstance(effect, FindIds | ReadContent) and isinstance(machine, Master):
            author = machine.posts.author_of(effect.ticket)
        reading = host.disk.read(lambda: perform_read(host.store, effect), author)
        task = self._loop.create_task(self._feed_result(reading, machine, effect, author))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _feed_result(self, reading: Awaitable[Event], machine: Machine, effect: Read, author: str) -> None:
        """Wait for a read, and feed its result to the machine. An error other than damage is a bug: the node stops."""
        host = self._host
        try:
            event = await reading
            if isinstance(effect, FindIds | ReadContent):
                self._damaged_since.pop(effect.ticket, None)
            if isinstance(event, BatchesRead):
                self.batches_read += len(event.batches)
                if self._catch_up is not None:
                    self._catch_up.take(sum(len(batch.body) for batch in event.batches))
            if author:
                # The machine now compares each message with the log. That takes time, so it needs the author's turn.
                await host.disk.turns.of(author).wait()
                if host.is_current(machine):
                    with host.disk.turns.of(author):
                        host.feed(event)
            elif host.is_current(machine):
                host.feed(event)
        except CorruptionError as exc:
            self._damaged(exc)
            self._read_again(machine, effect, exc)
        except Exception as exc:
            if host.is_current(machine):
                host.stop_with_error(exc)

    def _read_again(self, machine: Machine, effect: Read, fault: CorruptionError) -> None:
        """Retry a read of damaged records: for a stream while it exists, for a post up to DAMAGE_WAIT_S."""
        now = self._loop.time()
        if isinstance(effect, PeerRead):
            link = self._host.links.get(effect.peer)
            if link is not None and isinstance(machine, Worker):
                # Do not keep a campaigning master waiting: it can fetch the records from another node.
                link.hang_up(str(fault))
            self._read_later(self._retry_s, effect)
            return
        since = self._damaged_since.setdefault(effect.ticket, now)
        if now < since + DAMAGE_WAIT_S:
            self._loop.call_later(self._retry_s, self._host.retry, machine, effect)
            return
        del self._damaged_since[effect.ticket]
        if self._host.is_current(machine):
            text = f"{fault}; ask another node for the outcome of the id"
            self._host.feed(ReadFailed(effect.ticket, text, in_record=fault.offset is not None))

    def _read_later(self, wait_s: float, effect: PeerRead) -> None:
        """Perform a read for a stream after ``wait_s``, if the stream still exists."""
        machine = self._host.machine
        link = self._host.links.get(effect.peer)

        def retry() -> None:
            if link is not None and self._host.links.get(effect.peer) is link:
                self._host.retry(machine, effect)
            elif isinstance(effect, ReadRoot) and self._host.is_current(machine):
                # The stream has ended, but the machine counts its pending reads of roots and needs an answer to each.
                self._host.feed(RootRead(effect.peer, effect.session, effect.size, b""))

        self._loop.call_later(wait_s, retry)
