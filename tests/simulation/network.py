"""A simulated network whose streams behave like gRPC's: ordered and reliable, but liable to break at any time.

When a stream breaks, the last frames in each direction are lost. Each end notices the break independently, if at all,
so frames from an old stream can still arrive after a new one is established.

A link can also stall in just one direction, a firewall can block the streams that one node opens to another, and an MTU
mismatch can block a stream at its first large frame. In addition, the "nasty" network loses, duplicates and reorders
individual frames. gRPC never does this, but safety must not rely on that.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from replicad.core.effects import FrameArrived, PeerDown, PeerUp
from replicad.core.messages import AppendBatch, InstallBase, MasterFrame, Ping, Prepare, Supply, WorkerFrame
from replicad.log.batch import Batch
from tests.simulation.profile import Profile
from tests.simulation.world import World

if TYPE_CHECKING:
    from tests.simulation.node import Node

Frame = MasterFrame | WorkerFrame
SITE_S = 0.01  # latency between sites
RETRANSMIT_S = 0.03
RESET_NOTICED = 0.7  # probability that the receiver is notified of a break; otherwise the stream just goes silent


class _Up:
    """Signals that a stream has been established."""


class _End:
    """Signals the end of a stream."""

    def __init__(self, reason: str) -> None:
        self.reason = reason


UP: Final = _Up()
Item = Frame | _Up | _End


class Network:
    """The links between all nodes. A stalled link delivers nothing until its time in ``_open_at``."""

    def __init__(self, world: World, profile: Profile) -> None:
        self.world, self.profile = world, profile
        self.faults = True  # off while the cluster recovers
        self._open_at: dict[tuple[str, str], float] = {}
        self.streams: dict[str, Stream] = {}  # streams with at least one end still open
        self._opened = 0
        self.blocked: set[str] = set()  # nodes that cannot open streams
        self.firewalled: set[tuple[str, str]] = set()  # (initiator, acceptor) pairs whose streams are blocked
        self.narrow: set[tuple[str, str]] = set()  # (source, target): only small frames pass
        self.dial_jitter_s = 0.02  # maximum delay before a state machine's initial connections
        self.far: set[str] = set()  # nodes at a second site

    def stall(self, source: str, target: str, duration_s: float) -> None:
        """Hold back traffic from ``source`` to ``target`` for ``duration_s``, without losing any."""
        self._open_at[source, target] = self.world.now + duration_s

    def heal(self) -> None:
        """Clear all network faults."""
        self.faults = False
        self._open_at.clear()
        self.blocked.clear()
        self.firewalled.clear()
        self.narrow.clear()
        self.far.clear()

    def open_at(self, source: str, target: str) -> float:
        return self._open_at.get((source, target), 0.0)

    def reachable(self, source: str, target: str) -> bool:
        now = self.world.now
        is_allowed = source not in self.blocked and (source, target) not in self.firewalled
        return is_allowed and max(self.open_at(source, target), self.open_at(target, source)) <= now

    def connect(self, master: Node, worker: Node) -> Stream:
        """Open a new stream from ``master`` to ``worker``."""
        self._opened += 1
        stream = Stream(self, f"{master.name}/{self._opened}", master, worker)
        self.streams[stream.id] = stream
        return stream

    def forget(self, stream: Stream) -> None:
        if not stream.master_holds and not stream.worker_holds:
            self.streams.pop(stream.id, None)


class Pipe:
    """One direction of a stream."""

    def __init__(
        self, network: Network, source: str, target: str, deliver: Callable[[Item], None], *, caller: str
    ) -> None:
        self._call = (source, target) if caller == source else (target, source)
        self._network, self._source, self._target, self._deliver = network, source, target, deliver
        self._queue: deque[Item] = deque()
        self._last_due = 0.0
        self._stuck = 0  # number of due frames held up by a firewall or an MTU mismatch
        self.closed = False

    def send(self, item: Item) -> None:
        if self.closed:
            return
        network, world = self._network, self._network.world
        if (
            network.faults
            and isinstance(item, AppendBatch | Supply | InstallBase)
            and world.chance(network.profile.corrupt)
        ):
            item = corrupted(world, item)
        self._queue.append(item)
        crosses_sites = (self._source in network.far) != (self._target in network.far)
        self._schedule(world.around(network.profile.network_s) + SITE_S * crosses_sites)
        if network.faults and network.profile.nasty and not isinstance(item, _Up | _End):
            self._be_nasty(item)

    def delay(self, duration_s: float) -> None:
        """Delay subsequent frames, as if they were queued behind a large one."""
        self._last_due = self._network.world.now + duration_s

    def _schedule(self, delay_s: float) -> None:
        world = self._network.world
        due = max(self._last_due, world.now + delay_s, self._network.open_at(self._source, self._target))
        self._last_due = due
        world.at(due, self._arrive)

    def _be_nasty(self, item: Item) -> None:
        """Randomly drop, reorder or duplicate the frame."""
        world, profile = self._network.world, self._network.profile
        if not world.chance(profile.nasty):
            return
        again = world.rng.randrange(3)
        if again < 2:
            self._queue.pop()
        if again:
            world.after(world.around(profile.network_s) * world.rng.choice((1, 5, 20)), self._late, item)

    def _late(self, item: Item) -> None:
        if not self.closed:
            self._queue.insert(self._network.world.rng.randrange(len(self._queue) + 1), item)
            self._schedule(0.0)

    def finish(self, reason: str) -> None:
        """Close the stream gracefully, after delivering the frames already sent."""
        self.send(_End(reason))
        self.closed = True

    def cut(self, reason: str) -> None:
        """Break the stream. Some frames in transit may still arrive, and the receiver may or may not be notified."""
        if self.closed:
            return
        world = self._network.world
        for _ in range(world.rng.randint(0, len(self._queue))):
            self._queue.pop()
        if world.chance(RESET_NOTICED):
            self._queue.append(_End(reason))
            self._schedule(world.around(self._network.profile.network_s) * world.rng.choice((1, 1, 20)))
        self.closed = True

    def _arrive(self) -> None:
        world = self._network.world
        open_at = self._network.open_at(self._source, self._target)
        if open_at > world.now:
            world.at(open_at, self._arrive)
        elif self._queue and self._is_stuck(self._queue[0]):
            self._stuck += 1
            if self._stuck == 1:
                world.after(RETRANSMIT_S, self._retransmit)
        elif self._queue:
            self._deliver(self._queue.popleft())

    def _is_stuck(self, item: Item) -> bool:
        is_large = isinstance(item, AppendBatch | Supply) or (isinstance(item, Ping) and bool(item.padding))
        network = self._network
        return self._call in network.firewalled or (is_large and (self._source, self._target) in network.narrow)

    def _retransmit(self) -> None:
        """Retry delivery of the blocked frames."""
        if self._queue and self._is_stuck(self._queue[0]):
            self._network.world.after(RETRANSMIT_S * (5 if self.closed else 1), self._retransmit)
            return
        stuck, self._stuck = self._stuck, 0
        for _ in range(stuck):
            self._arrive()


class Stream:
    """A stream between two nodes. ``prepare`` is the last Prepare that arrived at the worker in this stream."""

    def __init__(self, network: Network, stream_id: str, master: Node, worker: Node) -> None:
        self.id, self.master, self.worker = stream_id, master, worker
        self._network = network
        self._master_life, self._worker_life = master.life, worker.life
        self.master_holds = self.worker_holds = True
        self.prepare: Prepare | None = None
        self.to_worker = Pipe(network, master.name, worker.name, self._at_worker, caller=master.name)
        self.to_master = Pipe(network, worker.name, master.name, self._at_master, caller=master.name)
        self.to_worker.send(UP)

    def lose(self, reason: str) -> None:
        """Break the stream in both directions."""
        self.to_worker.cut(reason)
        self.to_master.cut(reason)

    def master_hangs_up(self, reason: str) -> None:
        self.to_worker.finish(reason)
        self._network.world.after(self._network.world.around(0.005), self._at_master, _End(reason))

    def worker_hangs_up(self, reason: str) -> None:
        """Close the worker's end after a short delay, during which frames in transit may still reach it."""
        self.to_master.finish(reason)
        self._network.world.after(self._network.world.around(0.002), self._at_worker, _End(reason))

    def dropped_by(self, node: Node, reason: str) -> None:
        """Close ``node``'s end. Frames that it has sent are still delivered, but it receives no more."""
        if node is self.master:
            self.master_holds = False
            self.to_worker.finish(reason)
        if node is self.worker:
            self.worker_holds = False
            self.to_master.finish(reason)
        self._network.forget(self)

    def process_ended(self, node: Node) -> None:
        """Break the stream because ``node`` has crashed, leaving the other end to detect the failure."""
        if node is self.master:
            self.master_holds = False
            self.to_worker.cut(f"{node.name} is gone")
        if node is self.worker:
            self.worker_holds = False
            self.to_master.cut(f"{node.name} is gone")
        self._network.forget(self)

    def _at_worker(self, item: Item) -> None:
        if not self.worker_holds or self.worker.life != self._worker_life:
            return
        match item:
            case _Up():
                self.worker.inbound[self.id] = self
                self.worker.happen(PeerUp(self.id))
            case _End():
                self.worker_holds = False
                self.worker.inbound.pop(self.id, None)
                self.to_master.finish(item.reason)
                self.worker.happen(PeerDown(self.id, item.reason))
                self._network.forget(self)
            case _:
                if isinstance(item, Prepare):
                    self.prepare = item
                self.worker.happen(FrameArrived(self.id, item))

    def _at_master(self, item: Item) -> None:
        if not self.master_holds or self.master.life != self._master_life:
            return
        if isinstance(item, _End):
            self.master_holds = False
            self.to_worker.finish(item.reason)
            self.master.stream_ended(self, item.reason)
            self._network.forget(self)
        elif not isinstance(item, _Up):
            self.master.happen(FrameArrived(self.worker.name, item))


