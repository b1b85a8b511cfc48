"""Keep the archive in sync with the log and approve the deletion of archived records (docs/internals/adr/0046).

The archiver is a consumer whose position marks how much of the log has been archived. When it commits its position, it
attaches a manifest entry with one file's path and SHA-256 (manifest.py). The files form a chain, each starting where
the previous one ends.

The files, not the position, are the source of truth. The archiver works in rounds of three steps:

1. **Walk** the chain from the log's start offset, rebuilding missing or corrupt files from the log. Then set the
   position to the end of the chain, overriding any outside change to the position.
2. **Extend** the chain by writing new files until no more are due, and apply any erasure orders (erasing.py).
3. **Approve** the deletion of expired records, after rereading the files that contain them. Nodes delete a record only
   if its deletion is approved or it is below the consumer's ``given_up`` offset.

A file that cannot be repaired is a *break* in the chain. Records after a break are still archived, but their deletion
is not approved.

Two rules make it safe to kill an archiver or run several at once. First, files are named after their first offset and
created only if absent, so they cannot overlap. Second, each position commit is a compare-and-set, and an archiver that
loses the race restarts its round.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from typing import NamedTuple, Protocol

from replicad.archive.erasing import FileEraser
from replicad.archive.inventory import FileState, Inventory, first_held_offset
from replicad.archive.keys import keys_prefix, store_keys
from replicad.archive.layout import FileName, cluster_in
from replicad.archive.manifest import ManifestEntry, Rewrite
from replicad.archive.orders import OrderFeed, store_orders
from replicad.archive.parquet import FileReader
from replicad.archive.position import ArchivePosition
from replicad.archive.target import StoredFile, Target, find, sha256_of
from replicad.archive.writing import write_file
from replicad.client import Client, Consumer
from replicad.errors import (
    CommandRejected,
    ExitCode,
    IdConflict,
    TargetError,
    UnreadableFileError,
    VerificationError,
)
from replicad.log.base import check_kept
from replicad.log.erasure import OrderChain
from replicad.log.order_book import OrderBook
from replicad.log.policy import Policy, parse_policy
from replicad.log.position import NOTE_CHARS
from replicad.progress import Progress

RENEW_MS = 3_600_000  # recheck approved records that have not been deleted after this long
MAX_RACES = 20  # after this many restarts with no commit by anyone, the cause cannot be another archiver


class RecordedFile(NamedTuple):
    """A file that has been verified and recorded in the log."""

    entry: ManifestEntry
    is_new: bool  # False if it was written by an interrupted run or another archiver
    locked_until: datetime | None


class Observer(Protocol):
    """Receives progress reports and warnings from the archiver."""

    def on_maintenance(self, progress: Progress) -> None:
        """Report the progress of checking or erasing existing files."""

    def progress(self, offset: int) -> None:
        """Report that the current file has been written up to ``offset``."""

    def on_file_recorded(self, file: RecordedFile) -> None:
        """Report a completed file."""

    def warn(self, text: str) -> None:
        """Report a non-fatal problem."""


class _Break(NamedTuple):
    """The first point in the chain that cannot be repaired."""

    offset: int
    text: str


class _FileChanged(Exception):
    """Raised with a file's location if the file changed after being listed, usually due to another archiver."""


def _as_fault(text: str) -> str:
    return text.encode("unicode_escape").decode()[:NOTE_CHARS]


def is_approval_due(consumer: Consumer) -> bool:
    """Return whether retention is waiting for a new or renewed deletion approval."""
    size = min(consumer.expired, consumer.position)
    if size <= first_held_offset(consumer):
        return False
    return size > (consumer.released or 0) or consumer.release_age_ms >= RENEW_MS


