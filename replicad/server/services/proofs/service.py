"""The master-only Receipt, Checkpoint and Policy RPCs, and the Cosign RPC that the master sends to voters.

Every proof is verified before it is sent, because the stored tree may be corrupt and an invalid proof would look like
tampering.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import NamedTuple

from replicad.config.role import Role
from replicad.core.master import Master
from replicad.errors import (
    BadRequest,
    Forbidden,
    NotFound,
    TreeCorruptionError,
    Unavailable,
)
from replicad.log.checkpoint import Checkpoint
from replicad.log.parsing import parse_request
from replicad.log.receipt import MAX_RECEIPTS, RecordProof
from replicad.log.tree import (
    TILE_WIDTH,
    Hashes,
    consistency_proof,
    edge_start,
    inclusion_proofs,
    is_consistent,
    is_included,
    root_at,
)
from replicad.process.metric import Metric, Values
from replicad.security.keyring import policy_of
from replicad.security.roles import outside_of_streams
from replicad.server.node.runtime import origin_at
from replicad.server.services.context import NodeContext, master_changed
from replicad.server.services.keys import KeyService
from replicad.server.services.outcome import OutcomeService
from replicad.server.services.proofs.checkpoints import Checkpoints
from replicad.server.services.proofs.cosigner import Cosigner
from replicad.server.services.proofs.groups import GroupedReads
from replicad.server.services.reading.reader import LogReader
from replicad.server.services.service import Service
from replicad.server.transport.call import Call, Methods
from replicad.server.transport.forwarding import RETRY_S
from replicad.storage.store import Store
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from replicad.wire.pages import set_record
from replicad.wire.records import Record, committed_record
from replicad.wire.v1.replication_pb2 import CosignRequest, CosignResponse

# The timeout covers waiting for the record to commit and collecting the cosignatures.
DEFAULT_TIMEOUT_S = 5.0
MAX_TIMEOUT_S = 60.0

_RECEIPT_BYTES = 2048  # a typical receipt in a large log


class _VerifiedRecord(NamedTuple):
    proof: RecordProof
    record: Record


class ProofService(Service):
    """Serves the proofs that let clients verify the log without trusting any single node."""

    METRICS = (
        Metric("checkpoints_total", "Checkpoints that this node has asked the voters to cosign.", "counter", "result"),
    )

    def __init__(self, node: NodeContext, keys: KeyService, outcomes: OutcomeService) -> None:
        self._node = node
        self._runtime = node.runtime
        self._outcomes = outcomes
        self._reader = LogReader(node)
        self._reads = GroupedReads(node.runtime)
        self._cosigner = Cosigner(node.runtime, keys)
        self._checkpoints = Checkpoints(node, self._cosigner)

    def methods(self) -> Methods:
        return {
            rpcs.RECEIPT: self._receipt,
            rpcs.CHECKPOINT: self._checkpoint,
            rpcs.PEER_CHECKPOINT: self._checkpoint,  # its messages have the same encoding
            rpcs.POLICY: self._policy,
            rpcs.COSIGN: self._cosign,
        }

    def metrics(self) -> Values:
        return {"checkpoints_total": dict(self._checkpoints.results)}

    async def close(self) -> None:
        await self._checkpoints.close()

    async def _receipt(self, call: Call) -> bytes:
        """Handle Receipt: return a record and proof of its inclusion in a cosigned checkpoint."""
        request = parse_request(pb.ReceiptRequest, call.request)
        master = self._acting_master()
        deadline = _deadline(request.timeout_ms)
        cosigners = _required_cosigners(master, request.cosigners)
        offsets = await self._committed_offsets(request, call, master, deadline)
        checkpoint = await self._checkpoints.get(
            master,
            offsets[-1] + 1,
            cosigners=cosigners,
            deadline=deadline,
            fresh=request.all_voters,  # an older round may be missing a voter that has since come back
            all_voters=request.all_voters,
        )
        estimate_bytes = self._node.tuning.read_bytes
        await call.share.acquire(estimate_bytes)
        response = await self._receipt_response(request, call, offsets, checkpoint)
        call.share.adjust(len(response) - estimate_bytes)
        return response

    async def _committed_offsets(
        self, request: pb.ReceiptRequest, call: Call, master: Master, deadline: float
    ) -> list[int]:
        """Wait for the requested records to commit and return their offsets. Raises ServiceError."""
        loop = asyncio.get_running_loop()
        if request.HasField("offset"):
            offsets = [request.offset, *request.later_offsets[:MAX_RECEIPTS]]
            if len(offsets) > MAX_RECEIPTS or offsets != sorted(set(offsets)):
                raise BadRequest(f"later_offsets must be at most {MAX_RECEIPTS - 1} ascending offsets above offset")
            if offsets[-1] >= master.log.tip:
                await self._runtime.confirm_master(deadline - loop.time())  # otherwise a successor may have the record
            if offsets[-1] >= master.log.tip:
                raise NotFound(f"offset {offsets[-1]} is not in the log")
        elif request.later_offsets:
            raise BadRequest("later_offsets requires offset")
        elif request.HasField("id"):
            offsets = [await self._outcomes.find(request.id, call)]
        else:
            raise BadRequest("no record specified; set id or offset")

        await self._reader.check_kept(offsets[0])
        await self._runtime.wait_for_size("committed", offsets[-1] + 1, deadline - loop.time())
        if master.log.commit_size <= offsets[-1]:
            raise Unavailable(f"offset {offsets[-1]} is not committed yet; try again", retry_after_s=RETRY_S)
        return offsets

    async def _receipt_response(
        self, request: pb.ReceiptRequest, call: Call, offsets: list[int], checkpoint: Checkpoint
    ) -> bytes:
        """Read the records, build their proofs, and encode the response if the caller is authorized to see them."""
        caller = call.principal.name
        max_bytes = self._node.tuning.read_bytes
        proven = await self._reads.read(
            lambda: _prove_records(self._runtime.store, offsets, checkpoint, max_bytes=max_bytes), caller
        )
        response = pb.ReceiptResponse()
        for proof, record in proven:
            if request.HasField("id") and record.id != request.id:  # it was replaced before it was committed
                raise master_changed()
            # Check the stream first. Otherwise, the choice of error would reveal who posted to another stream.
            if not call.principal.streams.includes_id(record.id):
                text = f"the record at offset {record.offset} is not in an allowed stream"
                raise outside_of_streams(call.principal, text)
            if record.author not in (caller, *call.principal.former_names) and not call.has_role(Role.READER):
                raise Forbidden(f"{caller} needs the reader role to fetch a receipt for another author's record")
            entry = response if record.offset == offsets[0] else response.later.add()
            entry.receipt = proof.encode(bare=request.bare or record.erased)
            set_record(entry.record, record)
        ranges = (range(offset, offset + 1) for offset in offsets[: len(proven)])
        call.trace.returned(len(proven), ranges, only_system=all(record.is_system for _, record in proven))
        return response.SerializeToString()

    async def _checkpoint(self, call: Call) -> bytes:
        """Handle Checkpoint: return a fresh checkpoint and proof that it extends the caller's previous checkpoint."""
        request = parse_request(pb.CheckpointRequest, call.request)
        master = self._acting_master()
        checkpoint = await self._checkpoints.get(
            master,
            master.log.commit_size,
            cosigners=_required_cosigners(master, request.cosigners),
            deadline=_deadline(request.timeout_ms),
            fresh=True,
            all_voters=request.all_voters,
        )
        response = pb.CheckpointResponse(checkpoint=checkpoint.note)
        if 0 < request.old_size < checkpoint.size:
            await self._reader.check_kept(request.old_size)
            prove = partial(_prove_growth, self._runtime.store, request.old_size, checkpoint)
            response.consistency_proof.extend(await self._runtime.read(prove, call.principal.name))
        return response.SerializeToString()

    async def _policy(self, call: Call) -> bytes:
        """Handle Policy: return the keys that a verifier should trust and the required number of cosignatures."""
        master = self._acting_master()
        request = parse_request(pb.PolicyRequest, call.request)
        cosigners = _required_cosigners(master, request.cosigners)
        text = policy_of(self._node.config, origin_at(master), voters=master.settings.voter_list, cosigners=cosigners)
        return pb.PolicyResponse(policy=text).SerializeToString()

    async def _cosign(self, call: Call) -> bytes:
        """Handle Cosign: cosign a checkpoint of this voter's log at the size requested by the master."""
        checkpoint = await self._cosigner.cosign(parse_request(CosignRequest, call.request))
        [signature] = checkpoint.signatures
        return CosignResponse(signature=signature.line.rstrip()).SerializeToString()

    def _acting_master(self) -> Master:
        """Return this node's state machine if it can create checkpoints. Raises NotMaster or Unavailable."""
        master = self._node.master()
        if self._node.acting_master is None:
            raise Unavailable(f"the master is {master.state}: {master.detail}", retry_after_s=RETRY_S)
        return master


