"""Ask for receipts, checkpoints and the policy, and check the answers.

A checkpoint states the size and the Merkle root of the log. The master signs it, and the voters cosign it. A receipt
proves that one record is under a checkpoint's root. A policy lists the keys that a verifier trusts, and how many
cosignatures it requires. The node that answers may lie, so each answer is compared with what was asked.

After a wrong answer the other nodes are asked, so that one node cannot cause a false alarm. But a good answer does not
cancel a checkpoint that the voters have signed: in a fork, each side has good answers. The other node must prove that
the refused checkpoint and the caller's own belong to one log.

A voter is a node that counts in majorities. A leaf is the part of a record that the Merkle tree covers. The origin is
the name of the log in checkpoints. A consistency proof shows that the log of a newer checkpoint begins with that of an
older one. A "bare" receipt proves neither payload nor headers.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from copy import copy
from functools import partial
from typing import NamedTuple, TypeVar

from replicad.client.nodes import Nodes
from replicad.client.types import Receipt, Record
from replicad.errors import (
    BadRequest,
    KeyFileError,
    NotFound,
    OffsetExpired,
    OutdatedPolicyError,
    PeerError,
    ServiceError,
    Unavailable,
    VerificationError,
)
from replicad.log.checkpoint import Checkpoint, Consistency, parse_checkpoint
from replicad.log.policy import OUTDATED, Cosigned, Policy, parse_policy
from replicad.log.receipt import RecordProof, parse_receipt
from replicad.log.tree import consistency_from_nodes, proof_nodes
from replicad.log.voters import MAX_VOTERS
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from replicad.wire.public import record_of

#: The wait before a second request, if the log seems to have shrunk. A master that was just replaced may have answered.
ASK_AGAIN_S = 2.0
#: The greatest age of a new checkpoint's cosignatures. It is so long only because clocks differ.
MAX_AGE_S = 600


class _VerifiedRecord(NamedTuple):
    """A record and its receipt, neither checked yet."""

    proof: RecordProof
    record: Record
    checkpoint: Checkpoint


_Proof = TypeVar("_Proof", _VerifiedRecord, Consistency)


def checked_cosigners(cosigners: int | None, policy: Policy | None = None) -> int:
    """Return how many cosignatures to ask for; 0 for a majority. Raises BadRequest."""
    if cosigners is None:
        return policy.cosigners if policy else 0
    if not (isinstance(cosigners, int) and 1 <= cosigners <= MAX_VOTERS):
        raise BadRequest(f"cosigners is {cosigners!r}; give a number from 1 to the number of voters")
    return cosigners


async def _ask_for_cosignatures(
    request: pb.ReceiptRequest | pb.CheckpointRequest, policy: Policy | None, ask: Callable[[], Awaitable[_Proof]]
) -> _Proof:
    """Return the result of ``ask()``, which sends ``request``.

    The voters may have changed since the policy was made. If the first answer does not satisfy the policy, change
    ``request`` to wait for all voters, and ask once more.
    """
    try:
        proof = await ask()
        if policy is None or request.all_voters or not policy.lacks_signatures(proof.checkpoint):
            return proof
    except BadRequest:
        if policy is None or request.cosigners != policy.cosigners:
            raise
        request.cosigners = 0  # the cluster has fewer voters by now than the policy requires
    request.all_voters = True
    return await ask()


def _verify_signatures(policy: Policy, checkpoint: Checkpoint) -> Cosigned:
    """Verify the signatures of a checkpoint whose tree is consistent. Raises VerificationError."""
    try:
        return policy.verify(checkpoint)
    except VerificationError as error:
        if not policy.lacks_signatures(checkpoint):
            raise
        raise OutdatedPolicyError(
            OUTDATED,
            "the answer is consistent, but too few keys of the policy have signed it; if the operator confirms that "
            "keys or voters have changed, get a new policy; otherwise this is not your cluster",
        ) from error


async def receipt(
    nodes: Nodes, request: pb.ReceiptRequest, policy: Policy | None, *, bare: bool, stream: str = ""
) -> Receipt:
    """Return the receipt if it proves the requested record as it was sent. Raises ServiceError, VerificationError."""
    try:
        return await _checked_receipt(nodes, copy(request), policy, bare=bare, stream=stream)
    except OutdatedPolicyError:
        raise
    except VerificationError:
        for other in nodes.others():
            with suppress(ServiceError, PeerError, VerificationError):
                return await _checked_receipt(other, copy(request), policy, bare=bare, stream=stream)
        raise


async def _checked_receipt(
    nodes: Nodes, request: pb.ReceiptRequest, policy: Policy | None, *, bare: bool, stream: str
) -> Receipt:
    """Return the receipt of the first node that answers, or raise its fault."""

    async def ask() -> _VerifiedRecord:
        response = await nodes.call_for_cosignatures(rpcs.RECEIPT, request)
        proof = parse_receipt(response.receipt)
        return _VerifiedRecord(proof, record_of(response.record), proof.checkpoint)

    proof, record, _ = await _ask_for_cosignatures(request, policy, ask)
    leaf = proof.check(payload=record.payload, headers=record.headers)
    is_requested = leaf.id == request.id if request.HasField("id") else leaf.offset == request.offset
    claimed = (record.offset, record.epoch, record.time_ms, record.id, record.author)
    proved = (leaf.offset, leaf.epoch, leaf.time_ms, leaf.id, leaf.author)
    if not is_requested or claimed != proved:
        raise VerificationError("record", f"the node has answered with another record: {leaf.id!r} at {leaf.offset}")
    if policy is not None:
        _verify_signatures(policy, proof.checkpoint)
    if stream and record.stream != stream:
        raise NotFound(f"the record at offset {record.offset} is not in the stream {stream}")
    return Receipt(proof.encode(bare=bare), record)


async def consistency(nodes: Nodes, request: pb.CheckpointRequest) -> Consistency:
    """Return the newest checkpoint with its proof from the old size, both unverified. Raises ServiceError."""
    response = await nodes.call_for_cosignatures(rpcs.CHECKPOINT, request)
    return Consistency(request.old_size, tuple(response.consistency_proof), parse_checkpoint(response.checkpoint))


async def checkpoint(
    nodes: Nodes, *, cosigners: int, policy: Policy | None, since: Checkpoint | None, all_voters: bool = False
) -> Checkpoint:
    """Return the newest checkpoint. Raises ServiceError, or VerificationError, which has it as ``checkpoint``."""
    ask = partial(_checked_checkpoint, cosigners=cosigners, policy=policy, since=since, all_voters=all_voters)
    try:
        return await ask(nodes)
    except OffsetExpired:  # nobody signs a refusal, so any proof outweighs it
        for other in nodes.others():
            try:
                return await ask(other)
            except (ServiceError, PeerError):
                continue
            except VerificationError:
                break  # this may be a fork, which a third node's answer must not hide
        raise
    except VerificationError as error:
        if since is None or error.check != "consistency":
            raise
        refused = parse_checkpoint(error.checkpoint)
        if refused.size < since.size and not (refused.size and _is_cosigned_before(refused, since, policy)):
            raise  # the log has shrunk, whatever it has by now
        prover = await _prover_of_one_log(nodes.others(), since, refused)
        if prover is None:
            raise
    return await ask(prover)


async def _prover_of_one_log(others: Sequence[Nodes], first: Checkpoint, second: Checkpoint) -> Nodes | None:
    """Return the first node that answers, if it proves that one of the checkpoints continues the other."""
    older, newer = sorted((first, second), key=lambda checkpoint: checkpoint.size)
    for other in others:
        try:
            newer.check_extends(older, await _proof_between(other, older, newer))
        except (ServiceError, PeerError):
            continue
        except VerificationError:
            return None
        return other
    return None


def _is_cosigned_before(first: Checkpoint, second: Checkpoint, policy: Policy | None) -> bool:
    """Return whether each node that has cosigned both has cosigned ``first`` earlier, by its own clock."""
    if policy is None:
        return False
    try:
        first_times_s = policy.verify_cosignatures(first).cosigners
        second_times_s = policy.verify_cosignatures(second).cosigners
    except VerificationError:
        return False
    common = first_times_s.keys() & second_times_s.keys()
    return bool(common) and all(first_times_s[node] < second_times_s[node] for node in common)


async def _proof_between(nodes: Nodes, older: Checkpoint, newer: Checkpoint) -> Sequence[bytes]:
    """Return the unverified consistency proof between two checkpoints. Raises ServiceError, VerificationError.

    A node proves only up to its newest checkpoint, which moves. So this is put together from a proof for each.
    """
    if older.size == newer.size:
        return []
    hashes = {}
    for start in (older, newer):
        _, proof, newest = await consistency(nodes, pb.CheckpointRequest(old_size=start.size))
        newest.check_extends(start, proof)
        if start is older and newest.size == newer.size:
            return proof
        if newest.size <= newer.size:
            raise Unavailable(f"the node proves only {newest.size} records")
        hashes.update(proof_nodes(proof, old_size=start.size, size=newest.size))
    return consistency_from_nodes(hashes, older.size, newer.size)


async def _checked_checkpoint(
    nodes: Nodes, *, cosigners: int, policy: Policy | None, since: Checkpoint | None, all_voters: bool
) -> Checkpoint:
    """Return the checkpoint of the first node that answers, or raise its fault."""
    old_size = since.size if since else 0
    request = pb.CheckpointRequest(old_size=old_size, cosigners=cosigners, all_voters=all_voters)
    ask = partial(consistency, nodes, request)
    _, proof, newest = await _ask_for_cosignatures(request, policy, ask)
    if since and newest.origin == since.origin and newest.size < old_size:
        await asyncio.sleep(ASK_AGAIN_S)
        _, proof, newest = await _ask_for_cosignatures(request, policy, ask)
    try:
        # Check this before the signatures. If an attacker has rewritten the log and signed it with new keys, the error
        # must report the rewrite, and not advise the user to get a new policy.
        if since and old_size:
            newest.check_extends(since, proof)
        times_s = sorted(_verify_signatures(policy, newest).cosigners.values()) if policy else []
    except VerificationError as error:
        error.checkpoint = newest.note
        raise
    if policy and policy.cosigners:
        _check_age(times_s[-policy.cosigners])  # the oldest of the newest cosignatures that satisfy the policy
    return newest


def _check_age(cosigned_at_s: int) -> None:
    """Raise Unavailable if a cosignature is too old to say anything about the log as it is now."""
    age_s = time.time() - cosigned_at_s
    if age_s > MAX_AGE_S:
        raise Unavailable(
            f"the checkpoint was cosigned {age_s:.0f} s ago, so the log may have changed since: a node repeats an old "
            "answer, or the clocks differ; ask another node, and compare the clocks"
        )


async def policy(nodes: Nodes, cosigners: int, *, token: str | None = None) -> str:
    """Return the policy if it is valid and as strict as was asked. Raises ServiceError, VerificationError."""
    response = await nodes.call(rpcs.POLICY, pb.PolicyRequest(cosigners=cosigners), token=token)
    text = response.policy
    if not text.replace("\n", "").isprintable():
        raise VerificationError("format", "the node has sent a policy with control characters")
    try:
        required = parse_policy(text).cosigners
    except KeyFileError as exc:
        raise VerificationError("format", f"the node has sent an {exc}") from exc
    if required < (cosigners or 1):
        raise VerificationError("quorum", f"the node has sent a policy that requires only {required} cosignatures")
    return text
