"""Cosign checkpoints, and collect the cosignatures of the other voters (docs/understand/adr/0043).

The core is not involved: a node signs only committed records, and those never change. A checkpoint is made on demand
and kept in the master's memory, so an idle cluster does nothing, and a post costs nothing.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections import Counter, deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

import grpc
from grpc import aio

from replicad.config.live import LiveConfig
from replicad.config.model import Node
from replicad.core.master import Master
from replicad.errors import BadRequest, PeerError, ServiceError, TreeDamagedError, Unavailable, VerificationError
from replicad.log.checkpoint import Checkpoint, Signature, cosigner_key, parse_signature
from replicad.log.parsing import parse_peer, parse_request
from replicad.net.dial import plain
from replicad.node.runtime import Runtime, origin_at
from replicad.process.logger import Logger
from replicad.security.keyring import current_keys
from replicad.security.signing_key import Signer
from replicad.storage.store import Store
from replicad.transport.peers import connect, token_metadata
from replicad.transport.tls import NodeTls
from replicad.wire.errors import error_of_call
from replicad.wire.v1 import replication_pb2 as pb

COSIGN = "/replicad.wire.v1.Replication/Cosign"
ROUND_S = 2.0  # longest wait for a cosignature
ROUND_EVERY_S = 0.1  # between the starts of two rounds, however many callers wait
RESULTS = ("ok", "no_majority")  # of a round


class Cosigner:
    """Signs this node's own committed log. It never signs a size below one that it has signed."""

    def __init__(self, runtime: Runtime, signer: Callable[[], Signer]) -> None:
        self._runtime, self._signer = runtime, signer
        self._floor = runtime.machine.log.commit_size  # as on disk at the start, so not below any signed size
        self._order = asyncio.Lock()

    async def handle(self, request: bytes, author: str) -> bytes:
        """Handle Cosign."""
        del author
        [signature] = (await self.cosign(parse_request(pb.CosignRequest, request))).signatures
        return pb.CosignResponse(signature=signature.line.rstrip()).SerializeToString()

    async def cosign(self, request: pb.CosignRequest, *, as_master: bool = False) -> Checkpoint:
        """Return the checkpoint with this node's cosignature; as master, after the log's signature.

        Raises ServiceError.
        """
        runtime, size = self._runtime, request.size
        await runtime.wait_for_size("committed", size, ROUND_S / 2)
        if (on_disk := await runtime.visible_size("committed")) < size:
            raise Unavailable(f"it has committed only {on_disk} of {size} records on its disk")
        async with self._order:
            root = await runtime.read(lambda: _root_at(runtime.store, size))
            self._check(request)  # nothing is awaited from here on
            self._floor, signer = size, self._signer()
            checkpoint = Checkpoint(origin_at(runtime.machine), size, root)
            of_log = [checkpoint.sign(signer.verifier.public_key, signer.sign)] if as_master else []
            key = cosigner_key(runtime.machine.settings.cluster, signer.verifier)
            return checkpoint.with_signatures([*of_log, checkpoint.cosign(key, signer.sign, time_s=int(time.time()))])

    def _check(self, request: pb.CosignRequest) -> None:
        self._runtime.check_readable("committed")
        machine = self._runtime.machine
        settings, log = machine.settings, machine.log
        if (request.cluster, request.log_id) != (settings.cluster, log.membership.log_id):
            raise BadRequest(f"it has the log {log.membership.log_id:016x} of the cluster {settings.cluster}")
        if settings.node in settings.non_voters or log.membership.partial:
            raise Unavailable("it has no vote, or its data directory is new")
        if not request.epoch == machine.epoch == log.last_epoch or request.size <= log.epoch_offset or not log.history:
            raise Unavailable(f"it has promised epoch {machine.epoch}, and its log ends in epoch {log.last_epoch}")
        if request.size < self._floor:
            raise Unavailable(f"it may have signed {self._floor} records, more than {request.size}")


def _root_at(store: Store, size: int) -> bytes:
    """Return the root at the end of a batch. Raises BadRequest, or DamagedError if the batch and the tiles differ."""
    batches = store.read(size - 1, max_bytes=1) if size else []
    if not batches or batches[0].end != size:
        raise BadRequest(f"no batch ends at size {size}")
    if store.root_at(size) != batches[0].root:
        raise TreeDamagedError(f"the stored tree does not have the signed root at size {size}")
    return batches[0].root


@dataclass(slots=True)
class _Round:
    """One attempt to have a size cosigned by all voters."""

    size: int
    began: float
    checkpoint: Checkpoint | None = None  # with the log's signature, and the cosignatures so far
    faults: dict[str, str] = field(default_factory=dict)  # by node
    is_over: bool = False

    @property
    def cosigners(self) -> int:
        return len(self.checkpoint.signatures) - 1 if self.checkpoint else 0


