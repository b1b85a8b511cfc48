"""A deterministic cluster of core state machines, without I/O or the randomness of tests/simulation.

:class:`CoreCluster` holds the nodes, their stores and the replication streams. Frames pass through the wire codec and
arrive in order, unless their stream closes first. In a :class:`ManualCluster`, the test advances one disk or stream at
a time. A :class:`TimedCluster` is driven by a simulated clock and holds elections.
"""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Generic, TypeVar

from replicad.core.effects import (
    Effect,
    Event,
    Follow,
    FrameArrived,
    Hangup,
    Lead,
    PeerDown,
    PeerUp,
    Reconfigured,
    State,
    Stop,
    Submit,
    Tick,
    Unfit,
)
from replicad.core.master import Master
from replicad.core.messages import MasterFrame, WorkerFrame
from replicad.core.settings import CoreSettings
from replicad.core.worker import Worker
from replicad.log.body import decode_records
from replicad.log.keyring import Keyring
from replicad.log.record import parse_leaf
from replicad.log.seal import Sealer
from replicad.log.state import Membership
from replicad.server.node.runtime import waits_for_next_machine
from replicad.wire.frames import decode_master_frame, decode_worker_frame, encode_master_frame, encode_worker_frame
from tests.support.builders import NODES, keyring, messages, sealer, settings
from tests.support.memory_store import MemoryStore
from tests.support.script import AUTOMATIC, MasterScript, Script, WorkerScript, stored

STEP_S = 1 / 32
LOG_ID = 77
_OBSERVABLE_PREFIXES = ("answer", "state", "confirmed", "not confirmed", "hang up")
_Node = TypeVar("_Node", bound=Script)


def new_disk(log_id: int = 0) -> MemoryStore:
    """Return an empty store. With ``log_id``, the store is initialized as if by ``replicad-cli init``."""
    store = MemoryStore(decode_records)
    store.set_promise(0, "", Membership(log_id, partial=True, bootstrap=bool(log_id)))
    return store


@dataclass
class Stream:
    """A replication stream from one node to another, including the encoded frames in transit."""

    caller: str
    callee: str
    name: str  # the callee's name for the stream, such as n1#1
    to_callee: deque[bytes] = field(default_factory=deque)
    to_caller: deque[bytes] = field(default_factory=deque)


class CoreCluster(Generic[_Node]):
    """Nodes, their stores, and the streams between them."""

    def __init__(self, stores: Mapping[str, MemoryStore]) -> None:
        self.stores = dict(stores)
        self.nodes: dict[str, _Node] = {}
        self.streams: dict[tuple[str, str], Stream] = {}  # by caller and callee
        self.drops: Callable[[object], bool] = lambda frame: False
        self._partitioned: set[tuple[str, str]] = set()
        self._numbers = itertools.count(1)

    def __getitem__(self, name: str) -> _Node:
        return self.nodes[name]

    def _deliver_event(self, node: str, event: Event) -> None:
        """Deliver a network event to the node."""
        raise NotImplementedError

    def _open(self, caller: str, callee: str) -> Stream:
        self.streams[caller, callee] = Stream(caller, callee, f"{caller}#{next(self._numbers)}")
        return self.streams[caller, callee]

    def _is_open(self, stream: Stream) -> bool:
        return self.streams.get((stream.caller, stream.callee)) is stream

    def _streams_of(self, node: str) -> dict[str, Stream]:
        """Return the node's streams, keyed by the peer name that its state machine uses."""
        streams = {}
        for stream in self.streams.values():
            if stream.caller == node:
                streams[stream.callee] = stream
            elif stream.callee == node:
                streams[stream.name] = stream
        return streams

    def _close(self, stream: Stream, reason: str) -> None:
        del self.streams[stream.caller, stream.callee]
        self._deliver_event(stream.caller, PeerDown(stream.callee, reason))
        self._deliver_event(stream.callee, PeerDown(stream.name, reason))

    def _send(self, node: str) -> None:
        """Queue the node's outgoing frames. A Hangup flushes the frames already sent and then closes the stream."""
        outbox = self[node].outbox
        self[node].outbox = []
        for effect in outbox:
            if (stream := self._streams_of(node).get(effect.peer)) is None:
                continue
            if isinstance(effect, Hangup):
                self._transmit(stream, node)
                if self._is_open(stream):
                    self._close(stream, effect.reason)
            elif (stream.caller, stream.callee) in self._partitioned or self.drops(effect.frame):
                continue
            elif node == stream.caller:
                assert isinstance(effect.frame, MasterFrame)
                stream.to_callee.append(encode_master_frame(effect.frame))
            else:
                assert isinstance(effect.frame, WorkerFrame)
                stream.to_caller.append(encode_worker_frame(effect.frame))

    def _transmit(self, stream: Stream, sender: str, count: int | None = None) -> None:
        """Deliver the sender's frames in transit, or the first ``count``."""
        frames = stream.to_callee if sender == stream.caller else stream.to_caller
        # Dequeue first, because delivering a frame can cause more frames to be sent on this stream.
        to_deliver = list(frames)[:count]
        for _ in to_deliver:
            frames.popleft()
        for encoded in to_deliver:
            if not self._is_open(stream):
                return
            if sender == stream.caller:
                self._deliver_event(stream.callee, FrameArrived(stream.name, decode_master_frame(encoded)))
            else:
                self._deliver_event(stream.caller, FrameArrived(stream.callee, decode_worker_frame(encoded)))

    @property
    def sizes(self) -> dict[str, int]:
        """Return the number of records on each node's disk."""
        return {name: store.load().size for name, store in self.stores.items()}

    def ids(self, node: str) -> list[str]:
        """Return the record IDs stored on the node's disk."""
        log = self.stores[node]
        bodies = [batch.body for batch in log.read(0, max_bytes=1 << 40)]
        return [parse_leaf(leaf).id for body in bodies for leaf in decode_records(body).leaves]

    def holders(self, message_id: str) -> list[str]:
        return [name for name, store in self.stores.items() if store.find_ids([message_id])]


