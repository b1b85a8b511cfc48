"""Find the entries of a file that the log already contains, within one principal and stream.

An entry is *stored* if the log has its ID, or one of the IDs that it would have had with other options or in an upload
to ``/v1/batch``. Those entries are not posted again.

An entry is *matched* if the log has its bytes, but from another file. The file may then have been moved, copied or
edited, or it may be a second export of the same period. However, two servers can also log the same health check in the
same second. A few scattered matches are taken for such a coincidence, and posted. For any others, the user must decide.

The keys of a file are looked up first. Only if that finds something is the file read again, to compare its whole IDs.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache, partial
from pathlib import Path

from replicad.importer.exports import WRAPPER_PREFIX, document_of
from replicad.importer.files import BadFile, OtherSettings
from replicad.importer.hashes import Hashed, hashed
from replicad.importer.keys import COINCIDENCE
from replicad.importer.listener import number_of
from replicad.importer.options import defaults_of
from replicad.importer.plan import Fate, Plan
from replicad.importer.reader import Reader
from replicad.importer.rotation import ANY_TIME, name_of
from replicad.importer.upload import Match, Uploader
from replicad.ingest.batch import by_position, text_at
from replicad.ingest.dating import EVENT_TIME_KEY
from replicad.ingest.entry import key_of
from replicad.ingest.imports import CHAIN_BYTES, Item
from replicad.ingest.json_stream import parse_pointer
from replicad.log.record import IMPORT_PREFIX, PROGRAM_HEADER, TIMEZONE_HEADER, YEAR_HEADER

FILE_HEADER = f"{IMPORT_PREFIX}file"
SOURCE_HEADER = f"{IMPORT_PREFIX}source"
VERSION_HEADER = f"{IMPORT_PREFIX}version"  # only for undated files; see Plan.version

NUMBERED_PROBES = 16  # spread over the file, because retention may have deleted its start
MAX_BOUNDARY = 10_000  # entries in the second in which a log was rotated

_OPTIONS = {
    TIMEZONE_HEADER: "--timezone",
    YEAR_HEADER: "--year",
    PROGRAM_HEADER: "--program",
    EVENT_TIME_KEY: "time field or format",
}

#: Returns an entry as it would be identified in some way.
Alias = Callable[[Hashed], Item]


def numbered(entry: Hashed, log: str) -> Item:
    return Item(entry.entry.payload, {}, entry.entry.stream_value, f"{entry.number:012}", b"", entry.chain, log)


def _numbers(like: Hashed, numbers: range, log: str) -> list[Item]:
    """Return items that find whichever entries a log has under some of these numbers."""
    some = numbers[:: len(numbers) // NUMBERED_PROBES + 1]
    return [Item(b"", {}, like.entry.stream_value, f"{number:012}", b"", bytes(CHAIN_BYTES), log) for number in some]


def positioned(entry: Hashed, name: str, padding_bytes: int) -> Item:
    plain = entry.entry
    key = by_position(plain._replace(position=plain.position + padding_bytes), name).key or ""
    return Item(plain.original or plain.payload, plain.headers, plain.stream_value, key)


def _by_content(entry: Hashed) -> Item:
    return Item(entry.entry.payload, {}, entry.entry.stream_value, "", entry.content, entry.chain)


def _without_headers(entry: Hashed) -> Item:
    return entry.item()._replace(headers={})


def _with_empty_cells(entry: Hashed) -> Item:
    return entry.item()._replace(payload=entry.entry.original or entry.entry.payload)


def _by_pointers(entry: Hashed, pointers: Sequence[str]) -> Item:
    document = document_of(entry.entry.payload)
    key = key_of([text_at(document, parse_pointer(pointer)) for pointer in pointers])
    return Item(entry.entry.payload, {}, entry.entry.stream_value, key) if key else entry.item()


def compare(comparisons: Sequence[Comparison], uploader: Uploader) -> None:
    """Set the fates of some files' entries. Raises like :meth:`Uploader.look_up`."""
    for take, matches in uploader.look_up(question for file in comparisons for question in file.first_questions()):
        take(matches)
    for take, matches in uploader.look_up(question for file in comparisons for question in file.full_questions()):
        take(matches)


#: What receives the matches for some items, and those items.
_Question = tuple[Callable[[Sequence[Match | None]], None], Sequence[Item]]