class Checkpoints:
    """The master's checkpoints. All waiting callers share a round; a silent voter delays no later round."""

    def __init__(
        self, runtime: Runtime, live: LiveConfig, cosigner: Cosigner, *, tls: NodeTls | None, log: Logger
    ) -> None:
        self._runtime, self._live, self._cosigner, self._log = runtime, live, cosigner, log
        self._channels = _Channels(tls)
        self._master: Master | None = None  # whose rounds these are
        self._rounds: deque[_Round] = deque(maxlen=math.ceil(ROUND_S / ROUND_EVERY_S) + 1)
        self._tasks: set[asyncio.Task[None]] = set()
        self._changed = asyncio.Event()
        self.results = Counter(dict.fromkeys(RESULTS, 0))
        live.on_replaced(self._rounds.clear)  # the keys may have changed

    async def get(
        self,
        master: Master,
        size: int,
        *,
        cosigners: int,
        deadline: float,
        newer_than: float = -math.inf,
        all_voters: bool = False,
    ) -> Checkpoint:
        """Return a checkpoint of at least ``size`` committed records. Times are the loop's. Raises Unavailable.

        With ``all_voters``, it waits until each voter has answered or failed, but not beyond the deadline.
        """
        loop = asyncio.get_running_loop()
        while self._runtime.machine is master and not self._runtime.is_changing_role:
            if master is not self._master:
                self._master = master
                self._rounds.clear()
            usable = [each for each in self._rounds if each.size >= size and each.began > newer_than]
            is_late = loop.time() >= deadline
            for each in reversed(usable):
                may_grow = all_voters and not (each.is_over or is_late)
                if each.checkpoint and each.cosigners >= cosigners and not may_grow:
                    return each.checkpoint
            if is_late:
                raise Unavailable(_shortfall(usable, cosigners), retry_after_s=ROUND_EVERY_S)
            start_at = deadline
            if all(each.is_over for each in usable):
                start_at = self._rounds[-1].began + ROUND_EVERY_S if self._rounds else -math.inf
            if start_at <= loop.time():
                self._start(master)
                continue
            with suppress(TimeoutError):
                async with asyncio.timeout_at(min(start_at, deadline)):
                    await self._changed.wait()
        raise Unavailable("the master has just changed; try again", retry_after_s=ROUND_EVERY_S)

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._channels.close()

    def _start(self, master: Master) -> None:
        self._rounds.append(new := _Round(master.log.commit_size, asyncio.get_running_loop().time()))
        self._tasks.add(task := asyncio.create_task(self._run(master, new)))
        task.add_done_callback(self._tasks.discard)

    async def _run(self, master: Master, current: _Round) -> None:
        settings, log_id = master.settings, master.log.membership.log_id
        request = pb.CosignRequest(cluster=settings.cluster, log_id=log_id, epoch=master.epoch, size=current.size)
        others = [node for node in self._live.config.nodes if node.name in settings.voter_list]
        try:
            current.checkpoint = own = await self._cosigner.cosign(request, as_master=True)
            self._wake()
            await asyncio.gather(
                *(self._ask(node, request, own, current) for node in others if node.name != settings.node)
            )
        except ServiceError as error:
            current.faults[settings.node] = error.message
        finally:
            current.is_over = True
            self.results["ok" if current.cosigners >= settings.commit_quorum else "no_majority"] += 1
            self._wake()

    async def _ask(self, node: Node, request: pb.CosignRequest, own: Checkpoint, current: _Round) -> None:
        """Add the node's cosignature to the round, or why there is none."""
        try:
            async with asyncio.timeout(ROUND_S):
                ask: aio.UnaryUnaryMultiCallable[bytes, bytes] = (await self._channels.to(node)).unary_unary(COSIGN)
                data = await ask(request.SerializeToString(), metadata=token_metadata(self._live.config))
            signature = self._verified(node, own, parse_peer(pb.CosignResponse, data).signature)
        except aio.AioRpcError as exc:
            error = error_of_call(exc)
            current.faults[node.name] = error.message if error else plain(exc.details() or exc.code().name)
        except (ConnectionError, TimeoutError) as exc:
            self._channels.drop(node)
            current.faults[node.name] = str(exc) or f"no answer within {ROUND_S:g} s"
        except (PeerError, VerificationError) as exc:
            current.faults[node.name] = str(exc)
            remedy = "compare its public key in the configs, and its root in `replicad-cli status`"
            self._log.error("wrong_cosignature", f"{node.name}: {exc}; {remedy}", peer=node.name, size=own.size)
        else:
            current.checkpoint = (current.checkpoint or own).with_signatures([signature])
            self._wake()

    def _verified(self, node: Node, own: Checkpoint, line: str) -> Signature:
        signature, cluster = parse_signature(line), self._live.config.cluster
        if not any(own.has_cosignature(signature, cosigner_key(cluster, key)) for key in current_keys(node)):
            raise VerificationError("cosignature", "its cosignature is for another log, or by an unknown key")
        return signature

    def _wake(self) -> None:
        self._changed.set()  # all current waiters continue, although the event is cleared again
        self._changed.clear()


def _shortfall(rounds: list[_Round], cosigners: int) -> str:
    """Return why none of the rounds has enough cosignatures."""
    faults = {node: fault for each in rounds for node, fault in each.faults.items()}
    most = max((each.cosigners for each in rounds), default=0)
    why = "".join(f"; {node}: {fault}" for node, fault in sorted(faults.items()))
    return f"only {most} of the {cosigners} required nodes have cosigned in time{why}; try again"


class _Channels:
    """A connection to each other node, for as long as it works and this node's certificate stays."""

    def __init__(self, tls: NodeTls | None) -> None:
        self._tls = tls
        self._open: dict[str, tuple[aio.Channel, object]] = {}  # by node, with the identity that it has shown
        self._dialling: dict[str, asyncio.Lock] = {}

    async def to(self, node: Node) -> aio.Channel:
        """Return a connected channel. Raises ConnectionError."""
        identity = self._tls.identity if self._tls else None
        async with self._dialling.setdefault(node.name, asyncio.Lock()):
            channel, shown = self._open.get(node.name, (None, None))
            if channel is None or shown is not identity or channel.get_state() is not grpc.ChannelConnectivity.READY:
                channel = await connect(node, self._tls, timeout_s=ROUND_S)  # the former one ends with its calls
                self._open[node.name] = channel, identity
            return channel

    def drop(self, node: Node) -> None:
        """Forget a connection that may be broken without notice."""
        self._open.pop(node.name, None)

    async def close(self) -> None:
        for channel, _ in self._open.values():
            await channel.close()
