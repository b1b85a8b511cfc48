"""Create checkpoints on the master and collect the voters' cosignatures.

In each *round*, the master signs a checkpoint at its commit size and requests cosignatures from all other voters
concurrently. A caller uses the newest round that meets its requirements as soon as that round has enough cosignatures,
and starts a new round only if no running one is suitable. Concurrent callers therefore share a round, and rounds never
wait for each other to finish.

To keep checkpoint requests from starving posts of CPU, the interval between rounds is proportional to the CPU time that
the master used during the previous round: a few milliseconds when idle, and longer under load.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections import defaultdict, deque
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

import grpc
from grpc import aio

from replicad.config.model import NodeEntry
from replicad.core.master import Master
from replicad.errors import (
    PeerError,
    ServiceError,
    Unavailable,
    VerificationError,
)
from replicad.log.checkpoint import Checkpoint, Signature, cosigner_key, parse_signature
from replicad.log.parsing import parse_peer
from replicad.net.dial import plain
from replicad.security.keyring import current_keys
from replicad.server.services.context import NodeContext, master_changed
from replicad.server.services.proofs.cosigner import Cosigner
from replicad.server.transport.peers.calls import connect, token_metadata
from replicad.server.transport.tls import NodeTls
from replicad.wire import rpcs
from replicad.wire.errors import error_of_call
from replicad.wire.v1.replication_pb2 import CosignRequest, CosignResponse

ROUND_S = 2.0  # cosignature timeout
ROUND_SHARE = 1 / 3  # fraction of one CPU that rounds may use when they are less than cosign_every_s apart


@dataclass(slots=True)
class _Round:
    """One attempt to have a checkpoint cosigned by all voters."""

    size: int
    started_at: float  # loop time
    checkpoint: Checkpoint | None = None  # set once the master has signed; cosignatures are added as they arrive
    faults: dict[str, str] = field(default_factory=dict)  # signing errors, by node
    is_over: bool = False  # every voter has responded or failed
    used_s: float = 0.0  # CPU time used by the whole process during the round; set on completion

    @property
    def cosigners(self) -> int:
        """The number of voters that have cosigned, including the master."""
        if self.checkpoint is None:
            return 0
        return len(self.checkpoint.signatures) - 1  # the first signature is the log's

    def next_at(self, longest_s: float) -> float:
        """Return the earliest time at which the next cosigning round may start.

        This is never more than ``longest_s`` seconds after the start of this round.
        """
        if not self.is_over or self.faults:
            # Avoid piling up RPCs on an unresponsive voter or redialing a failed one in a tight loop.
            return self.started_at + longest_s
        return self.started_at + min(longest_s, self.used_s / ROUND_SHARE)


class Checkpoints:
    """Runs cosigning rounds on the master and caches the recent ones."""

    def __init__(self, node: NodeContext, cosigner: Cosigner) -> None:
        self._node = node
        self._cosigner = cosigner
        self._channels = _Channels(node.tls)
        self._master: Master | None = None  # the state machine, and hence the epoch, that the rounds belong to
        running_at_most = math.ceil(ROUND_S / node.tuning.cosign_every_s) + 1
        self._rounds: deque[_Round] = deque(maxlen=running_at_most)
        self._tasks: set[asyncio.Task[None]] = set()  # one per running round
        self._changed = asyncio.Event()
        self.results = {"ok": 0, "no_majority": 0}  # round outcomes since startup
        node.live.on_replaced(self._rounds.clear)  # the keys may have changed

    async def get(
        self, master: Master, size: int, *, cosigners: int, deadline: float, fresh: bool, all_voters: bool
    ) -> Checkpoint:
        """Return a cosigned checkpoint.

        Args:
            master: The state machine at the start of the RPC.
            size: The minimum checkpoint size. Must not exceed the commit size.
            cosigners: The minimum number of cosignatures.
            deadline: The deadline, in event loop time.
            fresh: Ignore rounds older than ``checkpoint_fresh_s``.
            all_voters: Wait until every voter has responded or failed, or until the deadline.

        Raises:
            Unavailable: Too few voters signed in time, or ``master`` is no longer this node's state machine.
        """
        loop = asyncio.get_running_loop()
        runtime = self._node.runtime
        newer_than = loop.time() - self._node.tuning.checkpoint_fresh_s if fresh else -math.inf
        while runtime.machine is master and not runtime.is_changing_role:
            if master is not self._master:
                self._master = master
                self._rounds.clear()
            usable = [round_ for round_ in self._rounds if round_.size >= size and round_.started_at > newer_than]
            is_late = loop.time() >= deadline
            for round_ in reversed(usable):
                waits_for_more = all_voters and not round_.is_over and not is_late
                if round_.checkpoint and round_.cosigners >= cosigners and not waits_for_more:
                    return round_.checkpoint
            if is_late:
                raise Unavailable(_shortfall_text(usable, cosigners), retry_after_s=self._node.tuning.cosign_every_s)

            if any(not round_.is_over for round_ in usable):
                await self._wait_for_change(until=deadline)
            elif loop.time() < self._next_round_at:
                await self._wait_for_change(until=min(deadline, self._next_round_at))
            else:
                self._start_round(master)
        raise master_changed()

    async def close(self) -> None:
        """Cancel the running rounds and close the connections."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._channels.close()

    @property
    def _next_round_at(self) -> float:
        """The earliest start time for the next cosigning round. Rounds are spaced out to limit load on the voters."""
        if not self._rounds:
            return -math.inf
        return self._rounds[-1].next_at(self._node.tuning.cosign_every_s)

    def _start_round(self, master: Master) -> None:
        round_ = _Round(master.log.commit_size, started_at=asyncio.get_running_loop().time())
        self._rounds.append(round_)
        task = asyncio.create_task(self._run_round(master, round_))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _run_round(self, master: Master, round_: _Round) -> None:
        """Sign a checkpoint locally, then collect and verify the other voters' cosignatures."""
        used_before_s = time.process_time()
        settings = master.settings
        log_id = master.log.membership.log_id
        request = CosignRequest(cluster=settings.cluster, log_id=log_id, epoch=master.epoch, size=round_.size)
        voters = [node for node in self._node.config.nodes if node.name in settings.voter_list]
        others = [node for node in voters if node.name != settings.node]
        try:
            checkpoint = await self._cosigner.cosign(request, as_master=True)
            round_.checkpoint = checkpoint
            self._wake_callers()
            await asyncio.gather(*(self._collect_cosignature(voter, request, checkpoint, round_) for voter in others))
        except ServiceError as error:
            round_.faults[settings.node] = error.message
        finally:
            round_.is_over = True
            round_.used_s = time.process_time() - used_before_s
            result = "ok" if round_.cosigners >= settings.commit_quorum else "no_majority"
            self.results[result] += 1
            self._wake_callers()

    async def _collect_cosignature(
        self, voter: NodeEntry, request: CosignRequest, checkpoint: Checkpoint, round_: _Round
    ) -> None:
        """Request a voter's cosignature and add it to the round. If the request fails, record the error instead."""
        try:
            signature = await self._cosignature_of(voter, request, checkpoint)
        except aio.AioRpcError as exc:
            error = error_of_call(exc)
            round_.faults[voter.name] = error.message if error else plain(exc.details() or exc.code().name)
        except (ConnectionError, TimeoutError) as exc:
            self._channels.forget(voter)
            round_.faults[voter.name] = str(exc) or f"no response within {ROUND_S:g} s"
        except (PeerError, VerificationError) as exc:
            round_.faults[voter.name] = str(exc)
            text = f"{voter.name}: {exc}; check its public key in each config and its root in `replicad-cli status`"
            self._node.logger.error("wrong_cosignature", text, peer=voter.name, size=checkpoint.size)
        else:
            with_earlier_signatures = round_.checkpoint or checkpoint
            round_.checkpoint = with_earlier_signatures.with_signatures([signature])
            self._wake_callers()

    async def _cosignature_of(self, voter: NodeEntry, request: CosignRequest, checkpoint: Checkpoint) -> Signature:
        """Fetch the voter's cosignature and verify it against the master's checkpoint."""
        config = self._node.config
        async with asyncio.timeout(ROUND_S):
            channel = await self._channels.to(voter)
            cosign: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(rpcs.COSIGN.path)
            response = await cosign(request.SerializeToString(), metadata=token_metadata(config))
        signature = parse_signature(parse_peer(CosignResponse, response).signature)
        for key in current_keys(voter):  # there are two during a key rotation
            if checkpoint.has_cosignature(signature, cosigner_key(config.cluster, key)):
                return signature
        raise VerificationError("cosignature", "the cosignature is for a different log or from an unknown key")

    async def _wait_for_change(self, *, until: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout_at(until):
                await self._changed.wait()

    def _wake_callers(self) -> None:
        self._changed.set()  # wakes all current waiters, even though the event is cleared immediately
        self._changed.clear()


def _shortfall_text(rounds: list[_Round], cosigners: int) -> str:
    """Return an error message explaining why too few voters cosigned, including each node's latest error."""
    faults: dict[str, str] = {}
    for round_ in rounds:
        faults.update(round_.faults)
    most = max((round_.cosigners for round_ in rounds), default=0)
    why = "".join(f"; {node}: {fault}" for node, fault in sorted(faults.items()))
    return f"only {most} of the {cosigners} required nodes cosigned in time{why}; try again"


class _Connection(NamedTuple):
    channel: aio.Channel
    tls_generation: int


class _Channels:
    """Caches one connection per peer. A connection is discarded if it fails or the TLS settings change."""

    def __init__(self, tls: NodeTls | None) -> None:
        self._tls = tls
        self._connections: dict[str, _Connection] = {}  # by node
        self._dialing: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)  # concurrent rounds connect once

    async def to(self, node: NodeEntry) -> aio.Channel:
        """Return a connected channel. Raises ConnectionError."""
        generation = self._tls.generation if self._tls else 0
        async with self._dialing[node.name]:
            former = self._connections.get(node.name)
            if (
                former
                and former.tls_generation == generation
                and former.channel.get_state() is grpc.ChannelConnectivity.READY
            ):
                return former.channel
            channel = await connect(node, self._tls, timeout_s=ROUND_S)  # the old channel closes after its last RPC
            self._connections[node.name] = _Connection(channel, generation)
            return channel

    def forget(self, node: NodeEntry) -> None:
        """Discard a connection that may have failed silently."""
        self._connections.pop(node.name, None)

    async def close(self) -> None:
        for connection in self._connections.values():
            await connection.channel.close()
