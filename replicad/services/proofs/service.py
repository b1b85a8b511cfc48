"""Receipt, Checkpoint and Policy of replicad.v1.Log. Only the master answers them; a worker forwards the call."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator
from contextlib import closing

from replicad.config.live import LiveConfig
from replicad.config.principals import Role
from replicad.core.effects import State
from replicad.core.master import Master
from replicad.core.settings import READ_BYTES
from replicad.core.worker import Worker
from replicad.errors import BadRequest, DamagedError, Forbidden, NotFound, NotMaster, TreeDamagedError, Unavailable
from replicad.log.body import decode_records, encode_records
from replicad.log.checkpoint import Checkpoint
from replicad.log.parsing import parse_request
from replicad.log.receipt import RecordProof
from replicad.log.tree import Hashes, consistency_proof, inclusion_proof, is_consistent, is_included, root_at
from replicad.node.runtime import Runtime, origin_at
from replicad.security.keyring import policy_of
from replicad.services.proofs.cosigning import Checkpoints
from replicad.services.public import PUBLIC
from replicad.services.reading import ReadMethods
from replicad.services.status import StatusMethods
from replicad.storage.store import Store
from replicad.transport.access import Access
from replicad.transport.addresses import redirect
from replicad.transport.forwarding import RETRY_S, Forwarder
from replicad.transport.gate import Context
from replicad.v1 import log_pb2 as pb
from replicad.wire.public import set_record
from replicad.wire.records import Record, stored_records

TIMEOUT_S, MAX_TIMEOUT_S = 5.0, 60.0  # for the commit and the cosignatures
FRESH_S = 1.0  # Checkpoint returns none that is older: its time shows that the log had no more records then


class ProofMethods:
    """Handles Receipt, Checkpoint and Policy. Each proof is verified before it is sent: the disk may be damaged."""

    def __init__(
        self,
        runtime: Runtime,
        live: LiveConfig,
        checkpoints: Checkpoints,
        *,
        access: Access,
        status: StatusMethods,
        reading: ReadMethods,
        forwarder: Forwarder,
    ) -> None:
        self._runtime, self._live, self._checkpoints = runtime, live, checkpoints
        self._access, self._status, self._reading, self._forwarder = access, status, reading, forwarder

    async def receipt(self, request: bytes, context: Context, author: str) -> AsyncGenerator[bytes, None]:
        """Handle Receipt as a stream of one response, which counts for the caller's quota until it is sent."""
        del context
        query = parse_request(pb.ReceiptRequest, request)
        with closing(self._reading.quota.share(author)) as share:
            try:
                offset, checkpoint = await self._cosigned_offset(query, author)
            except NotMaster as refusal:
                await share.take(READ_BYTES)
                response = await self._forwarder.unary(f"{PUBLIC}/Receipt", request, author, refusal)
            else:
                await share.take(READ_BYTES)
                response = await self._receipt(query, offset, checkpoint, author)
            share.give(READ_BYTES - len(response))
            yield response

    async def _cosigned_offset(self, query: pb.ReceiptRequest, author: str) -> tuple[int, Checkpoint]:
        """Return the offset of the record, and a checkpoint that covers it."""
        runtime, master, deadline = self._runtime, self._master(), _deadline(query.timeout_ms)
        cosigners, offset = _cosigners(master, query.cosigners), query.offset
        if query.WhichOneof("record") is None:
            raise BadRequest("the request names no record; give id or offset")
        if query.HasField("id"):
            offset = (await self._status.find(query.id, author)).offset
        elif offset >= master.log.tip:
            await runtime.confirm_master(deadline - asyncio.get_running_loop().time())
            if offset >= master.log.tip:
                raise NotFound(f"offset {offset} is not in the log")
        self._reading.check_kept(offset)
        await runtime.wait_for_size("committed", offset + 1, deadline - asyncio.get_running_loop().time())
        if master.log.commit_size <= offset:
            raise Unavailable(f"offset {offset} is not committed yet; try again", retry_after_s=RETRY_S)
        # An older round may lack a voter that has returned since.
        newer_than = asyncio.get_running_loop().time() - FRESH_S if query.all_voters else -math.inf
        return offset, await self._checkpoints.get(
            master,
            offset + 1,
            cosigners=cosigners,
            deadline=deadline,
            newer_than=newer_than,
            all_voters=query.all_voters,
        )

    async def _receipt(self, query: pb.ReceiptRequest, offset: int, checkpoint: Checkpoint, author: str) -> bytes:
        runtime = self._runtime
        proof, record = await runtime.read(lambda: _prove_record(runtime.store, offset, checkpoint), author)
        if query.HasField("id") and record.id != query.id:
            raise Unavailable("the master has just changed; try again", retry_after_s=RETRY_S)
        if record.author != author and not self._access.caller_has(Role.READER):
            raise Forbidden(f"{author} lacks the role reader, which the receipt of another author's record requires")
        response = pb.ReceiptResponse(receipt=proof.encode(bare=query.bare))
        set_record(response.record, record)
        return response.SerializeToString()

    async def checkpoint(self, request: bytes, author: str) -> bytes:
        """Handle Checkpoint."""
        try:
            return await self.checkpoint_here(request, author)
        except NotMaster as refusal:
            return await self._forwarder.unary(f"{PUBLIC}/Checkpoint", request, author, refusal)

    async def checkpoint_here(self, request: bytes, author: str) -> bytes:
        """Handle Checkpoint without forwarding it."""
        query, runtime, master = parse_request(pb.CheckpointRequest, request), self._runtime, self._master()
        checkpoint = await self._checkpoints.get(
            master,
            master.log.commit_size,
            cosigners=_cosigners(master, query.cosigners),
            deadline=_deadline(query.timeout_ms),
            newer_than=asyncio.get_running_loop().time() - FRESH_S,
            all_voters=query.all_voters,
        )
        proof: list[bytes] = []
        if 0 < query.old_size < checkpoint.size:
            self._reading.check_kept(query.old_size)
            proof = await runtime.read(lambda: _prove_growth(runtime.store, query.old_size, checkpoint), author)
        return pb.CheckpointResponse(checkpoint=checkpoint.note, consistency_proof=proof).SerializeToString()

    async def policy(self, request: bytes, author: str) -> bytes:
        """Handle Policy."""
        try:
            master = self._master()
        except NotMaster as refusal:
            return await self._forwarder.unary(f"{PUBLIC}/Policy", request, author, refusal)
        cosigners = _cosigners(master, parse_request(pb.PolicyRequest, request).cosigners)
        text = policy_of(self._live.config, origin_at(master), voters=master.settings.voter_list, cosigners=cosigners)
        return pb.PolicyResponse(policy=text).SerializeToString()

    def _master(self) -> Master:
        """Return this node's machine if it can make checkpoints. Raises NotMaster or Unavailable."""
        machine, config = self._runtime.machine, self._live.config
        if isinstance(machine, Worker):
            raise redirect(machine, config, f"{config.node} is a worker")
        if machine.state in (State.OPENING, State.DEPOSED):
            raise Unavailable(f"the master is {machine.state}: {machine.detail}", retry_after_s=RETRY_S)
        if not machine.log.history:
            missing = ", ".join(machine.not_upgraded) or "a majority in sync"
            raise Unavailable(f"receipts begin when all nodes have run release 0.4; the master waits for {missing}")
        return machine


