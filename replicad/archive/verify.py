"""Judge an archive (:mod:`replicad.archive.model`). Nothing here does I/O.

If there is no problem, queries return only records that a cluster of the policies has committed, none twice, and none
is missing before the end of each history. Each function below checks one part of that promise.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from replicad.archive.layout import FileName, folder_of
from replicad.archive.model import Archive, Entry, File, Point, PolicyFor
from replicad.errors import ColdFileError, VerificationError
from replicad.log.checkpoint import Checkpoint, cluster_of
from replicad.log.keyring import Keyring

COLD = "cold"  # this and the next: checks that could not be made, which is no sign of a change
UNREADABLE = "unreadable"


@dataclass(frozen=True, slots=True)
class Wanted:
    """What to verify, and with which evidence."""

    policies: Sequence[PolicyFor] = ()
    keyring: Keyring | None = None  # for the signatures of batches
    origins: Sequence[str] = ()  # that the policies name
    kept: Mapping[str, Checkpoint] = field(default_factory=dict)  # by the name of its file
    consumer: str = "archive"
    cluster: str = ""  # "": all
    from_offset: int = 0  # records below it may be missing, or in cold storage
    before_offset: int | None = None  # files that begin here or later are ignored


class Listing(NamedTuple):
    """What TARGET has, by the paths alone."""

    names: Sequence[FileName]
    unknown: Sequence[str]  # other paths that queries can read


class Problem(NamedTuple):
    check: str  # a stable name
    path: str  # of a file or a folder; "" for the whole archive
    text: str


class Report(NamedTuple):
    listing: Listing
    archives: Mapping[str, Archive]  # by cluster
    problems: list[Problem]


def judge(listing: Listing, archives: Mapping[str, Archive], wanted: Wanted) -> Report:
    """Return the report with all problems."""
    unknown = "it is no file of the archive, and queries can read it"
    problems = [Problem("unknown", path, unknown) for path in listing.unknown]
    problems += _missing_logs(archives.values(), wanted)
    for archive in archives.values():
        problems += file_problems(archive, wanted)
    for name, checkpoint in wanted.kept.items():
        problems += _against_checkpoint(archives.get(cluster_of(checkpoint.origin)), name, checkpoint)
    return Report(listing, archives, problems)


def file_problems(archive: Archive, wanted: Wanted) -> list[Problem]:
    """Return the problems of one cluster's files. Histories share files, but each problem appears once."""
    problems = [
        *_unusable(archive, wanted),
        *_hidden_versions(archive),
        *_changed_bytes(archive, wanted),
        *_repeated_records(archive),
        *_breaks(archive, wanted),
        *_unproved(archive),
    ]
    return list(dict.fromkeys(problems))


def _missing_logs(archives: Iterable[Archive], wanted: Wanted) -> Iterator[Problem]:
    """The log of each policy is there. If all its files were written again after a restore, its records name it."""
    folders = set[str]()
    for archive in archives:
        folders |= {*archive.by_folder, *archive.proofs.folders, *(entry.name.folder for entry in archive.unusable)}
    if not folders:
        yield Problem("size", "", f"it has no files of {wanted.cluster}" if wanted.cluster else "it has no files")
        return
    for origin in wanted.origins:
        if wanted.cluster in ("", cluster_of(origin)) and folder_of(origin) not in folders:
            text = "a policy is for this log, and it has no files: they were removed, or none was written yet"
            yield Problem("missing", folder_of(origin), text)


def _unusable(archive: Archive, wanted: Wanted) -> Iterator[Problem]:
    """Each file can be read, and agrees with its own footer."""
    for entry in archive.unusable:
        if not is_needless(entry, archive, wanted):
            yield Problem(_check_of(entry.error), entry.name.path, str(entry.error))


def _check_of(error: Exception) -> str:
    if isinstance(error, VerificationError):
        return error.check
    return COLD if isinstance(error, ColdFileError) else UNREADABLE


def is_needless(entry: Entry, archive: Archive, wanted: Wanted) -> bool:
    """Return whether a cold file lies before the wanted records. Its own end is unknown, so a later file tells."""
    if not isinstance(entry.error, ColdFileError):
        return False
    return any(entry.name.first < file.name.first <= wanted.from_offset for file in archive.files)


