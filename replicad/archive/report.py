"""The result of a verification or a restore, for people and as JSON."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from replicad.admin.console import Console
from replicad.admin.text import cosigners_fields, cosigners_text, count_text, escape_text, second_text
from replicad.archive.keys import BatchKeys
from replicad.archive.model import Archive, File, History, Point
from replicad.archive.target import Target
from replicad.archive.verify import Problem, Report, Wanted, file_problems, is_needless
from replicad.wire.json_text import time_text

SHOWN_PROBLEMS = 20


def show(report: Report, target: Target, wanted: Wanted, output: Console) -> None:
    """Print the result for each folder. The caller reports the problems."""
    for remark in remarks(report, wanted):
        output.note(escape_text(remark))
    for archive in report.archives.values():
        for files in archive.by_folder.values():
            folder = _Folder(archive, files, wanted, has_problems=bool(report.problems))
            output.show("\n  ".join(folder.lines()), folder.fields())


def note_problems(archive: Archive, history: History, target: Target, wanted: Wanted, output: Console) -> None:
    """Print the problems that a restore has passed over. Older files were not all read, so their proofs are unknown."""
    older = {file.name.path for file in archive.files if file.end.size <= history.begin}
    older |= {folder for folder, files in archive.by_folder.items() if files[-1].name.path in older}
    problems = file_problems(archive, replace(wanted, from_offset=history.begin))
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
    lines = [f"{out}: {records} up to {time_text(history.time_ms)}, root {root}, {'' if is_proved else 'not '}proved"]
    if keys.needed:
        lines.append("each config needs these keys; if it lacks one, add it to that node's `former_keys`:")
        lines += [escape_text(f"  {node}: - {{public_key: {key}, until: {until}}}") for node, key, until in keys.needed]
    lines.append(f"restore each node from it: replicad-cli restore {out}{' --policy POLICY' if keys.needed else ''}")
    fields = {
        "file": str(out),
        "log": history.folder,
        "begin": history.begin,
        "size": history.size,
        "root": root,
        "proved": is_proved,
        "former_keys": [key._asdict() for key in keys.needed],
    }
    output.show_completed("\n".join(lines), fields)


def problem_lines(target: Target, problems: Sequence[Problem]) -> list[str]:
    lines = [escape_text(f"{target}/{problem.path}: {problem.text}") for problem in problems]
    more = len(lines) - SHOWN_PROBLEMS
    return lines if more <= 0 else [*lines[:SHOWN_PROBLEMS], f"and {more} more; `verify --output json` has all"]


def remarks(report: Report, wanted: Wanted) -> Iterator[str]:
    """Yield what was left out, and what is unusual but does no harm."""
    if others := sorted({name.cluster for name in report.listing.names} - report.archives.keys()):
        yield f"not verified: the files of {', '.join(others)}"
    if wanted.from_offset:
        yield f"not verified: that the archive has all records below offset {wanted.from_offset}"
    faulty = {problem.path for problem in report.problems}
    for archive in report.archives.values():
        for entry in archive.entries.values():
            stored = entry.stored
            if stored.path in faulty:
                continue
            if stored.current is None:
                yield f"{stored.path} is deleted; it was not a proved file, or another one has its records"
            elif not entry.files and is_needless(entry, archive, wanted):
                yield f"{stored.path} is not verified: {entry.error}"
            elif len(stored.versions) > 1 or stored.deletions:
                counts = f"{len(stored.versions)} versions and {stored.deletions} delete markers"
                yield f"{stored.path} has {counts}; its current version is the right one"


@dataclass(frozen=True)
class _Folder:
    """The intact files of one folder, the oldest first."""

    archive: Archive
    files: Sequence[File]
    wanted: Wanted
    has_problems: bool

    @property
    def name(self) -> str:
        return self.files[0].name.folder

    @property
    def continues(self) -> str | None:
        before = self.archive.before(self.files[0])
        return before.name.folder if before else None

    @property
    def without_hash(self) -> int:
        return sum(not self.archive.proofs.has_bytes(file) for file in self.files)

    def proved(self) -> tuple[Point, str] | None:
        """Return the last proved point with its time."""
        if self.name in self.archive.proofs.folders:
            for file in reversed(self.files):
                if point := self.archive.proofs.last_point(file):
                    return point, time_text(file.points[point])
        return None

    def others(self) -> list[History]:
        return [history for history in self.archive.histories if history.folder != self.name]

    def alone_from(self) -> int | None:
        """Return the offset from which on no other history has its records; None if none has parted from it."""
        own = self.archive.history_to(self.files[-1])
        shared = [own.shared_size(other) for other in self.others()]
        return max(shared) if shared and max(shared) < own.size else None

    def needed_by(self) -> list[str]:
        """Return the other histories that have records only in its files."""
        return [
            other.folder for other in self.others() if any(link.file.name.folder == self.name for link in other.links)
        ]

    def fields(self) -> dict[str, object]:
        first = self.files[0].name
        end = self.files[-1].end
        point, when = self.proved() or (None, None)
        return {
            "log": self.name,
            "cluster": first.cluster,
            "first": first.first,
            "size": end.size,
            "root": end.root.hex(),
            "files": len(self.files),
            "files_without_hash": self.without_hash,
            "continues": self.continues,
            "alone_from": self.alone_from(),
            "needed_by": self.needed_by(),
            "proved": point is not None and not self.has_problems,
            "proved_size": point.size if point else 0,
            "proved_time": when,
            "cosigners": cosigners_fields(self.archive.proofs.points[point].cosigners) if point else {},
        }

    def lines(self) -> Iterator[str]:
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
        if self.without_hash and not self.has_problems:
            yield f"later files will also record the SHA-256 of {count_text(self.without_hash, 'file')}"
        if not self.wanted.kept:
            yield "only the cluster's size or a kept --checkpoint shows that the newest files are there"

    def _proof_line(self) -> str:
        if (proved := self.proved()) is None:
            return "not proved" if self.wanted.policies else "not proved: without --policy, it may have been rewritten"
        point, when = proved
        _, cosigners, nodes = self.archive.proofs.points[point]
        line = f"proved up to offset {point.size - 1} of {when}, by {cosigners_text(cosigners, nodes)}"
        if cosigners:
            line += f" at {second_text(min(cosigners.values()))}"
        return f"apart from the problems below, {line}" if self.has_problems else line
