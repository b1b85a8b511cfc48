"""Verify an archive without a cluster.

Each file verifies alone, from its footer. Files are read from the newest to the oldest. A file continues the batch with
the same size and root, also in the folder of a former log, and passes its proof on to it. The SHA-256 of a file is in a
position record of a later file, so it is known when the file is read.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from replicad.archive import parquet
from replicad.archive.layout import FileName, Note, name_of, note_of
from replicad.archive.target import DRAFT, Stored, Target, sha256_of
from replicad.errors import PeerError, VerificationError
from replicad.log.base import RETAIN_PREFIX, Retain, parse_retain
from replicad.log.batch import signed_bytes
from replicad.log.checkpoint import Checkpoint, Consistency, cluster_of
from replicad.log.keyring import Keyring
from replicad.log.limits import MAX_INT64
from replicad.log.policy import Cosigned, Policy
from replicad.log.position import ADD, COMMIT, POSITION_PREFIX, RESET, Position, parse_position

Point = tuple[int, bytes]  # a size of a log, and its root


@dataclass(frozen=True, slots=True)
class Wanted:
    """What to verify, and with which evidence."""

    policies: Sequence[Callable[[Checkpoint], Policy]] = ()  # they may raise VerificationError
    keyring: Keyring | None = None  # for the signatures of batches
    kept: Mapping[str, Checkpoint] = field(default_factory=dict)  # by the name of its file
    consumer: str = "archive"
    cluster: str = ""  # "": all
    from_offset: int = 0  # records below it may be missing
    before_offset: int = MAX_INT64  # files that begin here or later are ignored


class Problem(NamedTuple):
    check: str  # a stable name
    path: str
    text: str


@dataclass(slots=True)
class Checked:
    """A version of a file that is consistent in itself."""

    name: FileName
    version: str
    sha256: str
    start: Point
    end: Point
    consistency: Consistency
    positions: list[tuple[int, Position]]  # of the archiver, with their offsets
    points: dict[Point, int]  # its end, and the wanted points that it has, with the times of their batches in ms
    proof: Cosigned | None = None
    proved: Point = (0, b"")
    refusal: str = ""  # why no policy accepts its own checkpoint
    retains: Sequence[tuple[int, Retain]] = ()  # with their offsets
    flaw: VerificationError | None = None  # of its encoding
    has_hash: bool = False  # a position record confirms its SHA-256
    before: Checked | None = None  # the file with the batch that ends at its start


@dataclass(slots=True)
class Report:
    """The result. ``logs`` has the consistent files of each folder, the oldest first."""

    logs: dict[str, list[Checked]] = field(default_factory=dict)
    problems: list[Problem] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)  # of things that do no harm
    damaged: list[FileName] = field(default_factory=list)


def verify(target: Target, wanted: Wanted, progress: Callable[[float], None] = lambda _: None) -> Report:
    """Verify all files of an archive. ``progress`` gets the part that is done. Raises TargetError."""
    report, files = Report(), list[tuple[FileName, Stored]]()
    for stored in target.list(""):
        if name := name_of(stored.path):
            files.append((name, stored))
        elif stored.current is not None and not _is_hidden(stored.path):
            report.problems.append(
                Problem("unknown", stored.path, "it is no file of the archive, and queries can read it")
            )
    if others := sorted({name.cluster for name, _ in files if wanted.cluster not in ("", name.cluster)}):
        report.remarks.append(f"not verified: the files of {', '.join(others)}")
    files = sorted(each for each in files if each[0].cluster not in others and each[0].first < wanted.before_offset)
    clusters = {name.cluster for name, _ in files} | {cluster_of(each.origin) for each in wanted.kept.values()}
    verifications = {cluster: _Cluster(target, wanted, report, cluster) for cluster in sorted(clusters)}
    for count, (name, stored) in enumerate(reversed(files)):
        progress(count / len(files))
        verifications[name.cluster].add(name, stored)
    for each in verifications.values():
        each.finish()
    if not files:
        report.problems.append(Problem("size", "", f"it has no files{f' of {wanted.cluster}' * bool(wanted.cluster)}"))
    report.logs = {folder: each[::-1] for folder, each in sorted(report.logs.items())}
    return report


def _is_hidden(path: str) -> bool:
    """Return whether no query on log=*/*/*.parquet or on the whole directory reads the file."""
    return path.startswith(("_", ".")) or (path.endswith(DRAFT) and path.rpartition("/")[2].startswith("."))


class _Cluster:
    """The files of all logs with one cluster name. Add them from the newest to the oldest."""

    def __init__(self, target: Target, wanted: Wanted, report: Report, cluster: str) -> None:
        self._target, self._wanted, self._report, self._cluster = target, wanted, report, cluster
        self._starts = defaultdict[Point, list[Checked]](list)  # of files whose predecessor is not found yet
        self._kept = {
            (each.size, each.root): name for name, each in wanted.kept.items() if cluster_of(each.origin) == cluster
        }
        self._notes = set[Note]()  # of all position records
        self._hashes: dict[FileName, str] = {}  # the newest of them, which files must have
        self._reset_to = MAX_INT64  # files from here on were archived again after the records that are read next
        self._names: list[FileName] = []

    def add(self, name: FileName, stored: Stored) -> None:
        versions, error = list[Checked](), None
        for version in stored.versions:
            try:
                versions.append(self._read(name, version))
            except VerificationError as exc:
                error = error or exc
        expected = self._hashes.get(name)
        file = max(
            versions, key=lambda each: (each.sha256 == expected, each.proved[0], self._is_continued(each)), default=None
        )
        is_foreign = file is None or bool(self._wanted.policies and not file.proof)
        if stored.current is None and is_foreign and not expected:
            self._report.remarks.append(f"{name.path} was not a proved file, and is deleted")
            return
        self._names.append(name)
        if file is None:
            assert error is not None
            self._report.damaged.append(name)
            self._problem(error.check, name, str(error))
            return
        self._note_positions(file)  # first: a file that was merged with a later one has its own hash
        self._check_hash(file)
        self._check_versions(file, stored, versions)
        self._link(file)

    def _check_hash(self, file: Checked) -> None:
        file.has_hash = Note(file.name, file.sha256) in self._notes
        if self._hashes.get(file.name, file.sha256) != file.sha256:
            text = f"its SHA-256 is not the one that the consumer {self._wanted.consumer} has recorded in the log"
            self._problem("hash", file.name, f"{text}: it was replaced, or the archive has another --consumer")
        elif file.flaw and not file.has_hash:
            self._problem(file.flaw.check, file.name, str(file.flaw))

    def _read(self, name: FileName, version: str) -> Checked:
        keyring, prefix = self._wanted.keyring, f"{POSITION_PREFIX}{self._wanted.consumer}:"
        positions, points, retains = list[tuple[int, Position]](), dict[Point, int](), list[tuple[int, Retain]]()
        with self._target.open(name.path, version) as content:
            reader = parquet.Reader(content, name)
            for head, records, ids in reader.batches():
                point = head.end, head.root
                if point in self._starts or point in self._kept or head.end == reader.footer.end:
                    points[point] = head.time_ms
                try:
                    if keyring:
                        keyring.check(head, signed_bytes(head, cluster=name.cluster))
                    for n in (n for n, each in enumerate(ids) if each.startswith((prefix, RETAIN_PREFIX))):
                        if ids[n].startswith(prefix):
                            positions.append((head.first_offset + n, parse_position(ids[n], records.payloads[n])))
                        else:
                            retains.append((head.first_offset + n, parse_retain(records.payloads[n])))
                except (PeerError, ValueError) as exc:
                    raise VerificationError("signature" if isinstance(exc, PeerError) else "format", str(exc)) from exc
            footer, digest, flaw = reader.footer, sha256_of(content), None
            try:
                reader.check_encoding()
            except VerificationError as exc:
                flaw = exc
        start, end = (name.first, reader.first_root), (footer.end, footer.root)
        file = Checked(
            name, version, digest, start, end, footer.consistency, positions, points, retains=retains, flaw=flaw
        )
        self._prove(file)
        return file

    def _prove(self, file: Checked) -> None:
        """Find the proof that covers the most: of a later file, or else its own checkpoint."""
        for point in sorted(file.points):
            for later in self._starts.get(point, ()):
                if later.proof:
                    file.proof, file.proved = later.proof, point
        checkpoint = file.consistency.checkpoint
        for policy_for in self._wanted.policies if file.proved != file.end else ():
            try:
                file.proof, file.proved = policy_for(checkpoint).verify(checkpoint), file.end
                return
            except VerificationError as error:
                file.refusal = file.refusal if file.refusal and error.check == "origin" else str(error)

    def _is_continued(self, file: Checked) -> bool:
        return file.end in self._starts

    def _check_versions(self, file: Checked, stored: Stored, versions: Iterable[Checked]) -> None:
        remedy = f"copy its version {file.version} over it"
        if stored.current is None:
            self._problem("version", file.name, f"it was deleted, so queries miss its records; {remedy}")
        elif all((each.version, each.sha256) != (stored.current, file.sha256) for each in versions):
            self._problem("version", file.name, f"it was overwritten, so queries get other records; {remedy}")
        elif len(stored.versions) > 1 or stored.deletions:
            counts = f"{len(stored.versions)} versions and {stored.deletions} delete markers"
            self._report.remarks.append(f"{stored.path} has {counts}; its current version is the right one")

    def _link(self, file: Checked) -> None:
        later = self._report.logs.setdefault(file.name.folder, [])
        if later and later[-1].name.first < file.end[0]:
            self._problem("overlap", file.name, f"its last records are also in {later[-1].name.path}")
        later.append(file)
        for point in file.points:
            self._kept.pop(point, None)
            for each in self._starts.pop(point, ()):
                each.before = file
        if file.name.first:
            self._starts[file.start].append(file)

    def _note_positions(self, file: Checked) -> None:
        for offset, state in reversed(file.positions):
            if self._wanted.policies and offset >= file.proved[0]:
                continue
            if state.action in (ADD, RESET):
                self._reset_to = min(self._reset_to, state.position)
            elif state.action == COMMIT and (note := note_of(state.note)):
                self._notes.add(note)
                if state.position <= self._reset_to:
                    self._hashes.setdefault(*note)
        file.positions.clear()

    def finish(self) -> None:
        """Report what is missing or not proved."""
        for file in (file for files in self._starts.values() for file in files):
            self._report_start(file)
        for name in sorted(self._hashes.keys() - set(self._names)):
            if name.first >= self._wanted.from_offset:
                text = f"the log says that the consumer {self._wanted.consumer} has written it"
                self._problem(
                    "path", name, f"{text}: it is missing or was moved, or the archive has another --consumer"
                )
        logs = [files for files in self._report.logs.values() if files[0].name.cluster == self._cluster]
        size = max((files[0].end[0] for files in logs), default=0)
        for (kept_size, _), kept in self._kept.items():
            text = (
                f"records are missing or not archived yet: it has {size}, and {kept} shows that the log had {kept_size}"
            )
            text = text if size < kept_size else f"no log in it has the first {kept_size} records of {kept}"
            self._report.problems.append(Problem("size" if size < kept_size else "root", "", text))
        for files in logs if self._wanted.policies else ():
            if unproved := [each for each in files if each.proved != each.end]:
                first, refusal = max(unproved[-1].name.first, unproved[-1].proved[0]), unproved[0].refusal
                text = f"offsets {first} to {unproved[0].end[0] - 1} are not proved: {refusal}"
                self._problem("unproved", unproved[-1].name, text)

    def _report_start(self, file: Checked) -> None:
        """Report why a file has no predecessor."""
        name, end = file.name, 0
        earlier = [each for each in self._names if each.folder == name.folder and each < name][:1]
        with suppress(StopIteration):
            end = next(each.end[0] for each in self._report.logs[name.folder] if each.name in earlier)
        if earlier and not end:  # it is damaged, which is reported
            return
        missing = f"the records from offset {end} to {name.first - 1} are missing before it"
        if end == name.first:
            self._problem("root", earlier[0], f"it was changed: {name.path} continues other records")
        elif end < name.first <= self._wanted.from_offset:
            self._report.remarks.append(f"{name.path}: {missing}")
        elif end < name.first:
            self._problem("gap", name, f"{missing}; if that is intended, give --from {name.first}")

    def _problem(self, check: str, name: FileName, text: str) -> None:
        self._report.problems.append(Problem(check, name.path, text))
