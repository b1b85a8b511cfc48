"""The calls that only ``replicad-archive`` makes. They are not part of the public API.

The archiver copies signed batches as the nodes store them, and proves each file with a checkpoint. It keeps its
progress as the position of a consumer.

A batch is a run of records that were signed together. A checkpoint is a signed statement of the log's size and Merkle
root. A consumer is a name with an offset that the cluster keeps. The archiver "releases" records when it has found them
intact in the archive, which allows the nodes to drop them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from replicad.client import consumers, proofs
from replicad.client.sync import Client, run_with_nodes
from replicad.errors import PeerError
from replicad.log.batch import Batch
from replicad.log.checkpoint import Consistency
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from replicad.wire.consumers import Consumer
from replicad.wire.frames import decode_batch
from replicad.wire.v1 import log_pb2 as internal


class StoredBatches(NamedTuple):
    """Consecutive batches as a node stores them."""

    batches: Sequence[Batch]  # at least one
    edge: Sequence[bytes]  # the hashes from which the Merkle tree before the first batch can be continued


def stored_batches(client: Client, from_offset: int, *, with_edge: bool = False) -> StoredBatches:
    """Return committed batches, from the one that contains this offset on. The caller must verify them.

    Raises:
        ServiceError: The call failed.
        PeerError: The node sent other batches.
    """
    request = internal.StoredRequest(from_offset=from_offset, with_edge=with_edge)
    response = run_with_nodes(client, lambda nodes: nodes.call(rpcs.BATCHES, request))
    batches = tuple(map(decode_batch, response.batches))
    if not batches or not batches[0].first_offset <= from_offset < batches[0].end:
        raise PeerError("gap", f"the node did not send the batch with offset {from_offset}")
    return StoredBatches(batches, tuple(response.edge))


def consistency(client: Client, old_size: int) -> Consistency:
    """Return a new checkpoint of all voters that answer, with its proof from this size. The caller must verify both."""
    request = pb.CheckpointRequest(old_size=old_size, all_voters=True)
    return run_with_nodes(client, lambda nodes: proofs.consistency(nodes, request))


def commit_archive(
    client: Client, consumer: Consumer, position: int, *, note: str, released: int | None = None, fault: str = ""
) -> Consumer:
    """Move the archiver's consumer, and return its new state.

    Unlike with :meth:`Client.commit_consumer`, the position may move back. ``released`` and ``fault`` are described at
    :class:`Consumer`.
    """
    request = pb.CommitConsumerRequest(
        name=consumer.name,
        version=consumer.version,
        position=position,
        note=note,
        archive=pb.ArchiveReport(released=released, fault=fault),
    )
    [changed] = run_with_nodes(client, lambda nodes: consumers.ask(nodes, request))
    return changed
