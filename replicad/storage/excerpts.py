"""Read parts of an untrusted backup or data directory, without verifying the rest.

Each part passes :mod:`replicad.log.range_check` against the stored tree, so it is only consistent with itself. The
caller must authenticate it. See :class:`replicad.admin.period.reading.Source` for the methods.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from replicad.errors import CorruptionError, VerificationError
from replicad.log.block import Block
from replicad.log.erasure import Order
from replicad.log.limits import MAX_INT64
from replicad.log.record import SALT_BYTES, Records
from replicad.log.tree import Tree
from replicad.storage.errors import translated
from replicad.storage.sqlite import database
from replicad.storage.sqlite.inspection import Inspection, InvalidLogError, inspecting
from replicad.storage.verify import locked_database

EXCERPT_RECORDS = 4096


@contextmanager
def open_excerpts(data_dir: Path) -> Iterator[Excerpts]:
    """Open a copy of any cluster's log. Raises DataDirectoryError, or VerificationError if it is corrupt."""
    with locked_database(data_dir) as path, _inspecting(path) as stored:
        database.check_wal(path)  # a corrupt WAL would make the log look valid but shorter
        yield Excerpts(path, stored)


@contextmanager
def _inspecting(path: Path) -> Iterator[Inspection]:
    try:
        with inspecting(path, cluster=None) as stored, translated(f"read {path}"):
            stored.start()
            yield stored
    except (CorruptionError, InvalidLogError) as exc:
        raise VerificationError("record", f"{path} is corrupt or incomplete: {exc}") from exc


class Excerpts:
    def __init__(self, path: Path, stored: Inspection) -> None:
        max_records = (path.stat().st_size + database.wal_bytes(path)) // SALT_BYTES
        if not (stored.state.intact and 0 <= stored.state.size - stored.begin <= max_records):
            raise InvalidLogError(None, "the node's stored state is corrupt")
        self._path = path
        self._stored = stored
        self.cluster = stored.cluster
        self.offsets = range(stored.begin, stored.state.size)
        self.commit_size = stored.state.commit_size

    def offsets_during(self, times: range) -> range:
        return self._stored.offsets_during(times)

    def tree_before(self, offset: int) -> Tree:
        return self._stored.summary_at(self._stored.batch_start(offset)).tree

    def readers(self, start: int) -> Iterator[Callable[[], Iterator[tuple[Block, Records]]]]:
        for offset in range(start + EXCERPT_RECORDS, self.offsets.stop, EXCERPT_RECORDS):
            stop = self._stored.batch_start(offset)
            if stop > start:
                yield partial(_read, self._path, range(start, stop))
                start = stop
        if start < self.offsets.stop:
            yield partial(_read, self._path, range(start, MAX_INT64))

    def orders(self) -> list[Order]:
        return self._stored.orders()


def _read(path: Path, offsets: range) -> Iterator[tuple[Block, Records]]:
    with _inspecting(path) as stored:
        for checked in stored.checked_ranges(stored.summary_at(offsets.start), until=offsets.stop):
            yield checked.block, checked.records