def _deadline(timeout_ms: int) -> float:
    timeout_s = timeout_ms / 1000 if timeout_ms else DEFAULT_TIMEOUT_S
    return asyncio.get_running_loop().time() + min(timeout_s, MAX_TIMEOUT_S)


def _required_cosigners(master: Master, requested: int) -> int:
    """Return the requested number of cosignatures, defaulting to a majority. Raises BadRequest."""
    voters = master.settings.voters
    if requested > voters:
        raise BadRequest(
            f"the requested number of cosigners ({requested}) must not exceed the number of voters ({voters})"
        )
    return requested or master.settings.commit_quorum


def _prove_records(
    store: Store, offsets: list[int], checkpoint: Checkpoint, *, max_bytes: int
) -> list[_VerifiedRecord]:
    """Return committed records with their inclusion proofs (RFC 9162, 2.1.3). Raises CorruptionError.

    The result ends with the record that brings its size to ``max_bytes``.
    """
    size = checkpoint.size
    records = []
    room_bytes = max_bytes
    for stored in store.records(offsets):
        records.append(stored)
        room_bytes -= len(stored.payload) + len(stored.headers) + _RECEIPT_BYTES
        if room_bytes <= 0:
            break
    offsets = offsets[: len(records)]
    proofs = store.with_tree(offsets[0], lambda tree: inclusion_proofs(tree, offsets, size))
    proven = []
    for offset, stored, hashes in zip(offsets, records, proofs, strict=True):
        if not is_included(stored.leaf, hashes, index=offset, size=size, root=checkpoint.root):
            _blame_edited_batch(store, offset, size)
            raise TreeCorruptionError(f"the stored tree yields an invalid proof for offset {offset} at size {size}")
        proof = RecordProof(stored.leaf, stored.salt, offset, tuple(hashes), checkpoint)
        proven.append(_VerifiedRecord(proof, committed_record(stored)))
    return proven