class ManualCluster(CoreCluster[Script]):
    """A master and its workers in fixed roles. The test triggers every frame delivery and disk write.

    :attr:`seen` is a transcript of the effects visible to clients and operators, each prefixed with the node name.
    """

    def __init__(
        self,
        *,
        voters: int = 3,
        master: str = "n1",
        stores: Mapping[str, MemoryStore] | None = None,
        adjust: Callable[[CoreSettings], CoreSettings] = lambda settings: settings,
        generation: int = 0,
    ) -> None:
        self.names = NODES[:voters]
        self.master_name = master
        self._adjust = adjust
        self._generation = generation
        self._voters = voters
        super().__init__(stores or {name: stored() for name in self.names})
        self.seen: list[str] = []
        self.workers = [name for name in self.names if name != master]
        for name in self.names:
            self.restart(name)

    def restart_with_master(self, master: str) -> ManualCluster:
        """Return a new cluster that starts from copies of these disks, led by ``master``."""
        return ManualCluster(
            voters=self._voters,
            master=master,
            stores={name: store.copy() for name, store in self.stores.items()},
            adjust=self._adjust,
            generation=self._generation + 1,
        )

    def configure(self, *nodes: str, without_vote: Iterable[str] = ()) -> None:
        """Set the membership configuration, which takes effect when each node next restarts."""
        non_voters = frozenset(without_vote)

        def adjust(settings: CoreSettings) -> CoreSettings:
            others = tuple(name for name in nodes if name != settings.node)
            return replace(settings, workers=others, non_voters=non_voters)

        self._adjust = adjust

    # --- streams -----------------------------------------------------------------------------------

    def stream_to(self, worker: str) -> Stream | None:
        return self.streams.get((self.master_name, worker))

    def connect(self, *workers: str) -> ManualCluster:
        """Open a stream from the master to each of these workers (default: all)."""
        for worker in workers or tuple(self.master.machine.workers):
            old = self.stream_to(worker)
            stream = self._open(self.master_name, worker)
            if old is not None:
                self._deliver_event(worker, PeerDown(old.name, "replaced"))
            self._deliver_event(worker, PeerUp(stream.name))
            self._deliver_event(self.master_name, PeerUp(worker))
        return self

    def cut(self, *workers: str) -> ManualCluster:
        """Close the streams to these workers, discarding any frames in transit."""
        for worker in workers:
            self._close(self.streams[self.master_name, worker], "connection lost")
        return self

    def deliver(self, worker: str, count: int | None = None) -> None:
        """Deliver the frames in transit to this worker, or the first ``count``."""
        if stream := self.stream_to(worker):
            self._transmit(stream, self.master_name, count)

    def collect(self, worker: str, count: int | None = None) -> None:
        """Deliver the frames in transit from this worker, or the first ``count``."""
        if stream := self.stream_to(worker):
            self._transmit(stream, worker, count)

    # --- disks, time and restarts ------------------------------------------------------------------

    def disk(self, node: str) -> None:
        """Complete the node's pending disk jobs."""
        self._record_effects(node, self[node].disk())

    def tick(self, seconds: float) -> list[str]:
        """Advance all clocks, run until the cluster is idle, and return the observed effects."""
        before = len(self.seen)
        for name in self.names:
            self._record_effects(name, self[name].tick(seconds))
        self.settle()
        return self.seen[before:]

    def restart(self, node: str) -> None:
        """Crash the node and restart it from its disk. Its streams are not reconnected."""
        self.cut(*(stream.callee for stream in self._streams_of(node).values()))
        store = self.stores[node]
        if node == self.master_name:
            self._generation += 1  # seeds the salts, so that each run of a master generates different ones
            self.master = MasterScript(
                node=node, voters=self._voters, store=store, adjust=self._adjust, seed=self._generation
            )
            self.nodes[node] = self.master
            self._record_effects(node, self.master.start())
        else:
            self.nodes[node] = WorkerScript(node=node, voters=self._voters, store=store, adjust=self._adjust)

    def settle(self, *, but: Iterable[str] = ()) -> list[str]:
        """Run until all disks and streams are idle, skipping the nodes in ``but``. Return the observed effects."""
        before = len(self.seen)
        live = [name for name in self.names if name not in but]
        while any(self._is_busy(name) for name in live):
            for name in live:
                self.disk(name)
                self.deliver(name)
                self.collect(name)
        return self.seen[before:]

    def _is_busy(self, name: str) -> bool:
        stream = self.stream_to(name)
        return bool(self[name].pending or (stream and (stream.to_callee or stream.to_caller)))

    def reconfigure(self, node: str, keyring: Keyring, sealer: Sealer | None = None) -> None:
        """Reload the node with a new keyring and signing key. A restart reverts to the original keys."""
        self._deliver_event(node, Reconfigured(self[node].machine.settings, keyring, sealer))

    # --- client requests and inspection ------------------------------------------------------------

    def post(self, *ids: str, w: int = 1, timeout_s: float = 1e6) -> None:
        self._record_effects(self.master_name, self.master.post(*ids, w=w, timeout_s=timeout_s))

    def confirm(self, ticket: int) -> None:
        self._record_effects(self.master_name, self.master.confirm(ticket))

    @property
    def commit_sizes(self) -> dict[str, int]:
        """Return each node's commit size."""
        return {name: self[name].machine.log.commit_size for name in self.names}

    def publish(self) -> None:
        """Persist each node's commit size, which makes it visible to readers."""
        for name, commit_size in self.commit_sizes.items():
            self.stores[name].set_commit_size(commit_size)

    def assert_in_sync(self, *nodes: str) -> None:
        """Assert that these nodes (default: all) store identical logs."""
        first, *others = nodes or self.names
        reference = self.stores[first]
        for other in others:
            store = self.stores[other]
            assert store.load().tree.root() == reference.load().tree.root(), f"{other} differs from {first}"
            assert store.read(0, max_bytes=1 << 40) == reference.read(0, max_bytes=1 << 40)

    def _deliver_event(self, node: str, event: Event) -> None:
        self._record_effects(node, self[node].feed(event))

    def _record_effects(self, node: str, lines: list[str]) -> None:
        self.seen += [f"{node}: {line}" for line in lines if line.startswith(_OBSERVABLE_PREFIXES)]
        self._send(node)


