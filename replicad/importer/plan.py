"""Which entries of a checked file are posted, and under which name."""

from __future__ import annotations

from collections.abc import Iterator
from enum import IntEnum
from hashlib import sha256
from itertools import dropwhile

from replicad.importer.files import LogFile, OnBytes
from replicad.importer.hashes import Hashed, hashed
from replicad.importer.rotation import Identity
from replicad.importer.state import Original
from replicad.importer.survey import Survey


class Fate(IntEnum):
    """What becomes of an entry."""

    NEW = 0
    STORED = 1  # the log has it
    MATCHED = 2  # the log has an equal one from another file, which may be the same event
    WITHHELD = 3  # by a scheduled import, until the operator decides


class Plan:
    """The import of one file.

    Attributes:
        identity: The name of its log, under which the state knows it.
        log: The name from which its IDs are derived. It differs once an undated file has been rewritten.
        earlier_names: Those under which it may have been uploaded with ``file=``.
        previous: The file of its log that was rotated before it.
        start: The number of entries that earlier runs of a scheduled import have dealt with.
        is_rewritten: It has no timestamps, and has replaced a file that starts alike.
        is_first_stored: The log has its first entry.
        original: The file that a scheduled import has seen under this name or with this content, if this one is new.
        has_numbered_original: The IDs of that file tell nothing about its content.
        fates: Indexed by an entry's number. Empty as long as all are new.
    """

    def __init__(
        self, survey: Survey, identity: Identity, *, earlier_names: list[str], previous: LogFile | None
    ) -> None:
        self.survey = survey
        self.file = survey.file
        self.identity = identity
        self.log = identity.log
        self.earlier_names = earlier_names
        self.previous = previous
        self.start = 0
        self.is_rewritten = False
        self.is_first_stored = False
        self.original: Original | None = None
        self.has_numbered_original = False
        self.fates = bytearray()
        self._loaded: list[Hashed] | None = None

    @property
    def is_dated(self) -> bool:
        return bool(self.survey.fingerprint.first)

    @property
    def version(self) -> str:
        """What tells an undated file from the one that it has replaced."""
        return f"{self.survey.length} {self.file.modified_ns}"

    def rename(self) -> None:
        """Give the file IDs that differ from those of its earlier versions, even where it starts alike."""
        self.log = sha256(f"{self.identity.log} {self.version}".encode()).hexdigest()
        self.earlier_names = []
        self.is_first_stored = False
        self.fates.clear()
        self._loaded = None

    def set_fate(self, number: int, fate: Fate) -> None:
        if not self.fates:
            self.fates = bytearray(self.survey.length + 1)
        self.fates[number] = fate

    def fate_of(self, number: int) -> int:
        return self.fates[number] if self.fates else Fate.NEW

    def change_fates(self, old: Fate, new: Fate) -> None:
        self.fates = self.fates.replace(bytes([old]), bytes([new]))

    def load(self) -> list[Hashed]:
        """Keep the entries of a small file in memory, until :meth:`unload`. Raises BadFile."""
        self._loaded = list(self.entries())
        return self._loaded

    def unload(self) -> None:
        self._loaded = None
        self.fates = bytearray()

    def entries(self, on_bytes: OnBytes = lambda _: None) -> Iterator[Hashed]:
        """Yield the entries after ``start``. Raises BadFile."""
        if self._loaded is not None:
            return iter(self._loaded)
        if self.start == self.survey.length:
            return iter(())
        return dropwhile(
            lambda entry: entry.number <= self.start, hashed(self.survey.labeled_entries(on_bytes), self.log)
        )
