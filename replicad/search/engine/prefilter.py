"""Rule out records by searching a block's raw bytes before decoding it.

A *needle* is a string that every match must contain. Searching an entire column of the block with ``bytes.find`` is
much faster than testing each record. The prefilter allows false positives, but never false negatives. A needle may
be escaped or need folding, so a payload with a *disguise* (:mod:`replicad.query.escapes`) passes without it.

Each condition compiles to a *prefilter*: a function that takes record indexes and returns those that may match.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from os.path import commonprefix

from replicad.log.block import Arrival, Block, EncodedBlock
from replicad.log.record import PART_HEADER, TIMESTAMP_PREFIX, TRUNCATED_HEADER, encode_headers
from replicad.log.source_ids import name_of
from replicad.log.streams import ALL_STREAMS, Streams
from replicad.query.conditions import And, Condition, During, HasField, HasId, HasText, HasValue, Not, Or
from replicad.query.escapes import DISGUISE, LITERAL_RUN
from replicad.query.event import (
    AUTHOR,
    FORMAT,
    HEADER_PREFIX,
    ID,
    OVERSIZED,
    STREAM,
    TIME,
    is_builtin_field,
    may_be_cut,
)
from replicad.query.formats.common import ADDRESS, COMMON_FIELDS, SOURCE_KEYS
from replicad.query.formats.json_objects import JSON
from replicad.query.formats.layers import COMPUTED_FIELDS, LINE_FIELDS
from replicad.query.regexes import compile_bytes_regex
from replicad.query.scanning import end_step
from replicad.query.values import Equals
from replicad.wire.records import Record, block_records

MAX_NEEDLES = 4  # per condition; only the longest are used, because each costs a pass over the block

_ENVELOPE_NEEDLES = sorted({b"\\u", *(f'"{name.lower()}"'.encode() for name in LINE_FIELDS)})  # a key can be escaped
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
        self._disguised: set[int] | None = None
        self._oversized: set[int] | None = None
        self._has_text: dict[int, bool] = {}
        self._arrivals: list[Arrival] = []

    def arrivals(self) -> list[Arrival]:
        if not self._arrivals:
            self._arrivals = self.block.arrivals(self.payloads[-1])
        return self._arrivals

    def disguised(self) -> set[int]:
        """Return the indexes of payloads whose words may not appear in them literally."""
        if self._disguised is None:
            search = compile_bytes_regex(DISGUISE).search
            self._disguised = set()
            position = self.payloads[0]
            while match := search(self.block.content, position, self.payloads[-1]):
                end_step()
                following = bisect_right(self.payloads, match.start())
                self._disguised.add(following - 1)
                position = self.payloads[following]
        return self._disguised

    def maybe_oversized(self, indexes: Indexes) -> Indexes:
        """Return the indexes of records that may have a value in OVERSIZED."""
        if self._oversized is None:
            payloads = self.payloads
            self._oversized = {at for at in self.included if may_be_cut(self.content[payloads[at] : payloads[at + 1]])}
            for key in (PART_HEADER, TRUNCATED_HEADER):
                self._oversized.update(_in_headers([key.encode()], self, self.included))
        return sorted(self._oversized.intersection(indexes)) if self._oversized else []

    def with_text(self, indexes: Indexes) -> Indexes:
        """Return the indexes of payloads that may be text or envelopes, and so may have extracted fields."""
        if new := [index for index in indexes if index not in self._has_text]:
            in_messages = (partial(_in_payloads, [needle]) for needle in _ENVELOPE_NEEDLES)
            self._has_text |= dict.fromkeys(new, False)
            self._has_text |= dict.fromkeys(_through_any([_not_json, *in_messages], self, new), True)
        return [index for index in indexes if self._has_text[index]]

    def records(self, indexes: Indexes, commit_size: int) -> list[Record]:
        """Decode only these records. Raises ValueError if one of them is malformed."""
        if not indexes:
            return []
        content = self.block.content
        arrivals = self.arrivals()

        def column(borders: list[int]) -> list[bytes]:
            return [content[borders[index] : borders[index + 1]] for index in indexes]

        offsets = [self.block.first_offset + index for index in indexes]
        ids, headers, payloads = map(column, (self.ids, self.headers, self.payloads))
        block = Block(offsets[0], ids, headers, payloads, [arrivals[index] for index in indexes], salts=b"")
        return block_records(block, commit_size, offsets)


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
            prefilter = _words_prefilter(b" ".join(test.needles()))
        case HasId(record_id):
            # A matching ID either equals this one or, for a log shipper event, starts with the name derived from it.
            prefilter = partial(_in_ids, _encoded([commonprefix([record_id, name_of(record_id)])]))  # noqa: RUF071 - no paths
        case HasValue(field, Equals(value)) if field.startswith(HEADER_PREFIX):
            with suppress(ValueError):  # the header is invalid, so the condition itself rejects every record
                prefilter = partial(_in_headers, [encode_headers({field.removeprefix(HEADER_PREFIX): value})])
        case HasValue(field) | HasField(field) if field == OVERSIZED:
            prefilter = BlockBytes.maybe_oversized
        case HasValue(field) if field == AUTHOR:
            prefilter = partial(_by_author, condition)
        case Not(HasValue(field) as excluded) if field == AUTHOR:
            prefilter = partial(_by_other_author, excluded)
        case HasValue(field, test) if field == FORMAT and not test.accepts(JSON):
            # Searches ignore the payload of a timestamp record.
            prefilter = partial(_through_any, [_not_json, partial(_in_ids, [TIMESTAMP_PREFIX.encode()])])
        case HasValue(field, test):
            prefilter = _field_prefilter(field, test.needles(), is_line=field in LINE_FIELDS)
        case HasField(field):
            prefilter = _field_prefilter(field, [])
        case During(field, since_ms, until_ms) if field == TIME:
            prefilter = partial(_by_time, range(since_ms, until_ms))
    return prefilter


def _field_prefilter(field: str, in_value: Sequence[str], *, is_line: bool = False) -> Prefilter:
    """Return the prefilter for a field whose value must contain these strings.

    ``is_line`` means that a value of one of LINE_FIELDS is required, and a field nested under it does not suffice.
    """
    needles = _encoded(in_value)
    if field in (ID, STREAM):
        return partial(_in_ids, needles)
    # A dot can separate two keys or be part of one. Either way, the text between the dots appears in keys.
    needles += _encoded(field.removeprefix(HEADER_PREFIX).split("."))
    in_headers = partial(_in_headers, needles)
    if is_builtin_field(field):
        return in_headers if field.startswith(HEADER_PREFIX) else _pass_all
    prefilters: list[Prefilter] = [BlockBytes.with_text]  # the names of extracted fields need not be in the payload
    if not is_line:  # otherwise the first has already passed the payloads with this key
        prefilters.append(partial(_in_payloads, needles))
        if any(map(_HAS_SHORT_ESCAPE, needles)):
            prefilters.append(partial(_in_payloads, [b"\\"]))
        if field == field.upper():  # possibly a journal field, whose value can be encoded as a byte array
            prefilters += [partial(_in_payloads, [start % field.encode()]) for start in (b'"%b":[', b'"%b": [')]
    if field in COMMON_FIELDS or any(name.startswith(f"{field}.") for name in COMMON_FIELDS):
        prefilters += [partial(_in_payloads, [f'{key}"'.encode()]) for key in SOURCE_KEYS]
    in_payloads: Prefilter = partial(_through_any, prefilters)
    may_be_respelled = field == ADDRESS and "." not in "".join(in_value)  # a derived IPv6 address is canonical
    if not (field.endswith(COMPUTED_FIELDS) or may_be_respelled):  # a name that is already taken gets a prefix
        with_value = partial(_with_runs, _runs_in(" ".join(in_value).encode(errors="replace").lower()))
        in_payloads = partial(_through_all, [with_value, in_payloads])
    return partial(_through_any, [in_headers, in_payloads])


def _words_prefilter(folded: bytes) -> Prefilter:
    """Return the prefilter for payloads whose readings must contain these space-separated strings."""
    with_runs = partial(_with_runs, _runs_in(folded))
    return with_runs if folded.isascii() else partial(_through_all, [with_runs, _beyond_ascii])


def _runs_in(text: bytes) -> list[bytes]:
    return _longest(LITERAL_RUN.findall(text))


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
    rejected = indexes
    for prefilter in prefilters:
        if rejected and (more := prefilter(block, rejected)):
            passed.update(more)
            rejected = [index for index in rejected if index not in passed]
    return sorted(passed)


def _in_ids(needles: Sequence[bytes], block: BlockBytes, indexes: Indexes) -> Indexes:
    return _containing(needles, block.content, block.ids, indexes)


def _in_headers(needles: Sequence[bytes], block: BlockBytes, indexes: Indexes) -> Indexes:
    return _containing(needles, block.content, block.headers, indexes)


def _in_payloads(needles: Sequence[bytes], block: BlockBytes, indexes: Indexes) -> Indexes:
    return _containing(needles, block.content, block.payloads, indexes)


def _not_json(block: BlockBytes, indexes: Indexes) -> Indexes:
    return [index for index in indexes if not block.content.startswith(b"{", *block.payloads[index : index + 2])]


def _with_runs(runs: Sequence[bytes], block: BlockBytes, indexes: Indexes) -> Indexes:
    return _or_disguised(_in_payloads(runs, block, indexes), block, indexes)


def _beyond_ascii(block: BlockBytes, indexes: Indexes) -> Indexes:
    borders = block.payloads
    passed = [index for index in indexes if not block.content[borders[index] : borders[index + 1]].isascii()]
    return _or_disguised(passed, block, indexes)


def _or_disguised(passed: Indexes, block: BlockBytes, indexes: Indexes) -> Indexes:
    return passed if len(passed) == len(indexes) else sorted(block.disguised().intersection(indexes).union(passed))


def _by_author(condition: HasValue, block: BlockBytes, indexes: Indexes) -> Indexes:
    arrivals = block.arrivals()
    authors = {arrivals[index].author for index in indexes}
    accepted = {author for author in authors if condition.test.accepts(author.decode())}
    return [index for index in indexes if arrivals[index].author in accepted]


def _by_other_author(excluded: HasValue, block: BlockBytes, indexes: Indexes) -> Indexes:
    return sorted(set(indexes).difference(_by_author(excluded, block, indexes)))


def _by_time(times: range, block: BlockBytes, indexes: Indexes) -> Indexes:
    arrivals = block.arrivals()
    return [index for index in indexes if arrivals[index].time_ms in times]


def _containing(needles: Sequence[bytes], content: bytes, borders: Sequence[int], indexes: Indexes) -> Indexes:
    """Return the indexes whose values contain all needles. Value i is ``content[borders[i] : borders[i + 1]]``."""
    for needle in map(bytes.lower, needles):
        end_step()
        is_dense = 2 * len(indexes) > len(borders)
        if is_dense and content.find(needle, borders[0], borders[-1]) < 0:  # the usual case in a scan
            return []
        indexes = [index for index in indexes if content.find(needle, borders[index], borders[index + 1]) >= 0]
    return indexes
