"""Check an archive model (:mod:`replicad.archive.model`) for problems. Performs no I/O.

SQL engines read every file in the archive without verifying anything, so the archive must be checked separately. If the
checks pass, SQL queries return only records committed by a cluster that the policies trust, with no duplicates and no
gaps before the end of each history. Each function below checks one part of this guarantee and yields a problem for each
violation.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import takewhile
from typing import NamedTuple

from replicad.archive.layout import FileName, directory_of
from replicad.archive.model import Archive, ArchiveFile, History, PathVersions, Point
from replicad.errors import ColdFileError, UnreadableFileError, VerificationError
from replicad.log.checkpoint import Checkpoint, cluster_of
from replicad.log.erasure import Order, Orders
from replicad.log.keyring import Keyring
from replicad.log.policy import OUTDATED, PolicyFor

# These two `check` values mean that a file could not be checked, not that it was modified.
COLD = "cold"  # must be retrieved from cold storage first
UNREADABLE = "unreadable"
UNERASED = "unerased"  # the file is authentic, but an erasure order has not been applied to it


@dataclass(frozen=True, slots=True)
class VerifyOptions:
    """Specifies which part of the archive to verify, and which policies and checkpoints to verify it against."""

    policies: Sequence[PolicyFor] = ()
    keyring: Keyring | None = None  # verifies batch signatures
    all_signatures: bool = False  # otherwise only those of the anchors; see replicad.log.range_check
    erasure_keys: Sequence[str] = ()
    has_no_erasure_key: bool = False  # the user says that the cluster has none, so no order can be genuine
    origins: Sequence[str] = ()  # the origins that the policies cover
    kept: Mapping[str, Checkpoint] = field(default_factory=dict)  # the user's saved checkpoints, by file name
    consumer: str = "archive"  # the consumer whose position records contain the manifest entries
    cluster: str = ""  # "" selects all clusters
    from_offset: int = 0  # records below this offset may be missing or in cold storage
    expired_ms: int = 0  # files may also be missing before a verified one that was archived before this
    before_offset: int | None = None  # files that start at or after this offset are ignored

    @property
    def can_judge_orders(self) -> bool:
        """Whether a genuine erasure order can be told from a forged one."""
        return bool(self.erasure_keys) or self.has_no_erasure_key

    def includes(self, cluster: str) -> bool:
        """Return whether this cluster's files should be verified."""
        return not self.cluster or self.cluster == cluster


class Listing(NamedTuple):
    """The contents of TARGET, classified by path only."""

    names: Sequence[FileName]  # sorted by first offset
    unknown: Sequence[str]  # other paths that queries can read


class ArchiveProblem(NamedTuple):
    """A verification failure. The field names are part of the JSON output."""

    check: str  # a stable name
    path: str  # a file or directory, or "" for the whole archive
    text: str


class ArchiveRejected(Exception):
    """The files that a search needs have these problems."""

    def __init__(self, problems: Iterable[ArchiveProblem]) -> None:
        self.problems = list(dict.fromkeys(problems))
        super().__init__(self.problems)


class Remnant(NamedTuple):
    """A copy of an archive file that contains content covered by an order, or is unreadable and may contain it."""

    name: FileName
    path: str
    version: str
    offset: int  # the first such record
    is_current: bool  # queries read this copy


class ArchiveVerification(NamedTuple):
    """The result of a verification."""

    listing: Listing
    archives: Mapping[str, Archive]  # by cluster
    problems: list[ArchiveProblem]
    remnants: Sequence[Remnant]
    disowned: Sequence[Order] = ()  # not checked for remnants, because only other erasure keys have signed them


def check_archives(
    listing: Listing, archives: Mapping[str, Archive], remnants: Sequence[Remnant], options: VerifyOptions
) -> ArchiveVerification:
    """Run all checks and return the report."""
    unknown = "file is not part of the archive but is visible to queries"
    problems = [ArchiveProblem("unknown", path, unknown) for path in listing.unknown]
    problems += _missing_logs(archives.values(), options)
    for archive in archives.values():
        problems += file_problems(archive, options)
        problems += blanked_problems(archive)
    for remnant in remnants:
        if remnant.is_current:
            text = f"queries still return the content of offset {remnant.offset}, which an erasure order covers"
            problems.append(ArchiveProblem(UNERASED, remnant.path, text))
    for name, checkpoint in options.kept.items():
        problems += _against_checkpoint(archives.get(cluster_of(checkpoint.origin)), name, checkpoint)
    return ArchiveVerification(listing, archives, problems, remnants)


def file_problems(archive: Archive, options: VerifyOptions) -> list[ArchiveProblem]:
    """Return the problems in one cluster's files, deduplicated because histories can share files."""
    problems = [
        *unusable_problems(archive, options),
        *_hidden_versions(archive, options),
        *hash_problems(archive, options),
        *overlap_problems(archive),
        *gap_problems(archive, archive.histories, options),
        *_unproved(archive),
    ]
    return list(dict.fromkeys(problems))


