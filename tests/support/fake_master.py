"""A fake master that sends arbitrary frames to a real worker, using a valid token and optionally a real node's key."""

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
CLUSTER = "dev"  # the cluster name that DevCluster uses


def signer_of(node: DevNode) -> Signer:
    """Return the node's signing key."""
    return signing_key.load_signer(node.directory / "key", node.name)


def log_id_of(cluster: DevCluster) -> int:
    """Return the cluster's log ID. The first node must be running."""
    return int(status_of(cluster.layout, cluster.master).log_id, 16)


class MasterLog:
    """Builds the fake master's log. ``tree`` covers all batches created so far."""

    def __init__(self, signer: Signer, *, epoch: int = 1, cluster: str = CLUSTER) -> None:
        self.epoch = epoch
        self.tree = Tree()
        self.signer = signer
        self._cluster = cluster
        self._time_ms = 1_700_000_000_000

    def batch(self, *ids: str, payloads: Sequence[bytes] | None = None, epoch: int | None = None) -> Batch:
        """Return the next valid batch. Each payload defaults to the message ID."""
        return self.append(*ids, payloads=payloads, epoch=epoch).batch

    def append(self, *ids: str, payloads: Sequence[bytes] | None = None, epoch: int | None = None) -> Append:
        bodies = [message_id.encode() for message_id in ids] if payloads is None else list(payloads)
        sealer = Sealer(self._cluster, self.signer.name, self.signer.sign, os.urandom)
        self._time_ms += 1
        messages = Messages(list(ids), bodies, [], sum(map(len, bodies)))
        part = Part(messages, "token")
        return sealer.seal([part], tree=self.tree, epoch=epoch or self.epoch, time_ms=self._time_ms)

    def copy(self, *, signer: Signer | None = None) -> MasterLog:
        """Return an independent copy that can diverge from this log."""
        clone = MasterLog(signer or self.signer, epoch=self.epoch, cluster=self._cluster)
        clone.tree = self.tree.copy()
        clone._time_ms = self._time_ms
        return clone


def tree_of(node: DevNode) -> Tree:
    """Return the Merkle tree of the node's log, including uncommitted records."""
    tree = Tree()
    with open_log(node.data_dir) as log:
        for batch in log.read(0, max_bytes=1 << 30):
            tree.append(leaf_hashes(decode_body(batch).leaves))
    return tree


def forge_signature(batch: Batch, signer: Signer, *, cluster: str = CLUSTER) -> bytes:
    """Return a signature by ``signer`` over the batch, which still names its original signer."""
    return signer.sign(signed_bytes(batch, cluster=cluster))


class FakeMaster:
    """A Replicate stream to the worker at ``address``."""

    def __init__(
        self, address: str, *, token: str = "", credentials: grpc.ChannelCredentials | None = None, log_id: int = 0
    ) -> None:
        """Open the stream.

        For a TLS worker, pass ``credentials`` and its mutual TLS address. If the worker already stores records, pass
        its ``log_id``.
        """
        self._log_id = log_id
        if credentials is None:
            self._channel = aio.insecure_channel(address, options=OPTIONS)
        else:
            self._channel = aio.secure_channel(address, credentials, options=OPTIONS)
        replicate: aio.StreamStreamMultiCallable[bytes, bytes] = self._channel.stream_stream(REPLICATE)
        metadata = (("authorization", f"Bearer {token}"),) if token else ()
        self.call = replicate(metadata=metadata, wait_for_ready=True)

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
        """Return the worker's next frame, or None if the stream closed normally. Raises AioRpcError if it failed."""
        async with asyncio.timeout(CALL_S):
            data = await next_message(self.call)
        return None if data is aio.EOF else decode_worker_frame(cast(bytes, data))

    async def prepare(self, epoch: int, *, master: str = "node-1", cluster: str = CLUSTER) -> WorkerFrame | None:
        """Send Prepare and return the worker's response."""
        await self.send(Prepare(cluster, master, epoch, self._log_id))
        return await self.receive()

    async def promised(self, epoch: int, *, master: str = "node-1") -> Promise:
        response = await self.prepare(epoch, master=master)
        assert isinstance(response, Promise), response
        return response

    async def append(self, *batches: Batch, commit_size: int = 0) -> None:
        """Send batches and wait until the worker has stored them."""
        await self.send(*(AppendBatch(batch, commit_size) for batch in batches))
        while True:
            response = await self.receive()
            assert isinstance(response, Ack), response
            if response.size == batches[-1].end:
                return

    async def rejection(self) -> Refused:
        """Return the worker's Refused frame and assert that the stream closes after it."""
        response = await self.receive()
        while isinstance(response, Ack):  # skip acknowledgments of earlier batches
            response = await self.receive()
        assert isinstance(response, Refused), response
        assert await self.receive() is None
        return response
