"""Load archive files into the model (:mod:`replicad.archive.model`). Any operation may raise TargetError.

Rows are verified as they are read and then discarded. The model keeps only what is needed to link and authenticate the
files: the Merkle roots at selected offsets, the archiver's position records, and retention records.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence

from replicad.archive import parquet
from replicad.archive.layout import FileName, day_of, name_of
from replicad.archive.model import Archive, ArchiveFile, PathVersions, Point, try_verify_checkpoint
from replicad.archive.orders import stored_orders
from replicad.archive.target import ASIDE, DRAFT, StoredFile, Target, sha256_of
from replicad.archive.verify import ArchiveVerification, Listing, Remnant, VerifyOptions, check_archives
from replicad.errors import PeerError, UnreadableFileError, VerificationError
from replicad.log.base import RETENTION_PREFIX, RetentionRecord, parse_retention_record
from replicad.log.batch import Batch
from replicad.log.erasure import ErasureAudit, Order, Orders
from replicad.log.order_book import ErasureKeys, OrderBook
from replicad.log.position import POSITION_PREFIX, Position, parse_position
from replicad.log.range_check import RANGE_RECORDS, check_signatures
from replicad.progress import Progress, ReportProgress, ignore_progress
from replicad.text.human import count_text

_SHOWN_ORDERS = 5


def verify(target: Target, options: VerifyOptions, progress: ReportProgress = ignore_progress) -> ArchiveVerification:
    """Read and verify an archive's files."""
    reader = ArchiveReader(target, options, progress)
    # Also read files below ``from_offset``: queries see them, and a forged file can hold any rows under any name.
    archives = {cluster: reader.read_from(cluster, 0) for cluster in reader.clusters}
    remnants: list[Remnant] = []
    disowned: list[Order] = []
    for cluster, archive in archives.items():
        of_other_keys = reader.signed_by_other_keys(cluster, archive)
        disowned += of_other_keys
        remnants += reader.remnants(cluster, archive, Orders(set(archive.proofs.orders) - set(of_other_keys)))
    return check_archives(reader.listing, archives, remnants, options)._replace(disowned=disowned)