def _missing_logs(archives: Iterable[Archive], options: VerifyOptions) -> Iterator[ArchiveProblem]:
    """Check that the archive contains every log listed in the policies.

    Each log normally has its own directory, unless all of its files were rebuilt after a restore. A log therefore also
    counts as present if its origin appears in the archived records.
    """
    directories: set[str] = set()
    for archive in archives:
        directories.update(archive.by_directory)
        directories.update(archive.proofs.directories)
        directories.update(entry.name.directory for entry in archive.unusable)
    if not directories:
        yield ArchiveProblem(
            "size", "", f"no files found for {options.cluster}" if options.cluster else "no files found"
        )
        return
    for origin in options.origins:
        if options.includes(cluster_of(origin)) and directory_of(origin) not in directories:
            text = "no files found for this log, although a policy lists it: they were removed or are not written yet"
            yield ArchiveProblem("missing", directory_of(origin), text)


def unusable_problems(archive: Archive, options: VerifyOptions) -> Iterator[ArchiveProblem]:
    """Check that every file is readable and consistent with its own footer."""
    for entry in archive.unusable:
        if not is_needless(entry, archive, options):
            yield ArchiveProblem(_check_of(entry.error), entry.name.path, str(entry.error))


def _check_of(error: Exception) -> str:
    """Return the name of the check that corresponds to a file error."""
    if isinstance(error, VerificationError):
        return error.check
    return COLD if isinstance(error, ColdFileError) else UNREADABLE


def is_needless(entry: PathVersions, archive: Archive, options: VerifyOptions) -> bool:
    """Return whether a file is in cold storage and lies entirely before ``from_offset``.

    A file in cold storage cannot be read, so its end offset is inferred from the start of a later file. For example,
    with ``--from 500``, a cold file that starts at offset 100 is not needed if another file starts at 400.
    """
    if not isinstance(entry.error, ColdFileError):
        return False
    return any(entry.name.first < file.name.first <= options.from_offset for file in archive.files)


def expired_files(archive: Archive, options: VerifyOptions) -> set[ArchiveFile]:
    """Return the files that ``--keep`` allows to be deleted, along with all records before them.

    They must precede all newer files of their history, and a checkpoint must confirm their age, so that a clock that
    was once set back excuses nothing. A later file's checkpoint will do, because a repaired file has a new one.
    """
    expired: set[ArchiveFile] = set()
    for history in archive.histories:
        files = (link.file for link in history.links)
        old = list(takewhile(lambda file: file.time_ms < options.expired_ms, files))
        while old and not archive.proofs.predates(old[-1], options.expired_ms):
            old.pop()
        expired.update(filter(archive.proofs.is_verified, old))
    return expired


def _hidden_versions(archive: Archive, options: VerifyOptions) -> Iterator[ArchiveProblem]:
    """Check that the verified version of each file is also the current version, because that is what queries read."""
    expired = expired_files(archive, options)
    for file in archive.files:
        entry = archive.entries[file.name]
        if entry.stored.current is None and file in expired:  # a versioned bucket's expiry rule only hides a file
            continue
        remedy = f"copy version {file.version} over it"
        if any(version.audit.erased_records > file.audit.erased_records for version in entry.files):
            # The order may be genuine but invisible to this policy, for example if it was committed after a restore.
            remedy = (
                "another version has erased records, so first verify the whole archive with the newest --policy added; "
                f"only if that erasure was not authorized, {remedy}"
            )
        if entry.stored.current is None:
            yield ArchiveProblem("version", file.name.path, f"file was deleted, so queries miss its records; {remedy}")
        elif not any(version.is_current and _is_equivalent(archive, version, file) for version in entry.files):
            yield ArchiveProblem(
                "version", file.name.path, f"file was overwritten, so queries return different records; {remedy}"
            )


def _is_equivalent(archive: Archive, version: ArchiveFile, best: ArchiveFile) -> bool:
    """Return whether two versions differ at most by a missing erasure, which is reported separately."""
    if version.sha256 == best.sha256:
        return True
    is_authentic = archive.proofs.has_verified_bytes(version) and version not in archive.proofs.blanked
    return is_authentic and version.end == best.end and version.audit.erased_records < best.audit.erased_records


def blanked_problems(archive: Archive) -> Iterator[ArchiveProblem]:
    """Check that a verified erasure record covers every erased record."""
    # If the erasure record may merely be unreadable or signed with retired keys, this is no evidence of tampering.
    unreadable = [entry for entry in archive.unusable if isinstance(entry.error, UnreadableFileError)]
    outdated = [erasure.order for file in archive.files if file.has_retired_signers for erasure in file.audit.erasures]
    plausible = Orders({*archive.proofs.orders, *outdated})
    for file in archive.files:
        if (offset := archive.proofs.blanked.get(file)) is None:
            continue
        text = f"the record at offset {offset} was erased, but no verified erasure record covers it"
        if file.audit.uncovered(plausible) is None:
            yield ArchiveProblem(OUTDATED, file.name.path, text)
        elif any(entry.name.first > offset for entry in unreadable):
            yield ArchiveProblem(UNREADABLE, file.name.path, f"{text}; it may be in a file that cannot be read")
        else:
            yield ArchiveProblem("erasure", file.name.path, text)


