"""The catalog of usable splits.

A split is used only if this process has built it, or has *adopted* it because its manifest matches the log and the
erasure orders. Searches scan all other offsets, so any split can be deleted at any time. Hashing the files of a large
index takes hours, so an adopted split is used before its checksums have been verified, unless a file was modified.
"""

from __future__ import annotations

import errno
import threading
from bisect import bisect_right
from contextlib import suppress
from pathlib import Path

from replicad.config.model import SearchSettings
from replicad.errors import CorruptionError, OffsetExpired
from replicad.files import exists
from replicad.log.erasure import NO_ORDERS, Orders
from replicad.log.limits import MAX_INT64
from replicad.search.index.splits import (
    SPLIT_NAME,
    BrokenSplit,
    IndexLimits,
    Split,
    delete,
    disk_bytes,
    format_of,
    read_manifest,
    verify_and_seal,
)
from replicad.search.offsets import part_within
from replicad.storage.draft import INDEX_ENTRY, INDEX_NAME
from replicad.storage.store import Store

DRAFT_NAME = "draft-split"
LOOKUP_SPLITS = 32  # the maximum number of splits in one lookup step
_RESOURCE_ERRORS = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)  # these say nothing about the file


class SearchIndex:
    """The splits in the ``search`` directory. Thread-safe. Methods that verify or delete files block and raise OSError.

    Attributes:
        splits: Sorted and disjoint. The tuple is replaced on every change, so readers need no lock.
        suspects: The splits in which an operation has failed. The indexer verifies them promptly.
        unverified: The paths that the indexer verifies next, starting from the end. Only the indexer uses this list.
        draft: The directory in which the next split is written.
        orders: The erasure orders that have been applied to the log.
    """

    def __init__(self, data_dir: Path, store: Store, limits: IndexLimits, settings: SearchSettings) -> None:
        self._directory = data_dir.absolute() / INDEX_NAME
        self._store = store
        self._lock = threading.Lock()
        self.limits = limits
        self.settings = settings
        self.splits: tuple[Split, ...] = ()
        self.orders = NO_ORDERS
        self.suspects: set[Split] = set()
        self.unverified: list[Path] = []
        self.draft = self._directory / DRAFT_NAME

    @property
    def records(self) -> int:
        """The number of records that are indexed or expired. Searches must scan the other committed records."""
        begin = self._store.begin
        return begin + sum(max(0, split.offsets.stop - max(begin, split.offsets.start)) for split in self.splits)

    def coverage(self, offsets: range) -> list[Split] | range:
        """Return the consecutive splits that cover the first offsets, in search order, or else the unindexed prefix."""
        splits = self.splits
        position = bisect_right(splits, offsets.start, key=lambda split: split.offsets.stop)
        if position == len(splits) or offsets.start not in splits[position].offsets:
            gap_start = splits[position - 1].offsets.stop if position else 0
            gap_stop = splits[position].offsets.start if position < len(splits) else MAX_INT64
            unindexed, _ = part_within(offsets, gap_start, gap_stop)
            return unindexed
        covering = []
        for split in splits[position :: offsets.step][:LOOKUP_SPLITS]:
            covered, offsets = part_within(offsets, split.offsets.start, split.offsets.stop)
            if not covered:
                break
            covering.append(split)
        return covering

    def gaps(self, commit_size: int) -> list[range]:
        """Return the unindexed ranges of the log, oldest first."""
        gaps = []
        start = self._store.begin
        for split in self.splits:
            gaps.append(range(start, split.offsets.start))
            start = max(start, split.offsets.stop)
        return list(filter(None, [*gaps, range(start, commit_size)]))

    def add(self, split: Split, *, base: Split | None = None) -> None:
        """Start using a split, and delete the ``base`` that it extends."""
        offsets = split.offsets
        with self._lock:
            others = [other for other in self.splits if other not in (base, split)]
            # A crash can leave both a split and its base on disk.
            overlaps = any(other.offsets.start in offsets or offsets.start in other.offsets for other in others)
            # If the base was deleted in the meantime, the reason applies to its extension too.
            is_usable = self._is_current(split, self.orders) and not overlaps and (base is None or base in self.splits)
            if is_usable:
                self.splits = tuple(sorted([*others, split], key=lambda other: other.offsets.start))
        if not is_usable:
            delete(Path(split.path))
        elif base is not None:
            if Path(base.path) in self.unverified:  # the extension shares its files
                self.unverified.append(Path(split.path))
            delete(Path(base.path))

    def set_orders(self, orders: Orders) -> None:
        """Stop using the splits that were built before their records were erased. The indexer deletes them.

        Such a split must be rebuilt, because tantivy would keep the terms of a deleted document.
        """
        with self._lock:
            self.splits = tuple(split for split in self.splits if self._is_current(split, orders))
            self.orders = orders  # last, so that the builder never pairs these orders with an outdated base

    @staticmethod
    def _is_current(split: Split, orders: Orders) -> bool:
        return split.erasures == orders.affecting(split.offsets).digest

    def remove(self, path: Path) -> None:
        """Stop using a split, and delete it."""
        name = str(path)
        with self._lock:
            self.splits = tuple(split for split in self.splits if split.path != name)
        delete(path)

    def paths(self) -> list[Path]:
        """Return everything that :meth:`check` should examine, newest first, including splits that have vanished."""
        paths = {Path(split.path) for split in self.splits}
        if exists(self._directory):
            paths.update(path for path in self._directory.iterdir() if INDEX_ENTRY.fullmatch(path.name))
            paths.discard(self._directory / DRAFT_NAME)
        return sorted(paths, reverse=True)

    def check(self, path: Path, *, commit_size: int, only_manifest: bool = False) -> str:
        """Use a split if it is intact and belongs to this log, and otherwise delete it.

        Args:
            path: One of :meth:`paths`.
            commit_size: The number of committed records.
            only_manifest: Whether to adopt the split without reading its other files.

        Returns:
            A description of the corruption, or "" if the split is intact, outdated or already deleted.
        """
        corruption = ""
        try:
            if split := self._verified(path, commit_size, only_manifest=only_manifest):
                self.add(split)
                return ""
        except OffsetExpired:
            pass
        except (BrokenSplit, OSError, CorruptionError) as exc:
            if isinstance(exc, OSError) and exc.errno in _RESOURCE_ERRORS:
                raise
            if exists(path):
                corruption = str(exc)
        self.remove(path)
        return corruption

    def _verified(self, path: Path, commit_size: int, *, only_manifest: bool) -> Split | None:
        if not SPLIT_NAME.fullmatch(path.name):  # for example, an interrupted deletion or copy
            return None
        manifest = read_manifest(path, format_of(self.settings, self.limits))
        if manifest is None:
            return None
        split = manifest.split_at(path)
        size = split.offsets.stop
        if not self._store.begin < size <= commit_size or manifest.root != self._store.root_at(size).hex():
            return None  # it was built from other records, for example before a restore
        if not only_manifest:
            for name, checksum in manifest.checksums.items():
                verify_and_seal(path / name, checksum)
        return split

    def delete_expired(self, *, partly: bool) -> None:
        """Delete the splits whose records have all expired or, if ``partly``, that contain any expired record."""
        for split in self.splits:
            deciding_offset = split.offsets[0] if partly else split.offsets[-1]
            if deciding_offset < self._store.begin:
                self.remove(Path(split.path))

    def evict(self, needed_bytes: int) -> int:
        """Delete the oldest splits until ``needed_bytes`` are freed or none is left. Return the bytes freed."""
        freed_bytes = 0
        for path in reversed(self.paths()):
            if freed_bytes >= needed_bytes:
                break
            with suppress(OSError):  # the next check reports it
                size_bytes = disk_bytes(path)
                self.remove(path)
                freed_bytes += size_bytes
        return freed_bytes
