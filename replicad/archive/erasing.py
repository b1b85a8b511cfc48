"""Erase records in archive files (docs/use/archive.md).

The archiver obeys an order only if the log contains it and one of the archiver's own erasure keys has signed it, so
control of the nodes is not enough to erase archived records. A file is rewritten from its own rows, because the log may
no longer contain them:

1. Compute the hash of the erased version, and commit it to the log as a :class:`~replicad.archive.manifest.Rewrite`.
2. Archive the log up to that commit, which includes the erasure record.
3. Build the erased version again, and replace the file unless it has changed.

Because the archive authorizes the new version before it exists, neither a crash nor the loss of the cluster can leave a
file that looks tampered with. Building each file twice avoids the need for temporary space for all of them.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import BinaryIO, NamedTuple

from replicad.archive.layout import FileName, cluster_in, day_of, day_prefix, name_of
from replicad.archive.manifest import Rewrite
from replicad.archive.parquet import FileReader
from replicad.archive.target import StoredFile, Target, scratch_file, sha256_of
from replicad.archive.writing import write_erased
from replicad.errors import ColdFileError, UnreadableFileError, VerificationError
from replicad.log.erasure import OrderChain, Orders
from replicad.log.order_book import OrderBook
from replicad.progress import Progress, ReportProgress, ignore_progress


class ErasurePlan(NamedTuple):
    """The work that remains before the archive complies with the committed orders."""

    rewrites: dict[Rewrite, StoredFile]
    obstacles: list[str]  # describes the files that may contain covered content but cannot be rewritten
    finished_before: int  # the number of finished orders before and after the rewrites
    finished_after: int


class FileEraser:
    """Finds and rewrites the files that contain covered content. Methods may raise TargetError.

    Attributes:
        book: The archiver's orders.
    """

    def __init__(self, target: Target) -> None:
        self._target = target
        self._clean: dict[FileName, tuple[str, OrderChain]] = {}  # the fingerprint and orders at the last check
        self.book = OrderBook()

    def plan(self, cluster: str, *, reported: int, progress: ReportProgress = ignore_progress) -> ErasurePlan:
        """Check the affected files. ``reported`` is the number of orders that were previously reported as finished.

        Finished orders are checked too, because someone may have put back an old copy of a file.
        """
        rewrites = {}
        obstacles = []
        committed = self.book.committed
        untrusted = Orders(set(committed) - set(self.book.erasable))
        before = after = max(reported, committed.chain.length)  # the book may come from a lagging node
        affected = self._affected_files(cluster)
        for count, ((name, stored), numbers) in enumerate(affected.items()):
            progress(Progress("planning the erasure", count, len(affected), "files"))
            state = (stored.stamp, committed.up_to(max(numbers)).chain)
            if self._clean.get(name) == state:
                continue
            unfinished = min((number for number in numbers if number > reported), default=min(numbers))
            try:
                with self._target.open(name.path) as content, self.erased(content, name) as draft:
                    if draft is not None:
                        rewrites[Rewrite(name, sha256_of(draft), replaces=sha256_of(content))] = stored
                    if untrusted and FileReader(content, name).first_covered(untrusted) is not None:
                        raise VerificationError("erasure", "the order is not signed by any --erasure-key")
                    if draft is None:
                        self._clean[name] = state
                        continue
            except (UnreadableFileError, VerificationError) as error:
                if isinstance(error, ColdFileError) and unfinished <= reported:
                    continue  # it moved to cold storage after it was erased
                obstacles.append(f"erasure {unfinished} is pending: {self._target}/{name.path}: {error}")
                after = min(after, unfinished - 1)
            before = min(before, unfinished - 1)
        return ErasurePlan(rewrites, obstacles, before, after)

    def replace(self, rewrite: Rewrite, stored: StoredFile) -> bool:
        """Carry out a planned rewrite. Return False if the file has changed since it was planned."""
        try:
            with self._target.open(stored.path) as content, self.erased(content, rewrite.name) as draft:
                if draft is None or sha256_of(draft) != rewrite.sha256 or not self._target.replace(stored, draft):
                    return False
            with self._target.open(stored.path) as content:
                return sha256_of(content) == rewrite.sha256
        except VerificationError:
            return False

    @contextmanager
    def erased(self, content: BinaryIO, name: FileName) -> Iterator[BinaryIO | None]:
        """Yield the erased version of a file, or None if there is nothing to erase. Raises VerificationError."""
        reader = FileReader(content, name)
        if reader.first_covered(self.book.erasable) is None:
            yield None
            return
        with scratch_file() as draft:
            write_erased(reader, name, self.book.erasable, draft)
            yield draft

    def _affected_files(self, cluster: str) -> dict[tuple[FileName, StoredFile], set[int]]:
        """Return the files in any history that may contain a listed record, with the numbers of those orders."""
        directories = [directory for directory in self._target.directories() if cluster_in(directory) == cluster]

        @cache
        def files_of(directory: str, day: str) -> list[tuple[FileName, StoredFile]]:
            current = [stored for stored in self._target.list(day_prefix(directory, day)) if stored.current is not None]
            return sorted((name, stored) for stored in current if (name := name_of(stored.path)))

        affected: dict[tuple[FileName, StoredFile], set[int]] = {}
        for number, order in self.book.committed.numbered():
            for offset, day in zip(order.offsets, map(day_of, order.times_ms), strict=True):
                for directory in directories:
                    files = files_of(directory, day)
                    if count := bisect_right(files, offset, key=lambda file: file[0].first):
                        affected.setdefault(files[count - 1], set()).add(number)
        return affected
