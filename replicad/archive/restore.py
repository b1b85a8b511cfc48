"""Convert one archived history into a backup file for ``replicad-cli restore``.

Each log has its own directory. A restore starts a new log that continues the old one's records, so a history can span
directories. In this example, a cluster with 50 records was restored from a backup with 35::

    directory log=A   [0 ---- 20)[20 ---+--- 50)        history A: both files in A
    directory log=B                     [35 ---- 60)    history B: A's files up to 35, then B's file

A history's last retention record determines its start offset. The backup needs only the records from there onward, plus
a log base in place of the older ones. The steps are:

1. Read the newest files until the start offset is known, then all files from that offset onward.
2. Select the history. If the selection could omit records, the user must choose explicitly.
3. Reread the history's files and copy their batches into the backup.

Note that a file's ``end`` is a point (size and root; see model.py), whereas a batch's ``end`` is just the offset after
its last record.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

from replicad.archive import parquet
from replicad.archive.keys import BatchKeys
from replicad.archive.layout import FileName, directory_of
from replicad.archive.model import Archive, ArchiveFile, ChainLink, History
from replicad.archive.reading import ArchiveReader
from replicad.archive.target import Target
from replicad.archive.tasks import workers_for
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
from replicad.log.body import encode_records
from replicad.log.chain import BatchChain
from replicad.log.erasure import Orders, erased_leaves
from replicad.log.keyring import NoKeyring
from replicad.log.order_book import OrderBook
from replicad.log.policy import OUTDATED
from replicad.log.range_check import runs_in
from replicad.log.state import Membership
from replicad.log.tree import Tree
from replicad.process.workers import stream_results
from replicad.progress import Progress, ReportProgress
from replicad.storage.backup import new_backup
from replicad.storage.copying import STEP_BYTES
from replicad.text.json_text import time_text

# --- read no more than is needed --------------------------------------------------------------------------------------


def history_to_restore(reader: ArchiveReader, *, log: str | None, unproved: bool) -> tuple[Archive, History]:
    """Select the history to restore and check that it has no gaps after its start offset.

    Args:
        reader: The archive reader. Its options must specify a cluster.
        log: The directory in which the history ends. Required if an automatic choice could lose records from another
            history.
        unproved: Whether to include records that cannot be verified with any policy.

    Returns:
        The archive files that were read, and the selected history.

    Raises:
        CommandRejected: The user must choose a history.
        VerificationError, TargetError: A required file is modified, missing, unverified or unreadable.
    """
    directory = f"log={log.removeprefix('log=').rstrip('/')}" if log else None

    def choose_and_check(archive: Archive) -> tuple[Archive, History]:
        history = _history_of(archive, directory or _only_directory(archive, reader.listing.names), unproved=unproved)
        possible_successors = set()
        if not directory:  # without an explicit choice, any known log could be this one's successor
            possible_successors = {*archive.proofs.directories, *map(directory_of, reader.options.origins)}
        _check_end(archive, history, possible_successors, unproved=unproved)
        _check_no_gaps(archive, history)
        return archive, history

    try:
        return choose_and_check(_read_to_begin(reader))
    except (CommandRejected, VerificationError):
        # Read all files before giving up. Older files may connect two chains, or a foreign file with a later name may
        # have masked a required one.
        return choose_and_check(reader.read_from(reader.options.cluster, 0))


def _read_to_begin(reader: ArchiveReader) -> Archive:
    """Read the archive files from the log's start offset onward.

    To determine the start offset, files are read from newest to oldest until a retention record is found.
    """
    cluster = reader.options.cluster
    starts_newest_first = [name.first for name in reader.names_newest_first(cluster, 0)]
    count = 1
    while count < len(starts_newest_first):
        histories = reader.read_from(cluster, starts_newest_first[count - 1]).histories
        # Histories are sorted best first, so the first is the likely choice.
        if histories and histories[0].retain:
            return reader.read_from(cluster, histories[0].begin)
        count *= 2  # each step rebuilds the model, and should have a file for every core
    return reader.read_from(cluster, 0)


# --- choose -----------------------------------------------------------------------------------------------------------


def _only_directory(archive: Archive, names: Sequence[FileName]) -> str:
    """Automatically select the history to restore and return its directory.

    Raises CommandRejected if the archive has no histories, or if the selection could lose records from another history.
    """
    if not archive.histories:
        raise no_choice_error(archive)
    best, *others = archive.histories  # sorted with verified histories first, then by decreasing size
    # Suppose that the files in `best.directory` start at 500 and the log's start offset is 800. A history that ends at
    # 400 is just an old part of the archive that the backup does not need. One that ends at 600 may contain records
    # that an earlier restore abandoned, so the user must choose.
    irrelevant_below = min(best.begin, *(name.first for name in names if name.directory == best.directory))
    if any(other.directory != best.directory and other.size > irrelevant_below for other in others):
        raise no_choice_error(archive)
    return best.directory


def no_choice_error(archive: Archive) -> Exception:
    """Build an error that lists the available histories or explains why there are none."""
    if not archive.histories:
        if archive.unusable:
            return unusable_error(archive, archive.unusable[-1].name, "none of the cluster's files is usable")
        text = "the archive contains no log for the cluster"
        return CommandRejected(text, remedy="check TARGET and the policy or config", exit_code=ExitCode.USAGE)
    lines = ["the archive contains these histories for the cluster:"]
    for history in archive.histories:
        shared = max((history.shared_size(other) for other in archive.histories if other is not history), default=0)
        proof = "verified" if archive.proofs.is_verified(history.last) else "not verified by the specified keys"
        lines.append(
            f"{history.directory}: {history.size} records up to {time_text(history.time_ms)}; "
            f"{history.size - shared} unique to this history; {proof}"
        )
    return CommandRejected("\n  ".join(lines), remedy="choose one with --log FOLDER", exit_code=ExitCode.USAGE)


def _history_of(archive: Archive, directory: str, *, unproved: bool) -> History:
    """Return the history that ends at a directory's last verified file.

    If ``unproved`` is set or no file is verified, the history ends at the directory's last file instead.
    """
    if directory not in archive.by_directory:
        raise no_choice_error(archive)
    files = archive.by_directory[directory]
    verified = list(filter(archive.proofs.is_verified, files))
    candidates = verified if verified and not unproved else files
    last = max(candidates, key=lambda file: file.end.size)
    history = archive.history_to(last)
    # A verified file outside this history means that the nodes signed two different logs.
    for file in verified:
        if file.end not in history.points and file.end.size > history.begin:
            text = f"{file.name.path} is verified but contradicts {history.last.name.path}"
            raise VerificationError(
                "root", f"{text}; restore from a copy of the archive that contains only one of the two files"
            )
    return history


def _check_end(archive: Archive, history: History, possible_successors: set[str], *, unproved: bool) -> None:
    """Check that the history is verified and that restoring it would not omit any newer files.

    Args:
        archive: The files that have been read.
        history: The history to restore.
        possible_successors: The directories of logs that may have continued this history after an earlier restore.
        unproved: Whether to allow unverified records.
    """
    files = archive.by_directory[history.directory]
    unproved_files = [file for file in files if file.end.size > history.size]
    if not archive.proofs.is_verified(history.last):
        unproved_files = files
    if unproved_files and not unproved:
        first = unproved_files[0].name.first
        leave_out = f"--before {first} to omit them, " if first else ""
        if archive.proofs.is_verified(history.last) and first < history.size:
            # The file overlaps verified files, which --before could exclude as well.
            first = history.size
            leave_out = f"a copy of the archive without {unproved_files[0].name.path}, "
        text = f"the records from offset {first} onward are not verified: {unproved_files[-1].rejection}"
        text += f"; use the --policy that applied when they were archived, {leave_out}or --unproved"
        if unproved_files[-1].has_retired_signers:
            _check_no_gaps(archive, archive.history_to(unproved_files[-1]))  # a changed file is the more serious error
            raise OutdatedPolicyError(OUTDATED, text)
        raise VerificationError("unproved", text)
    for entry in archive.unusable:
        name = entry.name
        if name.directory == history.directory and name.first >= history.size:
            raise unusable_error(
                archive, name, f"to restore only the records that precede this file, pass --before {name.first}"
            )
        # If another log's last file is unusable, that log could be newer and contain any number of records. Ignore the
        # file only if it starts before the restored range: below the start offset or before a gap in this history.
        # _check_no_gaps reports such a gap if its records are needed.
        is_last = all(file.name < name for file in archive.by_directory.get(name.directory, ()))
        is_other_log = name.directory != history.directory and name.directory in possible_successors
        if is_other_log and is_last and name.first >= max(history.begin, history.unbroken_from):
            raise unusable_error(archive, name, f"to restore without this file, pass --log {history.directory}")


def _check_no_gaps(archive: Archive, history: History) -> None:
    """Raise an error if any records at or after the start offset are missing."""
    first = history.unbroken_from
    if first <= history.begin:
        return
    why = "no retention record allows their deletion"
    if history.begin:
        why = f"the last retention record sets the start offset to {history.begin}"
    intact_end = max((link.stop for link in history.links if link.stop <= first), default=0)
    in_gap = [entry.name for entry in archive.unusable if intact_end <= entry.name.first < first]
    if in_gap:
        raise unusable_error(
            archive, in_gap[-1], f"the records below offset {first} are required for the restore, because {why}"
        )
    raise VerificationError(
        "gap",
        f"records below offset {first} are missing from the archive, although {why}; run `replicad-archive verify`",
    )


def unusable_error(archive: Archive, name: FileName, consequence: str) -> Exception:
    """Build the error for a required file: TargetError if it is unreadable, VerificationError if it is corrupt."""
    error = archive.entries[name].error
    text = f"{name.path}: {error}; {consequence}"
    return TargetError(text) if isinstance(error, UnreadableFileError) else VerificationError(error.check, text)


# --- write ------------------------------------------------------------------------------------------------------------


def write_backup(
    target: Target,
    archive: Archive,
    history: History,
    out: Path,
    *,
    keys: BatchKeys,
    book: OrderBook,
    progress: ReportProgress,
) -> None:
    """Write the history's retained records and all orders to a new backup file.

    Only trusted orders are applied. A record that is already erased may also be covered by a verified erasure record,
    or by one in this history if the user has accepted it unproved.

    Raises VerificationError or StorageError.
    """
    own = [erasure.order for file, stop, _ in history.links for erasure in file.audit.erasures if erasure.offset < stop]
    accepted = Orders({*own, *archive.proofs.orders, *book.trusted})
    links = [link for link in history.links if link.stop > history.begin]
    last = history.last
    files = {link.file.name: link.file for link in links}
    # Only one process can write the backup, and a second one is enough to keep it busy.
    read = partial(_read_history, target, links, accepted=accepted, applied=book.trusted, begin=history.begin)
    workers = workers_for(sum(archive.entries[name].stored.size_bytes for name in files))
    with new_backup(out, cluster=last.name.cluster, node="archive", note=last.consistency.text) as store:
        # `keys` checks the signatures, and _read_history() the erased records.
        chain = BatchChain(cluster=last.name.cluster, keyring=NoKeyring().accepting_erased())
        last_signer = ""
        for name, step in stream_results([read], workers):
            checked = []
            with _naming(name):
                for part, unchecked_heads in step:
                    heads = list(_signed(unchecked_heads, keys, archive, files[name]))
                    last_signer = heads[-1].signer
                    if history.retain and not store.begin:  # the first batch after the deleted records
                        base = _base_before(heads[0], history.retain, part.before)
                        store.install(base, chain.start_at(base, replace(heads[0], body=encode_records(part.records))))
                    else:
                        checked.append(chain.add_range(heads, part.block, part.records))
            if checked:
                store.append_ranges(checked)
            progress(Progress("writing", chain.tree.size - history.begin, history.size - history.begin))
        if (chain.tree.size, chain.tree.root()) != last.end:
            raise VerificationError("root", "the archive changed while it was being read")
        store.store_orders([order for order in book.orders if order.signatures])  # `restore` verifies them
        store.set_commit_size(chain.tree.size)
        # In a valid log, the promised epoch is at least the epoch of the last record.
        store.set_promise(chain.last_epoch, last_signer, Membership(last.name.log_id))


@contextmanager
def _naming(name: FileName) -> Iterator[None]:
    """Convert an error in a file's content to a VerificationError with its path."""
    try:
        yield
    except (PeerError, VerificationError) as exc:
        check = exc.reason if isinstance(exc, PeerError) else exc.check
        raise VerificationError(check, f"{name.path}: {exc}") from exc


