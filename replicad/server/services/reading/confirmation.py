"""The ``confirmed`` read level, which includes every record that a majority had acknowledged when the read began.

This is Raft's ReadIndex with follower reads (Ongaro's dissertation, 6.4). The master notes its commit size, and then
has a majority confirm that it is still the master. A worker asks the master for that size, and serves the read itself
once it has those records. Its request counts as its confirmation, which completes a majority of three voters. If the
worker lags, or the master cannot tell it the size, the master serves the read.

Nothing has to be written, so these reads work while the disks are full. Unlike a ``committed`` read, a confirmed one
need not wait for the commit size to reach the disk either, because it is confirmed again after a restart.
"""

from __future__ import annotations

import asyncio

from replicad.core.worker import Worker
from replicad.errors import STALE_REMEDY, ErrorVariant, NotMaster, PeerError, ServiceError, Unavailable
from replicad.log.parsing import parse_peer
from replicad.server.services.context import NodeContext
from replicad.server.services.reading.reader import LogReader
from replicad.server.services.service import Service
from replicad.server.transport.addresses import redirect
from replicad.server.transport.call import Call, Methods
from replicad.server.transport.peers.dialer import Peers
from replicad.wire import rpcs
from replicad.wire.v1.replication_pb2 import CommitSizeRequest, CommitSizeResponse


class ConfirmationService(Service):
    """Determines the log size for confirmed reads."""

    def __init__(self, node: NodeContext, peers: Peers) -> None:
        self._node = node
        self._runtime = node.runtime
        self._peers = peers
        self._reader = LogReader(node)
        self._asking = asyncio.Lock()
        self._requests = 0  # how many this node has sent to a master
        self._answered = 0  # the number of the latest one that succeeded
        self._master_size = 0  # its result

    def methods(self) -> Methods:
        return {rpcs.PEER_COMMIT_SIZE: self._commit_size}

    async def readable_size(self, *, min_size: int, end: int) -> int:
        """Return the log size for a confirmed read of the records below offset ``end``, and at least ``min_size``.

        Committed records never change, so a read that ends within them needs no confirmation. That includes all later
        pages of a search, for which clients pin the size of the first.

        Raises:
            NotMaster: The master must serve this read.
            Unavailable: No master has confirmed a size, or ``min_size`` was not reached in time.
        """
        runtime = self._runtime
        runtime.check_readable("confirmed")
        size = runtime.log.commit_size
        if end > max(size, min_size):
            machine = runtime.machine
            try:
                size = await (self._size_on_worker(machine) if isinstance(machine, Worker) else self._size_on_master())
            except Unavailable as error:
                raise Unavailable(
                    f"no master has confirmed that the result would be complete: {error.message}{STALE_REMEDY}",
                    variant=ErrorVariant.UNCONFIRMED,
                    retry_after_s=error.retry_after_s,
                ) from error
        if size < min_size:
            size = await self._reader.readable_size("committed", min_size)
        return size

    async def _commit_size(self, call: Call) -> bytes:
        """Handle CommitSize."""
        request = parse_peer(CommitSizeRequest, call.request)
        return CommitSizeResponse(size=await self._size_on_master(request.follower, request.epoch)).SerializeToString()

    async def _size_on_master(self, follower: str = "", epoch: int = 0) -> int:
        master = self._node.master()
        if master.reachable < master.settings.commit_quorum:
            raise Unavailable(f"{self._node.config.node} cannot reach a majority of the voters")
        size = master.log.commit_size
        tuning = self._node.tuning
        loop = asyncio.get_running_loop()
        confirming = loop.create_task(self._runtime.confirm_master(tuning.read_wait_s, follower=follower, epoch=epoch))
        try:
            # A busy master is slow to see the responses. A retry would be just as slow, so only silence ends the wait.
            while not confirming.done():
                waiting_since = loop.time()
                await asyncio.wait([confirming], timeout=tuning.confirm_s)
                if not confirming.done() and master.majority_heard_at < waiting_since:
                    raise Unavailable(f"a majority of the voters has not responded for {tuning.confirm_s:g} s")
            confirming.result()
        finally:
            confirming.cancel()
        return size

    async def _size_on_worker(self, worker: Worker) -> int:
        runtime = self._runtime
        tuning = self._node.tuning
        rejection = redirect(worker, self._node.config, f"{self._node.config.node} may be behind")
        if not isinstance(rejection, NotMaster):
            raise rejection
        try:
            async with asyncio.timeout(tuning.confirm_s):
                size = await self._ask(rejection.master)
        except TimeoutError:
            raise Unavailable(f"the master {rejection.master} did not respond within {tuning.confirm_s:g} s") from None
        except (ServiceError, PeerError) as error:
            if isinstance(error, Unavailable) and error.from_node:
                raise
        else:
            if await runtime.wait_for_size("confirmed", size, tuning.catch_up_wait_s if runtime.is_in_sync else 0):
                return size
        rejection.variant = ErrorVariant.UNCONFIRMED
        raise rejection

    async def _ask(self, master: str) -> int:
        """Return the master's response to a request that was sent after this call began. Concurrent reads share one."""
        earlier_requests = self._requests
        async with self._asking:
            if self._answered <= earlier_requests:
                self._requests += 1
                response = await self._peers.call(master, rpcs.PEER_COMMIT_SIZE, self._request().SerializeToString())
                self._master_size = parse_peer(CommitSizeResponse, response).size
                self._answered = self._requests
            return self._master_size

    def _request(self) -> CommitSizeRequest:
        """Vouch for the master only if that saves time. A probe would also bring this node the commit size sooner."""
        machine = self._runtime.machine
        is_idle = machine.log.commit_size == machine.log.tip
        if isinstance(machine, Worker) and is_idle and machine.is_in_sync(asyncio.get_running_loop().time()):
            return CommitSizeRequest(follower=self._node.config.node, epoch=machine.epoch)
        return CommitSizeRequest()
