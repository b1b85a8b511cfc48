"""Judge an archive (:mod:`replicad.archive.model`). Nothing here does I/O.

If there is no problem, queries return only records that a cluster of the policies has committed, none twice, and none
is missing before the end of each history. Each function below checks one part of that guarantee: its
docstring states what must hold, and it yields a problem for each violation.

A *policy* has the public keys that the user trusts, and a *history* is a chain of files. "Queries" are those of SQL
engines, which read all files of the archive and verify nothing.

A *checkpoint* is a size and Merkle root of the log that the nodes have signed. Records are *proved* if a checkpoint
that a policy accepts covers them. An *origin* is the name of a log in checkpoints; a restore changes it. In a bucket,
one path can have several *versions*. A *point* is a size of the log with its root. A *cold* file is in a storage class
from which it must be retrieved before it can be read.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from replicad.archive.layout import FileName, directory_of
from replicad.archive.model import Archive, ArchiveFile, PathVersions, Point
from replicad.errors import ColdFileError, VerificationError
from replicad.log.checkpoint import Checkpoint, cluster_of
from replicad.log.keyring import Keyring
from replicad.log.policy import OUTDATED, PolicyFor

# These two values of `check` mean that a file could not be checked, which is no sign of a change.
COLD = "cold"  # it is in cold storage
UNREADABLE = "unreadable"


@dataclass(frozen=True, slots=True)
class VerifyOptions:
    """What to verify, and with which evidence."""

    policies: Sequence[PolicyFor] = ()
    keyring: Keyring | None = None  # for the signatures of batches
    origins: Sequence[str] = ()  # the names of the logs for which the policies have keys
    kept: Mapping[str, Checkpoint] = field(default_factory=dict)  # checkpoints that the user has kept, by file name
    consumer: str = "archive"  # the one whose records have the hashes of the files
    cluster: str = ""  # "": all
    from_offset: int = 0  # records below it may be missing, or in cold storage
    before_offset: int | None = None  # files that begin here or later are ignored

    def includes(self, cluster: str) -> bool:
        """Return whether the files of this cluster must be verified."""
        return not self.cluster or self.cluster == cluster


class Listing(NamedTuple):
    """What TARGET has, by the paths alone."""

    names: Sequence[FileName]  # sorted by first offset
    unknown: Sequence[str]  # other paths that queries can read


class ArchiveProblem(NamedTuple):
    """A reason why the verification fails. Its fields are also those of the JSON output."""

    check: str  # a stable name
    path: str  # of a file or a directory; "" for the whole archive
    text: str


class ArchiveVerification(NamedTuple):
    """The result of a verification."""

    listing: Listing
    archives: Mapping[str, Archive]  # by cluster
    problems: list[ArchiveProblem]


def judge(listing: Listing, archives: Mapping[str, Archive], options: VerifyOptions) -> ArchiveVerification:
    """Return the report with all problems."""
    unknown = "it is no file of the archive, and queries can read it"
    problems = [ArchiveProblem("unknown", path, unknown) for path in listing.unknown]
    problems += _missing_logs(archives.values(), options)
    for archive in archives.values():
        problems += file_problems(archive, options)
    for name, checkpoint in options.kept.items():
        problems += _against_checkpoint(archives.get(cluster_of(checkpoint.origin)), name, checkpoint)
    return ArchiveVerification(listing, archives, problems)


def file_problems(archive: Archive, options: VerifyOptions) -> list[ArchiveProblem]:
    """Return the problems of one cluster's files. Histories share files, but each problem appears once."""
    problems = [
        *_unusable(archive, options),
        *_hidden_versions(archive),
        *_changed_bytes(archive, options),
        *_repeated_records(archive),
        *_breaks(archive, options),
        *_unproved(archive),
    ]
    return list(dict.fromkeys(problems))


def _missing_logs(archives: Iterable[Archive], options: VerifyOptions) -> Iterator[ArchiveProblem]:
    """The log of each policy is there. If all its files were written again after a restore, its records name it."""
    directories: set[str] = set()
    for archive in archives:
        directories.update(archive.by_directory)
        directories.update(archive.proofs.directories)
        directories.update(entry.name.directory for entry in archive.unusable)
    if not directories:
        yield ArchiveProblem(
            "size", "", f"it has no files of {options.cluster}" if options.cluster else "it has no files"
        )
        return
    for origin in options.origins:
        if options.includes(cluster_of(origin)) and directory_of(origin) not in directories:
            text = "a policy is for this log, and it has no files: they were removed, or none was written yet"
            yield ArchiveProblem("missing", directory_of(origin), text)


def _unusable(archive: Archive, options: VerifyOptions) -> Iterator[ArchiveProblem]:
    """Each file can be read, and agrees with its own footer."""
    for entry in archive.unusable:
        if not is_needless(entry, archive, options):
            yield ArchiveProblem(_check_of(entry.error), entry.name.path, str(entry.error))


def _check_of(error: Exception) -> str:
    """Return the name of the check that a file with this error has failed."""
    if isinstance(error, VerificationError):
        return error.check
    return COLD if isinstance(error, ColdFileError) else UNREADABLE


