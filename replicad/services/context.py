"""What every service knows about the node that it runs in.

A node runs one state *machine* at a time, a Worker or a Master. A candidate is a Master already: it is in the state
OPENING until a majority has accepted its epoch (its term). A master that has stepped down is DEPOSED until a Worker
replaces it. So "is this node the master?" has several answers, from the weakest to the strongest:

| ask                | succeeds if the machine is               | use it to                               |
|--------------------|------------------------------------------|-----------------------------------------|
| master()           | a Master, in any state                   | send a worker's callers to the master   |
| acting_master      | a Master, neither OPENING nor DEPOSED    | report metrics; it never raises         |
| master_for_posts() | the same, and the node is not draining   | append records                          |
| confirm_master()   | a Master that a majority still follows   | rule out newer records on another node  |

Only the last one asks other nodes. A master that is cut off, and was replaced without noticing, passes the others.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from replicad.config.live import LiveConfig
from replicad.config.model import Config
from replicad.config.tuning import Tuning
from replicad.core.effects import State
from replicad.core.master import Master
from replicad.core.worker import Worker
from replicad.errors import (
    IdConflict,
    Unavailable,
)
from replicad.log.record import Messages
from replicad.log.results import FrameResult
from replicad.node.runtime import Runtime
from replicad.process.logger import Logger
from replicad.transport.addresses import redirect
from replicad.transport.forwarding import RETRY_S
from replicad.transport.tls import NodeTls

# The least time that a refused client waits before it tries again. The values are rough: what matters is how much must
# happen before another attempt can succeed.
_RETRY_DEPOSED_S = 0.02  # this node must only become a worker, which then redirects or forwards the post
_RETRY_OPENING_S = 0.2  # the candidate needs several round trips and synced writes
_RETRY_STOPPING_S = 0.5  # another node must take over, or this one must restart


@dataclass(slots=True)
class NodeContext:
    """The parts of a running node that all services share."""

    live: LiveConfig
    runtime: Runtime
    tls: NodeTls | None
    logger: Logger
    #: The stop has begun. Health checks fail, so that balancers turn away, but a master posts until it has handed over.
    is_stopping: bool = False
    #: The second part of the stop: the node only answers the posts that it has already accepted.
    is_draining: bool = False

    @property
    def config(self) -> Config:
        """The current config. A reload replaces it, so never keep it."""
        return self.live.config

    @property
    def tuning(self) -> Tuning:
        """The periods and limits that are not in the config."""
        return self.live.tuning

    @property
    def acting_master(self) -> Master | None:
        """This node's state machine if it is the master: not while it campaigns, and not after it was deposed."""
        machine = self.runtime.machine
        if isinstance(machine, Master) and machine.state not in (State.OPENING, State.DEPOSED):
            return machine
        return None

    def master(self, why: str = "") -> Master:
        """Return this node's state machine if it has the role master, in whichever state.

        Args:
            why: The beginning of the error's text.

        Raises:
            NotMaster: It is a worker. For some methods, the server then forwards the call.
            Unavailable: It is a worker that hears no master.
        """
        machine = self.runtime.machine
        if isinstance(machine, Worker):
            raise redirect(machine, self.config, why or f"{self.config.node} is a worker")
        return machine

    def master_for_posts(self) -> Master:
        """Return this node's state machine if it takes new records. Raises NotMaster or Unavailable."""
        master = self.master()
        if self.is_draining:
            raise Unavailable(f"{self.config.node} is stopping", retry_after_s=_RETRY_STOPPING_S)
        if master.state is State.DEPOSED:
            raise Unavailable(
                f"{self.config.node} is no longer the master: {master.detail}", retry_after_s=_RETRY_DEPOSED_S
            )
        if master.state is State.OPENING:
            raise Unavailable(
                f"the master is opening epoch {master.epoch}: {master.detail}", retry_after_s=_RETRY_OPENING_S
            )
        return master

    async def confirm_master(self, what: str, wait_s: float) -> None:
        """Return when a majority has confirmed that this node is still the master. Raises NotMaster or Unavailable.

        Only then is it certain that no other node has newer records. ``what`` names the request in the error.
        """
        self.master(f"{what}: only the master can answer")
        await self.runtime.confirm_master(wait_s)

    async def append_committed(self, messages: Messages, author: str) -> None:
        """Append replicad's own records on the master, and return when a majority has them. Raises ServiceError.

        IdConflict (an id is in the log with other content) is raised only if all other messages are committed. The
        audit service ignores it, because no retry can succeed, and takes all its events for done. If the conflict of
        one message hid the timeout of another, that event would never be sent again, and could be lost.
        """
        answers = asyncio.Queue[FrameResult]()  # unlike a future, it takes the answer even if this task is cancelled
        self.runtime.submit(
            messages,
            author=author,
            nodes=self.runtime.machine.settings.commit_quorum,
            deadline=asyncio.get_running_loop().time() + self.tuning.own_commit_s,
            answered=answers.put_nowait,
        )
        result = await answers.get()
        if result.error:
            raise result.error
        errors = [error for _, error in result.errors]
        for error in errors:
            if not isinstance(error, IdConflict):
                raise error
        if errors:
            raise errors[0]


def master_changed() -> Unavailable:
    """Return the error of a call during which this node has lost its role, or has begun another epoch."""
    return Unavailable("the master has just changed; try again", retry_after_s=RETRY_S)
