"""A voter's part in a checkpoint: it signs the root that it has on its own disk.

The request has no root, so a master cannot make a voter sign another log. A cosignature has a time, and states that
the size was the greatest that the voter had signed by then. So a voter never signs a smaller size later.

A *checkpoint* states the log's name (its *origin*), a number of records (its *size*), and the *root* hash of the Merkle
tree over them. The name has a random part, the *history*, which changes whenever committed records may have been lost.
*Tiles* are the stored hashes of the tree.
"""

from __future__ import annotations

import asyncio
import time

from replicad.errors import (
    BadRequest,
    TreeCorruptionError,
    Unavailable,
)
from replicad.log.checkpoint import Checkpoint, cosigner_key
from replicad.node.runtime import Runtime, origin_at
from replicad.services.keys import KeyService
from replicad.storage.store import Store
from replicad.wire.v1.replication_pb2 import CosignRequest

COMMIT_WAIT_S = 1.0  # for this node to learn that the size is committed; half of the time that the master waits


class Cosigner:
    """Signs this node's own committed log."""

    def __init__(self, runtime: Runtime, keys: KeyService) -> None:
        self._runtime = runtime
        self._keys = keys
        # Only a commit size that is on disk is signed. So no earlier process has signed more than this.
        self._greatest_signed_size = runtime.log.commit_size
        self._in_order = asyncio.Lock()  # a later, larger request must not overtake a smaller one during its read

    async def cosign(self, request: CosignRequest, *, as_master: bool = False) -> Checkpoint:
        """Return the checkpoint with this node's cosignature; as master, after the log's signature.

        Raises ServiceError, whose text the master puts after this node's name.
        """
        runtime = self._runtime
        size = request.size
        await runtime.wait_for_size("committed", size, COMMIT_WAIT_S)
        if (size_on_disk := await runtime.visible_size("committed")) < size:
            raise Unavailable(f"it has committed only {size_on_disk} of {size} records on its disk")
        async with self._in_order:
            root = await runtime.read(lambda: _root_at(runtime.store, size))
            self._check_may_sign(request)  # nothing is awaited from here on, so it stays true
            self._greatest_signed_size = size
            return self._signed(Checkpoint(origin_at(runtime.machine), size, root), as_master=as_master)

    def _signed(self, checkpoint: Checkpoint, *, as_master: bool) -> Checkpoint:
        """Add this node's cosignature. A master first signs in the log's name, with the same private key."""
        signer = self._keys.signer
        signatures = []
        if as_master:
            signatures.append(checkpoint.sign(signer.verifier.public_key, signer.sign))
        key = cosigner_key(self._runtime.machine.settings.cluster, signer.verifier)
        signatures.append(checkpoint.cosign(key, signer.sign, time_s=int(time.time())))
        return checkpoint.with_signatures(signatures)

    def _check_may_sign(self, request: CosignRequest) -> None:
        """Raise ServiceError unless this node is a voter of that log, and the request is from its current master."""
        self._runtime.check_readable("committed")
        machine = self._runtime.machine
        settings = machine.settings
        log = machine.log
        if request.cluster != settings.cluster or request.log_id != log.membership.log_id:
            raise BadRequest(f"it has the log {log.membership.log_id:016x} of the cluster {settings.cluster}")
        if settings.node in settings.non_voters or log.membership.partial:
            raise Unavailable("it has no vote, or its disk is new or restored")
        # The log's name comes from the first record of its last epoch. So that record must be among the signed ones.
        is_current_epoch = request.epoch == machine.epoch == log.last_epoch
        covers_epoch_record = request.size > log.epoch_offset
        if not (is_current_epoch and covers_epoch_record and log.history):
            raise Unavailable(f"it has promised epoch {machine.epoch}, and its log ends in epoch {log.last_epoch}")
        if request.size < self._greatest_signed_size:
            raise Unavailable(f"it may have signed {self._greatest_signed_size} records, more than {request.size}")


def _root_at(store: Store, size: int) -> bytes:
    """Return the root at the end of a batch. Raises BadRequest, or CorruptionError if the batch and the tiles differ."""
    batch = store.find_batch(size - 1) if size else None
    if batch is None or batch.end != size:
        raise BadRequest(f"no batch ends at size {size}")
    if store.root_at(size) != batch.root:
        store.check_unedited(range(size - 1, size))  # the better error: it names a batch to repair
        raise TreeCorruptionError(f"the stored tree does not have the signed root at size {size}")
    return batch.root