class Archiver:
    """Archives a cluster's log as the consumer ``name``.

    Methods may raise TargetError, PeerError or ServiceError, which are safe to retry, and VerificationError or
    CommandRejected, which require operator action.
    """

    def __init__(
        self,
        client: Client,
        target: Target,
        name: str,
        observer: Observer,
        *,
        configured: Callable[[str], OrderBook] = lambda _: OrderBook(),
    ) -> None:
        """``configured`` returns an order book with the archiver's erasure keys, given the cluster's name."""
        self._client = client
        self._target = target
        self._observer = observer
        self._position = ArchivePosition(client, name)
        self._eraser = FileEraser(target)
        self._orders = OrderFeed(client, target, configured, observer.warn)
        self._handled = self._order_state()  # the orders as of the last complete round
        self._noticed = OrderChain()
        self._urgent_size = 0  # the erasure records in ``_noticed`` are below this offset
        self._checked_policy = ""  # the policy that the newest file was last checked against

    def prepare(self) -> None:
        """Check the token and TARGET."""
        consumer = self._position.refresh()
        # A no-op commit tests the principal's permissions. A conflict only means that another archiver is running.
        with suppress(IdConflict):
            self._client.commit_consumer(consumer.name, consumer.position, version=consumer.version)
        self._target.prepare()
        self._check_target()

    def has_newest_file(self) -> bool:
        """Return whether TARGET still contains the file that was archived last. This is much cheaper than a round."""
        newest = self._position.ledger.newest
        return newest is None or find(self._target, newest.name.path) is not None

    def check_writable(self) -> None:
        """Check that TARGET accepts writes, because the next file may not be due for an hour."""
        self._target.check_writable(self._position.directory)

    def update_orders(self) -> bool:
        """Fetch the erasure orders, and return whether a round is due as a result."""
        self._eraser.book = self._orders.current()
        return self._handled != self._order_state()

    def _order_state(self) -> tuple[str, OrderChain, str]:
        return self._eraser.book.digest, self._eraser.book.committed.chain, self._order_fault

    @property
    def _order_fault(self) -> str:
        """Describes an archived erasure order that is not being obeyed, or is empty."""
        return next(iter(self._orders.unreadable), self._orders.rejected)

    def run_round(self, is_due: Callable[[Consumer], bool]) -> Consumer:
        """Run one archiving round, adding files while ``is_due`` returns True, and return the updated consumer.

        If keys or voters have changed while the log was idle, the new policy may reject the newest file's checkpoint.
        In that case, an extra file containing only position records is written, so that its fresh checkpoint makes the
        whole archive verifiable with the new policy.
        """
        position = self._position.consumer.position
        consumer = self._run_round(self._or_new_erasure(is_due))
        if self._orders.unreadable:
            raise TargetError(self._order_fault)
        self._handled = self._order_state()
        is_idle = consumer.position == position and not consumer.lag
        if is_idle and (policy := self._client.policy()) != self._checked_policy:
            if self._rejects_newest_file(parse_policy(policy)):
                consumer = self._run_round(lambda current: current.position == position)
            self._checked_policy = policy
        return consumer

    def _or_new_erasure(self, is_due: Callable[[Consumer], bool]) -> Callable[[Consumer], bool]:
        """Extend ``is_due`` to archive erasure records at once, because erased rows look forged without them."""
        logged = self._eraser.book.committed.chain
        if logged != self._noticed:
            consumer = self._position.refresh()
            self._urgent_size = consumer.commit_size if logged.length > consumer.erasures_finished else 0
            self._noticed = logged
        return lambda current: is_due(current) or (current.lag > 0 and current.position < self._urgent_size)

    def _rejects_newest_file(self, policy: Policy) -> bool:
        newest = self._position.ledger.newest
        if newest is None:
            return False
        try:
            with self._target.open(newest.name.path) as content:
                return policy.is_missing_signatures(FileReader(content, newest.name).footer.consistency.checkpoint)
        except (UnreadableFileError, VerificationError):  # the walk handles corrupt files and cold storage
            return False

    def _run_round(self, is_due: Callable[[Consumer], bool]) -> Consumer:
        """Run one round, restarting it whenever another archiver interferes."""
        races = 0
        while True:
            version = self._position.consumer.version
            previous_entry = self._position.ledger.newest
            consumer = self._position.refresh()
            if consumer.version == version:
                races += 1
            else:  # someone committed, so the archive is making progress
                races = 0
            self._check_target()
            self._check_other_archivers(previous_entry)
            try:
                archive_round = _ArchiveRound(self._client, self._target, self._position, self._eraser, self._observer)
                archive_round.run(is_due, order_fault=self._order_fault)
                return self._position.consumer
            except (IdConflict, _FileChanged) as error:
                if races >= MAX_RACES:
                    raise TargetError(
                        f"the file listing of {self._target} does not match the stored files ({error}); check the "
                        "storage backend"
                    ) from error

    def _check_target(self) -> None:
        """Fail if TARGET contains no trace of the archive, for example because of a typo or an unmounted disk."""
        last = self._position.ledger.newest
        if last is None or last.name.directory in self._target.directories():
            return
        # Every round stores the public keys, so their presence identifies the right TARGET even if files are missing.
        if not self._target.list(keys_prefix(self._position.directory)):
            self._revoke_approval(last)
            raise self._wrong_target(last, "the consumer's most recently archived file")

    def _revoke_approval(self, last: ManifestEntry) -> None:
        """Revoke the deletion approval because the archive may have been lost.

        If an archiver later finds the archive intact, it will approve the deletion again.
        """
        consumer = self._position.consumer
        if (consumer.released or 0) > consumer.begin and consumer.origin == self._position.origin:
            with suppress(IdConflict):  # another archiver is active
                self._position.commit(consumer.position, last, released=0, fault="an archiver has found TARGET empty")

    def _check_other_archivers(self, previous_entry: ManifestEntry | None) -> None:
        """Fail if another archiver uses the same consumer with a different TARGET.

        Otherwise, each archiver would consider the other's files missing and rebuild them.
        """
        last = self._position.ledger.newest
        if last and last != previous_entry and not find(self._target, last.name.path):
            raise self._wrong_target(last, "although another archiver has just reported storing that file")

    def _wrong_target(self, entry: ManifestEntry, why: str) -> CommandRejected:
        return CommandRejected(
            f"{self._target} does not contain {entry.name.path}, {why}",
            remedy="check TARGET, and use a separate --consumer for each TARGET; to archive all retained records "
            f"in this TARGET, run `replicad-cli consumers reset {self._position.consumer.name} --to start`",
            exit_code=ExitCode.CONFIG,
        )


