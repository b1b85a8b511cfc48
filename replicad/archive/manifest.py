"""Manifest entries: descriptions of archive files, stored in the archiver's position records.

The Merkle tree does not include a file's path, encoding or signatures, so manifest entries are used to detect changes
to them. However, an entry does not prove that the file's rows or log origin are authentic, because the archiver can
write anything in it.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from replicad.archive.layout import FileName, name_of
from replicad.log.position import ADD, COMMIT, RESET, Position

_ENTRY = re.compile(r"(?P<path>\S+) sha256:(?P<sha256>[0-9a-f]{64})(?: end:(?P<end>[0-9]{1,19}) stamp:(?P<stamp>\S+))?")
_REWRITE = re.compile(r"(?P<path>\S+) sha256:(?P<sha256>[0-9a-f]{64}) replaces:(?P<replaces>[0-9a-f]{64})")


class ManifestEntry(NamedTuple):
    """The archiver's declaration that an archive file matches the log up to offset ``end``."""

    name: FileName
    sha256: str
    end: int  # less than the file's own end if a restore made the log diverge from it
    stamp: str = ""  # fingerprint: size plus ETag or mtime; empty in entries from early archiver versions

    def encode(self) -> str:
        """Serialize the entry for a position record."""
        text = f"{self.name.path} sha256:{self.sha256}"
        return f"{text} end:{self.end} stamp:{self.stamp}" if self.stamp else text


def manifest_entry_of(state: Position) -> ManifestEntry | None:
    """Parse the manifest entry in a position record, or return None if there is none."""
    match = _ENTRY.fullmatch(state.note)
    if match is None:
        return None
    name = name_of(match["path"])
    if name is None:
        return None
    return ManifestEntry(name, match["sha256"], int(match["end"] or state.position), match["stamp"] or "")


class Rewrite(NamedTuple):
    """The archiver's declaration that erasing records turns one version of a file into another.

    The new version is only as trustworthy as the one that it replaces, so a rewrite cannot legitimize a modified file.
    """

    name: FileName
    sha256: str
    replaces: str  # the SHA-256 before the erasure

    def encode(self) -> str:
        """Serialize the declaration for a position record."""
        return f"{self.name.path} sha256:{self.sha256} replaces:{self.replaces}"


class Rewrites:
    """The rewrites declared in a set of position records."""

    def __init__(self) -> None:
        self._replaced: dict[tuple[FileName, str], set[str]] = {}

    def add(self, state: Position) -> bool:
        """Register the rewrite in a position record. Return False if there is none."""
        match = _REWRITE.fullmatch(state.note)
        if match is None or (name := name_of(match["path"])) is None:
            return False
        self._replaced.setdefault((name, match["sha256"]), set()).add(match["replaces"])
        return True

    def lineage(self, name: FileName, sha256: str) -> set[str]:
        """Return this hash and the hashes of all versions from which it was derived."""
        hashes: set[str] = set()
        pending = [sha256]
        while pending:
            current = pending.pop()
            hashes.add(current)
            pending += self._replaced.get((name, current), set()) - hashes
        return hashes


class Ledger:
    """Tracks one consumer's manifest entries within one history. Position records must be added in log order.

    An entry is *binding* if its file is required to exist. Every entry starts out binding, and ceases to be if an admin
    rewinds the consumer to before the file's end offset (for example, to populate a new TARGET). A *correction* is an
    entry for a new file whose records had already been archived, or a :class:`Rewrite`.
    """

    def __init__(self) -> None:
        self.binding: set[ManifestEntry] = set()
        self.newest: ManifestEntry | None = None  # cleared if the consumer is rewound to before its end
        self.end = 0  # the highest end offset of any entry
        self._correction_at: int | None = None  # the log offset of the latest correction
        # Origins seen in position records. The nodes set these, so an archiver cannot forge them.
        self.origins: set[str] = set()
        self.reset_in: set[str] = set()  # the origins in which an admin has set the position
        self.rewrites = Rewrites()
        self._by_name: dict[FileName, list[ManifestEntry]] = {}

    def add(self, offset: int, state: Position) -> None:
        """Apply the position record at this offset."""
        self.origins.add(state.origin)
        if state.action in (ADD, RESET):
            self.reset_in.add(state.origin)
            self.binding = {entry for entry in self.binding if entry.end <= state.position}
            if self.newest and self.newest.end > state.position:
                self.newest = None
        elif self.rewrites.add(state):
            self._correction_at = offset
        elif (entry := manifest_entry_of(state)) and self._is_possible(entry, state):
            self.newest = entry
            if state.action == COMMIT:
                self._add_entry(offset, entry)

    def _is_possible(self, entry: ManifestEntry, state: Position) -> bool:
        """Return whether a manifest entry is plausible.

        Entries need this check because anyone with the archiver's token can write arbitrary ones.
        """
        if entry.end > state.position:
            return False
        # Entries for the same file must agree on where it ends.
        for earlier in self.of(entry.name):
            is_same_file = earlier.sha256 == entry.sha256 or earlier.stamp == entry.stamp
            if earlier.stamp and is_same_file and earlier.end != entry.end:
                return False
        return True

    def _add_entry(self, offset: int, entry: ManifestEntry) -> None:
        """Register the entry committed at ``offset`` and mark it as binding, meaning that its file must exist."""
        entries = self._by_name.setdefault(entry.name, [])
        lineage = self.rewrites.lineage(entry.name, entry.sha256)
        if entry.name.first < self.end and all(earlier.sha256 not in lineage for earlier in entries):
            self._correction_at = offset
        entries.append(entry)
        self.binding.add(entry)
        self.end = max(self.end, entry.end)

    def has_correction_from(self, offset: int) -> bool:
        """Return whether the log has a manifest entry for a rebuilt file at or after ``offset``."""
        return self._correction_at is not None and self._correction_at >= offset

    def of(self, name: FileName) -> list[ManifestEntry]:
        """Return all entries for a file, newest first."""
        return self._by_name.get(name, [])[::-1]

    def binding_for(self, first: int, end: int) -> ManifestEntry | None:
        """Return the first manifest entry for a required file that overlaps the offset range [first, end)."""
        return min((entry for entry in self.binding if entry.name.first < end and first < entry.end), default=None)

    def forget_below(self, offset: int) -> None:
        """Discard the manifest entries for files that end below ``offset``.

        The archiver passes the log's start offset, because older files can no longer be rebuilt from the log.
        """
        self.binding = {entry for entry in self.binding if entry.end >= offset}
        self._by_name = {name: entries for name, entries in self._by_name.items() if entries[-1].end >= offset}
