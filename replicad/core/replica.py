"""A worker's copy of the log and the operations that a master may perform on it.

A *session* starts when the worker accepts a master's Prepare (:mod:`replicad.core.worker`) and lasts as long as that
stream. The master first finds the common prefix of the two logs with RootQuery, sends Truncate if the worker has
records beyond it, and then sends batches. A new master may also fetch records that it is missing.

Because frames may be delayed, duplicated or forged, the worker enforces these rules on every request:

1. The commit size never exceeds the size on disk.
2. The worker neither acknowledges records nor advances its commit size until it knows that its log is a prefix of the
   master's (the logs *agree*). This is established by Truncate, or by a batch whose signed root matches the local tree.
3. Once the logs agree, no record is truncated in that epoch, regardless of what the master requests.
4. As an exception, a worker that is missing records which the master has deleted replaces its log with the master's log
   base. Records not known to be committed are quarantined, and all others must have expired according to the worker's
   own clock.

To reject a request, a method raises PeerError and leaves the log unchanged. The worker then closes the session.
"""

from __future__ import annotations

from dataclasses import dataclass

from replicad.core.effects import (
    BaseStored,
    BatchesRead,
    Dropped,
    DropTail,
    Effect,
    Expired,
    Hangup,
    LogEvent,
    ReadBatches,
    ReadRoot,
    RootRead,
    Send,
    StoreBase,
    StoreBatch,
    TailDropped,
)
from replicad.core.local_log import LocalLog
from replicad.core.messages import (
    AppendBatch,
    Fetch,
    InstallBase,
    RootAnswer,
    RootQuery,
    Supply,
    Truncate,
    Truncated,
)
from replicad.core.progress import DROPPED
from replicad.core.settings import CoreSettings
from replicad.errors import PeerError, invariant
from replicad.log.base import check_base
from replicad.log.batch import Batch
from replicad.log.check import check_batch
from replicad.log.keyring import Keyring

# A master numbers its sessions to recognize stale disk reads. A worker does not need to, because each of its sessions
# has a unique stream name.
_UNNUMBERED = 0


@dataclass(slots=True)
class MasterSession:
    """The state of a worker's latest replication session with a master, kept until the next session starts."""

    stream: str  # the name of the master's stream; "" if it is closed or no master has connected yet
    master: str
    epoch: int
    promise_sent: bool = False  # the master's requests are ignored until this is set
    master_commit_size: int = 0  # the highest commit size received
    probe: int = 0  # the highest probe number received; echoed in every Ack
    truncate_to: int | None = None  # the target size of a pending truncation
    base: StoreBase | None = None  # a received log base that is not yet on disk
    keeps_up: bool = True  # the latest heartbeat did not report this node as lagging
    has_caught_up: bool = False  # this node had all committed records at some point in this session


