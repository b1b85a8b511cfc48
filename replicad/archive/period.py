"""Verify a period of an archive's newest history against its outside timestamps."""

from __future__ import annotations

from collections.abc import Iterator

from replicad.admin.period.check import Period, PeriodCheck, PeriodReport
from replicad.archive import parquet
from replicad.archive.layout import day_of
from replicad.archive.model import Archive, ArchiveFile
from replicad.archive.target import Target, sha256_of
from replicad.errors import Unavailable
from replicad.log.tree import tree_from_edge
from replicad.progress import Progress, ReportProgress


def check_archive(target: Target, archive: Archive, check: PeriodCheck, progress: ReportProgress) -> PeriodReport:
    """Check an archive that has passed verification. Raises VerificationError, UnreadableFileError or Unavailable."""
    history = archive.newest_history
    begin = history.unbroken_from
    stops = {file: stop for file, stop, _ in history.links if file.name.first >= begin}
    first = next(iter(stops))
    with target.open(first.name.path, first.version) as content:
        edge = parquet.FileReader(content, first.name).footer.edge
    check.start(first.name.cluster, tree_from_edge(begin, edge))
    for file, stop in stops.items():
        progress(Progress("checking timestamps", check.size - begin, history.size - begin))
        for part in _ranges(target, file, cut=stop):
            if part.block.end <= stop:
                check.add(part.heads(roots_at=()), part.records, part.ids)
    report = check.finish(archive.proofs.orders)

    # Auditors go on to query the archive, and queries read every file. Neither signatures nor manifest entries can
    # vouch for a file here, because an administrator can create both.
    for file in archive.files:
        current = next((version for version in archive.entries[file.name].files if version.is_current), file)
        if current.flaw:
            report.inconclusive.append(f"{file.name.path}: query engines may read other rows: {current.flaw}")
        elif _has_records_in(check.period, target, file, from_offset=stops.get(file, 0)):
            text = "queries also return records of this period that are not connected to the newest history"
            report.inconclusive.append(f"{file.name.path}: {text}, because of a restore, a missing file or a forgery")
    return report


def _has_records_in(period: Period, target: Target, file: ArchiveFile, *, from_offset: int) -> bool:
    if from_offset >= file.end.size or not day_of(period.since_ms) <= file.name.day <= day_of(period.until_ms):
        return False
    blocks = (part.block for part in _ranges(target, file, cut=from_offset) if part.block.end > from_offset)
    return any(period.contains(arrival.time_ms) for block in blocks for arrival in block.arrivals)


def _ranges(target: Target, file: ArchiveFile, *, cut: int) -> Iterator[parquet.ArchivedRange]:
    with target.open(file.name.path, file.version) as content:
        if sha256_of(content) != file.sha256:
            raise Unavailable(f"{file.name.path} changed while it was being verified; try again")
        yield from parquet.FileReader(content, file.name).ranges([cut])
