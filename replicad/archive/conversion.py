"""``replicad-archive restore``: select a history and write its backup, showing progress and warnings."""

from __future__ import annotations

from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from replicad.archive import report
from replicad.archive.keys import BatchKeys
from replicad.archive.model import Archive, ArchiveFile, History
from replicad.archive.newest import PolicySeries, newest_file
from replicad.archive.reading import ArchiveReader, unapplied_text
from replicad.archive.restore import history_to_restore, write_backup
from replicad.archive.target import Target
from replicad.archive.verify import VerifyOptions
from replicad.errors import CommandRejected, ExitCode
from replicad.progress import Console

_NO_FILES = "the archiver has not written any files yet"


@dataclass(frozen=True)
class Conversion:
    """The options of one restore. Methods raise as :func:`history_to_restore` does."""

    target: Target
    options: VerifyOptions
    output: Console
    series: PolicySeries | None  # if set, it selects the history in place of ``log``
    log: str | None
    unproved: bool

    def show_end(self, series: PolicySeries) -> None:
        """Print where the newest history ends."""
        with closing(self.output.progress_line()) as progress:
            last = newest_file(ArchiveReader(self.target, self.options, progress.show), series)
        if last:
            self.output.show(report.end_text(last), self._fields(last))
        else:
            self.output.show(_NO_FILES, {"size": 0})

    def write(self, out: Path, keys: BatchKeys) -> tuple[Archive, History, dict[str, object]]:
        """Write the backup. Return the files that were read, the history, and the JSON fields that describe it."""
        with closing(self.output.progress_line()) as progress:
            reader = ArchiveReader(self.target, self.options, progress.show)
            archive, history = history_to_restore(reader, log=self._directory(reader), unproved=self.unproved)
            book = reader.order_book(self.options.cluster, self.output.warn, from_offset=history.begin)
        # This need not stop the restore, because the backup carries the orders to the nodes, which verify them.
        if untrusted := [order for order in book.orders if order not in book.trusted]:
            self.output.warn(unapplied_text(untrusted))
        for path in reader.listing.unknown:
            if path.startswith(f"log={self.options.cluster}-"):
                self.output.warn(f"skipped {self.target}/{path}, which is misnamed or a broken link; it may be newer")
        fields = self._fields(history.last)
        report.note_problems(archive, history, self.target, self.options, self.output)
        with closing(self.output.progress_line()) as progress:
            write_backup(self.target, archive, history, out, keys=keys, book=book, progress=progress.show)
        report.note_substitutes(keys, self.output)
        return archive, history, fields | {"former_keys": [key._asdict() for key in keys.needed]}

    def _directory(self, reader: ArchiveReader) -> str | None:
        if self.series is None:
            return self.log
        if last := newest_file(reader, self.series):
            return last.name.directory
        raise CommandRejected(_NO_FILES, remedy="use a backup instead", exit_code=ExitCode.USAGE)

    def _fields(self, last: ArchiveFile) -> dict[str, object]:
        fields = report.end_fields(last)
        if self.series:
            accepting = self.series.accepting(last.consistency.checkpoint)
            if accepting.retired_keys:
                self.output.warn(
                    "only keys that the newest policy lacks verify the archive; newer files may be missing"
                )
            fields |= accepting._asdict()
        return fields