class Process(Script):
    """A single run of a node. Its state machine is replaced on every role change."""

    def __init__(self, node_settings: CoreSettings, store: MemoryStore) -> None:
        super().__init__(Worker(node_settings, store.load(), keyring=keyring()), store)
        self.settings = node_settings
        self.now = node_settings.started_at
        self.inbox: list[Event] = []
        self.lines: list[str] = []
        self.disk_hangs = False
        self.role_change: Lead | Follow | Stop | None = None
        self._unfit = Unfit("")

    def feed(self, event: Event) -> list[str]:
        if isinstance(event, Unfit):
            self._unfit = event  # replayed to the next state machine
        if self.role_change is None:
            return super().feed(event)
        if waits_for_next_machine(event, self.machine):
            self.inbox.append(event)
        return []

    def _record_effects(self, effects: Sequence[Effect]) -> list[str]:
        self.role_change = next((effect for effect in effects if isinstance(effect, Lead | Follow | Stop)), None)
        lines = super()._record_effects(effects)
        self.lines += lines
        return lines

    def step(self, peers: Iterable[str]) -> None:
        if not self.disk_hangs:
            self.disk()
            if isinstance(self.role_change, Lead | Follow) and not self.pending and not self.outbox:
                self._become(self.role_change, peers)
        inbox = self.inbox
        self.inbox = []
        for event in inbox:
            self.feed(event)
        if self.now >= self.machine.wake_at():
            self.feed(Tick())

    def _become(self, change: Lead | Follow, peers: Iterable[str]) -> None:
        if isinstance(self.machine, Master):
            self.inbox = [event for event in self.inbox if waits_for_next_machine(event, self.machine)]
        if isinstance(change, Follow) and change.epoch > self.store.load().promised_epoch:
            self.store.set_promise(change.epoch, change.master)
        state = self.store.load()
        if isinstance(change, Lead):
            self.machine = Master(self.settings, state, change, sealer=sealer(self.settings.node), keyring=keyring())
        else:
            self.machine = Worker(self.settings, state, keyring=keyring(), follow=change)
        self.start()
        self.feed(self._unfit)
        for peer in peers:
            self.up(peer)


