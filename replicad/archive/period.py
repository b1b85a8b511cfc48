"""Verify a period of an archive's newest history against its outside timestamps."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import NamedTuple

from replicad.archive import parquet
from replicad.archive.layout import LAST_DAY_MS, FileName, day_of
from replicad.archive.model import Archive, ArchiveFile
from replicad.archive.orders import stored_orders
from replicad.archive.target import Target, sha256_of
from replicad.auditor.period.options import Period, PeriodOptions
from replicad.auditor.period.reading import verify_period
from replicad.auditor.period.result import PeriodReport
from replicad.auditor.period.summary import Reader
from replicad.errors import Unavailable
from replicad.log.block import Block
from replicad.log.erasure import Order
from replicad.log.limits import MAX_INT64
from replicad.log.record import Records
from replicad.log.tree import tree_from_edge
from replicad.progress import ReportProgress


class _FilePart(NamedTuple):
    """The records of a file that belong to a history. Much smaller than an ArchiveFile, for sending to a worker."""

    name: FileName
    version: str
    sha256: str
    offsets: range

    @classmethod
    def of(cls, file: ArchiveFile, offsets: range) -> _FilePart:
        return cls(file.name, file.version, file.sha256, offsets)


class ArchiveSource:
    """The newest history since its last gap. See :class:`replicad.auditor.period.reading.Source`."""

    def __init__(self, target: Target, archive: Archive) -> None:
        history = archive.newest_history
        self._target = target
        self._archive = archive
        self.cluster = history.last.name.cluster
        self.size = history.size
        self.commit_size = MAX_INT64
        begin = history.unbroken_from
        self.parts = {
            file: _FilePart.of(file, range(file.name.first, stop))
            for file, stop, _ in history.links
            if file.name.first >= begin
        }
        first = next(iter(self.parts.values()))
        with target.open(first.name.path, first.version) as content:
            self.tree = tree_from_edge(begin, parquet.FileReader(content, first.name).footer.edge)

    def readers(self) -> Iterator[Reader]:
        return (partial(_read, self._target, part) for part in self.parts.values())

    def orders(self) -> Sequence[Order]:
        return [*self._archive.proofs.orders, *stored_orders(self._target, self.cluster, warn=lambda _: None)]


def check_archive(target: Target, archive: Archive, options: PeriodOptions, progress: ReportProgress) -> PeriodReport:
    """Check an archive that has passed verification. Raises VerificationError, UnreadableFileError or Unavailable."""
    source = ArchiveSource(target, archive)
    report = verify_period(source, options, progress)

    # Auditors go on to query the archive, and queries read every file. Neither signatures nor manifest entries can
    # vouch for a file here, because an administrator can create both.
    for file in archive.files:
        current = next((version for version in archive.entries[file.name].files if version.is_current), file)
        connected_end = source.parts[file].offsets.stop if file in source.parts else 0
        if current.flaw:
            report.inconclusive.append(f"{file.name.path}: query engines may read other rows: {current.flaw}")
        elif _has_records_in(options.period, target, _FilePart.of(file, range(connected_end, file.end.size))):
            text = "queries also return records of this period that are not connected to the newest history"
            text += ", because of a restore, a missing file or a forgery; verify the periods before and after them"
            report.inconclusive.append(f"{file.name.path}: {text}")
    return report


def _may_have_times(name: FileName, times: range) -> bool:
    return day_of(times.start) <= name.day <= day_of(min(times.stop - 1, LAST_DAY_MS))


def _has_records_in(period: Period, target: Target, part: _FilePart) -> bool:
    if not (part.offsets and _may_have_times(part.name, range(period.since_ms, period.until_ms))):
        return False
    return any(period.contains(arrival.time_ms) for block, _ in _read(target, part) for arrival in block.arrivals)


def _read(target: Target, part: _FilePart) -> Iterator[tuple[Block, Records]]:
    with target.open(part.name.path, part.version) as content:
        if sha256_of(content) != part.sha256:
            raise Unavailable(f"{part.name.path} changed while it was being verified; try again")
        for rows in parquet.FileReader(content, part.name).ranges([part.offsets.start, part.offsets.stop]):
            if rows.block.end - 1 in part.offsets:
                yield rows.block, rows.records