def _hidden_versions(archive: Archive) -> Iterator[Problem]:
    """Queries get the version that is verified."""
    for file in archive.files:
        entry = archive.entries[file.name]
        remedy = f"copy its version {file.version} over it"
        if entry.stored.current is None:
            yield Problem("version", file.name.path, f"it was deleted, so queries miss its records; {remedy}")
        elif not any(version.is_current and version.sha256 == file.sha256 for version in entry.files):
            yield Problem("version", file.name.path, f"it was overwritten, so queries get other records; {remedy}")


def _changed_bytes(archive: Archive, wanted: Wanted) -> Iterator[Problem]:
    """A file is the one that the log has recorded for its records. Until it has one, the file has our encoding."""
    replaced = set[File]()
    for history in archive.histories:
        ledger = archive.ledger_of(history)
        for file, stop, _ in history.links:
            if not archive.proofs.has_bytes(file) and ledger.binding_for(file.name.first, stop):
                replaced.add(file)
    text = (
        f"its SHA-256 is not the one that the consumer {wanted.consumer} has recorded in the log: "
        "it was replaced, or the archive has another --consumer"
    )
    for file in archive.files:
        if file in replaced:
            yield Problem("hash", file.name.path, text)
        elif file.flaw and not archive.proofs.has_bytes(file):
            yield Problem(file.flaw.check, file.name.path, str(file.flaw))


def _repeated_records(archive: Archive) -> Iterator[Problem]:
    """No record is there twice."""
    for earlier, later in archive.overlaps():
        text = f"its records from offset {later.name.first} on are also in {later.name.path}, so queries get both"
        yield Problem("overlap", earlier.name.path, text)


def _breaks(archive: Archive, wanted: Wanted) -> Iterator[Problem]:
    """Each file continues the one before it."""
    unusable_at = {entry.name.first for entry in archive.unusable if not is_needless(entry, archive, wanted)}
    for history in archive.histories:
        for before, link in zip([None, *history.links], history.links, strict=False):
            name = link.file.name
            if name.first <= wanted.from_offset or (before and before.is_continued):
                continue
            end = before.stop if before else 0
            if before and end == name.first:
                yield Problem("root", before.file.name.path, f"it was changed: {name.path} continues other records")
            elif not any(end <= first <= max(end, wanted.from_offset) for first in unusable_at):  # reported already
                text = f"the records from offset {end} to {name.first - 1} are missing before it"
                yield Problem("gap", name.path, f"{text}; if that is intended, give --from {name.first}")


def _unproved(archive: Archive) -> Iterator[Problem]:
    """The policies prove each folder and each row."""
    if not archive.has_policies:
        return
    proofs = archive.proofs
    for folder, files in archive.by_folder.items():
        unproved = [file for file in files if file.end not in proofs.points]
        if unproved:
            offsets = f"offsets {proofs.size(unproved[0])} to {unproved[-1].end.size - 1}"
            yield Problem("unproved", unproved[0].name.path, f"{offsets} are not proved: {unproved[-1].refusal}")
        elif folder not in proofs.folders:
            yield Problem("origin", folder, f"nothing proves that this log has existed: {files[-1].refusal}")


def _against_checkpoint(archive: Archive | None, name: str, kept: Checkpoint) -> Iterator[Problem]:
    """The newest history has the records of a kept checkpoint."""
    point = Point(kept.size, kept.root)
    if archive is None or not archive.histories:
        yield Problem("size", "", f"records are missing: no file of the cluster of {name} was verified")
        return
    proved = [history for history in archive.histories if archive.proofs.is_proved(history.last)]
    newest = max(proved or archive.histories, key=lambda history: history.time_ms)
    if point in newest.points:
        return
    former = next((history for history in archive.histories if point in history.points), None)
    if former and newest.last.end not in former.points:
        offsets = f"offsets {former.shared_size(newest)} to {kept.size - 1} of {name}"
        text = f"the newest history, {newest.folder}, has given up the {offsets}; only {former.folder} has them"
        yield Problem("history", "", text)
    elif newest.size < kept.size:
        sizes = f"it has {newest.size}, and {name} shows that the log had {kept.size}"
        yield Problem("size", "", f"records are missing, not proved or not archived yet: {sizes}")
    else:
        yield Problem("root", "", f"no log in it has the first {kept.size} records of {name}")
