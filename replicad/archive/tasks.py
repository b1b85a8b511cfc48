"""The work on a single archive file, which can run in this process, in a worker or on a Spark executor.

A task checks a file against its own footer. It knows no policy, so its caller decides whether the file is authentic.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from replicad.archive import parquet
from replicad.archive.layout import FileName
from replicad.archive.model import ArchiveFile, PathVersions, Point
from replicad.archive.target import StoredFile, Target, sha256_of
from replicad.errors import PeerError, UnreadableFileError, VerificationError
from replicad.log.base import RETENTION_PREFIX, RetentionRecord, parse_retention_record
from replicad.log.erasure import ErasureAudit
from replicad.log.keyring import Keyring
from replicad.log.position import POSITION_PREFIX, Position, parse_position
from replicad.log.range_check import check_signatures, runs_in
from replicad.process.workers import stream_results, worker_count

MIN_SHARED_BYTES = 3 << 20  # reading less than this is faster than starting a worker
_MEMORY_PER_WORKER = 512 << 20  # about twice what one needs, because a node may run on the same host


class Segment(NamedTuple):
    """What a visitor found in consecutive rows. A history contains either all of them or none."""

    name: FileName
    end: int
    content: bytes


#: Receives each range before the file is verified, and whether a segment must end there. Returns the content of the
#: segment that ends with this range, if any.
Visitor = Callable[[parquet.ArchivedRange, bool], bytes | None]


@dataclass(frozen=True, slots=True)
class FileTask:
    """Reads all versions of a file. Errors in individual versions are returned rather than raised."""

    target: Target
    name: FileName
    stored: StoredFile
    #: The sorted offsets at which to keep the Merkle root and the next leaf. A file can have a million batches.
    cuts: Sequence[int]
    has_all_points: bool  # keep the root of every batch nevertheless
    consumer: str
    keyring: Keyring | None
    all_signatures: bool
    new_visitor: Callable[[], Visitor] | None

    def __call__(self) -> Iterator[Segment | PathVersions]:
        """Yield the visitor's segments, and then the result. Raises TargetError."""
        files = []
        errors: dict[str, VerificationError | UnreadableFileError] = {}
        for version in self.stored.versions:
            try:
                file = yield from self._read(version)
                files.append(file)
            except (VerificationError, UnreadableFileError) as error:
                errors[version] = _without_frames(error)
            except PeerError as error:
                errors[version] = VerificationError("signature", str(error))
            except ValueError as error:  # a malformed record
                errors[version] = VerificationError("format", str(error))
        yield PathVersions(self.name, self.stored, files, errors)

    def _read(self, version: str) -> Generator[Segment, None, ArchiveFile]:
        name = self.name
        points: dict[Point, int] = {}
        leaves: dict[int, bytes] = {}
        positions: list[tuple[int, Position]] = []
        retains: list[tuple[int, RetentionRecord]] = []
        audit = ErasureAudit()
        last_epoch = 0
        visit = self.new_visitor() if self.new_visitor else None
        with self.target.open(name.path, version) as content:
            reader = parquet.FileReader(content, name)
            footer = reader.footer
            for part in reader.ranges(self.cuts):
                first = part.block.first_offset
                end = part.block.end
                last = part.block.arrivals[-1]
                last_epoch = last.epoch
                audit.add_records(part.records, part.ids, first_offset=first)
                self._check_signatures(part)
                is_cut = end == footer.end or bool(self._cuts_between(end, end + 1))
                if self.has_all_points:
                    points |= {Point(head.end, head.root): head.time_ms for head in part.heads()}
                elif is_cut:
                    points[Point(end, part.tree.root())] = last.time_ms
                for offset in self._cuts_between(first, end):
                    leaves[offset] = part.records.leaves[offset - first]
                for offset, _, payload in _records_with(RETENTION_PREFIX, part):
                    retains.append((offset, parse_retention_record(payload)))
                for offset, record_id, payload in _records_with(f"{POSITION_PREFIX}{self.consumer}:", part):
                    positions.append((offset, parse_position(record_id, payload)))
                if visit and (found := visit(part, is_cut)):
                    yield Segment(name, end, found)
            return ArchiveFile(
                name=name,
                version=version,
                is_current=version == self.stored.current,
                sha256=sha256_of(content),
                start=Point(name.first, reader.first_root),
                end=Point(footer.end, footer.root),
                last_epoch=last_epoch,
                consistency=footer.consistency,
                cosigned=None,
                rejection=None,
                points=points,
                leaves=leaves,
                positions=positions,
                retains=retains,
                audit=audit,
                flaw=_flaw_of(reader),
            )

    def _check_signatures(self, part: parquet.ArchivedRange) -> None:
        if self.keyring is None:
            return
        cluster = self.name.cluster
        if not self.all_signatures:
            anchors = {head.end for run in runs_in(part.heads(roots_at=())) for head in (run[0], run[-1])}
            with suppress(PeerError):  # after a change of keys, the check needs the other roots too
                check_signatures(part.heads(roots_at=anchors), cluster=cluster, keyring=self.keyring)
                return
        check_signatures(part.heads(), cluster=cluster, keyring=self.keyring, all_signatures=True)

    def _cuts_between(self, start: int, stop: int) -> Sequence[int]:
        return self.cuts[bisect_left(self.cuts, start) : bisect_left(self.cuts, stop)]


#: Runs tasks and yields all of their items. Those of different tasks may be interleaved.
Runner = Callable[[Sequence[FileTask]], Iterable[Segment | PathVersions]]


def run_locally(tasks: Sequence[FileTask]) -> Iterable[Segment | PathVersions]:
    """A :data:`Runner` that uses this machine's cores, if there is enough work to share."""
    sizes = sorted(task.stored.size_bytes for task in tasks)
    return stream_results(tasks, workers_for(sum(sizes[:-1])))


def workers_for(shared_bytes: int) -> int:
    """Return how many workers to start for files of this total size, or 0 if it is better to do without."""
    count = min(worker_count(_MEMORY_PER_WORKER), 1 + shared_bytes // MIN_SHARED_BYTES)
    return count if count > 1 else 0


def _records_with(prefix: str, part: parquet.ArchivedRange) -> Iterator[tuple[int, str, bytes]]:
    """Yield (offset, ID, payload) for the records whose ID has this prefix."""
    if prefix in "".join(part.ids):  # much faster than testing each ID
        for offset, record_id, payload in zip(part.offsets, part.ids, part.records.payloads, strict=True):
            if record_id.startswith(prefix):
                yield offset, record_id, payload


def _flaw_of(reader: parquet.FileReader) -> VerificationError | None:
    """Check the file's encoding. Return the error without its traceback, or None if the encoding is valid."""
    try:
        reader.check_encoding()
    except VerificationError as error:
        return VerificationError(error.check, str(error))
    return None


def _without_frames(error: VerificationError | UnreadableFileError) -> VerificationError | UnreadableFileError:
    """Strip tracebacks from an error, because their frames would keep each corrupt file's rows in memory."""
    error.__cause__ = None
    error.__context__ = None
    return error.with_traceback(None)
