"""Keep the archive equal to the log, and let retention drop only what the archive has (docs/understand/adr/0051).

The archiver is a consumer of the log: the cluster keeps its *position*, the offset up to which it has archived. Each
commit of the position carries a *note* with the path and the SHA-256 of one file (notes.py). The files are in TARGET, a
directory or a bucket, and form a *chain*: each begins where the one before ends. The log's *begin* is the oldest offset
that the nodes still keep.

The archiver trusts the files, not its position. Each *round* does three things:

1. **Walk** the chain of files from the begin of the log on. A missing or damaged file is written again from the log.
   The position is then set to the end of the chain, wherever somebody has moved it.
2. **Extend** the chain while a file is due.
3. **Release** the records that have expired: walk again, and this time read their files. The nodes drop nothing else.

Two rules make it safe to kill an archiver, and to run several. A file is named by its first offset, and is created only
if it is missing, so files cannot overlap. Each commit is a compare-and-set, and whoever loses begins a new round.

The *ledger* collects the notes that the log has on the archive's files. A note is *binding* if the archive must still
have its file. Records below ``given_up`` may be dropped without a release. An *origin* is the name of a log in
checkpoints; a restore changes it. A file has *parted* from the log if its later records differ, as after a restore from
an older backup. A *break* is a place in the chain that cannot be mended.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from typing import NamedTuple, Protocol

from replicad.archive.inventory import FileState, Inventory, first_held_offset
from replicad.archive.keys import keys_prefix, store_keys
from replicad.archive.layout import FileName
from replicad.archive.manifest import ManifestEntry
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
from replicad.log.policy import Policy, parse_policy
from replicad.log.position import NOTE_CHARS

RENEW_MS = 3_600_000  # a release whose records are still kept after this time is checked again
MAX_RACES = 20  # after this many interrupted rounds without anybody's commit, no other archiver can be the cause


class RecordedFile(NamedTuple):
    """A file that is verified, and recorded in the log."""

    note: ManifestEntry
    is_new: bool  # False: it was there, from an interrupted run or another archiver
    locked_until: datetime | None


class Observer(Protocol):
    """Receives what the archiver has to tell its user."""

    def progress(self, offset: int) -> None:
        """The file that is being written has reached this offset."""

    def on_file_recorded(self, file: RecordedFile) -> None:
        """A file is complete."""

    def warn(self, text: str) -> None:
        """Something was wrong, and the archiver goes on."""


class _Break(NamedTuple):
    """The first place in the chain that cannot be mended."""

    offset: int
    text: str


class _FileChanged(Exception):
    """A file is not as it was listed, usually because of another archiver. The argument is its place."""


def is_release_due(consumer: Consumer) -> bool:
    """Return whether retention waits for the archiver to read files again."""
    size = min(consumer.expired, consumer.position)
    if size <= first_held_offset(consumer):
        return False
    return size > (consumer.released or 0) or consumer.release_age_ms >= RENEW_MS


class Archiver:
    """Archives the log of one cluster as the consumer ``name``.

    Its methods raise TargetError, PeerError and ServiceError, after which it is safe to try again; and
    VerificationError and CommandRejected, which need an operator.
    """

    def __init__(self, client: Client, target: Target, name: str, observer: Observer) -> None:
        self._client = client
        self._target = target
        self._observer = observer
        self._position = ArchivePosition(client, name)
        self._checked_policy = ""  # the last policy with which the newest file was checked

    def prepare(self) -> None:
        """Check the token and TARGET."""
        consumer = self._position.refresh()
        # This moves nothing, and fails unless the principal may commit. A conflict is another archiver's commit.
        with suppress(IdConflict):
            self._client.commit_consumer(consumer.name, consumer.position, version=consumer.version)
        self._target.prepare()
        self._check_target()

    def run_round(self, is_due: Callable[[Consumer], bool]) -> Consumer:
        """Walk, extend while ``is_due``, and release. Return the consumer afterwards.

        A file is also due if keys or voters have changed while the log was idle. It contains only position records, but
        its checkpoint lets the new policy verify the whole archive.
        """
        position = self._position.consumer.position
        consumer = self._run_round(is_due)
        is_idle = consumer.position == position and not consumer.lag
        if is_idle and (policy := self._client.policy()) != self._checked_policy:
            if self._rejects_newest_file(parse_policy(policy)):
                consumer = self._run_round(lambda current: current.position == position)
            self._checked_policy = policy
        return consumer

    def _rejects_newest_file(self, policy: Policy) -> bool:
        newest = self._position.ledger.newest
        if newest is None:
            return False
        try:
            with self._target.open(newest.name.path) as content:
                return policy.lacks_signatures(FileReader(content, newest.name).footer.consistency.checkpoint)
        except (UnreadableFileError, VerificationError):  # cold or corrupt files are left to the walk
            return False

    def _run_round(self, is_due: Callable[[Consumer], bool]) -> Consumer:
        """Run one round, and start over whenever another archiver interferes."""
        races = 0
        while True:
            version = self._position.consumer.version
            previous_note = self._position.ledger.newest
            consumer = self._position.refresh()
            if consumer.version == version:
                races += 1
            else:  # somebody has committed, so the archive makes progress
                races = 0
            self._check_target()
            self._check_other_archivers(previous_note)
            try:
                _ArchiveRound(self._client, self._target, self._position, self._observer).run(is_due)
                return self._position.consumer
            except (IdConflict, _FileChanged) as error:
                if races >= MAX_RACES:
                    raise TargetError(f"{self._target} is not as its listing says, at {error}; check it") from error

    def _check_target(self) -> None:
        """Refuse a TARGET without any trace of the archive: a mistyped path, or a disk that is not mounted."""
        last = self._position.ledger.newest
        if last is None or last.name.directory in self._target.directories():
            return
        # Each round stores the public keys. If they are there, this is the right TARGET, and its files are mended.
        if not self._target.list(keys_prefix(self._position.directory)):
            self._take_back_release(last)
            raise self._wrong_target(last, "which the consumer has archived last")

    def _take_back_release(self, last: ManifestEntry) -> None:
        """Hold retention, because the archive may be lost. An archiver that finds it releases the records again."""
        consumer = self._position.consumer
        if (consumer.released or 0) > consumer.begin and consumer.origin == self._position.origin:
            with suppress(IdConflict):  # another archiver works
                self._position.commit(consumer.position, last, released=0, fault="an archiver has found TARGET empty")

    def _check_other_archivers(self, previous_note: ManifestEntry | None) -> None:
        """Refuse to share the consumer with an archiver of another TARGET: each would mend after the other."""
        last = self._position.ledger.newest
        if last and last != previous_note and not find(self._target, last.name.path):
            raise self._wrong_target(last, "which another archiver has just recorded")

    def _wrong_target(self, note: ManifestEntry, why: str) -> CommandRejected:
        return CommandRejected(
            f"{self._target} does not have {note.name.path}, {why}",
            remedy="check TARGET, and give each one a consumer of its own with --consumer; to write all records that "
            f"the log still has to this one: replicad-cli consumers reset {self._position.consumer.name} --to start",
            exit_code=ExitCode.CONFIG,
        )


class _ArchiveRound:
    """One round. It raises IdConflict or _FileChanged if somebody else has acted meanwhile."""

    def __init__(self, client: Client, target: Target, position: ArchivePosition, observer: Observer) -> None:
        self._client = client
        self._target = target
        self._position = position
        self._ledger = position.ledger
        self._observer = observer
        self._inventory = self._new_inventory()
        self._end = 0  # the end of the chain, as far as it was walked
        self._last: ManifestEntry | None = None  # the file that ends there
        self._break: _Break | None = None

    @property
    def _consumer(self) -> Consumer:
        return self._position.consumer

    def _new_inventory(self) -> Inventory:
        """Return a view of TARGET that has no cached listings."""
        return Inventory(self._client, self._target, self._consumer, self._ledger, self._position.directory)

    def run(self, is_due: Callable[[Consumer], bool]) -> None:
        """Walk, extend and release. Raises TargetError at the end if the chain has a break."""
        # This fails if retention has dropped records that were neither archived nor given up. An admin must see that.
        check_kept(max(self._consumer.position, self._consumer.given_up), self._consumer.begin)
        try:
            store_keys(self._target, self._position.directory, self._client.status().public_keys)
        except TargetError as error:  # a restore can do without them, but not without the records
            self._observer.warn(f"the public keys were not stored: {error}")
        if self._consumer.released is None or self._consumer.origin != self._position.origin:
            # This is the first round for this consumer, or the first after a restore. The commit marks the consumer as
            # an archive of this log.
            self._position.commit(self._consumer.position, note=None)
        try:
            self._walk(read_below=0)  # files that the listing shows as unchanged are not read
            self._extend(is_due)
            if is_release_due(self._consumer):
                self._release()
        except (VerificationError, CommandRejected) as error:
            self._report_break(str(error))
            raise
        if self._break:
            raise TargetError(self._break.text)
        if self._consumer.fault:  # an earlier break is mended; a commit without a fault clears it
            self._position.commit(self._end, self._last)

    # --- the three steps ----------------------------------------------------------------------------------------------

    def _walk(self, *, read_below: int) -> None:
        """Go to the end of the chain, and mend it on the way. Read the files with records below ``read_below``."""
        self._end = self._consumer.begin
        self._last = None
        while self._end < self._consumer.commit_size:
            must_read = self._end < read_below and not self._break  # nothing is released behind a break
            try:
                if self._take_file(must_read=must_read):
                    continue
                if not self._mend():
                    break
            except TargetError as error:
                self._pass_break(error)
        if self._consumer.position != self._end:
            if self._consumer.position > max(self._end, self._consumer.given_up):
                self._observer.warn(
                    f"the consumer was moved to {self._consumer.position}, past records that are not archived; "
                    f"continuing at offset {self._end}"
                )
            self._commit()

    def _extend(self, is_due: Callable[[Consumer], bool]) -> None:
        """Add files to the end of the chain while ``is_due``."""
        stop = self._consumer.commit_size  # on a busy log, a file may always be due
        # A file that was written again can have a new SHA-256. `verify` reads only the archive, and reports that file
        # as replaced until the record with the new note (a correction) is archived too. So that record does not wait.
        while (self._end < stop and is_due(self._consumer)) or self._ledger.has_correction_from(self._end):
            if not self._take_file(must_read=False):
                self._write(self._consumer.commit_size)
            if self._consumer.position != self._end:
                self._commit()

    def _release(self) -> None:
        """Read the files of the expired records, and let retention drop those before the first break."""
        size = min(self._consumer.expired, self._end)
        self._inventory = self._new_inventory()
        self._walk(read_below=size)
        self._extend(is_due=lambda _: False)  # only for the notes of files that the walk has written again
        size = min(size, self._break.offset if self._break else self._end)
        if size > first_held_offset(self._consumer):
            self._commit(released=size)

    # --- one link of the chain ----------------------------------------------------------------------------------------

    def _take_file(self, *, must_read: bool) -> bool:
        """Continue the chain with a file that is there. Return False if none has the next record."""
        parted: list[
            ManifestEntry
        ] = []  # files whose later records differ from the log; they count only if no other fits
        for name, stored in self._inventory.candidates(self._end):
            if stored.current is None:
                self._put_back(name, stored)
                continue
            kind, note, reason = self._inventory.examine(name, stored, must_read=must_read)
            if kind is FileState.UNREADABLE and (name.first == self._end or self._ledger.of(name)):
                # Its name or its note shows that it is the next link. It may be intact, so it is not replaced.
                raise UnreadableFileError(f"{self._target}/{name.path}: {reason}")
            if kind is FileState.DAMAGED:
                self._set_aside(name, stored, reason)
            elif note and kind is FileState.PARTED:
                parted.append(note)
            elif note and note.end > self._end:
                self._append(note, is_new=False)
                return True
        for note in sorted(parted, key=lambda note: note.end, reverse=True):
            self._check_parting(note)
            if note.end > self._end:
                self._append(note, is_new=False)
                return True
        return False

    def _mend(self) -> bool:
        """Write the next file again. Return False if there never was one."""
        if lost := self._ledger.binding_for(self._end, self._end + 1):
            if self._end == self._consumer.begin and lost.name.first < self._end:
                self._observer.warn(
                    f"offsets {lost.name.first} to {self._end - 1} are LOST with {self._target}/{lost.name.path}: "
                    "the log has dropped them; look for a copy of that file"
                )
            self._observer.warn(f"{self._target}/{lost.name.path} is missing; writing it again from the log")
            self._write(lost.end)
        elif later := self._ledger.binding_for(self._end, self._consumer.commit_size):
            self._observer.warn(f"offsets {self._end} to {later.name.first - 1} were skipped; archiving them")
            self._write(later.name.first)
        else:
            return False
        return True

    def _write(self, stop: int) -> None:
        """Write the next file, which ends at ``stop`` at the latest, and make it the next link."""
        self._warn_of_late_start()
        stop = min(stop, self._consumer.commit_size)
        offsets = range(self._end, self._inventory.next_file_at(self._end, default=stop))
        note = write_file(self._client, self._target, self._position.directory, offsets, self._observer.progress)
        if note is None:  # another archiver was faster
            raise _FileChanged(f"offset {self._end}")
        self._append(note, is_new=True)

    def _append(self, note: ManifestEntry, *, is_new: bool) -> None:
        """Make a file the next link, and record it unless the log has its note."""
        is_recorded = note in self._ledger.binding and not is_new
        locked_until = None if is_recorded else self._target.protect(note.name.path)
        self._end = note.end
        self._last = note
        if not is_recorded:
            self._commit()
            self._observer.on_file_recorded(RecordedFile(note, is_new, locked_until))

    def _commit(self, *, released: int | None = None) -> None:
        """Set the position to the end of the chain. A reported fault stays."""
        self._position.commit(self._end, self._last, released=released, fault=self._consumer.fault)

    # --- what is wrong ------------------------------------------------------------------------------------------------

    def _set_aside(self, name: FileName, stored: StoredFile, reason: str) -> None:
        """Take a damaged file out of the archive. Always raises _FileChanged, so that TARGET is listed again."""
        if find(self._target, name.path) == stored:  # otherwise another archiver has mended it
            place = self._target.set_aside(stored)
            self._observer.warn(f"{self._target}/{name.path}: {reason}; it is kept aside as {place}")
            self._commit()  # moves the position back to this file, which also takes back a release of its records
        raise _FileChanged(name.path)

    def _put_back(self, name: FileName, stored: StoredFile) -> None:
        """Bring back the recorded version of a file that is deleted in a bucket, and then raise _FileChanged.

        That is better than writing the file again, because it may have records that the nodes have dropped. Without
        such a version, nothing happens.
        """
        hashes = {note.sha256 for note in self._ledger.of(name)}
        for version in reversed(stored.versions):
            with suppress(UnreadableFileError), self._target.open(name.path, version) as content:
                if sha256_of(content) in hashes:
                    self._target.create(name.path, content)
                    self._observer.warn(f"{self._target}/{name.path} was hidden; its version {version} is put back")
                    self._commit()
                    raise _FileChanged(name.path)

    def _pass_break(self, error: TargetError) -> None:
        """Hold retention at a file that cannot be mended, and go on behind it: new records need the archive, too."""
        lost = self._ledger.binding_for(self._end, self._end + 1)
        if lost is None:
            raise error
        if lost.end > self._consumer.given_up:
            self._report_break(f"offsets {self._end} to {lost.end - 1} are not safe in the archive: {error}")
        self._end = lost.end
        self._last = None

    def _report_break(self, text: str) -> None:
        """Report the first break to the cluster, and take back the release of the records from there on."""
        if self._break:
            return
        self._break = _Break(self._end, text)
        fault = text.encode("unicode_escape").decode()[:NOTE_CHARS]
        if fault != self._consumer.fault or (self._consumer.released or 0) > self._end:
            self._position.commit(self._end, self._last, fault=fault)

    def _check_parting(self, note: ManifestEntry) -> None:
        """Stop at a file with other records than the log has, unless the operator knows of that history."""
        place = f"{self._target}/{note.name.path}"
        if note.name.directory == self._position.directory:
            # Under one origin, a log only grows. So the file is forged, or is evidence that the log was rewritten.
            text = f"{place}: its records differ from those of the log from offset {note.end} on"
            raise VerificationError("root", f"{text}; find out who has written it, and move it out of the archive")
        # The file is from before a restore. A restored cluster may be only a drill, which must not write to the real
        # archive. So its first file needs an admin's consent: a reset of the consumer.
        has_own_files = self._position.directory in self._target.directories()
        if note.end >= self._end and not has_own_files and self._position.origin not in self._ledger.reset_in:
            raise CommandRejected(
                f"the log was restored or has lost data: from offset {note.end} on, its records are not those of "
                f"{place}",
                remedy="for a drill, use another TARGET; otherwise the archive keeps the former records, and to "
                f"continue with the new ones: replicad-cli consumers reset {self._consumer.name} --to {note.end}",
                exit_code=ExitCode.CONFIG,
            )

    def _warn_of_late_start(self) -> None:
        """Warn if the next file will have no predecessor, because the nodes have dropped the records before it."""
        if self._last or not self._end:
            return
        before = self._ledger.binding_for(self._end - 1, self._end)
        if before is None:
            self._observer.warn(
                f"records up to {self._end - 1} are not archived, unless older files have them: they were dropped"
            )
        elif before.end == self._consumer.begin and not find(self._target, before.name.path):
            self._observer.warn(
                f"{self._target}/{before.name.path} is missing, and the log has dropped its records; if an archiver "
                "has run with another TARGET, copy its files here"
            )
