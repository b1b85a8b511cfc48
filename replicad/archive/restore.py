"""Turn one history of an archive into a backup file, from which ``replicad-cli restore`` restores the nodes.

Each *log* has a name, its *origin*, and one *directory* of files. A restore begins a new log, which continues the
records of the old one. A *history* is a chain of files in which each continues the one before, also across directories.
This cluster had 50 records, and was then restored from a backup with 35::

    directory log=A   [0 ---- 20)[20 ---+--- 50)        history A: the two files of A
    directory log=B                     [35 ---- 60)    history B: those of A up to 35, then the file of B

A *point* is a size of the log with its Merkle root. The ``end`` of a file is a point, whereas the ``end`` of a batch is
only the offset after its last record. A *policy* has the public keys that the user trusts. Records are *proved* if
these keys have signed a point that covers them (model.py).

The *begin* of a history is the oldest offset that the nodes still kept, according to its last *retain record*. A backup
needs only the records from there on, and a *base*: the hashes that stand for the older ones.

1. Read the newest files until the begin is known, and then the files from the begin on.
2. Choose the history. Records are never left out silently: if that could happen, the user must choose.
3. Read its files again, and copy their batches into the backup.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from replicad.archive import parquet
from replicad.archive.keys import BatchKeys
from replicad.archive.layout import FileName, directory_of
from replicad.archive.model import Archive, ChainLink, History
from replicad.archive.reading import ArchiveReader, Progress
from replicad.archive.target import Target
from replicad.errors import (
    CommandRejected,
    ExitCode,
    OutdatedPolicyError,
    PeerError,
    TargetError,
    UnreadableFileError,
    VerificationError,
)
from replicad.log.base import Base, RetentionRecord
from replicad.log.batch import Batch
from replicad.log.body import encode_records, leaf_hashes_of
from replicad.log.keyring import NoKeyring
from replicad.log.policy import OUTDATED
from replicad.log.state import Membership
from replicad.log.tree import Tree, tree_from_edge
from replicad.storage.backup import new_backup
from replicad.storage.copying import LogCopy
from replicad.wire.json_text import time_text

# --- read no more than is needed --------------------------------------------------------------------------------------


def history_to_restore(reader: ArchiveReader, *, log: str | None, unproved: bool) -> tuple[Archive, History]:
    """Return the files that were read, and the history to restore, which is whole from its begin on.

    Args:
        reader: of the archive; it must name one cluster.
        log: the directory in which the history ends. Without it, no other history may have records of its own.
        unproved: also take records that no policy proves.

    Raises:
        CommandRejected: the user must choose.
        VerificationError, TargetError: a file that is needed is changed, missing or not proved; or cannot be read.
    """
    directory = f"log={log.removeprefix('log=').rstrip('/')}" if log else None

    def choose_and_check(archive: Archive) -> tuple[Archive, History]:
        history = _history_of(archive, directory or _only_directory(archive, reader.listing.names), unproved=unproved)
        possible_successors = set()
        if not directory:  # the user has not chosen, so any log that is known to exist may continue this one
            possible_successors = {*archive.proofs.directories, *map(directory_of, reader.options.origins)}
        _check_end(archive, history, possible_successors, unproved=unproved)
        _check_whole(archive, history)
        return archive, history

    try:
        return choose_and_check(_read_to_begin(reader))
    except (CommandRejected, VerificationError):
        # Read all files before giving up. Older ones may join two chains, or a foreign file with a later name may have
        # hidden one that is needed.
        return choose_and_check(reader.read_from(reader.options.cluster, 0))


def _read_to_begin(reader: ArchiveReader) -> Archive:
    """Read ever more of the newest files until one has a retain record, and then those from its begin on."""
    cluster = reader.options.cluster
    starts_newest_first = [name.first for name in reader.names_newest_first(cluster, 0)]
    count = 1
    while count < len(starts_newest_first):
        histories = reader.read_from(cluster, starts_newest_first[count - 1]).histories
        # Histories are sorted: proved ones first, and then the longest. So the first is the likely choice.
        if histories and histories[0].retain:
            return reader.read_from(cluster, histories[0].begin)
        count += 1 + count // 8  # the steps grow, because each one builds the model again
    return reader.read_from(cluster, 0)


# --- choose -----------------------------------------------------------------------------------------------------------


def _only_directory(archive: Archive, names: Sequence[FileName]) -> str:
    """Return the directory of the history that leaves no records out. Raises CommandRejected if there is none."""
    if not archive.histories:
        raise _no_choice_error(archive)
    best, *others = archive.histories  # proved ones come first, and then the longest
    # Suppose that the directory of `best` starts at offset 500, and its begin is 800. Another history that ends at 400
    # is only an old part of the archive, of which the backup needs nothing. One that ends at 600 may have records that
    # an earlier restore gave up, so the user must choose.
    irrelevant_below = min(best.begin, *(name.first for name in names if name.directory == best.directory))
    if any(other.directory != best.directory and other.size > irrelevant_below for other in others):
        raise _no_choice_error(archive)
    return best.directory


def _no_choice_error(archive: Archive) -> Exception:
    """Return the error that lists the histories to choose from, or says why there is none."""
    if not archive.histories:
        if archive.unusable:
            return _unusable_error(archive, archive.unusable[-1].name, "no file of the cluster can be used")
        text = "the archive has no log of the cluster"
        return CommandRejected(text, remedy="check TARGET, and the policy or config", exit_code=ExitCode.USAGE)
    lines = ["the archive has these histories of the cluster:"]
    for history in archive.histories:
        shared = max((history.shared_size(other) for other in archive.histories if other is not history), default=0)
        proof = "proved" if archive.proofs.is_proved(history.last) else "not proved by the given keys"
        lines.append(
            f"{history.directory}: {history.size} records, the last of {time_text(history.time_ms)}; "
            f"{history.size - shared} are in no other; {proof}"
        )
    return CommandRejected("\n  ".join(lines), remedy="choose one with --log FOLDER", exit_code=ExitCode.USAGE)


def _history_of(archive: Archive, directory: str, *, unproved: bool) -> History:
    """Return the history up to the last proved file of a directory.

    With ``unproved``, or if no file is proved, it goes up to the last file.
    """
    if directory not in archive.by_directory:
        raise _no_choice_error(archive)
    files = archive.by_directory[directory]
    proved = list(filter(archive.proofs.is_proved, files))
    candidates = proved if proved and not unproved else files
    last = max(candidates, key=lambda file: file.end.size)
    history = archive.history_to(last)
    # A proved file that this history does not pass shows that the nodes have signed two different logs.
    for file in proved:
        if file.end not in history.points and file.end.size > history.begin:
            text = f"{file.name.path} is proved, and contradicts {history.last.name.path}"
            raise VerificationError("root", f"{text}; restore from a copy of the archive with only one of them")
    return history


def _check_end(archive: Archive, history: History, possible_successors: set[str], *, unproved: bool) -> None:
    """Raise an error if the history is not proved, or if files that may continue it would be left out.

    ``possible_successors`` are the directories of logs that may have continued this one after a restore. ``unproved``
    is the user's permission to restore records without a proof.
    """
    files = archive.by_directory[history.directory]
    unproved_files = [file for file in files if file.end.size > history.size]
    if not archive.proofs.is_proved(history.last):
        unproved_files = files
    if unproved_files and not unproved:
        first = unproved_files[0].name.first
        leave_out = f"--before {first} to leave them out, " if first else ""
        if archive.proofs.is_proved(history.last) and first < history.size:
            # The file overlaps proved ones, which --before could leave out with it.
            first = history.size
            leave_out = f"a copy of the archive without {unproved_files[0].name.path}, "
        text = f"the records from offset {first} on are not proved: {unproved_files[-1].refusal}"
        text += f"; give the --policy of that time, {leave_out}or --unproved"
        if unproved_files[-1].has_retired_signers:
            _check_whole(archive, archive.history_to(unproved_files[-1]))  # a changed file is the more serious error
            raise OutdatedPolicyError(OUTDATED, text)
        raise VerificationError("unproved", text)
    for entry in archive.unusable:
        name = entry.name
        if name.directory == history.directory and name.first >= history.size:
            raise _unusable_error(archive, name, f"to restore only the records before it, give --before {name.first}")
        # If the last file of another log is unusable, that log may be the newer one, with any number of records. It is
        # ignored only if it starts before the part that is restored: below the begin, or before a gap in this history.
        # _check_whole reports such a gap if its records are needed.
        is_last = all(file.name < name for file in archive.by_directory.get(name.directory, ()))
        is_other_log = name.directory != history.directory and name.directory in possible_successors
        if is_other_log and is_last and name.first >= max(history.begin, history.unbroken_from):
            raise _unusable_error(archive, name, f"to restore without it, give --log {history.directory}")


def _check_whole(archive: Archive, history: History) -> None:
    """Raise an error if records from the begin on are missing."""
    first = history.unbroken_from
    if first <= history.begin:
        return
    why = "no retain record drops them"
    if history.begin:
        why = f"the last retain record keeps those from offset {history.begin} on"
    intact_end = max((link.stop for link in history.links if link.stop <= first), default=0)
    in_gap = [entry.name for entry in archive.unusable if intact_end <= entry.name.first < first]
    if in_gap:
        raise _unusable_error(archive, in_gap[-1], f"the records below offset {first} are needed: {why}")
    raise VerificationError(
        "gap", f"records below offset {first} are missing, and {why}; run `replicad-archive verify`"
    )


def _unusable_error(archive: Archive, name: FileName, consequence: str) -> Exception:
    """Return the error for a needed file: TargetError if it cannot be read, and VerificationError if it is damaged."""
    error = archive.entries[name].error
    text = f"{name.path}: {error}; {consequence}"
    return TargetError(text) if isinstance(error, UnreadableFileError) else VerificationError(error.check, text)


# --- write ------------------------------------------------------------------------------------------------------------


def write_backup(
    target: Target, archive: Archive, history: History, out: Path, *, keys: BatchKeys, progress: Progress
) -> None:
    """Write the records from the history's begin on to a new file. Raises VerificationError, StorageError."""
    links = [link for link in history.links if link.stop > history.begin]
    first = links[0].file
    last = history.last
    with target.open(first.name.path, first.version) as content:
        # The tree over the records below the begin. The first file may have some of them, which are added below.
        dropped = tree_from_edge(first.name.first, parquet.FileReader(content, first.name).footer.edge)
    with new_backup(out, cluster=last.name.cluster, node="archive", note=last.consistency.text) as store:
        copy = LogCopy(store, cluster=last.name.cluster, keyring=NoKeyring())  # `keys` checks the signatures
        last_signer = ""
        for link in links:
            proved_size = archive.proofs.size(link.file)
            try:
                for archived in _batches(target, link):
                    if archived.first_offset < history.begin:
                        dropped.append(leaf_hashes_of(archived))
                        continue
                    # If no known key matches its signature, a proved batch gets a new one. Any other is refused.
                    batch = keys.verify_or_sign_again(archived, is_proved=archived.end <= proved_size)
                    if history.retain and not store.begin:  # the first batch of a log that has dropped records
                        copy.begin_at(_base_before(batch, history.retain, dropped), batch)
                    else:
                        copy.add(batch)
                    last_signer = batch.signer
            except (PeerError, VerificationError) as exc:
                check = exc.reason if isinstance(exc, PeerError) else exc.check
                raise VerificationError(check, f"{link.file.name.path}: {exc}") from exc
            progress((link.stop - history.begin) / (history.size - history.begin))
        if (copy.tree.size, copy.tree.root()) != last.end:
            raise VerificationError("root", "the archive has changed while it was read")
        copy.flush()
        store.set_commit_size(copy.tree.size)
        # A valid log has accepted (promised) at least the epoch of its last record.
        store.set_promise(copy.last_epoch, last_signer, Membership(last.name.log_id))


def _base_before(first: Batch, retain: RetentionRecord, dropped: Tree) -> Base:
    """Return the base that stands for the dropped records before the first kept batch. Raises PeerError."""
    if first.first_offset != retain.begin:
        raise PeerError("gap", f"no batch begins at the retained offset {retain.begin}")
    return Base(retain, dropped.edge())


def _batches(target: Target, link: ChainLink) -> Iterator[Batch]:
    """Yield those batches of a file that belong to the history, with their bodies."""
    with target.open(link.file.name.path, link.file.version) as content:
        for head, records, _ in parquet.FileReader(content, link.file.name).batches():
            if head.end <= link.stop:
                yield replace(head, body=encode_records(records))
