"""Read the files of an archive into its model (:mod:`replicad.archive.model`). All calls raise TargetError.

The rows are verified while they are read, and are not kept. The model gets only what joins and proves the files: some
*points* (a size of the log with its Merkle root), and the records that the log has about the archive and about
retention.

TARGET is the archive's directory or bucket. In a bucket, one path can have several *versions*. A *leaf* is the part of
a record that the Merkle tree covers: its metadata, and hashes of its payload and headers. A *retain record* is the
record in the log that allows nodes to drop the records below an offset. A *position record* is a commit of the
archiver, with the SHA-256 of one file.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator

from replicad.archive import parquet
from replicad.archive.layout import FileName, name_of
from replicad.archive.model import Archive, ArchiveFile, PathVersions, Point, judge_checkpoint
from replicad.archive.target import DRAFT, StoredFile, Target, sha256_of
from replicad.archive.verify import ArchiveVerification, Listing, VerifyOptions, judge
from replicad.errors import PeerError, UnreadableFileError, VerificationError
from replicad.log.base import RETENTION_PREFIX, RetentionRecord, parse_retention_record
from replicad.log.batch import signed_bytes
from replicad.log.position import POSITION_PREFIX, Position, parse_position

Progress = Callable[[float], None]  # gets the fraction that is done, from 0 to 1


def verify(target: Target, options: VerifyOptions, progress: Progress = lambda _: None) -> ArchiveVerification:
    """Read and judge the files of an archive."""
    reader = ArchiveReader(target, options, progress)
    # The files below ``from_offset`` are read too: queries read them, and a forged one can have any rows and any name.
    archives = {cluster: reader.read_from(cluster, 0) for cluster in reader.clusters}
    return judge(reader.listing, archives, options)


class ArchiveReader:
    """Lists TARGET once, and reads each file when it is first needed."""

    def __init__(self, target: Target, options: VerifyOptions, progress: Progress = lambda _: None) -> None:
        self.target = target
        self.options = options
        self.stored: dict[FileName, StoredFile] = {}
        unknown = []
        for stored in target.list(""):
            name = name_of(stored.path)
            if name is None:
                if stored.current is not None and not _is_hidden(stored.path):
                    unknown.append(stored.path)
            elif options.before_offset is None or name.first < options.before_offset:
                self.stored[name] = stored
        self.listing = Listing(sorted(self.stored), sorted(unknown))
        self.clusters = sorted({name.cluster for name in self.stored if options.includes(name.cluster)})
        self._progress = progress
        self._entries: dict[FileName, PathVersions] = {}  # the paths that were read
        self._firsts = sorted({name.first for name in self.stored})  # the offsets at which files begin
        # A file can have a million batches, so only the points at these sizes are kept.
        self._point_sizes = {*self._firsts, *(checkpoint.size for checkpoint in options.kept.values())}

    def names_newest_first(self, cluster: str, offset: int) -> list[FileName]:
        """Return the files that can have records from this offset on, the newest first."""
        names = []
        complete: set[str] = set()  # the directories whose remaining files end before the offset
        for name in reversed(self.listing.names):
            if name.cluster == cluster and name.directory not in complete:
                names.append(name)
                if name.first <= offset and self.stored[name].current is not None:
                    complete.add(name.directory)
        return names

    def read_from(self, cluster: str, offset: int) -> Archive:
        """Return the model of the files that can have records from this offset on."""
        names = self.names_newest_first(cluster, offset)
        for count, name in enumerate(names):
            if name not in self._entries:
                self._progress(count / len(names))
                self._entries[name] = self._read_versions(name, has_all_points=False)
        archive = self._model(names)
        # Files with the same records can end or part at any batch, so they are read again with all their points.
        overlapping = {file.name for pair in archive.overlaps() for file in pair}
        for name in overlapping:
            self._entries[name] = self._read_versions(name, has_all_points=True)
        return self._model(names) if overlapping else archive

    def _model(self, names: Iterable[FileName]) -> Archive:
        return Archive((self._entries[name] for name in names), has_policies=bool(self.options.policies))

    def _read_versions(self, name: FileName, *, has_all_points: bool) -> PathVersions:
        """Read all versions of a path. The error of a version is a result, and is not raised."""
        files = []
        errors: dict[str, VerificationError | UnreadableFileError] = {}
        for version in self.stored[name].versions:
            try:
                files.append(self._read_file(name, version, has_all_points=has_all_points))
            except (VerificationError, UnreadableFileError) as error:
                errors[version] = _without_frames(error)
            except PeerError as error:
                errors[version] = VerificationError("signature", str(error))
            except ValueError as error:  # of a position record or a retain record
                errors[version] = VerificationError("format", str(error))
        return PathVersions(name, self.stored[name], files, errors)

    def _read_file(self, name: FileName, version: str, *, has_all_points: bool) -> ArchiveFile:
        """Read one version, and check it against its own footer. ``has_all_points`` keeps the point of each batch."""
        points: dict[Point, int] = {}
        leaves: dict[int, bytes] = {}
        positions: list[tuple[int, Position]] = []
        retains: list[tuple[int, RetentionRecord]] = []
        with self.target.open(name.path, version) as content:
            reader = parquet.FileReader(content, name)
            footer = reader.footer
            for batch in reader.batches():
                head = batch.head
                if self.options.keyring:
                    self.options.keyring.check(head, signed_bytes(head, cluster=name.cluster))
                if has_all_points or head.end in self._point_sizes or head.end == footer.end:
                    points[Point(head.end, head.root)] = head.time_ms
                for first in self._firsts_between(head.first_offset, head.end):
                    leaves[first] = batch.records.leaves[first - head.first_offset]
                for offset, record_id, payload in self._system_records(batch):
                    if record_id.startswith(RETENTION_PREFIX):
                        retains.append((offset, parse_retention_record(payload)))
                    else:
                        positions.append((offset, parse_position(record_id, payload)))
            sha256 = sha256_of(content)
            flaw = _flaw_of(reader)
        cosigned, refusal = judge_checkpoint(footer.consistency.checkpoint, self.options.policies)
        return ArchiveFile(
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
        """Return the offsets in this range at which any file begins."""
        return self._firsts[bisect_left(self._firsts, start) : bisect_left(self._firsts, stop)]

    def _system_records(self, batch: parquet.ArchivedBatch) -> Iterator[tuple[int, str, bytes]]:
        """Yield the offset, id and payload of each retain record, and of each position record of the archiver."""
        prefixes = (RETENTION_PREFIX, f"{POSITION_PREFIX}{self.options.consumer}:")
        for index, record_id in enumerate(batch.ids):
            if record_id.startswith(prefixes):
                yield batch.head.first_offset + index, record_id, batch.records.payloads[index]


def _flaw_of(reader: parquet.FileReader) -> VerificationError | None:
    """Return why other engines could read other rows from the file, if they could; as an error without a traceback."""
    try:
        reader.check_encoding()
    except VerificationError as error:
        return VerificationError(error.check, str(error))
    return None


def _without_frames(error: VerificationError | UnreadableFileError) -> VerificationError | UnreadableFileError:
    """Return the error without tracebacks, whose frames would keep the rows of each damaged file in memory."""
    error.__cause__ = None
    error.__context__ = None
    return error.with_traceback(None)


def _is_hidden(path: str) -> bool:
    """Return whether no query on log=*/*/*.parquet or on the whole directory reads the file."""
    top, _, _ = path.partition("/")
    if top.startswith("_"):
        return "=" not in top  # Spark takes such a name for a partition
    _, _, file_name = path.rpartition("/")
    is_draft = file_name.startswith(".") and file_name.endswith(DRAFT)
    return top.startswith(".") or is_draft
