"""Load archive files into the model (:mod:`replicad.archive.model`). Any operation may raise TargetError.

Rows are verified as they are read and then discarded. The model keeps only what is needed to link and authenticate the
files: the Merkle roots at selected offsets, the archiver's position records, and retention records.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Protocol

from replicad.archive import parquet
from replicad.archive.layout import MARKERS, FileName, day_of, name_of
from replicad.archive.model import Archive, ArchiveFile, PathVersions, try_verify_checkpoint
from replicad.archive.orders import stored_orders
from replicad.archive.target import ASIDE, DRAFT, StoredFile, Target
from replicad.archive.tasks import FileTask, Runner, Segment, Visitor, run_locally
from replicad.archive.verify import ArchiveVerification, Listing, Remnant, VerifyOptions, check_archives
from replicad.errors import CommandRejected, ExitCode, UnreadableFileError, VerificationError
from replicad.log.erasure import Order, Orders
from replicad.log.limits import MAX_INT64
from replicad.log.order_book import ErasureKeys, OrderBook
from replicad.progress import Progress, ReportProgress, ignore_progress
from replicad.text.human import count_text

_SHOWN_ORDERS = 5
#: Each position record counts the finished orders, but an erasure writes one more file before it counts as finished.
_NEWEST_FILES = 2


def verify(
    target: Target, options: VerifyOptions, progress: ReportProgress = ignore_progress, *, run: Runner = run_locally
) -> ArchiveVerification:
    """Read and verify an archive's files."""
    reader = ArchiveReader(target, options, progress, run=run)
    # Also read files below ``from_offset``: queries see them, and a forged file can hold any rows under any name.
    archives = {cluster: reader.read_from(cluster, 0) for cluster in reader.clusters}
    remnants: list[Remnant] = []
    disowned: list[Order] = []
    for cluster, archive in archives.items():
        of_other_keys = reader.signed_by_other_keys(cluster, archive)
        disowned += of_other_keys
        remnants += reader.remnants(cluster, archive, Orders(set(archive.proofs.orders) - set(of_other_keys)))
    return check_archives(reader.listing, archives, remnants, options)._replace(disowned=disowned)


class RowSearch(Protocol):
    """Looks at the rows of every file that a reader reads."""

    def visitor_for(self, name: FileName) -> Callable[[], Visitor]:
        """Return a picklable function that creates the visitor for a file."""

    def keep(self, segment: Segment) -> None:
        """Store a visitor's result, which is not verified yet."""


