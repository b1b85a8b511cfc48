"""Node state shared by all services.

A node runs one state machine at a time, either a Worker or a Master. A candidate is already a Master and remains in the
OPENING state until a majority has accepted its epoch. A master that has stepped down is DEPOSED until a Worker replaces
it. There are therefore several ways to check whether this node is the master, from weakest to strongest:

| Check              | Succeeds if the state machine is         | Use it to                               |
|--------------------|------------------------------------------|-----------------------------------------|
| master()           | a Master, in any state                   | redirect clients to the master          |
| acting_master      | a Master, neither OPENING nor DEPOSED    | report metrics (never raises)           |
| master_for_posts() | as above, and the node is not draining   | append records                          |
| confirm_master()   | a Master that a majority still follows   | rule out newer records on another node  |

Only the last check contacts other nodes. A partitioned master that has unknowingly been replaced passes the others.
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
    Erased,
    IdConflict,
    Unavailable,
)
from replicad.log.parsing import parse_peer
from replicad.log.record import Messages
from replicad.log.results import FrameResult
from replicad.process.logger import Logger
from replicad.server.node.runtime import Runtime
from replicad.server.transport.addresses import redirect
from replicad.server.transport.forwarding import RETRY_S
from replicad.server.transport.peers.calls import call_node
from replicad.server.transport.tls import NodeTls
from replicad.wire import rpcs
from replicad.wire.v1.log_pb2 import StatusResponse

# Minimum retry delays for rejected clients. They are rough estimates of how long it takes before a retry can succeed.
_RETRY_DEPOSED_S = 0.02  # this node only has to become a worker, which then redirects or forwards the post
_RETRY_OPENING_S = 0.2  # the candidate needs several round trips and synced writes
_RETRY_STOPPING_S = 0.5  # another node must take over, or this one must restart


@dataclass(slots=True)
class NodeContext:
    """The parts of a running node that all services share."""

    live: LiveConfig
    runtime: Runtime
    tls: NodeTls | None
    logger: Logger
    #: Set when shutdown starts. Health checks fail so that load balancers stop routing to this node, but a master keeps
    #: accepting posts until it has handed over.
    is_stopping: bool = False
    #: Set in the second phase of shutdown, in which the node only completes posts that it has already accepted.
    is_draining: bool = False

    @property
    def config(self) -> Config:
        """The current config. Do not cache it, because a reload replaces it."""
        return self.live.config

    @property
    def tuning(self) -> Tuning:
        """Intervals and limits that are not exposed in the config."""
        return self.live.tuning

    @property
    def acting_master(self) -> Master | None:
        """The state machine if this node is the master; None if it is a worker, campaigning or deposed."""
        machine = self.runtime.machine
        if isinstance(machine, Master) and machine.state not in (State.OPENING, State.DEPOSED):
            return machine
        return None

    def master(self, why: str = "") -> Master:
        """Return this node's state machine if it is a Master, in any state.

        Args:
            why: A prefix for the error message.

        Raises:
            NotMaster: This node is a worker. For some RPCs, the server then forwards the request.
            Unavailable: This node is a worker that has no contact with a master.
        """
        machine = self.runtime.machine
        if isinstance(machine, Worker):
            raise redirect(machine, self.config, why or f"{self.config.node} is a worker")
        return machine

    def master_for_posts(self) -> Master:
        """Return this node's state machine if it accepts new records. Raises NotMaster or Unavailable."""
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
        """Wait for a majority to confirm that this node is still the master. Raises NotMaster or Unavailable.

        This rules out the possibility that another node has newer records. ``what`` describes the request in error
        messages.
        """
        self.master(f"{what} requires the master")
        await self.runtime.confirm_master(wait_s)

    async def peer_status(self, name: str) -> StatusResponse:
        """Return another node's status, or an empty one if it has another log. Raises ServiceError or PeerError."""
        response = await call_node(name, rpcs.PEER_STATUS, b"", config=self.config, tls=self.tls)
        status = parse_peer(StatusResponse, response)
        has_this_log = status.node == name and status.log_id == f"{self.runtime.log.membership.log_id:016x}"
        return status if has_this_log else StatusResponse()

    async def append_committed(self, messages: Messages, author: str, *, uses_reserve: bool = False) -> None:
        """Append system records on the master and wait for them to commit. Raises ServiceError.

        With ``uses_reserve``, the records are accepted even if the disk is too full for posts.

        If several messages fail, any other error takes precedence over IdConflict and Erased, because the audit
        service ignores those two and treats all of its events as delivered. If a conflict masked a timeout, the event
        that timed out would never be resent and could be lost.
        """
        results = asyncio.Queue[FrameResult]()  # unlike a future, accepts the result even if this task is canceled
        self.runtime.submit(
            messages,
            author=author,
            nodes=self.runtime.machine.settings.commit_quorum,
            deadline=asyncio.get_running_loop().time() + self.tuning.own_commit_s,
            on_result=results.put_nowait,
            uses_reserve=uses_reserve,
            may_read=True,
        )
        result = await results.get()
        if result.error:
            raise result.error
        errors = [error for _, error in result.errors]
        for error in errors:
            if not isinstance(error, IdConflict | Erased):
                raise error
        if errors:
            raise errors[0]


def master_changed() -> Unavailable:
    """Return the error to raise if this node steps down or starts a new epoch while handling a request."""
    return Unavailable("the master has just changed; try again", retry_after_s=RETRY_S)