def _deadline(timeout_ms: int) -> float:
    return asyncio.get_running_loop().time() + min(timeout_ms / 1000 or TIMEOUT_S, MAX_TIMEOUT_S)


def _cosigners(master: Master, wanted: int) -> int:
    if wanted > master.settings.voters:
        raise BadRequest(f"cosigners is {wanted}, but only {master.settings.voters} nodes have a vote; ask for fewer")
    return wanted or master.settings.commit_quorum


def _prove_record(store: Store, offset: int, checkpoint: Checkpoint) -> tuple[RecordProof, Record]:
    """Return a committed record with its proof. Raises DamagedError."""
    if not (batches := store.read(offset, max_bytes=1)):
        raise DamagedError(f"no batch holds offset {offset}", offset=offset)
    index, size = offset - batches[0].first_offset, checkpoint.size
    one = decode_records(batches[0].body).cut(index, index + 1)
    hashes = store.with_tree(offset, lambda tree: inclusion_proof(tree, offset, size))
    if not is_included(one.leaves[0], hashes, index=offset, size=size, root=checkpoint.root):
        raise TreeDamagedError(f"the stored tree gives a wrong proof for offset {offset} at size {size}")
    [record] = stored_records(encode_records(one), size)(slice(1))
    return RecordProof(one.leaves[0], one.salts, offset, tuple(hashes), checkpoint), record


def _prove_growth(store: Store, old_size: int, checkpoint: Checkpoint) -> list[bytes]:
    """Return the consistency proof. Raises DamagedError: a wrong proof would look like a rewrite of the log."""
    size = checkpoint.size

    def prove(tree: Hashes) -> list[bytes]:
        proof, old_root = consistency_proof(tree, old_size, size), root_at(tree, old_size)
        if not is_consistent(proof, old_size=old_size, old_root=old_root, size=size, root=checkpoint.root):
            raise TreeDamagedError(f"the stored tree gives a wrong proof from size {old_size} to size {size}")
        return proof

    return store.with_tree(old_size, prove)  # which fails if that size was dropped meanwhile
