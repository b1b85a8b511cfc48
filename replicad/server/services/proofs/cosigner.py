"""Cosign checkpoints on a voter.

The voter reads the Merkle root from its own disk instead of receiving it in the request, so a master cannot trick it
into signing a different log.

A cosignature asserts that, as of its timestamp, the voter has not signed a larger checkpoint. A voter must therefore
never sign a checkpoint smaller than one it has already signed.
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
from replicad.server.node.runtime import Runtime, origin_at
from replicad.server.services.keys import KeyService
from replicad.storage.store import Store
from replicad.wire.v1.replication_pb2 import CosignRequest

COMMIT_WAIT_S = 1.0  # how long to wait for the size to commit locally; half of the master's timeout


class Cosigner:
    """Signs checkpoints of the committed records on this node's own disk."""

    def __init__(self, runtime: Runtime, keys: KeyService) -> None:
        self._runtime = runtime
        self._keys = keys
        # Only a persisted commit size is ever signed, so no earlier process can have signed more than this.
        self._greatest_signed_size = runtime.log.commit_size
        self._in_order = asyncio.Lock()  # a later, larger request must not overtake a smaller one during its read

    async def cosign(self, request: CosignRequest, *, as_master: bool = False) -> Checkpoint:
        """Return a checkpoint cosigned by this node. If ``as_master`` is set, also sign it on behalf of the log.

        Raises ServiceError. The error message does not need to identify this node, because the master adds the node
        name.
        """
        runtime = self._runtime
        size = request.size
        await runtime.wait_for_size("committed", size, COMMIT_WAIT_S)
        if (size_on_disk := await runtime.visible_size("committed")) < size:
            raise Unavailable(f"cannot cosign yet: only {size_on_disk} of {size} records are committed on disk")
        async with self._in_order:
            root = await runtime.read(lambda: checked_root_at(runtime.store, size))
            self._check_may_sign(request)  # nothing is awaited after this check, so it remains valid
            self._greatest_signed_size = size
            return self._signed(Checkpoint(origin_at(runtime.machine), size, root), as_master=as_master)

    def _signed(self, checkpoint: Checkpoint, *, as_master: bool) -> Checkpoint:
        """Add this node's cosignature. A master first signs on behalf of the log, using the same private key."""
        signer = self._keys.signer
        signatures = []
        if as_master:
            signatures.append(checkpoint.sign(signer.verifier.public_key, signer.sign))
        key = cosigner_key(self._runtime.machine.settings.cluster, signer.verifier)
        signatures.append(checkpoint.cosign(key, signer.sign, time_s=int(time.time())))
        return checkpoint.with_signatures(signatures)

    def _check_may_sign(self, request: CosignRequest) -> None:
        """Raise ServiceError unless this node is a voter for the log and the request is from its current master."""
        self._runtime.check_readable("committed")
        machine = self._runtime.machine
        settings = machine.settings
        log = machine.log
        if request.cluster != settings.cluster or request.log_id != log.membership.log_id:
            raise BadRequest(
                f"log mismatch: the node stores log {log.membership.log_id:016x} of cluster {settings.cluster}"
            )
        if settings.node in settings.non_voters or log.membership.partial:
            raise Unavailable("cannot cosign: the node is not a voter or is still recovering")
        # The origin is derived from the first record of the last epoch, so the checkpoint must cover that record.
        is_current_epoch = request.epoch == machine.epoch == log.last_epoch
        covers_epoch_record = request.size > log.epoch_offset
        if not (is_current_epoch and covers_epoch_record and log.history):
            raise Unavailable(
                "cannot cosign in the requested epoch:"
                f" the node has promised epoch {machine.epoch} and its log ends in epoch {log.last_epoch}"
            )
        if request.size < self._greatest_signed_size:
            raise Unavailable(
                f"the node may already have signed a checkpoint of size {self._greatest_signed_size}, so it cannot "
                f"sign a smaller checkpoint of size {request.size}"
            )


def checked_root_at(store: Store, size: int) -> bytes:
    """Return the Merkle root of the first ``size`` records.

    Raises BadRequest unless ``size`` is a batch boundary, and CorruptionError if the stored tree does not match the
    batch's signed root.
    """
    batch = store.find_batch(size - 1) if size else None
    if batch is None or batch.end != size:
        raise BadRequest(f"checkpoint size {size} is not at a batch boundary")
    if store.root_at(size) != batch.root:
        store.check_unedited(range(size - 1, size))  # prefer this error, which identifies a batch to repair
        raise TreeCorruptionError(f"the stored tree does not match the signed root at size {size}")
    return batch.root
