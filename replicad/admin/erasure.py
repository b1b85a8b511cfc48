"""Find the records to erase. :mod:`replicad.admin.orders` then orders their erasure.

Nodes can record every query in the log, so searching for a secret would store it again. Only arrival time, offset,
stream and author filters are therefore sent to a node. Everything else is evaluated here.

Unlike a search, an erasure cannot be undone, so conditions use SQL's three-valued logic. A term that may be in content
that we cannot read is unknown, and so is its negation. Records with an unknown result are reported but not selected.
"""

from __future__ import annotations

import csv
import re
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Any

from replicad.client import AsyncClient, Explanation, Record
from replicad.errors import BadRequest
from replicad.log.erasure import is_erasable
from replicad.log.limits import MAX_INT64
from replicad.log.record import PART_HEADER, READ_PREFIX, epoch_record_id
from replicad.log.source_ids import HASH_CHARS
from replicad.log.streams import SYSTEM_STREAM
from replicad.log.voters import parse_lists
from replicad.query.compiler import condition_of
from replicad.query.conditions import And, Condition, HasField, HasText, HasValue, Leaf, Not, Or, leaves_of
from replicad.query.event import HEADER_PREFIX, UNPARSED, Event, is_builtin_field, time_fields_with
from replicad.query.filters import Filter
from replicad.query.mentions import any_mention, mentions_of
from replicad.query.parser import parse_query, query_regexes
from replicad.query.record import split_event_id
from replicad.query.regexes import check_regexes
from replicad.query.text import Contains, MailAddress, Payload, Words
from replicad.query.values import ContainsWords, Equals, EqualsIgnoringCase

Pair = tuple[int, int]  # a record's offset and time_ms

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_READ_GAP = 256  # reading this many unneeded records is cheaper than another request
_COMPRESSED = (b"\x1f\x8b\x08", b"\x28\xb5\x2f\xfd", b"PK\x03\x04")  # gzip, zstd and zip
_EXAMPLES = 10
_UNIX_MS_DIGITS = 13  # from 2001 to 2286


class Candidate:
    """A record, or a split event that has been rejoined from ``records``."""

    def __init__(self, records: Sequence[Record], time_fields: Sequence[str], *, is_complete: bool = True) -> None:
        self.records = records
        self._is_complete = is_complete
        self._parts: list[Event] = []
        whole = records[0]
        if _event_key(whole):
            self._parts = [Event(part, time_fields) for part in records]
            headers = {key: value for key, value in whole.headers.items() if key != PART_HEADER}
            whole = whole._replace(payload=b"".join(part.payload for part in records), headers=headers)
        self.event = Event(whole, time_fields)
        self._texts = [self.event.payload]
        if whole.headers:
            self._texts += [_payload_of(f"{key} {value}") for key, value in whole.headers.items()]
            self._texts += map(_payload_of, whole.headers.values())  # for anchored regular expressions

    @property
    def obstacle(self) -> str:
        """The reason that the payload cannot be read in full, or ""."""
        record = self.event.record
        if record.encrypted and not record.decrypted:
            return "encrypted"
        if record.payload.startswith(_COMPRESSED):
            return "compressed"
        return "" if self._is_complete else "incomplete"

    def matches(self, leaf: Leaf) -> bool | None:
        """Return None if the result depends on content that cannot be searched."""
        if isinstance(leaf, HasText):
            if any(map(leaf.test.accepts, self._texts)):
                return True
            return None if self.obstacle else False
        if any(map(leaf.matches, [self.event, *self._parts])):  # the whole may be too large to parse
            return True
        is_payload_field = isinstance(leaf, HasValue | HasField) and not is_builtin_field(leaf.field)
        return None if is_payload_field and (self.obstacle or "true" in self.event.values(UNPARSED)) else False

    def may_match(self, leaf: Leaf) -> bool | None:
        """Like :meth:`matches`, but also return None for text inside a longer word, or in UTF-16 or Latin-1."""
        result = self.matches(leaf)
        if result is not False or not isinstance(leaf, HasText):
            return result
        texts = _in_other_encodings(self.event.payload.content)
        if isinstance(leaf.test, Words | MailAddress):
            is_near = any(map(_substring_test(leaf.test.text).accepts, [*self._texts, *texts]))
        else:
            is_near = any(map(leaf.test.accepts, texts))
        return None if is_near else False