class ArchiveReader:
    """Lists TARGET once and reads files on demand."""

    def __init__(self, target: Target, options: VerifyOptions, progress: ReportProgress = ignore_progress) -> None:
        self.target = target
        self.options = options
        self.stored: dict[FileName, StoredFile] = {}
        unknown = []
        self._listed = {stored.path: stored for stored in target.list("")}
        for stored in self._listed.values():
            name = name_of(stored.path)
            if name is None:
                if stored.current is not None and not _is_hidden(stored.path):
                    unknown.append(stored.path)
            elif options.before_offset is None or name.first < options.before_offset:
                self.stored[name] = stored
        self.listing = Listing(sorted(self.stored), sorted(unknown))
        self.clusters = sorted({name.cluster for name in self.stored if options.includes(name.cluster)})
        self._progress = progress
        self._entries: dict[FileName, PathVersions] = {}  # the paths read so far
        self._trusted: dict[str, Orders] = {}  # the stored orders that an erasure key has signed, by cluster
        self._firsts = sorted({name.first for name in self.stored})  # the offsets at which files start
        # A file can contain a million batches, so keep only the points at these sizes.
        self._point_sizes = {*self._firsts, *(checkpoint.size for checkpoint in options.kept.values())}

    def names_newest_first(self, cluster: str, offset: int) -> list[FileName]:
        """Return the files that may contain records at or after ``offset``, newest first."""
        names = []
        complete: set[str] = set()  # the directories whose remaining files end before the offset
        for name in reversed(self.listing.names):
            if name.cluster == cluster and name.directory not in complete:
                names.append(name)
                if name.first <= offset and self.stored[name].current is not None:
                    complete.add(name.directory)
        return names

    def read_from(self, cluster: str, offset: int) -> Archive:
        """Build a model of the files that may contain records at or after ``offset``."""
        return self.read(self.names_newest_first(cluster, offset), cluster)

    def read(self, names: Sequence[FileName], cluster: str = "") -> Archive:
        """Build a model of these files, which belong to ``cluster`` or else to the cluster in the options."""
        cluster = cluster or self.options.cluster
        for count, name in enumerate(names):
            if name not in self._entries:
                self._progress(Progress("verifying", count, len(names), "files"))
                self._entries[name] = self._read_versions(name, self.stored[name], has_all_points=False)
        archive = self._model(cluster, names)
        # Overlapping files can end or diverge at any batch, so reread them and keep every point.
        overlapping = {file.name for pair in archive.overlaps() for file in pair}
        for count, name in enumerate(overlapping):
            self._progress(Progress("comparing overlaps", count, len(overlapping), "files"))
            self._entries[name] = self._read_versions(name, self.stored[name], has_all_points=True)
        return self._model(cluster, names) if overlapping else archive

    def order_book(self, cluster: str, warn: Callable[[str], None]) -> OrderBook:
        """Return the orders of all histories, ignoring ``before_offset``, and warn about those that are not trusted."""
        orders = stored_orders(self.target, cluster, warn)
        for path, stored in sorted(self._listed.items()):
            name = name_of(path)
            if name is None or name.cluster != cluster or name.marker_path not in self._listed:
                continue
            entry = self._entries.get(name) or self._read_versions(name, stored, has_all_points=False)
            if not entry.files:
                warn(f"the erasure orders in {path} cannot be read: {entry.error}")
            orders += [erasure.order for file in entry.files for erasure in file.audit.erasures]
        book = self._book_of(cluster, orders)
        if untrusted := [order for order in book.orders if order not in book.trusted]:
            reasons = ", ".join(repr(order.reason) for order in untrusted[:_SHOWN_ORDERS])
            more = ", ..." if len(untrusted) > _SHOWN_ORDERS else ""
            warn(
                f"did not apply {count_text(len(untrusted), 'erasure order')} ({reasons}{more}) that no --erasure-key "
                "has signed; the output may contain erased content if the archiver had not finished them"
            )
        return book

    def _book_of(self, cluster: str, orders: Iterable[Order]) -> OrderBook:
        return OrderBook(ErasureKeys(cluster, self.options.erasure_keys), orders, legacy=self.options.legacy_orders)

    def signed_by_other_keys(self, cluster: str, archive: Archive) -> list[Order]:
        """If erasure keys were supplied, return the orders that only other keys have signed, such as a thief's."""
        if not self.options.erasure_keys:
            return []
        book = self._book_of(cluster, archive.proofs.orders)
        return [order for order in book.orders if order.signatures and order not in book.trusted]

    def remnants(self, cluster: str, archive: Archive, orders: Orders) -> Iterator[Remnant]:
        """Yield the current files, old versions and set-aside files that contain content that the orders cover."""
        listed: dict[str, list[int]] = {}  # offsets by day
        for order in orders:
            for offset, time_ms in zip(order.offsets, order.times_ms, strict=True):
                listed.setdefault(day_of(time_ms), []).append(offset)
        for path, stored in sorted(self._listed.items()):
            is_aside = path.startswith(f"{ASIDE}/")
            name = name_of(path.removeprefix(f"{ASIDE}/").rpartition(".")[0] if is_aside else path)
            if name is None or name.cluster != cluster:
                continue
            first = min((offset for offset in listed.get(name.day, ()) if offset >= name.first), default=None)
            if first is None:
                continue
            ends = {} if is_aside else {file.version: file.end.size for file in archive.entries[name].files}
            for version in stored.versions:
                if version in ends and ends[version] <= first:
                    continue
                is_current = not is_aside and version == stored.current
                try:
                    with self.target.open(path, version) as content:
                        covered = parquet.FileReader(content, name).first_covered(orders)
                except (VerificationError, UnreadableFileError):
                    is_reported = is_current and version not in ends  # as an unusable file
                    covered = None if is_reported else first
                if covered is not None:
                    yield Remnant(name, path, version, covered, is_current)

    def _model(self, cluster: str, names: Iterable[FileName]) -> Archive:
        if cluster not in self._trusted:
            orders = stored_orders(self.target, cluster, warn=lambda _: None) if self.options.erasure_keys else ()
            self._trusted[cluster] = self._book_of(cluster, orders).trusted
        entries = (self._entries[name] for name in names)
        return Archive(entries, has_policies=bool(self.options.policies), trusted=self._trusted[cluster])

    def _read_versions(self, name: FileName, stored: StoredFile, *, has_all_points: bool) -> PathVersions:
        """Read all stored versions of a file. Errors in individual versions are returned rather than raised."""
        files = []
        errors: dict[str, VerificationError | UnreadableFileError] = {}
        for version in stored.versions:
            try:
                files.append(self._read_file(name, stored, version, has_all_points=has_all_points))
            except (VerificationError, UnreadableFileError) as error:
                errors[version] = _without_frames(error)
            except PeerError as error:
                errors[version] = VerificationError("signature", str(error))
            except ValueError as error:  # malformed position or retention record
                errors[version] = VerificationError("format", str(error))
        return PathVersions(name, stored, files, errors)

    def _read_file(self, name: FileName, stored: StoredFile, version: str, *, has_all_points: bool) -> ArchiveFile:
        """Read one version of a file and check it against its footer.

        If ``has_all_points`` is set, keep the log size and Merkle root at every batch boundary. Otherwise, keep them
        only at selected boundaries.
        """
        points: dict[Point, int] = {}
        leaves: dict[int, bytes] = {}
        positions: list[tuple[int, Position]] = []
        retains: list[tuple[int, RetentionRecord]] = []
        audit = ErasureAudit()
        unchecked: list[Batch] = []
        last_epoch = 0
        with self.target.open(name.path, version) as content:
            reader = parquet.FileReader(content, name)
            footer = reader.footer
            for batch in reader.batches():
                head = batch.head
                last_epoch = head.epoch
                audit.add(batch.as_append(with_body=False))
                unchecked.append(head)
                if head.end == footer.end or head.end - unchecked[0].first_offset >= RANGE_RECORDS:
                    self._check_signatures(unchecked, name.cluster)
                    unchecked = []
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
        cosigned, rejection = try_verify_checkpoint(footer.consistency.checkpoint, self.options.policies)
        return ArchiveFile(
            name=name,
            version=version,
            is_current=version == stored.current,
            sha256=sha256,
            start=Point(name.first, reader.first_root),
            end=Point(footer.end, footer.root),
            last_epoch=last_epoch,
            consistency=footer.consistency,
            cosigned=cosigned,
            rejection=rejection,
            points=points,
            leaves=leaves,
            positions=positions,
            retains=retains,
            audit=audit,
            flaw=flaw,
        )

    def _check_signatures(self, heads: list[Batch], cluster: str) -> None:
        if keyring := self.options.keyring:
            check_signatures(heads, cluster=cluster, keyring=keyring, all_signatures=self.options.all_signatures)

    def _firsts_between(self, start: int, stop: int) -> list[int]:
        """Return the offsets in [start, stop) at which a file starts."""
        return self._firsts[bisect_left(self._firsts, start) : bisect_left(self._firsts, stop)]

    def _system_records(self, batch: parquet.ArchivedBatch) -> Iterator[tuple[int, str, bytes]]:
        """Yield (offset, ID, payload) for retention records and the archiver's position records."""
        prefixes = (RETENTION_PREFIX, f"{POSITION_PREFIX}{self.options.consumer}:")
        for index, record_id in enumerate(batch.ids):
            if record_id.startswith(prefixes):
                yield batch.head.first_offset + index, record_id, batch.records.payloads[index]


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


def _is_hidden(path: str) -> bool:
    """Return whether query engines ignore this path.

    The path must be ignored whether a query uses the pattern log=*/*/*.parquet or reads the entire TARGET.
    """
    top, _, _ = path.partition("/")
    if top.startswith("_"):
        return "=" not in top  # Spark treats names containing "=" as partitions
    _, _, file_name = path.rpartition("/")
    is_draft = file_name.startswith(".") and file_name.endswith(DRAFT)
    return top.startswith(".") or is_draft
