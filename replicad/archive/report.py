"""The result of a verification or a restore, for people and as JSON.

Each log has a directory in the archive. A *history* is a chain of files, which passes several directories if the
cluster was restored. model.py explains it, and what "proved" means.

A *checkpoint* is a size and Merkle root of the log that the nodes have signed. A *policy* has the public keys that the
user trusts. Records are *proved* if a checkpoint that a policy accepts covers them. The *begin* is the oldest offset
that retention has kept. A *point* is a size of the log with its root.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

from replicad.admin.console import Console
from replicad.admin.text import cosigners_fields, cosigners_text, count_text, escape_text, second_text
from replicad.archive.keys import BatchKeys
from replicad.archive.model import Archive, ArchiveFile, History, Point
from replicad.archive.target import Target
from replicad.archive.verify import ArchiveProblem, ArchiveVerification, VerifyOptions, file_problems, is_needless
from replicad.wire.json_text import time_text

SHOWN_PROBLEMS = 20


def show(report: ArchiveVerification, target: Target, options: VerifyOptions, output: Console) -> None:
    """Print the result for each directory. The caller reports the problems."""
    for remark in remarks(report, options):
        output.note(escape_text(remark))
    for archive in report.archives.values():
        for files in archive.by_directory.values():
            directory = _DirectorySummary(archive, files, options, has_problems=bool(report.problems))
            output.show("\n  ".join(directory.lines()), directory.fields())


def note_problems(archive: Archive, history: History, target: Target, options: VerifyOptions, output: Console) -> None:
    """Print the problems that a restore has passed over. Older files were not all read, so their proofs are unknown."""
    older = {file.name.path for file in archive.files if file.end.size <= history.begin}
    older |= {directory for directory, files in archive.by_directory.items() if files[-1].name.path in older}
    problems = file_problems(archive, replace(options, from_offset=history.begin))
    for line in problem_lines(target, [problem for problem in problems if problem.path not in older]):
        output.note(line)


def show_restored(out: Path, archive: Archive, history: History, keys: BatchKeys, output: Console) -> None:
    """Print what a new backup has, and the next steps."""
    if keys.substitutes:
        output.note(
            f"no known key matches some batches of {', '.join(keys.substitutes)}; their records are proved, so they "
            "were signed again with a new key, which is listed below"
        )
    is_proved = archive.proofs.is_proved(history.last)
    root = history.last.end.root.hex()
    records = count_text(history.size - history.begin, "record")
    if history.begin:
        records += f" from offset {history.begin}"
    proof = "proved" if is_proved else "not proved"
    lines = [f"{out}: {records} up to {time_text(history.time_ms)}, root {root}, {proof}"]
    if keys.needed:
        lines.append("each config needs these keys; if it lacks one, add it to that node's `former_keys`:")
        lines += [escape_text(f"  {node}: - {{public_key: {key}, until: {until}}}") for node, key, until in keys.needed]
    lines.append(f"restore each node from it: replicad-cli restore {out}{' --policy POLICY' if keys.needed else ''}")
    fields = {
        "file": str(out),
        "log": history.directory,
        "begin": history.begin,
        "size": history.size,
        "root": root,
        "proved": is_proved,
        "former_keys": [key._asdict() for key in keys.needed],
    }
    output.show_completed("\n".join(lines), fields)


def problem_lines(target: Target, problems: Sequence[ArchiveProblem]) -> list[str]:
    """Return a line for each of the first SHOWN_PROBLEMS problems, and one that counts the rest."""
    lines = [escape_text(f"{target}/{problem.path}: {problem.text}") for problem in problems]
    more = len(lines) - SHOWN_PROBLEMS
    if more <= 0:
        return lines
    return [*lines[:SHOWN_PROBLEMS], f"and {more} more; `verify --output json` has all"]


def remarks(report: ArchiveVerification, options: VerifyOptions) -> Iterator[str]:
    """Yield what was left out, and what is unusual but does no harm."""
    listed_clusters = {name.cluster for name in report.listing.names}
    if others := sorted(listed_clusters - report.archives.keys()):
        yield f"not verified: the files of {', '.join(others)}"
    if options.from_offset:
        yield f"not verified: that the archive has all records below offset {options.from_offset}"
    faulty = {problem.path for problem in report.problems}
    for archive in report.archives.values():
        for entry in archive.entries.values():
            stored = entry.stored
            if stored.path in faulty:
                continue
            if stored.current is None:
                yield f"{stored.path} is deleted; it was not a proved file, or another one has its records"
            elif not entry.files and is_needless(entry, archive, options):
                yield f"{stored.path} is not verified: {entry.error}"
            elif len(stored.versions) > 1 or stored.deletions:
                counts = f"{len(stored.versions)} versions and {stored.deletions} delete markers"
                yield f"{stored.path} has {counts}; its current version is the right one"


class _VerifiedEnd(NamedTuple):
    """How far the files of a directory are proved."""

    point: Point
    time: str  # of the last proved record


@dataclass(frozen=True)
class _DirectorySummary:
    """The intact files of one directory, the oldest first."""

    archive: Archive
    files: Sequence[ArchiveFile]
    options: VerifyOptions
    has_problems: bool  # anywhere in the archive

    @property
    def name(self) -> str:
        return self.files[0].name.directory

    @property
    def continues(self) -> str | None:
        """The directory of the file that its first file continues, if there is one."""
        before = self.archive.before(self.files[0])
        return before.name.directory if before else None

    @property
    def files_without_hash(self) -> int:
        """How many of its files have no SHA-256 in the archived log. Only a later file can record it."""
        return sum(1 for file in self.files if not self.archive.proofs.has_proved_bytes(file))

    def proved(self) -> _VerifiedEnd | None:
        """Return the last proved point with its time."""
        if self.name in self.archive.proofs.directories:
            for file in reversed(self.files):
                if point := self.archive.proofs.last_point(file):
                    return _VerifiedEnd(point, time_text(file.points[point]))
        return None

    def other_histories(self) -> list[History]:
        return [history for history in self.archive.histories if history.directory != self.name]

    def alone_from(self) -> int | None:
        """Return the offset from which on no other history has its records; None if none has parted from it."""
        history = self.archive.history_to(self.files[-1])
        shared = [history.shared_size(other) for other in self.other_histories()]
        return max(shared) if shared and max(shared) < history.size else None

    def needed_by(self) -> list[str]:
        """Return the other histories that have records only in its files."""
        return [
            other.directory
            for other in self.other_histories()
            if any(link.file.name.directory == self.name for link in other.links)
        ]

    def fields(self) -> dict[str, object]:
        """Return the result as JSON fields."""
        first = self.files[0].name
        end = self.files[-1].end
        proved = self.proved()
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
            "proved": proved is not None and not self.has_problems,
            "proved_size": proved.point.size if proved else 0,
            "proved_time": proved.time if proved else None,
            "cosigners": cosigners_fields(self.archive.proofs.points[proved.point].cosigners) if proved else {},
        }

    def lines(self) -> Iterator[str]:
        """Yield the result for people."""
        size, root = self.files[-1].end
        span = f"offsets {self.files[0].name.first} to {size - 1} in {count_text(len(self.files), 'file')}"
        yield f"{self.name}: {span}, size {size}, root {root.hex()}"
        if self.continues:
            yield f"continues {self.continues} after a restore"
        if (first := self.alone_from()) is not None:
            yield f"only this history has its offsets {first} to {size - 1} ({count_text(size - first, 'record')})"
        if needed_by := self.needed_by():
            yield f"keep this folder: it has records of {', '.join(needed_by)}"
        yield self._proof_line()
        if self.files_without_hash and not self.has_problems:
            yield f"later files will also record the SHA-256 of {count_text(self.files_without_hash, 'file')}"
        if not self.options.kept:
            yield "only the cluster's size or a kept --checkpoint shows that the newest files are there"

    def _proof_line(self) -> str:
        """Return the line that says how far the files are proved, and by which nodes."""
        if (proved := self.proved()) is None:
            return "not proved" if self.options.policies else "not proved: without --policy, it may have been rewritten"
        point, when = proved
        _, cosigners, nodes = self.archive.proofs.points[point]
        line = f"proved up to offset {point.size - 1} of {when}, by {cosigners_text(cosigners, nodes)}"
        if cosigners:
            line += f" at {second_text(min(cosigners.values()))}"
        return f"apart from the problems below, {line}" if self.has_problems else line