def corrupted(world: World, frame: AppendBatch | Supply | InstallBase) -> AppendBatch | Supply | InstallBase:
    """Return a copy of the frame with a single corruption in one of its batches or in its log base."""
    if isinstance(frame, InstallBase):
        return replace(frame, base=frame.base._replace(edge=tuple(tile[::-1] for tile in frame.base.edge)))
    if isinstance(frame, AppendBatch):
        return replace(frame, batch=_changed(world, frame.batch))
    if not frame.batches:
        return frame
    batches = list(frame.batches)
    at = world.rng.randrange(len(batches))
    batches[at] = _changed(world, batches[at])
    return replace(frame, batches=tuple(batches))


def _changed(world: World, batch: Batch) -> Batch:
    def flip(data: bytes) -> bytes:
        at, bit = world.rng.randrange(len(data)), 1 << world.rng.randrange(8)
        return data[:at] + bytes((data[at] ^ bit,)) + data[at + 1 :]

    nodes = ("node-1", "node-2", "nobody")
    changes: tuple[Callable[[], Batch], ...] = (
        lambda: replace(batch, body=flip(batch.body)),
        lambda: replace(batch, body=flip(batch.body)),
        lambda: replace(batch, signature=flip(batch.signature)),
        lambda: replace(batch, root=flip(batch.root)),
        lambda: replace(batch, epoch=batch.epoch + world.rng.choice((-1, 1))),
        lambda: replace(batch, first_offset=batch.first_offset + 1),
        lambda: replace(batch, count=batch.count + 1),
        lambda: replace(batch, time_ms=batch.time_ms + 1),
        lambda: replace(batch, signer=next(name for name in nodes if name != batch.signer)),
    )
    return world.rng.choice(changes)()