class ArchiveReader:
    """Lists TARGET once and reads files on demand."""

    def __init__(
        self,
        target: Target,
        options: VerifyOptions,
        progress: ReportProgress = ignore_progress,
        *,
        run: Runner = run_locally,
        search: RowSearch | None = None,
    ) -> None:
        """A ``search`` sees only the current version of each file, because older ones can contain erased content."""
        self._run = run
        self._search = search
        self.target = target
        self.options = options
        self.stored: dict[FileName, StoredFile] = {}
        unknown = []
        listed = target.list("")
        #: The files of which a bucket has only old versions.
        self.deleted = [name for stored in listed if stored.current is None and (name := name_of(stored.path))]
        if search:
            listed = [stored._replace(versions=(stored.current,)) for stored in listed if stored.current is not None]
        self._listed = {stored.path: stored for stored in listed}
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
        cuts = {name.first for name in self.stored} | {checkpoint.size for checkpoint in options.kept.values()}
        self._cuts = array("Q", sorted(cut for cut in cuts if cut <= MAX_INT64))  # compact, because each task has it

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
        unread = [name for name in dict.fromkeys(names) if name not in self._entries]
        self._read_files(unread, "searching" if self._search else "verifying")
        archive = self._model(cluster, names)
        # Overlapping files can end or diverge at any batch, so reread them and keep every point.
        overlapping = {file.name for pair in archive.overlaps() for file in pair}
        if not overlapping or self._search:  # a search must link the very rows that it has seen
            return archive
        self._read_files(overlapping, "comparing overlaps", has_all_points=True)
        return self._model(cluster, names)

    def marked_names(self, cluster: str) -> list[FileName]:
        """Return the files that are marked as containing erasure records, ignoring ``before_offset``."""
        return [name for name in self._names_of(cluster) if name.marker_path in self._listed]

    def order_book(self, cluster: str, warn: Callable[[str], None], *, from_offset: int = 0) -> OrderBook:
        """Return all histories' orders, ignoring ``before_offset``. Those before ``from_offset`` may be missing."""
        orders = stored_orders(self.target, cluster, warn)
        marked = self.marked_names(cluster)
        self._read_files([name for name in marked if name not in self._entries], "reading erasure orders")
        for name in marked:
            entry = self._entries[name]
            if not entry.files:
                warn(f"the erasure orders in {name.path} cannot be read: {entry.error}")
        orders += [erasure.order for file in self._files_read(cluster) for erasure in file.audit.erasures]
        return self.with_lost_orders(cluster, self.book_of(cluster, orders), from_offset, warn)

    def with_lost_orders(self, cluster: str, book: OrderBook, offset: int, warn: Callable[[str], None]) -> OrderBook:
        """Add any orders for the records from ``offset`` onward that the log has, but the book lacks.

        A listing without orders proves nothing, because a copy of the archive may lack that directory. The book is
        therefore compared with the number of orders that the log itself reports in its newest files.
        """
        names = [name for name in self._names_of(cluster) if self._listed[name.path].current is not None]
        if not names:
            return book
        directory = max(names, key=lambda name: (name.day, name.first)).directory
        newest = [name for name in names if name.directory == directory][-_NEWEST_FILES:]
        self._read_files([name for name in newest if name not in self._entries], "counting erasure orders")
        logged = max(map(_orders_logged, self._files_read(cluster)), default=0)
        if logged <= len(book.orders):
            if not any(self._entries[name].files for name in newest):
                warn(f"erasure orders may be missing, because {newest[-1].path} cannot be read in order to count them")
            return book
        warn(
            f"the log has {count_text(logged, 'erasure order')}, but {self.target}/{MARKERS} lacks "
            f"{logged - len(book.orders)}, so all later files are read to find them; to avoid that, copy the directory "
            "from the original archive, or run the archiver"
        )
        # An erasure record follows the records that it covers.
        later = {*self.names_newest_first(cluster, offset), *(name for name in names if name.first >= offset)}
        self._read_files(sorted(later - self._entries.keys()), "reading erasure orders")
        book = book.adding(erasure.order for file in self._files_read(cluster) for erasure in file.audit.erasures)
        unread = sorted(name for name in later if not self._entries[name].files)
        if unread and logged > len(book.orders):
            warn(f"the output may contain erased content, because {unread[0].path} cannot be read")
        return book

    def _names_of(self, cluster: str) -> list[FileName]:
        """Return all of a cluster's files in order, ignoring ``before_offset``."""
        return sorted(name for name in map(name_of, self._listed) if name and name.cluster == cluster)

    def _files_read(self, cluster: str) -> list[ArchiveFile]:
        return [file for name, entry in self._entries.items() if name.cluster == cluster for file in entry.files]

    def book_of(self, cluster: str, orders: Iterable[Order]) -> OrderBook:
        return OrderBook(ErasureKeys(cluster, self.options.erasure_keys), orders)

    def signed_by_other_keys(self, cluster: str, archive: Archive) -> list[Order]:
        """If erasure keys were supplied, return the orders that only other keys have signed, such as a thief's."""
        if not self.options.erasure_keys:
            return []
        book = self.book_of(cluster, archive.proofs.orders)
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
            self._trusted[cluster] = self.book_of(cluster, orders).trusted
        entries = (self._entries[name] for name in names)
        return Archive(entries, has_policies=bool(self.options.policies), trusted=self._trusted[cluster])

    def _read_files(self, names: Iterable[FileName], work: str, *, has_all_points: bool = False) -> None:
        """Read these files, and apply the policies to their checkpoints."""
        options = self.options
        keyring = options.keyring.accepting_erased() if options.keyring else None
        tasks = [
            FileTask(
                self.target,
                name,
                self._listed[name.path],
                cuts=self._cuts,
                has_all_points=has_all_points,
                consumer=options.consumer,
                keyring=keyring,
                all_signatures=options.all_signatures,
                new_visitor=self._search.visitor_for(name) if self._search else None,
            )
            for name in names
        ]
        if not tasks:
            return
        done = 0
        self._progress(Progress(work, done, len(tasks), "files"))
        for item in self._run(tasks):
            if isinstance(item, PathVersions):
                self._entries[item.name] = item._replace(files=list(map(self._with_verdict, item.files)))
                done += 1
            elif self._search:
                self._search.keep(item)
            self._progress(Progress(work, done, len(tasks), "files"))

    def _with_verdict(self, file: ArchiveFile) -> ArchiveFile:
        cosigned, rejection = try_verify_checkpoint(file.consistency.checkpoint, self.options.policies)
        return replace(file, cosigned=cosigned, rejection=rejection)


def _orders_logged(file: ArchiveFile) -> int:
    """Return a lower bound for the number of orders that had been committed by the end of this file."""
    finished = [position.erasures_finished for _, position in file.positions]
    return max([*finished, *(erasure.number for erasure in file.audit.erasures)], default=0)


def unapplied_text(orders: Sequence[Order]) -> str:
    """Return the warning about erasure orders that a command has not obeyed."""
    reasons = ", ".join(repr(order.reason) for order in orders[:_SHOWN_ORDERS])
    more = ", ..." if len(orders) > _SHOWN_ORDERS else ""
    return (
        f"did not apply {count_text(len(orders), 'erasure order')} ({reasons}{more}) that no --erasure-key "
        "has signed; the output may contain erased content if the archiver had not finished them"
    )


def missing_erasure_key(records: int) -> CommandRejected:
    """Return the error for records that still have content although an unverified order covers them."""
    return CommandRejected(
        f"withheld {count_text(records, 'record')}: an erasure order has not reached the archive, and it cannot "
        "be verified without the key",
        remedy="pass each of the nodes' erasure_keys with --erasure-key; if they have none, pass --no-erasure-key",
        exit_code=ExitCode.ERASED,
    )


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