class Replica:
    """Applies the master's requests to the worker's log.

    Disk operations are asynchronous, so they can outlive the replication session that started them.
    """

    def __init__(self, settings: CoreSettings, log: LocalLog, keyring: Keyring, session: MasterSession) -> None:
        self.settings = settings
        self.keyring = keyring
        self.session = session
        self.is_truncating = False  # a DropTail or StoreBase is in progress, possibly from an earlier session
        self._log = log
        self._agreed_epoch = 0  # the latest epoch in which the logs were known to agree
        self._expired_size: int | None = None  # records below it have expired; None until the runtime has computed it

    @property
    def agrees(self) -> bool:
        """Whether the local log is known to be a prefix of the master's log.

        Once established, this remains true for the rest of the epoch, even if the master reconnects.
        """
        return self._agreed_epoch == self.session.epoch

    @property
    def _is_busy(self) -> bool:
        """Whether a disk operation that would conflict with a truncation is in progress."""
        return bool(self.is_truncating or self._log.pending_root_reads or self._log.stored_size < self._log.tip)

    # --- batches -----------------------------------------------------------------------------------

    def append(self, frame: AppendBatch) -> list[Effect]:
        """Verify the next batch and start writing it. The worker acknowledges it only once it is stored."""
        batch = frame.batch
        session = self.session
        log = self._log
        if self.is_truncating:
            raise PeerError("align", "the master sent records before the requested truncation completed")
        self._check_epoch(batch)
        append, tree = check_batch(
            batch, tree=log.tree, last_epoch=log.last_epoch, cluster=self.settings.cluster, keyring=self.keyring
        )
        log.received(append, tree)
        self._agreed_epoch = session.epoch  # the signed root covers all earlier records, too
        self.advance_commit(frame.commit_size)
        return [StoreBatch(append, log.commit_size, is_backlog=batch.end < frame.commit_size)]

    def _check_epoch(self, batch: Batch) -> None:
        """Check a batch's epoch and signer. Raises PeerError.

        The batch must not be from a future epoch. If it is from the current epoch, the current master must have signed
        it.
        """
        session = self.session
        if batch.epoch > session.epoch:
            raise PeerError(
                "epoch",
                f"the batch is from epoch {batch.epoch}, which is later than the master's epoch {session.epoch}",
            )
        # Batches from earlier epochs keep their original master's signature.
        if batch.epoch == session.epoch and batch.signer != session.master:
            raise PeerError(
                "signer",
                f"the batch of epoch {batch.epoch} is signed by {batch.signer}, not by the master {session.master}",
            )

    def advance_commit(self, master_commit_size: int = 0) -> None:
        """Advance the local commit size to match the master's, but never beyond the records on the local disk.

        If ``master_commit_size`` is omitted, the value previously reported by the master is used.
        """
        session = self.session
        session.master_commit_size = max(session.master_commit_size, master_commit_size)
        if not self.agrees:
            return
        self._log.commit(min(session.master_commit_size, self._log.stored_size))
        if 0 < session.master_commit_size <= self._log.stored_size:
            session.has_caught_up = True

    # --- reads for the master ----------------------------------------------------------------------

    def root_query(self, query: RootQuery) -> list[Effect]:
        """Start reading a root that the master wants to compare with its own."""
        stored_size = self._log.stored_size
        if self.is_truncating or query.size > stored_size:
            text = f"the master requested the root at size {query.size}, but the log on disk ends at {stored_size}"
            raise PeerError("size", text)
        self._log.pending_root_reads += 1
        return [ReadRoot(self.session.stream, _UNNUMBERED, query.size)]

    def root_read(self, event: RootRead) -> list[Effect]:
        """Send the requested Merkle root to the master, unless the replication session ended during the read."""
        self._log.pending_root_reads -= 1
        if event.peer != self.session.stream:
            return []
        if not event.root:  # retention deleted the records; the next Promise reports the new start offset
            return [Hangup(event.peer, DROPPED)]
        return [Send(event.peer, RootAnswer(event.size, event.root))]

    def fetch(self, fetch: Fetch) -> list[Effect]:
        """Start reading the records that a new master is missing. The result arrives in :meth:`batches_read`.

        The read cannot race with a truncation, because a master finishes fetching before it truncates any worker's log,
        and the worker does not send its Promise until any earlier truncation has finished.

        Unlike :meth:`root_query`, this method need not guard against invalid requests. Reading batches past the end of
        the log simply returns nothing, whereas reading a Merkle root there would stop the node.
        """
        max_bytes = min(fetch.max_bytes, self.settings.read_bytes)
        return [ReadBatches(self.session.stream, _UNNUMBERED, fetch.from_offset, self._log.stored_size, max_bytes)]

    def batches_read(self, event: BatchesRead) -> list[Effect]:
        """Send the requested batches to the master, unless the replication session ended during the read."""
        if event.peer != self.session.stream:
            return []
        return [Send(event.peer, Supply(tuple(event.batches), self._log.stored_size))]

    # --- truncation --------------------------------------------------------------------------------

    def truncate(self, truncate: Truncate) -> list[Effect]:
        """Quarantine the records that are not in the master's log. If any of them is committed, stop the node instead.

        The result of DropTail arrives in :meth:`tail_dropped`.
        """
        log = self._log
        master = self.session.master
        epoch = self.session.epoch
        if self._is_busy or (self.agrees and truncate.size < log.tip):
            raise PeerError(
                "align", "the master requested a truncation twice, or while other requests or writes were in progress"
            )
        invariant(
            truncate.size >= log.commit_size,
            f"master {master} of epoch {epoch} asked this node to truncate its log to {truncate.size} records,"
            f" but {log.commit_size} records are already committed on this node",
        )
        if truncate.size > log.tip:
            raise PeerError(
                "size",
                f"the master requested a truncation to {truncate.size} records, but the local log has only {log.tip}",
            )
        if truncate.size == log.tip:  # a master with no batch to send signals agreement this way
            return self._confirm_agreement()
        self.session.truncate_to = truncate.size
        self.is_truncating = True
        reason = f"not known to be committed, and not in the log of {master}, the master of epoch {epoch}"
        return [DropTail(truncate.size, reason)]

    def tail_dropped(self, event: TailDropped) -> list[Effect]:
        """Update the in-memory log after a truncation.

        The master is notified only if it requested the truncation in the current replication session.
        """
        log = self._log
        session = self.session
        dropped = log.tip - event.tree.size
        log.reset(event.tree, event.last_epoch, event.epoch_record)
        text = f"quarantined {dropped} records that are not known to be committed, starting at offset {log.tip}"
        effects: list[Effect] = [LogEvent("warning", "quarantined", text, {"size": log.tip, "epoch": session.epoch})]
        if session.stream and session.truncate_to == log.tip:
            effects += self._confirm_agreement()
        session.truncate_to = None
        self.is_truncating = False
        return effects

    def _confirm_agreement(self) -> list[Effect]:
        """Record that the logs agree and tell the master that it can send batches."""
        self._agreed_epoch = self.session.epoch
        self.advance_commit()
        return [Send(self.session.stream, Truncated(self._log.tip))]

    # --- retention ---------------------------------------------------------------------------------

    def dropped(self, event: Dropped) -> list[Effect]:
        """Record that retention deleted the oldest records. For truncation, see :meth:`tail_dropped`."""
        self._log.dropped(event.begin)
        return []

    def expired(self, event: Expired) -> list[Effect]:
        """Record how many records have expired locally and may therefore be discarded to install a log base."""
        self._expired_size = event.size
        return []

    def install_base(self, frame: InstallBase) -> list[Effect]:
        """Verify the master's log base and start replacing the local log with it.

        The batch sent with the base must be signed by a configured node, and its Merkle root must be consistent with
        the base. The signer need not be the current master, because this is the oldest batch that the master retains.
        """
        log = self._log
        base = frame.base
        self._check_epoch(frame.batch)
        append, _ = check_base(base, frame.batch, cluster=self.settings.cluster, keyring=self.keyring)
        needs_no_base = log.commit_size >= base.begin or (self.agrees and log.tip >= base.begin)
        if self._is_busy or needs_no_base:
            raise PeerError("align", f"the master sent a duplicate or unexpected log base for offset {base.begin}")
        if log.commit_size and self._expired_size is None:  # the master will reconnect and retry
            return [Hangup(self.session.stream, "this node has not yet determined which records have expired")]
        return self.replace_log(StoreBase(base, append))

    def replace_log(self, store_base: StoreBase) -> list[Effect]:
        """Replace the local log with a log base, after quarantining any uncommitted records.

        The master has deleted the corresponding records and cannot compare them with this node's, so the checks in this
        method are the only safeguard against data loss.

        If there are uncommitted records, this method runs twice. The first call returns DropTail. When the truncation
        completes, ``Worker._tail_dropped`` finds ``session.base`` set and calls this method again, unless the
        replication session has ended. The second call returns StoreBase, whose result arrives in :meth:`base_stored`.
        """
        log = self._log
        base = store_base.base
        session = self.session
        session.base = None  # restored after the checks, so that a base rejected by the second call is discarded
        missing = f"this node is missing records below offset {base.begin}, which {session.master} has deleted"
        reset = f"`replicad-cli reset --follow {session.master}`"
        if log.commit_size > (self._expired_size or 0):
            why = (
                f"the local log cannot be replaced because its {log.commit_size} records have not all expired "
                "according to the local retention.keep and clock"
            )
            raise PeerError(
                "retention", f"{missing}; {why}; correct retention.keep or the clock, or run {reset} on this node"
            )
        # A different history means that committed records may have been lost. The local history comes from the epoch
        # record at `epoch_offset` and counts only if that record is committed. It is "" if the log is empty or predates
        # histories. `base.retain` is the retention record that authorized the deletion, and it holds the history at the
        # master's start offset.
        is_history_committed = log.epoch_offset < log.commit_size
        if is_history_committed and log.history not in ("", base.retain.history):
            why = (
                "the local log cannot be replaced automatically because data loss has since been accepted, so this "
                "node may hold the only copy of some records"
            )
            raise PeerError("retention", f"{missing}; {why}; to replace the log anyway, run {reset} on this node")
        session.base = store_base
        self.is_truncating = True
        self._agreed_epoch = 0  # not a valid epoch: the logs do not agree again until the base is stored
        if log.commit_size < log.tip:
            return [DropTail(log.commit_size, missing)]
        return [store_base]

    def base_stored(self, event: BaseStored) -> list[Effect]:
        """Update the in-memory log after a log base has been stored.

        The master is notified only if it sent the base in the current replication session.
        """
        log = self._log
        state = event.state
        session = self.session
        log.reset(state.tree, state.last_epoch, state.epoch_record)
        log.commit(state.commit_size)
        log.dropped(state.begin)
        log.erasure_offsets = state.erasure_offsets
        text = f"this node's log now starts at offset {log.begin}, matching {session.master}"
        effects: list[Effect] = [LogEvent("info", "base_stored", text, {"size": log.tip})]
        if session.stream and session.base is not None:
            effects += self._confirm_agreement()
        session.base = None
        self.is_truncating = False
        return effects