class TimedCluster(CoreCluster[Process]):
    """A cluster whose nodes connect and change roles automatically.

    Each frame delivery and disk write takes one clock step. The cluster starts empty, with n1 initialized to bootstrap
    the log. ``changes`` overrides fields of CoreSettings.
    """

    def __init__(self, voters: int = 3, **changes: Any) -> None:
        super().__init__({name: new_disk(LOG_ID if name == "n1" else 0) for name in NODES})
        self.voters = voters
        self.changes = AUTOMATIC | changes
        self.now = 100.0
        self.start(*NODES[:voters])

    def start(self, *names: str, disk: MemoryStore | None = None) -> None:
        """Start or restart these nodes, with their own disks or with copies of ``disk``."""
        self.kill(*(name for name in names if name in self.nodes))
        for name in names:
            if disk is not None:
                self.stores[name] = disk.copy()
            node_settings = replace(settings(name, voters=self.voters), started_at=self.now, **self.changes)
            self.nodes[name] = Process(node_settings, self.stores[name])
            self.nodes[name].start()

    def kill(self, *names: str) -> None:
        for name in names:
            for stream in self._streams_of(name).values():
                self._close(stream, "ended")
            del self.nodes[name]

    def partition(self, name: str, *others: str) -> None:
        """Silently drop all frames between this node and the others."""
        for other in others:
            self._partitioned.add((name, other))
            self._partitioned.add((other, name))

    def heal(self) -> None:
        for pair in sorted(self._partitioned & self.streams.keys()):
            self._close(self.streams[pair], "ended")  # a stream cannot resume after losing frames
        self._partitioned.clear()

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / STEP_S)):
            self.now += STEP_S
            for name, node in self.nodes.items():
                node.now = self.now
                node.step(self._streams_of(name))
            for name in self.nodes:
                self._send(name)
                for stream in self._streams_of(name).values():
                    self._transmit(stream, name)
            for name, node in self.nodes.items():
                self._dial(name, node)

    def _deliver_event(self, node: str, event: Event) -> None:
        self[node].inbox.append(event)

    def _dial(self, name: str, node: Process) -> None:
        disconnecting = {event.peer for event in node.inbox if isinstance(event, PeerDown)}
        for peer in node.settings.workers:
            is_reachable = peer in self.nodes and (name, peer) not in self._partitioned
            if is_reachable and (name, peer) not in self.streams and peer not in disconnecting and not node.role_change:
                self._open(name, peer)
                node.feed(PeerUp(peer))

    @property
    def masters(self) -> dict[str, int]:
        """The epoch of each active master, keyed by node name."""
        return {name: node.machine.epoch for name, node in self.nodes.items() if node.machine.state is State.OPEN}

    def after(self, seconds: float) -> dict[str, int]:
        """Run for ``seconds`` and return :attr:`masters`."""
        self.run(seconds)
        return self.masters

    def post(self, message_id: str, *, w: int = 2) -> bool:
        """Post to the only active master and return whether it acknowledged the message."""
        [master] = self.masters
        ticket = next(self._numbers)
        self[master].feed(Submit(ticket, messages(message_id), "anonymous", w, self.now + 0.25))
        self.run(0.25)
        return any(line.startswith(f"answer #{ticket}:") and " new, " in line for line in self[master].lines)


def running(voters: int = 3, **changes: Any) -> TimedCluster:
    """Return a cluster of recovered nodes with n1 as the master of epoch 1."""
    cluster = TimedCluster(voters, **changes)
    assert cluster.after(1.5) == {"n1": 1}
    return cluster
