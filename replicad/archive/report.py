"""Format verification and restore results as text and JSON.

Results are reported per log directory. See model.py for how histories span directories and what "verified" means.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

from replicad.archive.keys import BatchKeys
from replicad.archive.model import Archive, ArchiveFile, History, Point
from replicad.archive.target import Target
from replicad.archive.verify import (
    ArchiveProblem,
    ArchiveVerification,
    Remnant,
    VerifyOptions,
    expired_files,
    file_problems,
    is_needless,
)
from replicad.log.checkpoint import cluster_of
from replicad.log.erasure import Erasure
from replicad.progress import Console
from replicad.text.human import count_text, escape_text, second_text
from replicad.text.json_text import time_text
from replicad.text.proofs import cosigners_fields, cosigners_text, erasure_fields, erasure_text

SHOWN_PROBLEMS = 20


def show(report: ArchiveVerification, target: Target, options: VerifyOptions, output: Console) -> None:
    """Print the result for each directory. The caller reports the problems."""
    for remark in remarks(report, options):
        output.note(escape_text(remark))
    for archive in report.archives.values():
        for files in archive.by_directory.values():
            directory = _DirectorySummary(archive, files, options, report.remnants, has_problems=bool(report.problems))
            output.show("\n  ".join(directory.lines()), directory.fields())


def note_problems(archive: Archive, history: History, target: Target, options: VerifyOptions, output: Console) -> None:
    """Print the archive problems that did not prevent the restore.

    Problems in files before the log's start offset are omitted, because the restore does not read all of those files.
    """
    older = {file.name.path for file in archive.files if file.end.size <= history.begin}
    older |= {directory for directory, files in archive.by_directory.items() if files[-1].name.path in older}
    problems = file_problems(archive, replace(options, from_offset=history.begin))
    for line in problem_lines(target, [problem for problem in problems if problem.path not in older]):
        output.note(line)


def end_fields(last: ArchiveFile) -> dict[str, object]:
    """Describe the end of a history as JSON fields."""
    return {
        "log": last.name.directory,
        "log_id": f"{last.name.log_id:016x}",
        "size": last.end.size,
        "root": last.end.root.hex(),
        "last_epoch": last.last_epoch,
        "newest_ms": last.time_ms,
    }


def end_text(last: ArchiveFile) -> str:
    return f"would restore {last.name.directory} up to offset {last.end.size - 1} ({time_text(last.time_ms)})"


def note_substitutes(keys: BatchKeys, output: Console) -> None:
    if keys.substitutes:
        output.note(
            f"no known key matches some batches from {', '.join(keys.substitutes)}; their records are verified, so "
            "they were re-signed with a new key"
        )


def show_restored(
    out: Path, archive: Archive, history: History, keys: BatchKeys, output: Console, *, fields: dict[str, object]
) -> None:
    """Print a summary of the new backup and the next steps. The JSON output includes ``fields``."""
    is_verified = archive.proofs.is_verified(history.last)
    root = history.last.end.root.hex()
    records = count_text(history.size - history.begin, "record")
    if history.begin:
        records += f" from offset {history.begin}"
    proof = "verified" if is_verified else "not verified"
    lines = [f"{out}: {records} up to {time_text(history.time_ms)}, root {root}, {proof}"]
    if keys.needed:
        lines.append("each config needs these keys; add any that are missing to the listed node's `former_keys`:")
        lines += [escape_text(f"  {node}: - {{public_key: {key}, until: {until}}}") for node, key, until in keys.needed]
    lines.append(f"restore each node from it: replicad-cli restore {out}{' --policy POLICY' if keys.needed else ''}")
    fields = {"file": str(out), **fields, "begin": history.begin, "proved": is_verified}
    output.show_completed("\n".join(lines), fields)


def problem_lines(target: Target, problems: Sequence[ArchiveProblem]) -> list[str]:
    """Format the first SHOWN_PROBLEMS problems, one per line, followed by a count of the rest."""
    lines = [escape_text(f"{target}/{problem.path}: {problem.text}") for problem in problems]
    more = len(lines) - SHOWN_PROBLEMS
    if more <= 0:
        return lines
    return [*lines[:SHOWN_PROBLEMS], f"and {more} more; `verify --output json` lists them all"]


def remarks(report: ArchiveVerification, options: VerifyOptions) -> Iterator[str]:
    """Yield messages about skipped checks and harmless anomalies."""
    listed_clusters = {name.cluster for name in report.listing.names}
    if others := sorted(listed_clusters - report.archives.keys()):
        yield f"not checked: the files of {', '.join(others)}"
    if options.from_offset:
        yield f"not checked: whether the archive contains all records below offset {options.from_offset}"
    yield from _history_remarks(report, options)
    for order in report.disowned:
        yield f"not checked: whether the order {order.reason!r} was carried out, because no --erasure-key has signed it"
    for remnant in report.remnants:
        if not remnant.is_current:
            place = f"version {remnant.version} of {remnant.path}" if remnant.version else remnant.path
            yield f"erased content may remain in {place} (offset {remnant.offset}); delete it unless it is locked"
    faulty = {problem.path for problem in report.problems}
    for cluster, archive in report.archives.items():
        expired = {file.name for file in expired_files(archive, options)}
        if expired and (first := max(expired).first):
            yield f"not checked: whether the archive contains all records of {cluster} below offset {first} (--keep)"
        for entry in archive.entries.values():
            stored = entry.stored
            if stored.path in faulty or (stored.current is None and entry.name in expired):
                continue
            if stored.current is None:
                yield f"{stored.path} was deleted; it was either unverified or superseded by another file"
            elif not entry.files and is_needless(entry, archive, options):
                yield f"{stored.path} was not checked: {entry.error}"
            elif len(stored.versions) > 1 or stored.deletions:
                counts = f"{len(stored.versions)} versions and {stored.deletions} delete markers"
                yield f"{stored.path} has {counts}; its current version is correct"


def _history_remarks(report: ArchiveVerification, options: VerifyOptions) -> Iterator[str]:
    """Yield a message for each saved checkpoint that passes only because of which history counts as the newest."""
    for name, checkpoint in options.kept.items():
        archive = report.archives.get(cluster_of(checkpoint.origin))
        if archive is None or not archive.histories:
            continue
        point = Point(checkpoint.size, checkpoint.root)
        newest = archive.newest_history
        others = [history.directory for history in archive.histories if point not in history.points]
        if others and point in newest.points:
            yield (
                f"not checked: which history is live; checkpoint {name} matches {newest.directory}, which is the "
                f"newest by the nodes' clocks, but not {', '.join(others)}"
            )


class _VerifiedEnd(NamedTuple):
    """The last verified point in a directory."""

    point: Point
    time: str  # timestamp of the last verified record


@dataclass(frozen=True)
class _DirectorySummary:
    """A summary of one directory's intact files, which are ordered oldest first."""

    archive: Archive
    files: Sequence[ArchiveFile]
    options: VerifyOptions
    remnants: Sequence[Remnant]  # anywhere in the archive
    has_problems: bool  # anywhere in the archive

    @property
    def name(self) -> str:
        return self.files[0].name.directory

    @property
    def continues(self) -> str | None:
        """The directory that contains the first file's predecessor, if any."""
        before = self.archive.before(self.files[0])
        return before.name.directory if before else None

    @property
    def files_without_hash(self) -> int:
        """The number of files whose SHA-256 is not yet recorded in the archive.

        Such files are expected, because each file's hash is archived only as part of a later file.
        """
        return sum(1 for file in self.files if not self.archive.proofs.has_verified_bytes(file))

    def verified(self) -> _VerifiedEnd | None:
        """Return the last verified point and its timestamp."""
        if self.name in self.archive.proofs.directories:
            for file in reversed(self.files):
                if point := self.archive.proofs.last_point(file):
                    return _VerifiedEnd(point, time_text(file.points[point]))
        return None

    def other_histories(self) -> list[History]:
        return [history for history in self.archive.histories if history.directory != self.name]

    def alone_from(self) -> int | None:
        """Return the first offset that is unique to this history, or None if no other history diverges from it."""
        history = self.archive.history_to(self.files[-1])
        shared = [history.shared_size(other) for other in self.other_histories()]
        return max(shared) if shared and max(shared) < history.size else None

    def needed_by(self) -> list[str]:
        """Return the other histories that depend on files in this directory."""
        return [
            other.directory
            for other in self.other_histories()
            if any(link.file.name.directory == self.name for link in other.links)
        ]

    def erasures(self) -> list[Erasure]:
        return [erasure for file in self.files for erasure in self.archive.proofs.erasures(file)]

    def fields(self) -> dict[str, object]:
        """Return the result as JSON fields."""
        first = self.files[0].name
        end = self.files[-1].end
        verified = self.verified()
        return {
            "log": self.name,
            "cluster": first.cluster,
            "first": first.first,
            "size": end.size,
            "root": end.root.hex(),
            "files": len(self.files),
            "files_without_hash": self.files_without_hash,
            "continues": self.continues,
            "alone_from": self.alone_from(),
            "needed_by": self.needed_by(),
            "proved": verified is not None and not self.has_problems,
            "proved_size": verified.point.size if verified else 0,
            "proved_time": verified.time if verified else None,
            "cosigners": cosigners_fields(self.archive.proofs.points[verified.point].cosigners) if verified else {},
            "erasures": [erasure_fields(erasure) for erasure in self.erasures()],
            "erased_records": sum(file.audit.erased_records for file in self.files),
            "unerased_copies": [
                {"path": remnant.path, "version": remnant.version or None}
                for remnant in self.remnants
                if remnant.name.directory == self.name and not remnant.is_current
            ],
        }

    def lines(self) -> Iterator[str]:
        """Yield the result as human-readable lines."""
        size, root = self.files[-1].end
        span = f"offsets {self.files[0].name.first} to {size - 1} in {count_text(len(self.files), 'file')}"
        yield f"{self.name}: {span}, size {size}, root {root.hex()}"
        if self.continues:
            yield f"continues {self.continues} after a restore"
        if (first := self.alone_from()) is not None:
            yield f"unique to this history: offsets {first} to {size - 1} ({count_text(size - first, 'record')})"
        if needed_by := self.needed_by():
            yield f"keep this folder: it contains records needed by {', '.join(needed_by)}"
        yield self._proof_line()
        yield from map(erasure_text, self.erasures())
        if self.files_without_hash and not self.has_problems:
            yield f"later files will also record the SHA-256 of {count_text(self.files_without_hash, 'file')}"
        if not self.options.kept:
            yield "to confirm that the newest files are present, check the cluster's size or pass a saved --checkpoint"

    def _proof_line(self) -> str:
        """Describe the offset up to which the files are verified, and which nodes cosigned the checkpoint."""
        if (verified := self.verified()) is None:
            if self.options.policies:
                return "not verified"
            return "signatures not verified, because no --policy was specified"
        point, when = verified
        _, cosigners, nodes = self.archive.proofs.points[point]
        line = f"verified up to offset {point.size - 1} ({when}), cosigned by {cosigners_text(cosigners, nodes)}"
        if cosigners:
            line += f" at {second_text(min(cosigners.values()))}"
        return f"apart from the problems below, {line}" if self.has_problems else line
