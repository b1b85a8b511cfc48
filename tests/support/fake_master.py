"""A master that sends whatever a test wants. It has a valid token and, if the test gives it, the real node's key."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence
from types import TracebackType
from typing import Self, cast

import grpc
from grpc import aio

from replicad.core.messages import Ack, AppendBatch, MasterFrame, Prepare, Promise, Refused, WorkerFrame
from replicad.dev import DevCluster, DevNode
from replicad.dev.status import status_of
from replicad.log.batch import Append, Batch, signed_bytes
from replicad.log.body import decode_body
from replicad.log.record import Messages
from replicad.log.seal import Part, Sealer
from replicad.log.tree import Tree, leaf_hashes
from replicad.net.calls import next_message
from replicad.security import signing_key
from replicad.security.signing_key import Signer
from replicad.storage.data_dir import open_log
from replicad.wire.frames import decode_worker_frame, encode_master_frame
from tests.support.rawlog import CALL_S, OPTIONS

REPLICATE = "/replicad.wire.v1.Replication/Replicate"
CLUSTER = "dev"  # as DevCluster names it


def signer_of(node: DevNode) -> Signer:
    """Return the node's signing key."""
    return signing_key.load_signer(node.directory / "key", node.name)


def log_id_of(cluster: DevCluster) -> int:
    """Return the log id of a cluster whose first node runs."""
    return int(status_of(cluster.layout, cluster.master).log_id, 16)


class History:
    """The master's log. ``tree`` covers all of it."""

    def __init__(self, signer: Signer, *, epoch: int = 1, cluster: str = CLUSTER) -> None:
        self.epoch, self.tree = epoch, Tree()
        self.signer, self._cluster = signer, cluster
        self._time_ms = 1_700_000_000_000

    def batch(self, *ids: str, payloads: Sequence[bytes] | None = None, epoch: int | None = None) -> Batch:
        """Return the next valid batch. The default payload is the id."""
        return self.append(*ids, payloads=payloads, epoch=epoch).batch

    def append(self, *ids: str, payloads: Sequence[bytes] | None = None, epoch: int | None = None) -> Append:
        bodies = [each.encode() for each in ids] if payloads is None else list(payloads)
        sealer = Sealer(self._cluster, self.signer.name, self.signer.sign, os.urandom)
        self._time_ms += 1
        messages = Messages(list(ids), bodies, [], sum(map(len, bodies)))
        part = Part(messages, "token")
        return sealer.seal([part], tree=self.tree, epoch=epoch or self.epoch, time_ms=self._time_ms)

    def copy(self, *, signer: Signer | None = None) -> History:
        """Return a copy of the log that can continue differently."""
        twin = History(signer or self.signer, epoch=self.epoch, cluster=self._cluster)
        twin.tree, twin._time_ms = self.tree.copy(), self._time_ms
        return twin


def tree_of(node: DevNode) -> Tree:
    """Return the Merkle tree of the node's log, including uncommitted records."""
    tree = Tree()
    with open_log(node.data_dir) as log:
        for batch in log.read(0, max_bytes=1 << 30):
            tree.append(leaf_hashes(decode_body(batch).leaves))
    return tree


def sign_anew(batch: Batch, signer: Signer, *, cluster: str = CLUSTER) -> bytes:
    """Sign the batch's content with ``signer`` in the name of the batch's signer."""
    return signer.sign(signed_bytes(batch, cluster=cluster))


class FakeMaster:
    """A Replicate stream to the worker at ``address``."""

    def __init__(
        self, address: str, *, token: str = "", credentials: grpc.ChannelCredentials | None = None, log_id: int = 0
    ) -> None:
        """``credentials``: for a worker with TLS, at its mutual address. A worker with records needs its ``log_id``."""
        self._log_id = log_id
        if credentials is None:
            self._channel = aio.insecure_channel(address, options=OPTIONS)
        else:
            self._channel = aio.secure_channel(address, credentials, options=OPTIONS)
        replicate: aio.StreamStreamMultiCallable[bytes, bytes] = self._channel.stream_stream(REPLICATE)
        self.call = replicate(metadata=(("authorization", f"Bearer {token}"),) if token else (), wait_for_ready=True)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.call.cancel()
        await self._channel.close()

    async def send(self, *frames: MasterFrame | bytes) -> None:
        """Send frames. Bytes are sent unchanged."""
        for frame in frames:
            await self.call.write(frame if isinstance(frame, bytes) else encode_master_frame(frame))

    async def receive(self) -> WorkerFrame | None:
        """Return the worker's next frame, None at a normal end. Raises AioRpcError on errors."""
        async with asyncio.timeout(CALL_S):
            data = await next_message(self.call)
        return None if data is aio.EOF else decode_worker_frame(cast(bytes, data))

    async def prepare(self, epoch: int, *, master: str = "node-1", cluster: str = CLUSTER) -> WorkerFrame | None:
        """Send Prepare and return the worker's answer."""
        await self.send(Prepare(cluster, master, epoch, self._log_id))
        return await self.receive()

    async def promised(self, epoch: int, *, master: str = "node-1") -> Promise:
        answer = await self.prepare(epoch, master=master)
        assert isinstance(answer, Promise), answer
        return answer

    async def append(self, *batches: Batch, commit_size: int = 0) -> None:
        """Send batches and wait until the worker has stored them."""
        await self.send(*(AppendBatch(batch, commit_size) for batch in batches))
        while True:
            answer = await self.receive()
            assert isinstance(answer, Ack), answer
            if answer.size == batches[-1].end:
                return

    async def refused(self) -> Refused:
        """Return the worker's refusal, which must be its last frame."""
        answer = await self.receive()
        while isinstance(answer, Ack):  # of what it had taken before
            answer = await self.receive()
        assert isinstance(answer, Refused), answer
        assert await self.receive() is None
        return answer