class Comparison:
    """Compares one file with the log.

    Attributes:
        error: Why the file cannot be imported.
        has_other_year: Its stored entries were given another year.
        is_replacement: It is undated and starts like a stored file, but does not continue that.
    """

    def __init__(self, plan: Plan, *, counts_matches: bool) -> None:
        survey = plan.survey
        self.plan = plan
        self.error: BadFile | None = None
        self.has_other_year = False
        self._counts_matches = counts_matches
        self._has_unique_ids = "id" not in survey.query  # any other ID may be reused for different events
        self._source = next((text for text in survey.query.getall("label") if text.startswith(SOURCE_HEADER)), "")
        self._has_hits = False
        self._aliases: list[Alias] = []
        self._numbered: Alias = partial(numbered, log=plan.log)
        self._is_numbered = False  # some entry is stored with its number
        self._is_renumbered = False  # and some number has another entry
        self._has_checked_settings = False
        self._version = ""  # of the last stored entry
        self._last_stored = 0
        self._entries = 0  # that count as evidence, and are not stored
        self._matches = 0
        self._run = 0
        self._follows_match = True
        self._is_significant = False  # some matches cannot be a coincidence
        self._other_file = ""
        self._first_time: bytes | None = None
        self._boundary: set[bytes] | None = set()  # the matches, as long as a rotation may explain them

    def _guarded(self, questions: Iterable[_Question]) -> Iterator[_Question]:
        try:
            yield from questions
        except BadFile as exc:
            self.error = exc

    def first_questions(self) -> Iterator[_Question]:
        return self._guarded(self._key_questions())

    def _key_questions(self) -> Iterator[_Question]:
        plan = self.plan
        # The files of a log may all start with the same banner, so only a timestamp tells them apart.
        first = next((entry for entry in plan.entries() if entry.number >= plan.survey.first_dated), None)
        if first is None:
            return
        for items in plan.survey.keys.batches() if self._counts_matches else ():
            yield self._take_keys, items
            if self._has_hits:
                break
        yield self._take_numbered, _numbers(first, range(first.number, plan.survey.length + 1), plan.log)
        if plan.original:
            yield self._take_original, _numbers(first, range(1, plan.original.entries + 1), plan.original.log)
        for alias in self._possible_aliases(first):
            yield partial(self._take_alias, alias), [alias(first)]

    def _possible_aliases(self, first: Hashed) -> Iterator[Alias]:
        plan = self.plan
        reader = plan.survey.reader
        if not reader.has_line_numbers:
            for name in plan.earlier_names:
                yield partial(positioned, name=name, padding_bytes=plan.file.padding_bytes)
        if first.entry.key:
            yield _by_content
            if first.entry.headers:
                yield _without_headers
            if reader.default_ids and "id" in plan.survey.query:
                yield partial(_by_pointers, pointers=reader.default_ids)

    def _take_keys(self, matches: Sequence[Match | None]) -> None:
        self._has_hits |= any(matches)

    def _take_numbered(self, matches: Sequence[Match | None]) -> None:
        self._is_numbered |= any(matches)

    def _take_original(self, matches: Sequence[Match | None]) -> None:
        self.plan.has_numbered_original |= any(matches)

    def _take_alias(self, alias: Alias, matches: Sequence[Match | None]) -> None:
        if any(match and match.is_exact for match in matches):
            self._aliases.append(alias)

    def full_questions(self) -> Iterator[_Question]:
        if self.error or not (self._has_hits or self._is_numbered or self._aliases):
            return
        aliases = [Hashed.item, *([self._numbered] if self._is_numbered else []), *self._aliases]
        if self.plan.survey.reader.has_line_numbers and "id" in self.plan.survey.query:
            aliases.append(_with_empty_cells)
        entries = self.plan.entries()
        yield from self._guarded((partial(self._take, entry), [alias(entry) for alias in aliases]) for entry in entries)

    def _take(self, entry: Hashed, matches: Sequence[Match | None]) -> None:
        timestamp = ANY_TIME.search(entry.entry.original or entry.entry.payload) if self._first_time is None else None
        is_first = timestamp is not None
        if timestamp:
            self._first_time = timestamp[0]
        if stored := next((match for match in matches if match and match.is_exact), None):
            self._take_stored(entry, stored, is_own_id=stored is matches[0])
            return
        self._is_renumbered |= self._is_numbered and matches[1] is not None
        match = matches[0]
        is_comparable = self._counts_matches and (self._has_unique_ids or not entry.entry.key)
        if match and (not is_comparable or self.is_distinct(match.headers)):
            match = None
        timestamp = ANY_TIME.search(entry.entry.original or entry.entry.payload)
        if timestamp or entry.entry.key or not self.plan.is_dated:
            self._entries += 1
            self._run = self._run + 1 if match else 0
            self._follows_match = match is not None
            if match:
                self._take_match(entry, match, is_at_start=is_first, timestamp=timestamp[0] if timestamp else b"")
        if match and self._follows_match:
            self.plan.set_fate(entry.number, Fate.MATCHED)

    def _take_stored(self, entry: Hashed, stored: Match, *, is_own_id: bool) -> None:
        plan = self.plan
        if not (stored.is_split and is_own_id):  # its other parts may be missing, and posting it again is harmless
            plan.set_fate(entry.number, Fate.STORED)
        plan.is_first_stored |= not self._entries and not self._last_stored
        self._last_stored = entry.number
        self._version = stored.headers.get(VERSION_HEADER, self._version)
        self._run = 0
        self._follows_match = True
        if stored.headers and not self._has_checked_settings:
            self._has_checked_settings = True
            self._check_settings(stored.headers, posted={**entry.entry.headers, **entry.labels})

    def _check_settings(self, stored: Mapping[str, str], *, posted: Mapping[str, str]) -> None:
        survey = self.plan.survey
        selected = [text.partition(":")[0] for text in survey.query.getall("header", ())]
        is_time_stated = survey.options.time_fields or survey.options.time_format or EVENT_TIME_KEY in selected

        def stated(headers: Mapping[str, str]) -> dict[str, str]:
            keys = (key for key in headers if not key.startswith(WRAPPER_PREFIX))
            return {key: headers[key] for key in keys if key != EVENT_TIME_KEY or is_time_stated}

        if changed := defaults_of(survey.query).changed_setting(stored=stated(stored), posted=stated(posted)):
            self.error = OtherSettings(
                f"it was already imported with a different {_OPTIONS.get(changed, f'header {changed[:32]!r}')}, and"
                " records cannot be changed; use the settings in their headers, another --source if it is another"
                " server's file, or another stream"
            )
        self.has_other_year = stored.get(YEAR_HEADER) != posted.get(YEAR_HEADER)

    def is_distinct(self, headers: Mapping[str, str]) -> bool:
        """Return whether the user has given both sources a name of its own. A default name contains a slash."""
        other = f"{SOURCE_HEADER}={headers.get(SOURCE_HEADER, '/')}"
        return other != self._source and "/" not in other + self._source

    def _take_match(self, entry: Hashed, match: Match, *, is_at_start: bool, timestamp: bytes) -> None:
        self._matches += 1
        is_local = self.plan.file.path.is_absolute()
        path = path_in(match.headers)
        is_same_log = _log_of(path, is_local=is_local) == _log_of(path_in(entry.labels), is_local=is_local)
        self._other_file = self._other_file or path
        if not path:  # it has been erased, and must not return by mistake
            self._is_significant = True
        elif self.plan.is_dated:
            self._is_significant |= is_same_log or is_at_start or self._run >= COINCIDENCE
        is_at_boundary = is_same_log and timestamp == self._first_time and not match.has_namesakes
        if self._boundary is not None and is_at_boundary and len(self._boundary) < MAX_BOUNDARY:
            self._boundary.add(entry.content)
        else:
            self._boundary = None

    @property
    def is_replacement(self) -> bool:
        plan = self.plan
        if plan.is_dated or not self._last_stored:
            return False
        length = self._version.partition(" ")[0]
        is_continued = self._version in ("", plan.version) or (length.isdecimal() and self._last_stored >= int(length))
        return bool(self._entries) and (not is_continued or self._is_renumbered)

    @property
    def is_edited_upload(self) -> bool:
        """Whether the file has changed since it was imported with numbered IDs, which tell nothing about content."""
        return self._is_renumbered

    @property
    def is_new(self) -> bool:
        """Whether no earlier import has stored any of the file under its present name."""
        return not (self.plan.start or self._last_stored or self._is_numbered)

    def is_coincidence(self) -> bool:
        """Return whether the matches, if any, are evidently different events. Raises BadFile."""
        plan = self.plan
        if not self._matches or self._is_due_to_rotation():
            return True
        if plan.survey.options.is_scheduled and plan.survey.reader.default_ids and self._other_file:
            return self._matches < COINCIDENCE  # a service may deliver an event again in another form
        if not plan.is_dated:  # such lines recur in every file
            return not (self._is_significant or plan.is_rewritten or 2 * self._matches >= self._entries)
        return not (self._is_significant or self._run or COINCIDENCE * self._matches > self._entries)

    def _is_due_to_rotation(self) -> bool:
        """Return whether the matches are in the second in which the log was rotated, and in the previous file."""
        plan = self.plan
        if not self._boundary or plan.previous is None or plan.identity.lookalike:
            return False
        # Exports are named by date too, and often begin where the previous one has ended.
        if not (plan.survey.reader.is_plain and os.path.lexists(name_of(plan.file.path).log)):
            return False
        reader = Reader(plan.previous, plan.survey.options._replace(is_finished=True), now_s=0)
        unexplained = set(self._boundary)
        unexplained.difference_update(entry.content for entry in hashed(((e, {}) for e in reader.entries()), ""))
        return not unexplained

    def matches_text(self) -> str:
        """Describe the matches, or return "" if there are none."""
        if not self._matches:
            return ""
        origin = f"such as one from {self._other_file}" if self._other_file else "which are erased"
        entries = number_of(self.plan.survey.entries, "entry", "entries")
        return f"the log has records that match {self._matches:,} of its {entries}, {origin}"


def path_in(headers: Mapping[str, str]) -> str:
    return f"{headers.get(SOURCE_HEADER, '')}/{headers[FILE_HEADER]}" if FILE_HEADER in headers else ""


@lru_cache(maxsize=64)
def _log_of(path: str, *, is_local: bool) -> Path:
    return name_of(Path("/" if is_local else "", path.replace("\0", ""))).log
