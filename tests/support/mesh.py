"""Nodes that dial each other and change their roles by themselves, for scenarios with elections.

Time passes in steps. A frame and a disk write take one step each. Unlike in tests/simulation, nothing is random.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

from replicad.core.effects import (
    Effect,
    Event,
    Follow,
    FrameArrived,
    Hangup,
    Lead,
    PeerDown,
    PeerUp,
    State,
    Stop,
    Submit,
    Tick,
    Unfit,
)
from replicad.core.master import Master
from replicad.core.settings import CoreSettings
from replicad.core.worker import Worker
from replicad.log.body import decode_records
from replicad.log.state import Membership
from replicad.node.runtime import waits_for_next_machine
from tests.support.builders import NODES, keyring, messages, sealer, settings
from tests.support.memory_store import MemoryStore
from tests.support.script import AUTOMATIC, Script

STEP_S = 1 / 32
LOG_ID = 77


def new_disk(log_id: int = 0) -> MemoryStore:
    """Return an empty store; with ``log_id``, as ``replicad-cli init`` leaves it."""
    store = MemoryStore(decode_records)
    store.set_promise(0, "", Membership(log_id, partial=True, bootstrap=bool(log_id)))
    return store


class Process(Script):
    """One node from its start to its end, with one machine after the other."""

    def __init__(self, own: CoreSettings, store: MemoryStore) -> None:
        super().__init__(Worker(own, store.load(), keyring=keyring()), store)
        self.settings, self.now = own, own.started_at
        self.streams: dict[str, tuple[Process, str]] = {}  # by peer: the other end, and its name for the stream
        self.inbox: list[Event] = []
        self.lines: list[str] = []
        self.disk_hangs = False
        self.turn: Lead | Follow | Stop | None = None
        self._unfit = Unfit("")

    def feed(self, event: Event) -> list[str]:
        self._unfit = event if isinstance(event, Unfit) else self._unfit
        if self.turn is None:
            return super().feed(event)
        if waits_for_next_machine(event, self.machine):
            self.inbox.append(event)
        return []

    def _out(self, effects: Sequence[Effect]) -> list[str]:
        self.turn = next((each for each in effects if isinstance(each, Lead | Follow | Stop)), None)
        lines = super()._out(effects)
        self.lines += lines
        return lines

    def step(self) -> None:
        if not self.disk_hangs:
            self.disk()
            if isinstance(self.turn, Lead | Follow) and not self.pending and not self.outbox:
                self._become(self.turn)
        inbox, self.inbox = self.inbox, []
        for event in inbox:
            self.feed(event)
        if self.now >= self.machine.wake_at():
            self.feed(Tick())

    def _become(self, turn: Lead | Follow) -> None:
        if isinstance(self.machine, Master):
            self.inbox = [event for event in self.inbox if waits_for_next_machine(event, self.machine)]
        if isinstance(turn, Follow) and turn.epoch > self.store.load().promised_epoch:
            self.store.set_promise(turn.epoch, turn.master)
        own, state = self.settings, self.store.load()
        if isinstance(turn, Lead):
            self.machine = Master(own, state, turn, sealer=sealer(own.node), keyring=keyring())
        else:
            self.machine = Worker(own, state, keyring=keyring(), follow=turn)
        self.start()
        self.feed(self._unfit)
        for peer in self.streams:
            self.up(peer)

    def hang_up(self, peer: str) -> None:
        other, name = self.streams.pop(peer)
        del other.streams[name]
        self.inbox.append(PeerDown(peer, "ended"))
        other.inbox.append(PeerDown(name, "ended"))


class Mesh:
    """A new cluster, in which n1 is marked to begin the log. ``changes`` are fields of CoreSettings."""

    def __init__(self, voters: int = 3, **changes: Any) -> None:
        self.voters, self.changes = voters, AUTOMATIC | changes
        self.stores = {name: new_disk(LOG_ID if name == "n1" else 0) for name in NODES}
        self.nodes: dict[str, Process] = {}
        self.now = 100.0
        self.drops: Callable[[object], bool] = lambda frame: False
        self._cut: set[tuple[str, str]] = set()
        self._numbers = itertools.count(1)
        self.start(*NODES[:voters])

    def __getitem__(self, name: str) -> Process:
        return self.nodes[name]

    def start(self, *names: str, disk: MemoryStore | None = None) -> None:
        """Start or restart these nodes, with their own disks or with copies of ``disk``."""
        self.kill(*(name for name in names if name in self.nodes))
        for name in names:
            self.stores[name] = disk.copy() if disk else self.stores[name]
            own = replace(settings(name, voters=self.voters), started_at=self.now, **self.changes)
            self.nodes[name] = Process(own, self.stores[name])
            self.nodes[name].start()

    def kill(self, *names: str) -> None:
        for node in map(self.nodes.pop, names):
            for peer in list(node.streams):
                node.hang_up(peer)

    def cut(self, name: str, *others: str) -> None:
        """Silently drop all frames between this node and the others."""
        self._cut |= {pair for other in others for pair in ((name, other), (other, name))}

    def heal(self) -> None:
        for name, other in sorted(self._cut):
            if name in self.nodes and other in self[name].streams:
                self[name].hang_up(other)  # it has lost frames
        self._cut.clear()

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / STEP_S)):
            self.now += STEP_S
            for node in self.nodes.values():
                node.now = self.now
                node.step()
            for name, node in self.nodes.items():
                self._send(name, node)
            for name, node in self.nodes.items():
                self._dial(name, node)

    def _send(self, name: str, node: Process) -> None:
        outbox, node.outbox = node.outbox, []
        for effect in outbox:
            if effect.peer not in node.streams:
                continue
            other, stream = node.streams[effect.peer]
            if isinstance(effect, Hangup):
                node.hang_up(effect.peer)
            elif (name, other.settings.node) not in self._cut and not self.drops(effect.frame):
                other.inbox.append(FrameArrived(stream, effect.frame))

    def _dial(self, name: str, node: Process) -> None:
        for peer in node.settings.workers:
            is_ending = PeerDown(peer, "ended") in node.inbox or node.turn
            if peer in self.nodes and peer not in node.streams and (name, peer) not in self._cut and not is_ending:
                stream = f"{name}#{next(self._numbers)}"
                node.streams[peer], self[peer].streams[stream] = (self[peer], stream), (node, peer)
                node.feed(PeerUp(peer))

    @property
    def masters(self) -> dict[str, int]:
        """The epochs of the open masters."""
        return {name: node.machine.epoch for name, node in self.nodes.items() if node.machine.state is State.OPEN}

    def after(self, seconds: float) -> dict[str, int]:
        """Let time pass, and return :attr:`masters`."""
        self.run(seconds)
        return self.masters

    def post(self, message_id: str, *, w: int = 2) -> bool:
        """Post to the only open master, and return whether it has acknowledged the message."""
        (master,), ticket = self.masters, next(self._numbers)
        self[master].feed(Submit(ticket, messages(message_id), "anonymous", w, self.now + 0.25))
        self.run(0.25)
        return any(line.startswith(f"answer #{ticket}:") and " new, " in line for line in self[master].lines)

    def holders(self, message_id: str) -> list[str]:
        return [name for name, store in self.stores.items() if store.find_ids([message_id])]


def running(voters: int = 3, **changes: Any) -> Mesh:
    """Return a cluster of whole nodes, in which n1 is the master of epoch 1."""
    mesh = Mesh(voters, **changes)
    assert mesh.after(1.5) == {"n1": 1}
    return mesh