def _signed(heads: Sequence[Batch], keys: BatchKeys, archive: Archive, file: ArchiveFile) -> Iterator[Batch]:
    """Check a file's signatures. If no known key matches, re-sign a verified batch and reject any other."""
    proved_size = archive.proofs.size(file)
    # If the log vouches for the file's bytes, nobody has changed a signature, and it remains to identify the keys.
    is_authentic = archive.proofs.has_verified_bytes(file)
    for run in runs_in(heads):
        if is_authentic and len(run) > 2 and keys.are_signed_by_one_key(run):
            yield from run
        else:
            yield from (keys.verify_or_re_sign(batch, is_verified=batch.end <= proved_size) for batch in run)


def _base_before(first: Batch, retain: RetentionRecord, dropped: Tree) -> Base:
    """Return the log base that replaces the records before the first retained batch. Raises PeerError."""
    if first.first_offset != retain.begin:
        raise PeerError("gap", f"the start offset {retain.begin} is not on a batch boundary")
    return Base(retain, dropped.edge())


def _read_history(
    target: Target, links: Sequence[ChainLink], *, accepted: Orders, applied: Orders, begin: int
) -> Iterator[tuple[FileName, list[tuple[parquet.ArchivedRange, list[Batch]]]]]:
    """Yield the ranges from ``begin`` onward with the orders applied, and their heads. Raises VerificationError.

    They come in steps of one transaction. The first range consists of one batch, which a log base needs.
    """
    for file, stop, _ in links:
        step = []
        size_bytes = 0
        with _naming(file.name), target.open(file.name.path, file.version) as content:
            for part in parquet.FileReader(content, file.name).ranges([begin, begin + 1, stop]):
                if part.block.first_offset < begin or part.block.end > stop:
                    continue
                for leaf in erased_leaves(part.records):
                    if not accepted.covers(leaf.id, offset=leaf.offset, time_ms=leaf.time_ms):
                        text = (
                            f"the record at offset {leaf.offset} was erased, but no verified erasure record covers it"
                        )
                        raise VerificationError("erasure", f"{text}, and no order that an --erasure-key has signed")
                step.append((part.with_orders_applied(applied), part.heads()))
                size_bytes += part.block.size_bytes + sum(map(len, part.records.leaves))
                if size_bytes >= STEP_BYTES:
                    yield file.name, step
                    step = []
                    size_bytes = 0
        yield file.name, step
