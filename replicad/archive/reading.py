"""Read the files of an archive into its model (:mod:`replicad.archive.model`). All calls raise TargetError."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator

from replicad.archive import parquet
from replicad.archive.layout import FileName, name_of
from replicad.archive.model import Archive, Entry, File, Point, judge_checkpoint
from replicad.archive.target import DRAFT, Stored, Target, sha256_of
from replicad.archive.verify import Listing, Report, Wanted, judge
from replicad.errors import PeerError, UnreadableFileError, VerificationError
from replicad.log.base import RETAIN_PREFIX, Retain, parse_retain
from replicad.log.batch import signed_bytes
from replicad.log.position import POSITION_PREFIX, Position, parse_position

Progress = Callable[[float], None]  # gets the part that is done


def verify(target: Target, wanted: Wanted, progress: Progress = lambda _: None) -> Report:
    """Read and judge the files of an archive."""
    reader = ArchiveReader(target, wanted, progress)
    # Also the files below ``from_offset``: queries read them, and a forged one can have any rows under any name.
    archives = {cluster: reader.read_from(cluster, 0) for cluster in reader.clusters}
    return judge(reader.listing, archives, wanted)


class ArchiveReader:
    """Lists TARGET once, and reads each file when it is first needed."""

    def __init__(self, target: Target, wanted: Wanted, progress: Progress = lambda _: None) -> None:
        self.target = target
        self.wanted = wanted
        self.stored: dict[FileName, Stored] = {}
        unknown = []
        for stored in target.list(""):
            name = name_of(stored.path)
            if name and (wanted.before_offset is None or name.first < wanted.before_offset):
                self.stored[name] = stored
            elif not name and stored.current is not None and not _is_hidden(stored.path):
                unknown.append(stored.path)
        self.listing = Listing(sorted(self.stored), sorted(unknown))
        self.clusters = sorted({name.cluster for name in self.stored if wanted.cluster in ("", name.cluster)})
        self._progress = progress
        self._entries: dict[FileName, Entry] = {}
        self._firsts = sorted({name.first for name in self.stored})
        # A file can have a million batches, so only the points at these sizes are kept.
        self._sizes = {*self._firsts, *(checkpoint.size for checkpoint in wanted.kept.values())}

    def names_from(self, cluster: str, offset: int) -> list[FileName]:
        """Return the files that can have records from this offset on, the newest first."""
        names = []
        complete = set[str]()  # folders
        for name in reversed(self.listing.names):
            if name.cluster == cluster and name.folder not in complete:
                names.append(name)
                if name.first <= offset and self.stored[name].current is not None:
                    complete.add(name.folder)
        return names

    def read_from(self, cluster: str, offset: int) -> Archive:
        """Return the model of the files that can have records from this offset on."""
        names = self.names_from(cluster, offset)
        for count, name in enumerate(names):
            if name not in self._entries:
                self._progress(count / len(names))
                self._entries[name] = self._entry(name, has_all_points=False)
        archive = self._model(names)
        # Files with the same records can end or part at any batch.
        overlapping = {file.name for pair in archive.overlaps() for file in pair}
        for name in overlapping:
            self._entries[name] = self._entry(name, has_all_points=True)
        return self._model(names) if overlapping else archive

    def _model(self, names: Iterable[FileName]) -> Archive:
        return Archive((self._entries[name] for name in names), has_policies=bool(self.wanted.policies))

    def _entry(self, name: FileName, *, has_all_points: bool) -> Entry:
        files = []
        errors: dict[str, VerificationError | UnreadableFileError] = {}
        for version in self.stored[name].versions:
            try:
                files.append(self._file(name, version, has_all_points=has_all_points))
            except (VerificationError, UnreadableFileError) as error:
                errors[version] = _without_frames(error)
            except PeerError as error:
                errors[version] = VerificationError("signature", str(error))
            except ValueError as error:  # of a position record or a retain record
                errors[version] = VerificationError("format", str(error))
        return Entry(name, self.stored[name], files, errors)

    def _file(self, name: FileName, version: str, *, has_all_points: bool) -> File:
        points: dict[Point, int] = {}
        leaves: dict[int, bytes] = {}
        positions: list[tuple[int, Position]] = []
        retains: list[tuple[int, Retain]] = []
        with self.target.open(name.path, version) as content:
            reader = parquet.Reader(content, name)
            footer = reader.footer
            for batch in reader.batches():
                head = batch.head
                if self.wanted.keyring:
                    self.wanted.keyring.check(head, signed_bytes(head, cluster=name.cluster))
                if has_all_points or head.end in self._sizes or head.end == footer.end:
                    points[Point(head.end, head.root)] = head.time_ms
                for first in self._firsts_between(head.first_offset, head.end):
                    leaves[first] = batch.records.leaves[first - head.first_offset]
                for offset, record_id, payload in self._own_records(batch):
                    if record_id.startswith(RETAIN_PREFIX):
                        retains.append((offset, parse_retain(payload)))
                    else:
                        positions.append((offset, parse_position(record_id, payload)))
            sha256 = sha256_of(content)
            flaw = _flaw_of(reader)
        cosigned, refusal = judge_checkpoint(footer.consistency.checkpoint, self.wanted.policies)
        return File(
            name=name,
            version=version,
            is_current=version == self.stored[name].current,
            sha256=sha256,
            start=Point(name.first, reader.first_root),
            end=Point(footer.end, footer.root),
            consistency=footer.consistency,
            cosigned=cosigned,
            refusal=refusal,
            points=points,
            leaves=leaves,
            positions=positions,
            retains=retains,
            flaw=flaw,
        )

    def _firsts_between(self, start: int, stop: int) -> list[int]:
        return self._firsts[bisect_left(self._firsts, start) : bisect_left(self._firsts, stop)]

    def _own_records(self, batch: parquet.Archived) -> Iterator[tuple[int, str, bytes]]:
        """Yield the offset, id and payload of each retain record, and of each position record of the archiver."""
        prefixes = (RETAIN_PREFIX, f"{POSITION_PREFIX}{self.wanted.consumer}:")
        for index, record_id in enumerate(batch.ids):
            if record_id.startswith(prefixes):
                yield batch.head.first_offset + index, record_id, batch.records.payloads[index]


def _flaw_of(reader: parquet.Reader) -> VerificationError | None:
    try:
        reader.check_encoding()
    except VerificationError as error:
        return VerificationError(error.check, str(error))
    return None


def _without_frames(error: VerificationError | UnreadableFileError) -> VerificationError | UnreadableFileError:
    """The frames of a traceback would keep the rows of each damaged file in memory."""
    error.__cause__ = error.__context__ = None
    return error.with_traceback(None)


def _is_hidden(path: str) -> bool:
    """Return whether no query on log=*/*/*.parquet or on the whole directory reads the file."""
    top = path.partition("/")[0]
    if top.startswith("_"):
        return "=" not in top  # Spark takes such a name for a partition
    return top.startswith(".") or (path.endswith(DRAFT) and path.rpartition("/")[2].startswith("."))