def _in_other_encodings(content: bytes) -> list[Payload]:
    """Return what a payload says if it is Latin-1, or UTF-16, which becomes Latin-1 without its zero bytes."""
    narrow = content.replace(b"\0", b"")
    try:
        narrow.decode()
    except UnicodeDecodeError:
        return [Payload(narrow), Payload(narrow.decode("latin-1").encode())]
    return [] if narrow == content else [Payload(narrow)]


@lru_cache
def _substring_test(text: str) -> Contains:
    return Contains(("", text, ""))


class Terms:
    """The filters that must not reach a node. Raises BadRequest if they are invalid."""

    def __init__(self, match: Filter) -> None:
        if match.clock == "arrival":  # the node applies this range, and parts of a split event may lie outside it
            match = replace(match, since_ms=0, until_ms=MAX_INT64)
        self._condition = condition_of(replace(match, include_system=True))
        for leaf in leaves_of(self._condition):
            # This form looks like a comparison of the whole value, but would erase far more records.
            if isinstance(leaf, HasValue) and isinstance(leaf.test, ContainsWords):
                raise BadRequest(
                    f'erase does not match words in {leaf.field}; write {leaf.field}:="the whole value", which is '
                    f"case-sensitive, or a pattern such as {leaf.field}:*part*"
                )
        if match.query:
            check_regexes(query_regexes(match.query, match.timezone))
        mentions = (
            mentions_of(parse_query(match.query, match.timezone), condition=self._condition) if match.query else None
        )
        self._any_mention = any_mention(caveat.condition for caveat in mentions.caveats) if mentions else None

    def are_mentioned(self, candidate: Candidate) -> bool:
        """Return whether the candidate is text that contains a field's value, but lacks the field."""
        return self._any_mention is not None and self._any_mention.matches(candidate.event)

    def match(self, candidate: Candidate) -> bool | None:
        """Like a query, except that words also match in headers. Return None if the result is unknown."""
        return _evaluate(self._condition, candidate.matches)

    def need_derived_field(self, candidate: Candidate) -> bool:
        """Return whether a match depends on a field that the event does not have under that name."""
        derived = candidate.event.derived

        def matches(leaf: Leaf) -> bool | None:
            return not (isinstance(leaf, HasValue | HasField) and leaf.field in derived) and candidate.matches(leaf)

        return bool(derived) and not _evaluate(self._condition, matches)

    def nearly_match(self, candidate: Candidate) -> bool:
        """Return whether the candidate might match if word boundaries were ignored."""
        return _evaluate(self._condition, candidate.may_match) is not False

    def occur_in(self, text: str) -> bool:
        """Return whether ``text`` contains the words and field values that are being searched for."""
        return bool(_occurs(self._condition, text))


def _evaluate(condition: Condition, test: Callable[[Leaf], bool | None]) -> bool | None:
    match condition:
        case And(parts) | Or(parts):
            decisive = isinstance(condition, Or)
            is_known = True
            for part in parts:
                result = _evaluate(part, test)
                if result is decisive:
                    return decisive
                is_known &= result is not None
            return not decisive if is_known else None
        case Not(part):
            result = _evaluate(part, test)
            return None if result is None else not result
    return test(condition)


def _occurs(condition: Condition, text: str) -> bool | None:
    """Return None if the condition, such as a negation or a time range, has no words to look for."""
    match condition:
        case And(parts) | Or(parts):
            results = [result for part in parts if (result := _occurs(part, text)) is not None]
            if results:
                return all(results) if isinstance(condition, And) else any(results)
        case HasText():
            return condition.test.accepts(_payload_of(text))
        case HasValue(_, test) if _is_content_value(condition):
            if isinstance(test, Equals | EqualsIgnoringCase):
                whole_words = rf"(?<![^\W_]){re.escape(test.value.casefold())}(?![^\W_])"
                return bool(re.search(whole_words, text.casefold())) if test.value else None
            if needles := list(filter(None, test.needles())):
                return all(needle.casefold() in text.casefold() for needle in needles)
            return any(map(test.accepts, re.split(r"[\s\"'()=:,]+", text)))  # for example, a network
    return None


def _is_content_value(leaf: Condition) -> bool:
    return isinstance(leaf, HasValue) and (leaf.field.startswith(HEADER_PREFIX) or not is_builtin_field(leaf.field))


def _payload_of(text: str) -> Payload:
    return Payload(text.encode(errors="replace"))


@dataclass
class Caveat:
    """Counts records, and keeps the first few offsets so that the operator can inspect them."""

    count: int = 0
    examples: list[int] = field(default_factory=list)

    def add(self, *offsets: int) -> None:
        self.count += len(offsets)
        self.examples += offsets[: _EXAMPLES - len(self.examples)]