class _ArchiveRound:
    """A single archiving round. Raises IdConflict or _FileChanged on concurrent modification."""

    def __init__(
        self, client: Client, target: Target, position: ArchivePosition, eraser: FileEraser, observer: Observer
    ) -> None:
        self._eraser = eraser
        self._client = client
        self._target = target
        self._position = position
        self._ledger = position.ledger
        self._observer = observer
        self._inventory = self._new_inventory()
        self._end = 0  # end offset of the chain walked so far
        self._last: ManifestEntry | None = None  # the file that ends there
        self._break: _Break | None = None

    @property
    def _consumer(self) -> Consumer:
        return self._position.consumer

    def _new_inventory(self) -> Inventory:
        """Return a fresh view of TARGET, without cached listings."""
        return Inventory(
            self._client, self._target, self._consumer, self._ledger, self._position.directory, book=self._eraser.book
        )

    def run(self, is_due: Callable[[Consumer], bool], *, order_fault: str) -> None:
        """Check the existing archive files, write new ones, and approve the deletion of expired records.

        If a file cannot be repaired, all three steps still run before TargetError is raised. Otherwise,
        ``order_fault`` is what the cluster's status shows as the archive's fault.
        """
        # Fail if retention has deleted unarchived records, unless they are below the consumer's `given_up` offset. This
        # ensures that an admin notices the loss.
        check_kept(max(self._consumer.position, self._consumer.given_up), self._consumer.begin)
        try:
            store_keys(self._target, self._position.directory, self._client.status().public_keys)
        except TargetError as error:  # not fatal: a restore needs the records but can work without the keys
            self._observer.warn(f"could not store the public keys: {error}")
        if self._consumer.released is None or self._consumer.origin != self._position.origin:
            # On the consumer's first round, or the first after a restore, register it as an archiver of this log.
            self._position.commit(self._consumer.position, entry=None)
        if order_fault and not self._consumer.fault:  # report it now, because the round may fail for lack of the order
            self._position.commit(self._consumer.position, entry=None, fault=_as_fault(order_fault))
        try:
            self._walk(read_below=0)  # do not read files whose fingerprints are unchanged
            self._extend(is_due)
            obstacles = self._erase()
            if is_approval_due(self._consumer):
                self._approve_deletion()
        except (VerificationError, CommandRejected) as error:
            self._report_break(str(error))
            raise
        if self._break:
            raise TargetError(self._break.text)
        if self._consumer.fault != _as_fault(order_fault):  # this also clears a break that has been repaired
            self._position.commit(self._end, self._last, fault=_as_fault(order_fault))
        if obstacles:
            more = f" (and {len(obstacles) - 1} more files)" if len(obstacles) > 1 else ""
            raise TargetError(obstacles[0] + more)

    # --- the three steps ----------------------------------------------------------------------------------------------

    def _walk(self, *, read_below: int, work: str = "checking") -> None:
        """Follow the file chain to its end, repairing it as needed.

        Files that contain records below offset ``read_below`` are reread even if they appear unchanged.
        """
        self._end = self._consumer.begin
        self._last = None
        while self._end < self._consumer.commit_size:
            begin = self._consumer.begin
            self._observer.on_maintenance(Progress(work, max(0, self._end - begin), self._consumer.commit_size - begin))
            must_read = self._end < read_below and not self._break  # nothing past a break can be approved
            try:
                if self._take_file(must_read=must_read):
                    continue
                if not self._repair():
                    break
            except TargetError as error:
                self._pass_break(error)
        if self._consumer.position != self._end:
            if self._consumer.position > max(self._end, self._consumer.given_up):
                self._observer.warn(
                    f"the consumer was moved to {self._consumer.position}, past unarchived records; "
                    f"continuing at offset {self._end}"
                )
            self._commit()

    def _extend(self, is_due: Callable[[Consumer], bool]) -> None:
        """Append files to the chain while ``is_due`` returns True."""
        stop = self._consumer.commit_size  # fix the limit now, or this loop might never end on a busy log
        # A rebuilt file may have a different SHA-256. `verify` reads only the archive, so it reports the file as
        # replaced until the corrected manifest entry is archived too. Corrections are therefore archived immediately.
        while (self._end < stop and is_due(self._consumer)) or self._ledger.has_correction_from(self._end):
            if not self._take_file(must_read=False):
                self._write(self._consumer.commit_size)
            if self._consumer.position != self._end:
                self._commit()

    def _erase(self) -> list[str]:
        """Rewrite the files that contain covered content, and describe those that cannot be rewritten."""
        committed = self._eraser.book.committed
        cluster = cluster_in(self._position.directory)
        if self._eraser.book.orders:
            store_orders(self._target, cluster, self._eraser.book)
        if not committed.chain.length:
            return []
        reported = self._consumer.erasures_finished
        if committed.start.length > reported:
            self._observer.warn(
                f"erasure orders {reported + 1} to {committed.start.length} have expired, and no node has them any "
                "longer; if older files may contain their records, submit them with `replicad-cli erase --orders`"
            )
        plan = self._eraser.plan(cluster, reported=reported, progress=self._observer.on_maintenance)
        for rewrite in plan.rewrites:
            if rewrite.replaces not in self._ledger.rewrites.lineage(rewrite.name, rewrite.sha256):
                self._report_erasures(plan.finished_before, rewrite)
        if plan.rewrites:
            self._report_erasures(plan.finished_before)
            self._extend(is_due=lambda _: False)  # archives the declarations
            for count, (rewrite, stored) in enumerate(plan.rewrites.items()):
                self._observer.on_maintenance(Progress("erasing", count, len(plan.rewrites), "files"))
                if not self._eraser.replace(rewrite, stored):
                    raise _FileChanged(stored.path)
                self._observer.warn(f"erased records in {self._target}/{stored.path}")
            self._inventory = self._new_inventory()
            self._walk(read_below=0, work="rechecking")  # records the new fingerprints
        if plan.finished_after > self._consumer.erasures_finished:
            self._target.prepare()  # a killed archiver's draft may contain the content too
        self._report_erasures(plan.finished_after)
        return plan.obstacles

    def _report_erasures(self, finished: int, rewrite: Rewrite | None = None) -> None:
        if rewrite or finished != self._consumer.erasures_finished:
            entry = rewrite or self._last
            self._position.commit(self._end, entry, fault=self._consumer.fault, erasures_finished=finished)

    def _approve_deletion(self) -> None:
        """Approve the deletion of expired records after rereading the archive files that contain them.

        If a file cannot be repaired, only the records before that file are approved.
        """
        size = min(self._consumer.expired, self._end)
        self._inventory = self._new_inventory()
        self._walk(read_below=size, work="checking expired records")
        self._extend(is_due=lambda _: False)  # only archives the manifest entries of files that the walk rebuilt
        size = min(size, self._break.offset if self._break else self._end)
        if size > first_held_offset(self._consumer):
            self._commit(released=size)

    # --- one link of the chain ----------------------------------------------------------------------------------------

    def _take_file(self, *, must_read: bool) -> bool:
        """Extend the chain with an existing archive file. Return False if no file contains the next record."""
        diverged: list[ManifestEntry] = []  # files that diverge from the log; used only as a last resort
        for name, stored in self._inventory.candidates(self._end):
            if stored.current is None:
                self._put_back(name, stored)
                continue
            kind, entry, reason = self._inventory.examine(name, stored, must_read=must_read)
            if kind is FileState.UNREADABLE and (name.first == self._end or self._ledger.of(name)):
                # Its name or manifest entry identifies it as the next link. Do not replace it, since it may be intact.
                raise UnreadableFileError(f"{self._target}/{name.path}: {reason}")
            if kind is FileState.CORRUPT:
                self._set_aside(name, stored, reason)
            elif entry and kind is FileState.DIVERGED:
                diverged.append(entry)
            elif entry and entry.end > self._end:
                self._append(entry, is_new=False)
                return True
        for entry in sorted(diverged, key=lambda entry: entry.end, reverse=True):
            self._check_divergence(entry)
            if entry.end > self._end:
                self._append(entry, is_new=False)
                return True
        return False

    def _repair(self) -> bool:
        """Rewrite the next archive file from the log if it was lost or skipped. Return whether a file was written."""
        if lost := self._ledger.binding_for(self._end, self._end + 1):
            if self._end == self._consumer.begin and lost.name.first < self._end:
                self._observer.warn(
                    f"offsets {lost.name.first} to {self._end - 1} are LOST because {self._target}/{lost.name.path} "
                    "is missing and retention has deleted them from the log; look for a copy of that file"
                )
            self._observer.warn(f"{self._target}/{lost.name.path} is missing; rebuilding it from the log")
            self._write(lost.end)
        elif later := self._ledger.binding_for(self._end, self._consumer.commit_size):
            self._observer.warn(f"offsets {self._end} to {later.name.first - 1} were skipped; archiving them")
            self._write(later.name.first)
        else:
            return False
        return True

    def _write(self, stop: int) -> None:
        """Write the next file, ending no later than ``stop``, and append it to the chain."""
        self._check_later_divergence()
        self._warn_of_late_start()
        stop = min(stop, self._consumer.commit_size)
        offsets = range(self._end, self._inventory.next_file_at(self._end, default=stop))
        entry = write_file(
            self._client,
            self._target,
            self._position.directory,
            offsets,
            book=self._eraser.book,
            progress=self._observer.progress,
        )
        if entry is None:  # another archiver created it first
            raise _FileChanged(f"offset {self._end}")
        self._append(entry, is_new=True)

    def _append(self, entry: ManifestEntry, *, is_new: bool) -> None:
        """Append a file to the chain and commit its manifest entry unless the log already contains it."""
        is_recorded = entry in self._ledger.binding and not is_new
        locked_until = None if is_recorded else self._target.protect(entry.name.path)
        self._end = entry.end
        self._last = entry
        if not is_recorded:
            self._commit()
            self._observer.on_file_recorded(RecordedFile(entry, is_new, locked_until))

    def _commit(self, *, released: int | None = None) -> None:
        """Commit the end of the file chain as the consumer's position, without clearing any reported fault."""
        self._position.commit(self._end, self._last, released=released, fault=self._consumer.fault)

    # --- fault handling -----------------------------------------------------------------------------------------------

    def _set_aside(self, name: FileName, stored: StoredFile, reason: str) -> None:
        """Move a corrupt file out of the archive, then raise _FileChanged so that TARGET is listed again."""
        self._check_later_divergence()
        # Another archiver may have repaired the file, or declared a rewrite that our ledger does not contain yet.
        is_ledger_current = self._client.consumer(self._consumer.name).version == self._consumer.version
        if is_ledger_current and find(self._target, name.path) == stored:
            place = self._target.set_aside(stored)
            self._observer.warn(f"{self._target}/{name.path}: {reason}; preserved as {place}")
            self._commit()  # rewinds the position to this file, revoking any approval to delete its records
        raise _FileChanged(name.path)

    def _put_back(self, name: FileName, stored: StoredFile) -> None:
        """Restore a deleted file from the bucket's version history, then raise _FileChanged.

        If no stored version matches a manifest entry, do nothing. Restoring is preferable to rebuilding, because
        retention may already have deleted some of the file's records from the log.
        """
        hashes = {entry.sha256 for entry in self._ledger.of(name)}
        generations = {}  # by version; each erasure adds one
        for version in reversed(stored.versions):
            with suppress(UnreadableFileError), self._target.open(name.path, version) as content:
                lineage = self._ledger.rewrites.lineage(name, sha256_of(content))
                if lineage & hashes:
                    generations[version] = len(lineage)
        if not generations:
            return
        self._check_later_divergence()
        version = max(generations, key=generations.__getitem__)
        with self._target.open(name.path, version) as content, self._eraser.erased(content, name) as draft:
            if draft:
                rewrite = Rewrite(name, sha256_of(draft), replaces=sha256_of(content))
                self._report_erasures(self._consumer.erasures_finished, rewrite)
            self._target.create(name.path, draft or content)
        self._observer.warn(f"{self._target}/{name.path} was deleted; restored version {version}")
        self._commit()
        raise _FileChanged(name.path)

    def _pass_break(self, error: TargetError) -> None:
        """Skip an unrepairable file so that archiving can continue, and stop retention from deleting its records."""
        lost = self._ledger.binding_for(self._end, self._end + 1)
        if lost is None:
            raise error
        if lost.end > self._consumer.given_up:
            self._report_break(f"offsets {self._end} to {lost.end - 1} are not safe in the archive: {error}")
        self._end = lost.end
        self._last = None

    def _report_break(self, text: str) -> None:
        """Report an unrepairable file to the cluster and revoke deletion approval for its records and all later ones.

        Only the first such file in each archiving round is reported.
        """
        if self._break:
            return
        self._break = _Break(self._end, text)
        fault = _as_fault(text)
        if fault != self._consumer.fault or (self._consumer.released or 0) > self._end:
            self._position.commit(self._end, self._last, fault=fault)

    def _check_divergence(self, entry: ManifestEntry) -> None:
        """Raise an error for a file that diverges from the log, unless the operator has acknowledged the divergence."""
        place = f"{self._target}/{entry.name.path}"
        if entry.name.directory == self._position.directory:
            # Within one origin the log is append-only, so either the file is forged or the log was rewritten.
            text = f"{place} diverges from the log at offset {entry.end}: the file is forged or the log was rewritten"
            raise VerificationError("root", f"{text}; find out who wrote the file, then move it out of the archive")
        if entry.end >= self._end and not self._is_history_confirmed():
            raise CommandRejected(
                f"the log was restored or has lost data: starting at offset {entry.end}, its records differ from the "
                f"archived records in {place}",
                remedy="if this is a restore drill, use another TARGET; to keep the old records and archive the new "
                f"ones alongside them, run `replicad-cli consumers reset {self._consumer.name} --to {entry.end}`",
                exit_code=ExitCode.CONFIG,
            )

    def _is_history_confirmed(self) -> bool:
        """Return whether this history may be archived even if it diverges from an archived one.

        A restore may be just a drill, which must not write to the real archive, so an admin has to confirm it by
        resetting the consumer before the first file is written.
        """
        return self._position.origin in self._ledger.reset_in or self._position.directory in self._target.directories()

    def _check_later_divergence(self) -> None:
        """Before a repair, look ahead for a divergence. Otherwise, the rebuilt file would pass for its confirmation."""
        offset = max((entry.end for entry in self._ledger.binding), default=0)
        if offset <= self._end or self._is_history_confirmed():
            return
        while offset < self._consumer.commit_size:
            findings = [
                self._inventory.examine(name, stored, must_read=False)
                for name, stored in self._inventory.candidates(offset)
                if stored.current is not None
            ]
            end = max((entry.end for kind, entry, _ in findings if entry and kind is FileState.INTACT), default=0)
            if end <= offset:
                diverged = [entry for kind, entry, _ in findings if entry and kind is FileState.DIVERGED]
                last = max(diverged, key=lambda entry: entry.end, default=None)
                if last and last.end >= offset:
                    self._check_divergence(last)
                return
            offset = end

    def _warn_of_late_start(self) -> None:
        """Warn if the archive may be missing earlier records that retention has already deleted from the log."""
        if self._last or not self._end:
            return
        before = self._ledger.binding_for(self._end - 1, self._end)
        if before is None:
            self._observer.warn(
                f"records up to offset {self._end - 1} have already been deleted from the log, so they will be "
                "missing from the archive unless older files contain them"
            )
        elif before.end == self._consumer.begin and not find(self._target, before.name.path):
            self._observer.warn(
                f"{self._target}/{before.name.path} is missing, and retention has deleted its records; if an archiver "
                "previously wrote to another TARGET, copy the files from there"
            )
