"""What the parts of the runtime need from it. They use this interface because runtime.py imports them.

The *machine* is the node's Master or Worker. It does no I/O: it is fed *events*, and returns *effects* to perform.
"""

from __future__ import annotations

from typing import Protocol

from replicad.core.effects import (
    Effect,
    Event,
)
from replicad.core.master import Master
from replicad.core.messages import MasterFrame, WorkerFrame
from replicad.core.worker import Worker
from replicad.node.disk import Disk
from replicad.storage.store import Store

Machine = Master | Worker


class Link(Protocol):
    """A stream to another node."""

    def send(self, frame: MasterFrame | WorkerFrame) -> None: ...

    def hang_up(self, reason: str) -> None:
        """End the stream once all frames are sent. The machine then gets PeerDown."""


class Host(Protocol):
    """The runtime that hosts the state machine, as the classes that perform its reads and writes see it."""

    machine: Machine  # replaced at each change of role
    store: Store
    disk: Disk
    links: dict[str, Link]  # the open streams, by peer

    def feed(self, event: Event) -> None:
        """Give the current machine an event, and perform its effects."""

    def is_current(self, machine: Machine) -> bool:
        """Return whether this is the current machine, and is not being replaced."""

    def retry(self, machine: Machine, effect: Effect) -> None:
        """Perform an effect again, if the machine that asked for it is still current."""

    def stop_with_error(self, exc: BaseException) -> None:
        """Stop the node."""
