"""What the log records of the archive: each position record of the archiver has a note that describes one file.

A note covers what the Merkle tree does not: the file's path, its encoding and its signatures. It proves neither rows
nor an origin, because the archiver chooses its text.

A *position record* is the record that the nodes write when a consumer is added, reset, or commits its position. An
*origin* is the name of a log in checkpoints; a restore changes it.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from replicad.archive.layout import FileName, name_of
from replicad.log.position import ADD, COMMIT, RESET, Position

_NOTE = re.compile(r"(?P<path>\S+) sha256:(?P<sha256>[0-9a-f]{64})(?: end:(?P<end>[0-9]{1,19}) stamp:(?P<stamp>\S+))?")


class ManifestEntry(NamedTuple):
    """The archiver has found that this file has the records of the log up to ``end``."""

    name: FileName
    sha256: str
    end: int  # less than the file's own end if the log has parted from it at a restore
    stamp: str = ""  # the file's size with its ETag or time; early versions of the archiver wrote none

    def encode(self) -> str:
        """Return the text for a position record."""
        text = f"{self.name.path} sha256:{self.sha256}"
        return f"{text} end:{self.end} stamp:{self.stamp}" if self.stamp else text


def note_of(state: Position) -> ManifestEntry | None:
    """Return the note of a position record; None if no archiver wrote it."""
    match = _NOTE.fullmatch(state.note)
    if match is None:
        return None
    name = name_of(match["path"])
    if name is None:
        return None
    return ManifestEntry(name, match["sha256"], int(match["end"] or state.position), match["stamp"] or "")


class Ledger:
    """The notes of one consumer in one history. Add its position records in the order of the log.

    A note is *binding* until an admin moves the consumer back before its end, as for a new TARGET. The archive must
    have the file of each binding note. A note is a *correction* if it names a new file for records that had one.
    """

    def __init__(self) -> None:
        self.binding: set[ManifestEntry] = set()
        self.newest: ManifestEntry | None = None  # None after the consumer was moved back before it
        self.end = 0  # the greatest end of all notes
        self._correction_at: int | None = None  # the offset of the last note that is a correction
        # The origins in the position records. The nodes set them, so an archiver cannot forge one.
        self.origins: set[str] = set()
        self.reset_in: set[str] = set()  # the origins in which an admin has set the position
        self._by_name: dict[FileName, list[ManifestEntry]] = {}

    def add(self, offset: int, state: Position) -> None:
        """Apply the position record at this offset."""
        self.origins.add(state.origin)
        if state.action in (ADD, RESET):
            self.reset_in.add(state.origin)
            self.binding = {note for note in self.binding if note.end <= state.position}
            if self.newest and self.newest.end > state.position:
                self.newest = None
        elif (note := note_of(state)) and self._is_possible(note, state):
            self.newest = note
            if state.action == COMMIT:
                self._add_note(offset, note)

    def _is_possible(self, note: ManifestEntry, state: Position) -> bool:
        """Return whether an archiver can have written the note. Whoever has its token can write any text."""
        if note.end > state.position:
            return False
        # The same file cannot end at offset 100 in one note and at 200 in the next.
        for earlier in self.of(note.name):
            is_same_file = earlier.sha256 == note.sha256 or earlier.stamp == note.stamp
            if earlier.stamp and is_same_file and earlier.end != note.end:
                return False
        return True

    def _add_note(self, offset: int, note: ManifestEntry) -> None:
        """Make the note of the commit at this offset binding."""
        notes = self._by_name.setdefault(note.name, [])
        if note.name.first < self.end and all(earlier.sha256 != note.sha256 for earlier in notes):
            self._correction_at = offset
        notes.append(note)
        self.binding.add(note)
        self.end = max(self.end, note.end)

    def has_correction_from(self, offset: int) -> bool:
        """Return whether a position record at or after this offset has a correction."""
        return self._correction_at is not None and self._correction_at >= offset

    def of(self, name: FileName) -> list[ManifestEntry]:
        """Return all notes of a file, the newest first."""
        return self._by_name.get(name, [])[::-1]

    def binding_for(self, first: int, end: int) -> ManifestEntry | None:
        """Return the first binding note with one of the offsets from ``first`` up to ``end``."""
        return min((note for note in self.binding if note.name.first < end and first < note.end), default=None)

    def forget_below(self, offset: int) -> None:
        """Forget the files that end below an offset.

        The archiver calls this with the oldest offset that the nodes keep: it cannot write older files again.
        """
        self.binding = {note for note in self.binding if note.end >= offset}
        self._by_name = {name: notes for name, notes in self._by_name.items() if notes[-1].end >= offset}
