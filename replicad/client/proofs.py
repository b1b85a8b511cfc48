"""Ask for receipts, checkpoints and the policy, and check the answers."""

from __future__ import annotations

import asyncio
import time

from replicad.client.connection import CHECKPOINT, POLICY, RECEIPT
from replicad.client.nodes import Nodes
from replicad.client.types import Receipt
from replicad.errors import BadRequest, KeyFileError, Unavailable, VerificationError
from replicad.log.checkpoint import Checkpoint, Consistency, parse_checkpoint
from replicad.log.parsing import parse_peer
from replicad.log.policy import Policy, parse_policy
from replicad.log.receipt import parse_receipt
from replicad.log.voters import MAX_VOTERS
from replicad.v1 import log_pb2 as pb
from replicad.wire.public import record_of

ASK_AGAIN_S = 2.0  # after a smaller checkpoint: a master that has just been replaced may have answered
MAX_AGE_S = 600  # of a new checkpoint's cosignatures; so long only because clocks differ


def checked_cosigners(cosigners: int | None, policy: Policy | None = None) -> int:
    """Return how many cosignatures to ask for; 0 for a majority. Raises BadRequest."""
    if cosigners is None:
        return policy.cosigners if policy else 0
    if not (isinstance(cosigners, int) and 1 <= cosigners <= MAX_VOTERS):
        raise BadRequest(f"cosigners is {cosigners!r}; give a number from 1 to the number of voters")
    return cosigners


async def receipt(nodes: Nodes, request: pb.ReceiptRequest, policy: Policy | None, *, bare: bool) -> Receipt:
    """Return the receipt if it proves the requested record as it was sent. Raises ServiceError, VerificationError."""
    response = parse_peer(pb.ReceiptResponse, await nodes.cosigned(RECEIPT, request))
    proof, record = parse_receipt(response.receipt), record_of(response.record)
    if policy is not None:
        policy.verify(proof.checkpoint)
    leaf = proof.check(payload=record.payload, headers=record.headers)
    is_requested = leaf.id == request.id if request.HasField("id") else leaf.offset == request.offset
    if not is_requested or record[:5] != (leaf.offset, leaf.epoch, leaf.time_ms, leaf.id, leaf.author):
        raise VerificationError("record", f"the node has answered with another record: {leaf.id!r} at {leaf.offset}")
    return Receipt(proof.encode(bare=bare), record)


async def consistency(nodes: Nodes, old_size: int, *, cosigners: int = 0) -> Consistency:
    """Return the newest checkpoint with its proof from this size, both unverified. Raises ServiceError."""
    request = pb.CheckpointRequest(old_size=old_size, cosigners=cosigners)
    response = parse_peer(pb.CheckpointResponse, await nodes.cosigned(CHECKPOINT, request))
    return Consistency(old_size, tuple(response.consistency_proof), parse_checkpoint(response.checkpoint))


async def checkpoint(nodes: Nodes, *, cosigners: int, policy: Policy | None, since: Checkpoint | None) -> Checkpoint:
    """Return the newest checkpoint. Raises ServiceError, or VerificationError, which has it as ``checkpoint``."""
    old_size = since.size if since else 0
    _, proof, found = await consistency(nodes, old_size, cosigners=cosigners)
    if since and found.origin == since.origin and found.size < old_size:
        await asyncio.sleep(ASK_AGAIN_S)
        _, proof, found = await consistency(nodes, old_size, cosigners=cosigners)
    try:
        times_s = sorted(policy.verify(found).cosigners.values()) if policy else []
        if since and old_size:
            found.check_extends(since, proof)
    except VerificationError as error:
        error.checkpoint = found.note
        raise
    if policy and policy.cosigners and (age_s := time.time() - times_s[-policy.cosigners]) > MAX_AGE_S:
        raise Unavailable(
            f"the checkpoint was cosigned {age_s:.0f} s ago, so the log may have changed since: a node repeats an old "
            "answer, or the clocks differ; ask another node, and compare the clocks"
        )
    return found


async def policy(nodes: Nodes, cosigners: int, *, token: str | None = None) -> str:
    """Return the policy if it is valid and as strict as was asked. Raises ServiceError, VerificationError."""
    request = pb.PolicyRequest(cosigners=cosigners).SerializeToString()
    text = parse_peer(pb.PolicyResponse, await nodes.query(POLICY, request, token=token)).policy
    if not text.replace("\n", "").isprintable():
        raise VerificationError("format", "the node has sent a policy with control characters")
    try:
        required = parse_policy(text).cosigners
    except KeyFileError as exc:
        raise VerificationError("format", f"the node has sent an {exc}") from exc
    if required < (cosigners or 1):
        raise VerificationError("quorum", f"the node has sent a policy that requires only {required} cosignatures")
    return text