def is_needless(entry: PathVersions, archive: Archive, options: VerifyOptions) -> bool:
    """Return whether a cold file lies before ``from_offset``. Its own end is unknown, so a later file tells.

    With ``--from 500``, a cold file at offset 100 is not needed if another file begins at 400: it must end by then.
    """
    if not isinstance(entry.error, ColdFileError):
        return False
    return any(entry.name.first < file.name.first <= options.from_offset for file in archive.files)


def _hidden_versions(archive: Archive) -> Iterator[ArchiveProblem]:
    """Queries get the version that is verified."""
    for file in archive.files:
        entry = archive.entries[file.name]
        remedy = f"copy its version {file.version} over it"
        if entry.stored.current is None:
            yield ArchiveProblem("version", file.name.path, f"it was deleted, so queries miss its records; {remedy}")
        elif not any(version.is_current and version.sha256 == file.sha256 for version in entry.files):
            yield ArchiveProblem(
                "version", file.name.path, f"it was overwritten, so queries get other records; {remedy}"
            )


def _changed_bytes(archive: Archive, options: VerifyOptions) -> Iterator[ArchiveProblem]:
    """A file is the one that the log has recorded for its records. Until it has one, the file has our encoding."""
    replaced: set[ArchiveFile] = set()
    for history in archive.histories:
        ledger = archive.ledger_of(history)
        for file, stop, _ in history.links:
            if not archive.proofs.has_proved_bytes(file) and ledger.binding_for(file.name.first, stop):
                replaced.add(file)
    text = (
        f"its SHA-256 is not the one that the consumer {options.consumer} has recorded in the log: "
        "it was replaced, or the archive has another --consumer"
    )
    for file in archive.files:
        if file in replaced:
            yield ArchiveProblem("hash", file.name.path, text)
        elif file.flaw and not archive.proofs.has_proved_bytes(file):
            yield ArchiveProblem(file.flaw.check, file.name.path, str(file.flaw))


def _repeated_records(archive: Archive) -> Iterator[ArchiveProblem]:
    """No record is there twice."""
    for earlier, later in archive.overlaps():
        text = f"its records from offset {later.name.first} on are also in {later.name.path}, so queries get both"
        yield ArchiveProblem("overlap", earlier.name.path, text)


def _breaks(archive: Archive, options: VerifyOptions) -> Iterator[ArchiveProblem]:
    """Each file continues the one before it."""
    unusable_at = {entry.name.first for entry in archive.unusable if not is_needless(entry, archive, options)}
    for history in archive.histories:
        for before, link in zip([None, *history.links], history.links, strict=False):
            name = link.file.name
            if name.first <= options.from_offset or (before and before.is_continued):
                continue
            end = before.stop if before else 0
            # A gap that begins with an unusable file is reported as the problem of that file.
            is_reported = any(end <= first <= max(end, options.from_offset) for first in unusable_at)
            if before and end == name.first:
                yield ArchiveProblem(
                    "root", before.file.name.path, f"it was changed: {name.path} continues other records"
                )
            elif not is_reported:
                text = f"the records from offset {end} to {name.first - 1} are missing before it"
                yield ArchiveProblem("gap", name.path, f"{text}; if that is intended, give --from {name.first}")


def _unproved(archive: Archive) -> Iterator[ArchiveProblem]:
    """The policies prove each directory and each row."""
    if not archive.has_policies:
        return
    proofs = archive.proofs
    for directory, files in archive.by_directory.items():
        unproved = [file for file in files if file.end not in proofs.points]
        if unproved:
            offsets = f"offsets {proofs.size(unproved[0])} to {unproved[-1].end.size - 1}"
            check = OUTDATED if unproved[-1].has_retired_signers else "unproved"
            yield ArchiveProblem(check, unproved[0].name.path, f"{offsets} are not proved: {unproved[-1].refusal}")
        elif directory not in proofs.directories:
            check = OUTDATED if files[-1].has_retired_signers else "origin"
            yield ArchiveProblem(check, directory, f"nothing proves that this log has existed: {files[-1].refusal}")


def _against_checkpoint(archive: Archive | None, name: str, kept: Checkpoint) -> Iterator[ArchiveProblem]:
    """The newest history has the records of a kept checkpoint."""
    point = Point(kept.size, kept.root)
    if archive is None or not archive.histories:
        yield ArchiveProblem("size", "", f"records are missing: no file of the cluster of {name} was verified")
        return
    proved = [history for history in archive.histories if archive.proofs.is_proved(history.last)]
    newest = max(proved or archive.histories, key=lambda history: history.time_ms)
    if point in newest.points:
        return
    with_point = [history for history in archive.histories if point in history.points]
    former = with_point[0] if with_point else None
    if former and newest.last.end not in former.points:  # they have parted; the newest is not merely shorter
        offsets = f"offsets {former.shared_size(newest)} to {kept.size - 1} of {name}"
        text = f"the newest history, {newest.directory}, has given up the {offsets}; only {former.directory} has them"
        yield ArchiveProblem("history", "", text)
    elif newest.size < kept.size:
        sizes = f"it has {newest.size}, and {name} shows that the log had {kept.size}"
        yield ArchiveProblem("size", "", f"records are missing, not proved or not archived yet: {sizes}")
    else:
        yield ArchiveProblem("root", "", f"no log in it has the first {kept.size} records of {name}")