class Selection:
    """Collects the records to erase. The methods that read raise ServiceError.

    Attributes:
        pairs: The selected records.
        derived: The selected records that match only by a derived field. They are not passed to ``show``.
        skipped_reads: The offsets of matching read records, which are selected only with ``include_system``.
        histories: The histories that the searched log spans. Earlier ones may have more records in the archive.
        caveats: The records that need attention, by the reason that they cannot be searched or fully erased.
    """

    def __init__(self, client: AsyncClient, *, include_system: bool, show: Callable[[Record], None]) -> None:
        """``show`` is called once for each selected record that the nodes still store."""
        self._client = client
        self._include_system = include_system
        self._show = show
        self._time_fields = time_fields_with(())
        self._split_events: set[tuple[str, ...]] = set()  # those of which a part has been read
        self.pairs: set[Pair] = set()
        self.derived: list[Record] = []
        self.skipped_reads: set[int] = set()
        self.histories: set[str] = set()
        self.caveats = defaultdict[str, Caveat](Caveat)

    async def add_matches(self, filters: dict[str, Any], terms: Terms, progress: Callable[[float], None]) -> None:
        """Select the records that match the command's filter options."""
        async for _ in self._client.list(query="*", limit=1, level="committed", explained=self._use_time_fields):
            pass
        sent = ("stream", "author", "since", "until") if filters["clock"] == "arrival" else ("stream", "author")
        scope = {name: filters[name] for name in sent}
        batches = self._client.list_batches(level="linearizable", include_system=True, progress=progress, **scope)
        async for records in batches:
            for record in records:
                self._examine(record, terms)
        await self._add_parts(terms)
        async for record in self._client.list(level="linearizable", stream=SYSTEM_STREAM):
            if record.id.startswith(READ_PREFIX) and not record.erased and terms.occur_in(_queries_in(record)):
                self._select(record)
            elif record.id == epoch_record_id(record.epoch):
                lists = parse_lists(record.payload)
                self.histories.add(lists.history if lists else "")

    def _use_time_fields(self, explanation: Explanation) -> None:
        self._time_fields = time_fields_with(explanation.event_time_fields)

    def _examine(self, record: Record, terms: Terms) -> None:
        if record.erased:
            self._check_id(record, terms)
        elif _event_key(record):
            self._note_part(record)  # another part may contain a term that excludes the event
        else:
            is_selected = self._select_if_matching(Candidate([record], self._time_fields), terms)
            if not (is_selected or record.is_system) and terms.occur_in(record.id):
                self.caveats["in_id"].add(record.offset)

    def _select_if_matching(self, candidate: Candidate, terms: Terms) -> bool:
        if not terms.nearly_match(candidate):
            if not candidate.records[0].is_system and terms.are_mentioned(candidate):
                for record in candidate.records:
                    self.caveats["unparsed"].add(record.offset)
            return False
        result = terms.match(candidate)
        for record in candidate.records:
            if result:
                self._check_id(record, terms)
                self._select(record, is_derived=terms.need_derived_field(candidate))
            elif is_erasable(record.id):
                reason = (candidate.obstacle or "unparsed") if result is None else "near_match"
                self.caveats[reason].add(record.offset)
        return bool(result)

    def _check_id(self, record: Record, terms: Terms) -> None:
        if terms.occur_in(f"{record.id} {record.author}"):
            self.caveats["in_id"].add(record.offset)

    async def add_listed(self, offsets: Collection[int], pairs: Collection[Pair], *, begin: int) -> None:
        """Select records by offset alone, or by offset and time. Only the latter need not exist on the nodes."""
        missing_offsets = set(offsets)
        missing_pairs = set(pairs)
        listed = {*offsets, *(offset for offset, _ in pairs)}
        with_other_time = set()
        async for record in records_at(self._client, listed, begin=begin):
            if record.offset in missing_offsets or (record.offset, record.time_ms) in missing_pairs:
                missing_offsets.discard(record.offset)
                missing_pairs.discard((record.offset, record.time_ms))
                self._note_part(record)
                self._select(record)
            else:
                with_other_time.add(record.offset)
        if missing_offsets:
            raise BadRequest(f"offset {min(missing_offsets)} is not in the log; for archived records, use --records")
        self.pairs |= missing_pairs
        for offset, _ in sorted(missing_pairs):
            self.caveats["other_time" if offset in with_other_time else "not_on_nodes"].add(offset)
        await self._add_parts(terms=None)

    def _select(self, record: Record, *, is_derived: bool = False) -> None:
        pair = (record.offset, record.time_ms)
        if record.erased or pair in self.pairs:
            return
        if not is_erasable(record.id):
            self.caveats["system"].add(record.offset)
        elif record.is_system and not self._include_system:
            self.skipped_reads.add(record.offset)
        else:
            self.pairs.add(pair)
            if is_derived:
                self.caveats["derived"].add(record.offset)
                self.derived.append(record)
            else:
                self._show(record)

    def _note_part(self, record: Record) -> None:
        if key := _event_key(record):
            self._split_events.add(key)

    async def _add_parts(self, terms: Terms | None) -> None:
        """Select all parts of each split event that was noted, provided that it matches any ``terms``."""
        if not self._split_events:
            return
        events: dict[tuple[str, ...], list[Record]] = {}
        all_parts = f"{HEADER_PREFIX}{PART_HEADER}:*"
        async for record in self._client.list(query=all_parts, level="linearizable", stream=False):
            key = _event_key(record)
            if key in self._split_events:
                events.setdefault(key, []).append(record)
                *_, part_count = key
                if str(len(events[key])) == part_count:
                    self._add_event(events.pop(key), terms, is_complete=True)
        for parts in events.values():
            if self._add_event(parts, terms, is_complete=False):
                self.caveats["incomplete"].add(*(part.offset for part in parts))

    def _add_event(self, parts: list[Record], terms: Terms | None, *, is_complete: bool) -> bool:
        parts.sort(key=lambda part: (len(part.headers[PART_HEADER]), part.headers[PART_HEADER]))  # "9/10" < "10/10"
        if terms:
            return self._select_if_matching(Candidate(parts, self._time_fields, is_complete=is_complete), terms)
        for part in parts:
            self._select(part)
        return True