def hash_problems(archive: Archive, options: VerifyOptions) -> Iterator[ArchiveProblem]:
    """Check each file's SHA-256 against its manifest entry. For files without an entry, check the encoding instead."""
    replaced: set[ArchiveFile] = set()
    for history in archive.histories:
        ledger = archive.ledger_of(history)
        for file, stop, _ in history.links:
            if not archive.proofs.has_verified_bytes(file) and ledger.binding_for(file.name.first, stop):
                replaced.add(file)
    text = (
        f"SHA-256 does not match the hash that consumer {options.consumer} recorded in the log: "
        "the file was replaced, or the archive uses another --consumer"
    )
    for file in archive.files:
        if file in replaced:
            yield ArchiveProblem("hash", file.name.path, text)
        elif file.flaw and not archive.proofs.has_verified_bytes(file):
            yield ArchiveProblem(file.flaw.check, file.name.path, str(file.flaw))


def overlap_problems(archive: Archive) -> Iterator[ArchiveProblem]:
    """Check that no record is archived twice."""
    for earlier, later in archive.overlaps():
        text = f"records from offset {later.name.first} are also in {later.name.path}, so queries return duplicates"
        yield ArchiveProblem("overlap", earlier.name.path, text)


def gap_problems(archive: Archive, histories: Iterable[History], options: VerifyOptions) -> Iterator[ArchiveProblem]:
    """Check that each file continues from its predecessor."""
    unusable_at = {entry.name.first for entry in archive.unusable if not is_needless(entry, archive, options)}
    expired = expired_files(archive, options)
    for history in histories:
        for before, link in zip([None, *history.links], history.links, strict=False):
            name = link.file.name
            if name.first <= options.from_offset or (before and before.is_continued):
                continue
            end = before.stop if before else 0
            # A gap that starts with an unusable file has already been reported for that file.
            is_reported = any(end <= first <= max(end, options.from_offset) for first in unusable_at)
            if before and end == name.first:
                yield ArchiveProblem(
                    "root",
                    before.file.name.path,
                    f"file was changed: its final root does not match the start of {name.path}",
                )
            elif not is_reported and link.file not in expired:
                if before is None:
                    # The missing file may be the link to an earlier log's directory, whose records are still there.
                    end = max((file.end.size for file in archive.files if file.end.size < name.first), default=0)
                text = f"the records from offset {end} to {name.first - 1} are missing before this file"
                if link.file.time_ms < options.expired_ms:
                    text += ", whose age no cosignatures confirm, so it was archived late or a clock was wrong"
                remedy = f"--from {name.first}" + (" or a shorter --keep" if options.expired_ms else "")
                yield ArchiveProblem("gap", name.path, f"{text}; if that is intended, pass {remedy}")


def _unproved(archive: Archive) -> Iterator[ArchiveProblem]:
    """Check that the policies verify every directory and row."""
    if not archive.has_policies:
        return
    proofs = archive.proofs
    for directory, files in archive.by_directory.items():
        unproved = [file for file in files if file.end not in proofs.points]
        if unproved:
            offsets = f"offsets {proofs.size(unproved[0])} to {unproved[-1].end.size - 1}"
            check = OUTDATED if unproved[-1].has_retired_signers else "unproved"
            yield ArchiveProblem(check, unproved[0].name.path, f"{offsets} are not verified: {unproved[-1].rejection}")
        elif directory not in proofs.directories:
            check = OUTDATED if files[-1].has_retired_signers else "origin"
            yield ArchiveProblem(check, directory, f"this log's origin is not verified: {files[-1].rejection}")


def _against_checkpoint(archive: Archive | None, name: str, kept: Checkpoint) -> Iterator[ArchiveProblem]:
    """Check that the newest history contains the records covered by a saved checkpoint."""
    point = Point(kept.size, kept.root)
    if archive is None or not archive.histories:
        yield ArchiveProblem("size", "", f"records are missing: no files were verified for the cluster in {name}")
        return
    newest = archive.newest_history
    if point in newest.points:
        return
    with_point = [history for history in archive.histories if point in history.points]
    former = with_point[0] if with_point else None
    if former and newest.last.end not in former.points:  # the newest history has diverged and is not merely shorter
        offsets = f"offsets {former.shared_size(newest)} to {kept.size - 1} of checkpoint {name}"
        text = f"the newest history, {newest.directory}, abandoned {offsets}; only {former.directory} contains them"
        yield ArchiveProblem("history", "", text)
    elif newest.size < kept.size:
        sizes = f"the archive has {newest.size} records, but {name} shows that the log had {kept.size}"
        yield ArchiveProblem("size", "", f"records are missing, not verified or not archived yet: {sizes}")
    else:
        yield ArchiveProblem("root", "", f"no archived log matches checkpoint {name} at size {kept.size}")
