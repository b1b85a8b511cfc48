"""Read an untrusted backup or data directory in parts that can run in separate processes.

Each part passes :mod:`replicad.log.range_check` against the stored tree, so it is only consistent with itself. The
caller must authenticate it. See :class:`replicad.auditor.period.reading.Source` for the methods.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from replicad.errors import CorruptionError, VerificationError
from replicad.log.base import tree_of
from replicad.log.block import Block
from replicad.log.erasure import Order
from replicad.log.record import SALT_BYTES, Records
from replicad.storage.errors import translated
from replicad.storage.sqlite import database
from replicad.storage.sqlite.inspection import Inspection, InvalidLogError, inspecting
from replicad.storage.verify import locked_database


@contextmanager
def open_copy(data_dir: Path) -> Iterator[AuditedCopy]:
    """Open a copy of any cluster's log. Raises DataDirectoryError, or VerificationError if it is corrupt."""
    with locked_database(data_dir) as path, _inspecting(path) as stored:
        database.check_wal(path)  # a corrupt WAL would make the log look valid but shorter
        yield AuditedCopy(path, stored)


@contextmanager
def _inspecting(path: Path) -> Iterator[Inspection]:
    try:
        with inspecting(path, cluster=None) as stored, translated(f"read {path}"):
            stored.start()
            yield stored
    except (CorruptionError, InvalidLogError) as exc:
        raise VerificationError("record", f"{path} is corrupt or incomplete: {exc}") from exc


class AuditedCopy:
    def __init__(self, path: Path, stored: Inspection) -> None:
        max_records = (path.stat().st_size + database.wal_bytes(path)) // SALT_BYTES
        if not (stored.state.intact and 0 <= stored.state.size - stored.begin <= max_records):
            raise InvalidLogError(None, "the node's stored state is corrupt")
        self._path = path
        self._stored = stored
        self.cluster = stored.cluster
        self.tree = tree_of(stored.base)
        self.size = stored.state.size
        self.commit_size = stored.state.commit_size

    def readers(self) -> Iterator[Callable[[], Iterator[tuple[Block, Records]]]]:
        return (partial(_read, self._path, offsets) for offsets in self._stored.parts())

    def orders(self) -> list[Order]:
        return self._stored.orders()


def _read(path: Path, offsets: range) -> Iterator[tuple[Block, Records]]:
    with _inspecting(path) as stored:
        for checked in stored.checked_ranges(stored.summary_at(offsets.start), until=offsets.stop):
            yield checked.block, checked.records
