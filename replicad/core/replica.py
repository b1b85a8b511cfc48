"""A worker's copy of the log, and what its master may do with it.

A *session* begins when the worker accepts a master's Prepare (:mod:`replicad.core.worker`), and lasts as long as that
stream. In it, the master first finds the last size at which both logs agree, by asking for roots of the Merkle tree
(RootQuery). If the worker has more records than that, the master sends Truncate. Then it sends batches. A new master
may also fetch records that it lacks itself.

The worker checks each request against these rules, because a frame may be late, repeated or forged:

1. The commit size never exceeds the size on disk.
2. Until the worker knows that its log is a prefix of the master's (the logs *agree*), it acknowledges nothing and does
   not advance the commit size. It knows after Truncate, or after a batch whose signed root matches its own tree.
3. From then on no record is truncated in that epoch, whatever the master asks for.
4. The exception is a worker that lacks records which the master's retention has dropped. It gets the master's *base*,
   which stands for the dropped records, and gives up its own log. Records that are not known to be committed go to
   quarantine, and the others must have expired by its own clock.

A method that refuses a request raises PeerError and leaves the log unchanged. The worker then ends the session.

The log's *tip* is its size with the records that are not on disk yet, and its *begin* is its oldest kept offset. The
*quarantine* keeps a copy of truncated records for the operator.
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

# A master numbers its sessions, to recognize late answers of the disk. A worker needs no number, because each of its
# sessions has a stream with a new name.
_UNNUMBERED = 0


@dataclass(slots=True)
class MasterSession:
    """The latest session with a master. It is kept after its end, until the next one replaces it."""

    stream: str  # the name of the master's stream; "" if it has ended, or no master has connected yet
    master: str
    epoch: int
    promise_sent: bool = False  # the master's requests count only from then on
    master_commit_size: int = 0  # the highest that the master has sent
    probe: int = 0  # the highest number that a heartbeat has carried; each Ack repeats it
    truncate_to: int | None = None  # the size that the master has asked for, until the disk has done it
    base: StoreBase | None = None  # the base that the master has sent, until it is on disk
    keeps_up: bool = True  # by the latest heartbeat, this node stores new records in time
    has_caught_up: bool = False  # this node has had all committed records at some time in this session


class Replica:
    """Applies the master's requests to the log. The disk may finish a request when its session has already ended."""

    def __init__(self, settings: CoreSettings, log: LocalLog, keyring: Keyring, session: MasterSession) -> None:
        self.settings = settings
        self.keyring = keyring
        self.session = session
        self.is_truncating = False  # a DropTail or StoreBase is in progress, perhaps of an earlier session
        self._log = log
        self._agreed_epoch = 0  # the latest epoch in which the logs were known to agree
        self._expired_size: int | None = None  # records below it have expired; None until the runtime has computed it

    @property
    def agrees(self) -> bool:
        """Whether this log is known to be a prefix of the master's. That outlasts a session, but not an epoch."""
        return self._agreed_epoch == self.session.epoch

    @property
    def _is_busy(self) -> bool:
        """Whether the disk still works on a request that a truncation would disturb."""
        return bool(self.is_truncating or self._log.pending_root_reads or self._log.stored_size < self._log.tip)

    # --- batches -----------------------------------------------------------------------------------

    def append(self, frame: AppendBatch) -> list[Effect]:
        """Check the next batch and send it to the disk. The worker acknowledges it only when it is stored."""
        batch = frame.batch
        session = self.session
        log = self._log
        if self.is_truncating:
            raise PeerError("align", "the master sent records before the truncation that it asked for was done")
        self._check_epoch(batch)
        append, tree = check_batch(
            batch, tree=log.tree, last_epoch=log.last_epoch, cluster=self.settings.cluster, keyring=self.keyring
        )
        self._agreed_epoch = session.epoch  # the signed root covers all earlier records, too
        self.advance_commit(frame.commit_size)
        log.appended(append, tree)
        return [StoreBatch(append, log.commit_size)]

    def _check_epoch(self, batch: Batch) -> None:
        """Raise PeerError unless the master of this session may send a batch with this epoch and signer."""
        session = self.session
        if batch.epoch > session.epoch:
            raise PeerError("epoch", f"the batch has epoch {batch.epoch}, but the master has epoch {session.epoch}")
        # Batches of earlier epochs keep the signatures of their own masters.
        if batch.epoch == session.epoch and batch.signer != session.master:
            raise PeerError(
                "signer",
                f"the batch of epoch {batch.epoch} is signed by {batch.signer}, not by the master {session.master}",
            )

    def advance_commit(self, master_commit_size: int = 0) -> None:
        """Commit what the master has committed, as far as it is on disk here.

        Call it without an argument if the master has sent nothing new, but more may be committed here by now.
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
        """Ask the disk for a root that the master wants to compare with its own."""
        stored_size = self._log.stored_size
        if self.is_truncating or query.size > stored_size:
            text = f"the master asks for the root at size {query.size}, but the log on disk ends at {stored_size}"
            raise PeerError("size", text)
        self._log.pending_root_reads += 1
        return [ReadRoot(self.session.stream, _UNNUMBERED, query.size)]

    def root_read(self, event: RootRead) -> list[Effect]:
        """Pass a root from the disk to the master, if the session that has asked for it still exists."""
        self._log.pending_root_reads -= 1
        if event.peer != self.session.stream:
            return []
        if not event.root:  # empty: retention has dropped these records; the next Promise reports the new begin
            return [Hangup(event.peer, DROPPED)]
        return [Send(event.peer, RootAnswer(event.size, event.root))]

    def fetch(self, fetch: Fetch) -> list[Effect]:
        """Ask the disk for records that a new master lacks.

        A master fetches only while it opens its epoch, and truncates its workers only after that. A truncation of an
        earlier session has ended too, because the worker sends no Promise during one. A faulty master's Fetch needs
        none of the guards of :meth:`root_query` either: a read of batches beyond the log's end returns none, while a
        read of a root there would stop the node. The disk answers in :meth:`batches_read`.
        """
        max_bytes = min(fetch.max_bytes, self.settings.read_bytes)
        return [ReadBatches(self.session.stream, _UNNUMBERED, fetch.from_offset, self._log.stored_size, max_bytes)]

    def batches_read(self, event: BatchesRead) -> list[Effect]:
        """Pass batches from the disk to the master, if the session that has asked for them still exists."""
        if event.peer != self.session.stream:
            return []
        return [Send(event.peer, Supply(tuple(event.batches), self._log.stored_size))]

    # --- truncation --------------------------------------------------------------------------------

    def truncate(self, truncate: Truncate) -> list[Effect]:
        """Move records that the master does not have to quarantine. Stop the node if one of them is committed here.

        The disk answers DropTail in :meth:`tail_dropped`.
        """
        log = self._log
        master = self.session.master
        epoch = self.session.epoch
        if self._is_busy or (self.agrees and truncate.size < log.tip):
            raise PeerError(
                "align", "the master asks for a truncation twice, or while other requests or writes are in progress"
            )
        invariant(
            truncate.size >= log.commit_size,
            f"master {master} of epoch {epoch} asks this node to truncate its log to {truncate.size} records,"
            f" but {log.commit_size} are committed here",
        )
        if truncate.size > log.tip:
            raise PeerError(
                "size", f"the master asks for a truncation to {truncate.size} records, but the log has {log.tip}"
            )
        if truncate.size == log.tip:  # this is how a master without a batch to send says that the logs agree
            return self._confirm_agreement()
        self.session.truncate_to = truncate.size
        self.is_truncating = True
        reason = f"not known to be committed, and not in the log of {master}, the master of epoch {epoch}"
        return [DropTail(truncate.size, reason)]

    def tail_dropped(self, event: TailDropped) -> list[Effect]:
        """Adopt the shorter log. Tell the master if it has asked for that in this session."""
        log = self._log
        session = self.session
        dropped = log.tip - event.tree.size
        log.reset(event.tree, event.last_epoch, event.epoch_record)
        text = f"moved {dropped} records that are not known to be committed to quarantine, from offset {log.tip} on"
        effects: list[Effect] = [LogEvent("warning", "quarantined", text, {"size": log.tip, "epoch": session.epoch})]
        if session.stream and session.truncate_to == log.tip:
            effects += self._confirm_agreement()
        session.truncate_to = None
        self.is_truncating = False
        return effects

    def _confirm_agreement(self) -> list[Effect]:
        """Note that the logs agree now, and tell the master that it can send batches."""
        self._agreed_epoch = self.session.epoch
        self.advance_commit()
        return [Send(self.session.stream, Truncated(self._log.tip))]

    # --- retention ---------------------------------------------------------------------------------

    def dropped(self, event: Dropped) -> list[Effect]:
        """Note that retention has dropped the oldest records. :meth:`tail_dropped` is about the newest ones."""
        self._log.dropped(event.begin)
        return []

    def expired(self, event: Expired) -> list[Effect]:
        """Note how many records this node's own retention allows it to give up for a base (rule 4)."""
        self._expired_size = event.size
        return []

    def install_base(self, frame: InstallBase) -> list[Effect]:
        """Check the master's base, and begin to replace this log by it.

        Its batch must have a valid signature of a configured node, and a root that covers the base. It is the oldest
        kept batch, so an earlier master may have signed it.
        """
        log = self._log
        base = frame.base
        self._check_epoch(frame.batch)
        append, _ = check_base(base, frame.batch, cluster=self.settings.cluster, keyring=self.keyring)
        needs_no_base = log.commit_size >= base.begin or (self.agrees and log.tip >= base.begin)
        if self._is_busy or needs_no_base:
            raise PeerError("align", f"the master sent a base for offset {base.begin} twice, or at a wrong time")
        if log.commit_size and self._expired_size is None:  # the master connects again, and repeats the request
            return [Hangup(self.session.stream, "this node does not know yet which of its records have expired")]
        return self.replace_log(StoreBase(base, append))

    def replace_log(self, store_base: StoreBase) -> list[Effect]:
        """Take the next step towards the base: move uncommitted records to quarantine, or else store the base.

        The master has no roots for the records here, so only the checks in this method protect them.

        If there are uncommitted records, this runs twice. The first call returns DropTail. When the disk has done that,
        ``Worker._tail_dropped`` in worker.py finds ``session.base`` and calls again, unless the session has ended. That
        call returns StoreBase, which the disk answers in :meth:`base_stored`.
        """
        log = self._log
        base = store_base.base
        session = self.session
        session.base = None  # set again after the checks, so that a base which the second call refuses is not kept
        lacking = f"this node lacks records below offset {base.begin}, which {session.master} has dropped"
        reset = f"`replicad-cli reset --follow {session.master}`"
        if log.commit_size > (self._expired_size or 0):
            why = f"its own {log.commit_size} records have not all expired by its retention.keep and its clock"
            raise PeerError("retention", f"{lacking}, and {why}: correct these, or run {reset} here")
        # A log's history is a random name, which changes whenever committed records may have been lost. It is in the
        # first record of the last epoch, at `epoch_offset`, and counts only if that record is committed. It is "" if
        # the log is empty, or older than histories. `base.retain` is the record that has allowed the master to drop
        # records, and has the history at the master's begin.
        is_history_committed = log.epoch_offset < log.commit_size
        if is_history_committed and log.history not in ("", base.retain.history):
            why = "data loss was accepted since, so only this node may have some of its records"
            raise PeerError("retention", f"{lacking}, and {why}: run {reset} here")
        session.base = store_base
        self.is_truncating = True
        self._agreed_epoch = 0  # no epoch has this number: the logs agree again only when the base is stored
        if log.commit_size < log.tip:
            return [DropTail(log.commit_size, lacking)]
        return [store_base]

    def base_stored(self, event: BaseStored) -> list[Effect]:
        """Adopt the log that begins with the base. Tell the master if it has sent that base in this session."""
        log = self._log
        state = event.state
        session = self.session
        log.reset(state.tree, state.last_epoch, state.epoch_record)
        log.commit(state.commit_size)
        log.dropped(state.begin)
        text = f"this node's log now begins at offset {log.begin}, as that of {session.master} does"
        effects: list[Effect] = [LogEvent("info", "base_stored", text, {"size": log.tip})]
        if session.stream and session.base is not None:
            effects += self._confirm_agreement()
        session.base = None
        self.is_truncating = False
        return effects
