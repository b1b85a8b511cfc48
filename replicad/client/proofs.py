"""Fetch and verify receipts, checkpoints and the policy.

The responding node is not trusted, so every response is checked against the request.

If verification fails, the client tries the other nodes, so that a single node cannot raise a false alarm. However, if
the voters have signed the rejected checkpoint, a valid response from another node is not enough, because the log may
have forked. In that case, the other node must also prove that the rejected checkpoint is consistent with the caller's
checkpoint.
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
from replicad.log.record import decode_headers, erased_headers
from replicad.log.tree import consistency_from_nodes, proof_nodes
from replicad.log.voters import MAX_VOTERS
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from replicad.wire.public import record_of

#: The delay before retrying when the log appears to have shrunk. The response may be from a just-replaced master.
RETRY_DELAY_S = 2.0
#: The maximum age of a new checkpoint's cosignatures. It is this generous only to allow for clock skew.
MAX_AGE_S = 600


class _UnverifiedRecords(NamedTuple):
    """Records and their receipts, before verification."""

    entries: list[tuple[RecordProof, Record]]
    checkpoint: Checkpoint  # of the first receipt


_Proof = TypeVar("_Proof", _UnverifiedRecords, Consistency)


def checked_cosigners(cosigners: int | None, policy: Policy | None = None) -> int:
    """Return the number of cosignatures to request, or 0 for a majority. Raises BadRequest."""
    if cosigners is None:
        return policy.cosigners if policy else 0
    if not (isinstance(cosigners, int) and 1 <= cosigners <= MAX_VOTERS):
        raise BadRequest(f"cosigners must be between 1 and the number of voters, not {cosigners!r}")
    return cosigners


async def _fetch_cosigned(
    request: pb.ReceiptRequest | pb.CheckpointRequest, policy: Policy | None, fetch: Callable[[], Awaitable[_Proof]]
) -> _Proof:
    """Call ``fetch()`` to send ``request``, retrying once if the cosignatures do not satisfy the policy.

    The voters may have changed since the policy was created, so the retry modifies ``request`` to ask all voters to
    cosign.
    """
    try:
        proof = await fetch()
        if policy is None or request.all_voters or not policy.is_missing_signatures(proof.checkpoint):
            return proof
    except BadRequest:
        if policy is None or request.cosigners != policy.cosigners:
            raise
        request.cosigners = 0  # the cluster now has fewer voters than the policy requires
    request.all_voters = True
    return await fetch()


def _verify_signatures(policy: Policy, checkpoint: Checkpoint) -> Cosigned:
    """Verify the signatures on a checkpoint that has passed the Merkle tree checks. Raises VerificationError."""
    try:
        return policy.verify(checkpoint)
    except VerificationError as error:
        if not policy.is_missing_signatures(checkpoint):
            raise
        raise OutdatedPolicyError(
            OUTDATED,
            "the response is consistent, but is signed by too few of the policy's keys; ask the operator whether the "
            "keys or voters have changed: if so, get a new policy, and if not, the response did not come from your "
            "cluster",
        ) from error


async def receipts(
    nodes: Nodes,
    request: pb.ReceiptRequest,
    policy: Policy | None,
    *,
    bare: bool,
    stream: str = "",
    token: str | None = None,
) -> list[Receipt]:
    """Return the verified receipts of one response, trying other nodes if verification fails.

    Raises ServiceError or VerificationError.
    """
    fetch = partial(_checked_receipts, policy=policy, bare=bare, stream=stream, token=token)
    try:
        return await fetch(nodes, copy(request))
    except OutdatedPolicyError:
        raise
    except VerificationError:
        for other in nodes.others():
            with suppress(ServiceError, PeerError, VerificationError):
                return await fetch(other, copy(request))
        raise


async def _checked_receipts(
    nodes: Nodes, request: pb.ReceiptRequest, *, policy: Policy | None, bare: bool, stream: str, token: str | None
) -> list[Receipt]:
    """Fetch receipts from the first node that responds, and verify that they prove the requested records."""
    requested: list[int | str] = [request.id] if request.HasField("id") else [request.offset, *request.later_offsets]

    async def fetch() -> _UnverifiedRecords:
        response = await nodes.call_for_cosignatures(rpcs.RECEIPT, request, token=token)
        responses = [response, *response.later[: len(requested) - 1]]
        entries = [(parse_receipt(entry.receipt), record_of(entry.record)) for entry in responses]
        return _UnverifiedRecords(entries, entries[0][0].checkpoint)

    entries, _ = await _fetch_cosigned(request, policy, fetch)
    verified = []
    for id_or_offset, (proof, record) in zip(requested, entries, strict=False):
        _check_record(proof, record, id_or_offset)
        if policy is not None:
            _verify_signatures(policy, proof.checkpoint)
        if stream and record.stream != stream:
            raise NotFound(f"the record at offset {record.offset} is not in stream {stream}")
        verified.append(Receipt(proof.encode(bare=bare or record.erased), record))
    return verified


def _check_record(proof: RecordProof, record: Record, id_or_offset: int | str) -> None:
    """Verify that the record is the requested one, and is included in the checkpoint. Raises VerificationError."""
    if record.erased:
        leaf = proof.check()
        if record.payload or record.headers != decode_headers(erased_headers(proof.leaf)):
            raise VerificationError("record", f"the erased record at offset {leaf.offset} has unverifiable content")
    else:
        leaf = proof.check(payload=record.payload, headers=record.headers)
    claimed = (record.offset, record.epoch, record.time_ms, record.id, record.author)
    verified = (leaf.offset, leaf.epoch, leaf.time_ms, leaf.id, leaf.author)
    if id_or_offset not in (leaf.id, leaf.offset) or claimed != verified:
        raise VerificationError("record", f"the node returned a different record: {leaf.id!r} at offset {leaf.offset}")


async def consistency(nodes: Nodes, request: pb.CheckpointRequest) -> Consistency:
    """Return the latest checkpoint and its consistency proof, both unverified. Raises ServiceError."""
    response = await nodes.call_for_cosignatures(rpcs.CHECKPOINT, request)
    return Consistency(request.old_size, tuple(response.consistency_proof), parse_checkpoint(response.checkpoint))


async def checkpoint(
    nodes: Nodes, *, cosigners: int, policy: Policy | None, since: Checkpoint | None, all_voters: bool = False
) -> Checkpoint:
    """Return the latest checkpoint.

    Raises ServiceError, or VerificationError with the rejected checkpoint in its ``checkpoint`` attribute.
    """
    fetch = partial(_checked_checkpoint, cosigners=cosigners, policy=policy, since=since, all_voters=all_voters)
    try:
        return await fetch(nodes)
    except OffsetExpired:  # errors are unsigned, so a proof from any other node takes precedence
        for other in nodes.others():
            try:
                return await fetch(other)
            except (ServiceError, PeerError):
                continue
            except VerificationError:
                break  # possibly a fork, which a third node's response must not hide
        raise
    except VerificationError as error:
        if since is None or error.check != "consistency":
            raise
        rejected = parse_checkpoint(error.checkpoint)
        if rejected.size < since.size and not (rejected.size and _is_cosigned_before(rejected, since, policy)):
            raise  # the log shrank, even if it has grown again since
        prover = await _prover_of_one_log(nodes.others(), since, rejected)
        if prover is None:
            raise
    return await fetch(prover)


async def _prover_of_one_log(others: Sequence[Nodes], first: Checkpoint, second: Checkpoint) -> Nodes | None:
    """Ask the other nodes in turn to prove that the two checkpoints are consistent.

    Only the first response is considered. If its proof is valid, return the node that sent it. Return None if the proof
    is invalid or no node responds.
    """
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


async def check_prefix(nodes: Nodes, trusted: Checkpoint, *, size: int, root: bytes) -> None:
    """Verify that the first ``size`` records covered by a trusted checkpoint have this root.

    Raises VerificationError, or ServiceError, such as OffsetExpired if retention has deleted the hashes for the proof.
    """
    prefix = Checkpoint(trusted.origin, size, root)
    trusted.check_extends(prefix, await _proof_between(nodes, prefix, trusted) if size < trusted.size else [])


def _is_cosigned_before(first: Checkpoint, second: Checkpoint, policy: Policy | None) -> bool:
    """Return whether ``first`` was cosigned before ``second``.

    The checkpoints must have at least one cosigner in common, and all common cosigners must agree on the order.
    """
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

    A node can only prove consistency with its latest checkpoint, which keeps advancing. This function therefore
    requests a proof from each of the two checkpoints to the latest one, and combines their hashes.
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
            raise Unavailable(
                f"cannot prove consistency: the node's latest checkpoint is too old (only {newest.size} records)"
            )
        hashes.update(proof_nodes(proof, old_size=start.size, size=newest.size))
    return consistency_from_nodes(hashes, older.size, newer.size)


async def _checked_checkpoint(
    nodes: Nodes, *, cosigners: int, policy: Policy | None, since: Checkpoint | None, all_voters: bool
) -> Checkpoint:
    """Fetch a checkpoint from the first node that responds, and verify it."""
    old_size = since.size if since else 0
    request = pb.CheckpointRequest(old_size=old_size, cosigners=cosigners, all_voters=all_voters)
    fetch = partial(consistency, nodes, request)
    _, proof, newest = await _fetch_cosigned(request, policy, fetch)
    if since and newest.origin == since.origin and newest.size < old_size:
        await asyncio.sleep(RETRY_DELAY_S)
        _, proof, newest = await _fetch_cosigned(request, policy, fetch)
    try:
        # Check consistency before the signatures. If an attacker has rewritten the log and signed it with new keys, the
        # error must report the rewrite rather than advise the user to get a new policy.
        if since and old_size:
            newest.check_extends(since, proof)
        times_s = sorted(_verify_signatures(policy, newest).cosigners.values()) if policy else []
    except VerificationError as error:
        error.checkpoint = newest.note
        raise
    if policy and policy.cosigners:
        _check_age(times_s[-policy.cosigners])  # the policy's required number of cosignatures must be recent
    return newest


def _check_age(cosigned_at_s: int) -> None:
    """Raise Unavailable if a cosignature is too old to vouch for the current state of the log."""
    age_s = time.time() - cosigned_at_s
    if age_s > MAX_AGE_S:
        raise Unavailable(
            f"the checkpoint is stale (cosigned {age_s:.0f} s ago): either a node is replaying an old response or the "
            "client and node clocks differ; try another node and compare the clocks"
        )


async def policy(nodes: Nodes, cosigners: int, *, token: str | None = None) -> str:
    """Fetch the policy and check that it is valid and requires enough cosignatures.

    Raises ServiceError or VerificationError.
    """
    response = await nodes.call(rpcs.POLICY, pb.PolicyRequest(cosigners=cosigners), token=token)
    text = response.policy
    if not text.replace("\n", "").isprintable():
        raise VerificationError("format", "the node sent a policy containing control characters")
    try:
        required = parse_policy(text).cosigners
    except KeyFileError as exc:
        raise VerificationError("format", f"the node sent an {exc}") from exc
    if required < (cosigners or 1):
        raise VerificationError(
            "quorum", f"the node sent a policy that requires only {required} cosignatures, fewer than requested"
        )
    return text
