"""Requests used only by ``replicad-archive`` and ``verify-period``. Not part of the public API.

The archiver copies signed batches as stored on the nodes, authenticates each file with a checkpoint and tracks its
progress as a consumer position.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

from replicad.client import consumers, proofs
from replicad.client.sync import Client, run_with_nodes
from replicad.errors import PeerError
from replicad.log.batch import Batch
from replicad.log.block import EncodedBlock
from replicad.log.checkpoint import Consistency
from replicad.log.record import SALT_BYTES
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from replicad.wire.consumers import Consumer
from replicad.wire.frames import decode_batch
from replicad.wire.v1 import log_pb2 as internal

REPORT_TIMEOUT_S = 5.0  # short, because a report interrupts the archiver's work and the next one replaces it


class StoredBatches(NamedTuple):
    """Consecutive batches as stored on a node."""

    batches: Sequence[Batch]  # never empty
    edge: Sequence[bytes]  # the right edge of the Merkle tree before the first batch, needed to extend the tree


def stored_batches(client: Client, from_offset: int, *, with_edge: bool = False) -> StoredBatches:
    """Return committed batches, starting with the batch that contains the given offset.

    The caller is responsible for verifying the batches.

    Raises:
        ServiceError: The request failed.
        PeerError: The node returned batches other than those requested.
    """
    request = internal.StoredRequest(from_offset=from_offset, with_edge=with_edge)
    response = run_with_nodes(client, lambda nodes: nodes.call(rpcs.BATCHES, request))
    batches = tuple(map(decode_batch, response.batches))
    if not batches or not batches[0].first_offset <= from_offset < batches[0].end:
        raise PeerError("gap", f"the node did not send the batch containing offset {from_offset}")
    return StoredBatches(batches, tuple(response.edge))


class StoredBlocks(NamedTuple):
    """Consecutive records with their salts."""

    blocks: Sequence[EncodedBlock]  # never empty
    edge: Sequence[bytes]  # as in StoredBatches


def stored_blocks(client: Client, from_offset: int, *, with_edge: bool = False) -> StoredBlocks:
    """Like :func:`stored_batches`, but much cheaper for small batches, because the signatures are omitted."""
    request = internal.StoredRequest(from_offset=from_offset, with_edge=with_edge, as_blocks=True)
    response = run_with_nodes(client, lambda nodes: nodes.call(rpcs.BATCHES, request))
    blocks = [EncodedBlock(block.first_offset, block.count, block.salts, block.content) for block in response.blocks]
    is_consecutive = all(block.end == following.first_offset for block, following in pairwise(blocks))
    if not (blocks and is_consecutive and blocks[0].first_offset == from_offset < blocks[0].end):
        raise PeerError("gap", f"the node did not send the records from offset {from_offset}")
    if any(len(block.salts) != SALT_BYTES * block.count for block in blocks):
        raise PeerError("malformed", "the node sent the wrong number of salts")
    return StoredBlocks(blocks, tuple(response.edge))


def consistency(client: Client, old_size: int) -> Consistency:
    """Return a new checkpoint and a consistency proof from ``old_size``. The caller must verify both.

    The checkpoint is cosigned by all voters that respond.
    """
    request = pb.CheckpointRequest(old_size=old_size, all_voters=True)
    return run_with_nodes(client, lambda nodes: proofs.consistency(nodes, request))


def report_archiver(client: Client, consumer: str, *, error: str) -> None:
    """Tell the master the archiver's error, or that it works if there is none. Raises ServiceError, PeerError."""
    report = internal.ArchiverReport(consumer=consumer, error=error)
    run_with_nodes(client, lambda nodes: nodes.call(rpcs.REPORT_ARCHIVER, report, timeout_s=REPORT_TIMEOUT_S))


def commit_archive(
    client: Client,
    consumer: Consumer,
    position: int,
    *,
    note: str,
    released: int | None = None,
    fault: str = "",
    erasures_finished: int | None = None,
) -> Consumer:
    """Update the archiver's consumer position and return the consumer's new state.

    Unlike :meth:`Client.commit_consumer`, this can move the position backwards. See :class:`Consumer` for ``released``,
    ``fault`` and ``erasures_finished``.
    """
    request = pb.CommitConsumerRequest(
        name=consumer.name,
        version=consumer.version,
        position=position,
        note=note,
        archive=pb.ArchiveReport(released=released, fault=fault, erasures_finished=erasures_finished),
    )
    [changed] = run_with_nodes(client, lambda nodes: consumers.send_request(nodes, request))
    return changed