def _prove_growth(store: Store, old_size: int, checkpoint: Checkpoint) -> list[bytes]:
    """Return the consistency proof from ``old_size`` to the checkpoint (RFC 9162, 2.1.4). Raises CorruptionError."""
    size = checkpoint.size

    def prove(tree: Hashes) -> list[bytes]:
        proof = consistency_proof(tree, old_size, size)
        old_root = root_at(tree, old_size)
        if not is_consistent(proof, old_size=old_size, old_root=old_root, size=size, root=checkpoint.root):
            raise TreeCorruptionError(f"the stored tree yields an invalid proof from size {old_size} to size {size}")
        return proof

    try:
        return store.with_tree(old_size, prove)  # fails if retention has since passed that size
    except TreeCorruptionError:
        _blame_edited_batch(store, old_size - 1, size)
        raise


def _blame_edited_batch(store: Store, offset: int, size: int) -> None:
    """Check whether a modified batch caused an invalid proof, and raise RootMismatchError if so.

    Identifying the batch lets the node repair it without waiting for a scrub. The check is limited to the records used
    to compute the proof, which lie in two tiles: the tile containing ``offset`` and the last tile below ``size``.
    """
    for start in sorted({edge_start(offset, 0), edge_start(size - 1, 0)}):
        store.check_unedited(range(max(start, store.begin), min(start + TILE_WIDTH, size)))
