"""The interface that the runtime exposes to its components, defined separately to avoid a circular import."""

from __future__ import annotations

from typing import Protocol

from replicad.core.effects import (
    Effect,
    Event,
)
from replicad.core.master import Master
from replicad.core.messages import MasterFrame, WorkerFrame
from replicad.core.worker import Worker
from replicad.limits.fair_scheduling import FairScheduler
from replicad.server.node.disk import Disk
from replicad.storage.store import Store

Machine = Master | Worker


class Link(Protocol):
    """A stream to another node."""

    def send(self, frame: MasterFrame | WorkerFrame) -> None: ...

    def hang_up(self, reason: str) -> None:
        """Close the replication stream after sending all pending frames. The state machine then receives PeerDown."""


class Host(Protocol):
    """The runtime, as seen by the classes that perform the state machine's reads and writes."""

    machine: Machine  # replaced on every role change
    store: Store
    disk: Disk
    cpu_scheduler: FairScheduler
    links: dict[str, Link]  # the open streams, by peer

    def feed(self, event: Event) -> None:
        """Deliver an event to the current state machine and perform the resulting effects."""

    def is_current(self, machine: Machine) -> bool:
        """Return whether ``machine`` is the current state machine and is not being replaced."""

    def retry(self, machine: Machine, effect: Effect) -> None:
        """Retry an effect if the state machine that requested it is still current."""

    def stop_with_error(self, exc: BaseException) -> None:
        """Stop the node."""
