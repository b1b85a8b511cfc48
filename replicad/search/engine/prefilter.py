"""Rule out records by searching a block's raw bytes before decoding it.

A *needle* is a string that every match must contain. Searching an entire column of the block with ``bytes.find`` is
much faster than testing each record. The prefilter allows false positives, but never false negatives.

Each condition compiles to a *prefilter*: a function that takes record indexes and returns those that may match.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from os.path import commonprefix

from replicad.log.block import EncodedBlock
from replicad.log.record import encode_headers
from replicad.log.source_ids import name_of
from replicad.log.streams import ALL_STREAMS, Streams
from replicad.query.conditions import And, Condition, During, HasField, HasId, HasText, HasValue, Not, Or
from replicad.query.event import AUTHOR, HEADER_PREFIX, ID, STREAM, TIME, is_builtin_field
from replicad.query.formats.layers import LINE_FIELDS
from replicad.query.scanning import end_step
from replicad.query.values import Equals
from replicad.query.words import is_plain

MAX_NEEDLES = 4  # per condition; only the longest are used, because each costs a pass over the block

_MESSAGE_KEYS = {f'"{name.lower()}"'.encode() for name in LINE_FIELDS}
_HAS_SHORT_ESCAPE = re.compile(rb'["\\/\x00-\x1f]').search  # JSON escapes all other characters only as \uXXXX


class BlockBytes:
    """A block and the boundaries of its IDs, headers and payloads. Raises ValueError if it is malformed.

    Records in other streams or outside ``offsets`` are blanked first, so that their content cannot affect the timing
    of later steps.

    Attributes:
        included: The indexes of the remaining records.
    """

    def __init__(
        self, block: EncodedBlock, streams: Streams = ALL_STREAMS, offsets: Sequence[int] | None = None
    ) -> None:
        self.included = in_streams(block, streams)
        if offsets is not None and len(offsets) < block.count:
            self.included = [index for index in self.included if block.first_offset + index in offsets]
        if len(self.included) < block.count:
            block = block.only(self.included)
        self.block = block
        self.content = block.content.lower()  # needles ignore case
        count = block.count
        borders = block.borders()
        self.ids = borders[: count + 1]
        self.headers = borders[count : 2 * count + 1]
        self.payloads = borders[2 * count :]
        self._not_plain: set[int] | None = None
        self._with_text: set[int] | None = None

    def with_text(self) -> set[int]:
        """Return the indexes of payloads that are not JSON objects or may be envelopes."""
        if self._with_text is None:
            included = self.included
            self._with_text = {index for index in included if not self.content.startswith(b"{", self.payloads[index])}
            for key in _MESSAGE_KEYS:
                self._with_text.update(_containing([key], self.content, self.payloads, included))
        return self._with_text

    def not_plain(self) -> set[int]:
        """Return the indexes of payloads whose words may not appear in them literally."""
        if self._not_plain is None:
            content = self.block.content
            borders = self.payloads
            not_plain: set[int] = set()
            if not is_plain(content[borders[0] : borders[-1]]):
                indexes = range(self.block.count)
                not_plain = {index for index in indexes if not is_plain(content[borders[index] : borders[index + 1]])}
            self._not_plain = not_plain
        return self._not_plain


Indexes = Sequence[int]  # ascending record positions within a block
Prefilter = Callable[[BlockBytes, Indexes], Indexes]


def in_streams(block: EncodedBlock, streams: Streams) -> Indexes:
    """Return the indexes of the records in these streams. Raises ValueError if the block is malformed."""
    if not streams.is_limited:
        return range(block.count)
    prefixes = tuple(map(str.encode, streams.id_prefixes))  # a cheap test that rules out most other IDs
    is_conclusive = all(prefix.endswith(b":") for prefix in prefixes)
    return [
        index
        for index, record_id in enumerate(block.ids())
        if record_id.startswith(prefixes) and (is_conclusive or streams.includes_id(record_id.decode()))
    ]


def prefilter_of(condition: Condition) -> Prefilter:
    """Return a prefilter that passes at least the records that match the condition."""
    prefilter: Prefilter = _pass_all
    match condition:
        case And(parts):
            prefilter = partial(_through_all, list(map(prefilter_of, parts)))
        case Or(parts):
            prefilter = partial(_through_any, list(map(prefilter_of, parts)))
        case HasText(test) if test.needles():
            prefilter = partial(_with_words, _longest(test.needles()))
        case HasId(record_id):
            # A matching ID either equals this one or, for a log shipper event, starts with the name derived from it.
            prefilter = partial(_in_ids, _encoded([commonprefix([record_id, name_of(record_id)])]))  # noqa: RUF071 - no paths
        case HasValue(field, Equals(value)) if field.startswith(HEADER_PREFIX):
            with suppress(ValueError):  # the header is invalid, so the condition itself rejects every record
                prefilter = partial(_in_headers, [encode_headers({field.removeprefix(HEADER_PREFIX): value})])
        case HasValue(field) if field == AUTHOR:
            prefilter = partial(_by_author, condition)
        case Not(HasValue(field) as excluded) if field == AUTHOR:
            prefilter = partial(_by_other_author, excluded)
        case HasValue(field, test):
            prefilter = _field_prefilter(field, test.needles())
        case HasField(field):
            prefilter = _field_prefilter(field, [])
        case During(field, since_ms, until_ms) if field == TIME:
            prefilter = partial(_by_time, range(since_ms, until_ms))
    return prefilter


def _field_prefilter(field: str, in_value: Sequence[str]) -> Prefilter:
    """Return the prefilter for a field whose value must contain these strings."""
    needles = _encoded(in_value)
    if field in (ID, STREAM):
        return partial(_in_ids, needles)
    # A dot can separate two keys or be part of one. Either way, the text between the dots appears in keys.
    needles += _encoded(field.removeprefix(HEADER_PREFIX).split("."))
    in_headers = partial(_in_headers, needles)
    if is_builtin_field(field):
        return in_headers if field.startswith(HEADER_PREFIX) else _pass_all
    escape = b"\\" if any(map(_HAS_SHORT_ESCAPE, needles)) else b"\\u"
    prefilters: list[Prefilter] = [
        _with_extracted_fields,
        in_headers,
        partial(_in_payloads, needles),
        partial(_in_payloads, [escape]),
    ]
    if field == field.upper():  # possibly a journal field, whose value can be encoded as a byte array
        prefilters += [partial(_in_payloads, [start % field.encode()]) for start in (b'"%b":[', b'"%b": [')]
    return partial(_through_any, prefilters)


def _encoded(texts: Iterable[str]) -> list[bytes]:
    """Convert strings to needles, splitting at replacement characters because they can stand for any invalid bytes."""
    return _longest(piece.encode() for text in texts for piece in text.split("\N{REPLACEMENT CHARACTER}"))


def _longest(needles: Iterable[bytes]) -> list[bytes]:
    return sorted(dict.fromkeys(filter(None, needles)), key=len, reverse=True)[:MAX_NEEDLES]


def _pass_all(block: BlockBytes, indexes: Indexes) -> Indexes:
    return indexes


def _through_all(prefilters: Sequence[Prefilter], block: BlockBytes, indexes: Indexes) -> Indexes:
    for prefilter in prefilters:
        if indexes:
            indexes = prefilter(block, indexes)
    return indexes


def _through_any(prefilters: Sequence[Prefilter], block: BlockBytes, indexes: Indexes) -> Indexes:
    passed: set[int] = set()
    for prefilter in prefilters:
        if len(passed) < len(indexes):
            passed.update(prefilter(block, indexes))
    return sorted(passed)


def _in_ids(needles: Sequence[bytes], block: BlockBytes, indexes: Indexes) -> Indexes:
    return _containing(needles, block.content, block.ids, indexes)


def _in_headers(needles: Sequence[bytes], block: BlockBytes, indexes: Indexes) -> Indexes:
    return _containing(needles, block.content, block.headers, indexes)


def _in_payloads(needles: Sequence[bytes], block: BlockBytes, indexes: Indexes) -> Indexes:
    return _containing(needles, block.content, block.payloads, indexes)


def _with_extracted_fields(block: BlockBytes, indexes: Indexes) -> Indexes:
    """Pass the records that may have extracted fields, whose names and values need not appear in the payload."""
    return sorted(block.with_text().intersection(indexes))


def _with_words(needles: Sequence[bytes], block: BlockBytes, indexes: Indexes) -> Indexes:
    not_plain = block.not_plain()
    with_needles = _in_payloads(needles, block, indexes)
    return sorted(not_plain.intersection(indexes).union(with_needles)) if not_plain else with_needles


def _by_author(condition: HasValue, block: BlockBytes, indexes: Indexes) -> Indexes:
    arrivals = block.block.arrivals(block.payloads[-1])
    authors = {arrivals[index].author for index in indexes}
    accepted = {author for author in authors if condition.test.accepts(author.decode())}
    return [index for index in indexes if arrivals[index].author in accepted]


def _by_other_author(excluded: HasValue, block: BlockBytes, indexes: Indexes) -> Indexes:
    return sorted(set(indexes).difference(_by_author(excluded, block, indexes)))


def _by_time(times: range, block: BlockBytes, indexes: Indexes) -> Indexes:
    arrivals = block.block.arrivals(block.payloads[-1])
    return [index for index in indexes if arrivals[index].time_ms in times]


def _containing(needles: Sequence[bytes], content: bytes, borders: Sequence[int], indexes: Indexes) -> Indexes:
    """Return the indexes whose values contain all needles. Value i is ``content[borders[i] : borders[i + 1]]``."""
    for needle in map(bytes.lower, needles):
        end_step()
        if content.find(needle, borders[0], borders[-1]) < 0:  # the usual case in a scan
            return []
        indexes = [index for index in indexes if content.find(needle, borders[index], borders[index + 1]) >= 0]
    return indexes