def _event_key(record: Record) -> tuple[str, ...]:
    """Identify the event that the gateway split into this record and others. Return () if it is not such a part."""
    event_id = split_event_id(record)
    if not event_id:
        return ()
    _, _, count = record.headers[PART_HEADER].partition("/")
    # Long part IDs are trimmed at the start. The author keeps other writers from attaching their own records.
    return (record.author, record.stream, event_id[-HASH_CHARS:], count)


def _queries_in(read_record: Record) -> str:
    """Return the text that clients supplied for the reads in a read record."""
    fields = Event(read_record).fields
    names = [name for name in fields if name.startswith(("entries.filter.", "entries.ids"))]
    return "\n".join(value for name in names for value in fields[name])


async def records_at(client: AsyncClient, offsets: Collection[int], *, begin: int) -> AsyncIterator[Record]:
    """Yield the records at these offsets, skipping those below ``begin`` or past the end. Raises ServiceError."""
    for run in _runs(sorted(offset for offset in offsets if offset >= begin)):
        records = client.list(
            run.start, before_offset=run.stop, level="linearizable", stream=False, include_system=True
        )
        async for record in records:
            if record.offset in offsets:
                yield record


def _runs(offsets: Sequence[int]) -> Iterator[range]:
    """Cover sorted offsets with a few ranges."""
    start = 0
    for index, offset in enumerate(offsets, start=1):
        if index == len(offsets) or offsets[index] - offset > _READ_GAP:
            yield range(offsets[start], offset + 1)
            start = index


def parse_pairs(content: bytes) -> set[Pair]:
    """Parse CSV rows of offset and time, with an optional header row. Raises ValueError."""
    pairs = set()
    for number, line in enumerate(content.decode("utf-8-sig").splitlines(), start=1):
        if not line.strip() or (number == 1 and "offset" in line.lower()):
            continue
        try:
            [(offset, time)] = csv.reader([line])
            pair = (int(offset), _time_ms(time.strip()))
        except (ValueError, csv.Error) as exc:
            raise ValueError(f"line {number}: expected OFFSET,TIME with an ISO 8601 time or Unix milliseconds") from exc
        if not all(0 <= value < MAX_INT64 for value in pair):
            raise ValueError(f"line {number}: the offset or time is out of range")
        pairs.add(pair)
    return pairs


def _time_ms(text: str) -> int:
    if text.isdigit():
        if len(text) != _UNIX_MS_DIGITS:  # an order in another unit would finish without erasing anything
            raise ValueError("not in milliseconds")
        return int(text)
    time = datetime.fromisoformat(text)
    return (time.replace(tzinfo=time.tzinfo or UTC) - _EPOCH) // timedelta(milliseconds=1)
