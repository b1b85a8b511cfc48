"""The terms of the search index, and how a search asks for them.

Terms do not name single records. They name *blocks* of consecutive records, each with its offsets, its times and
its *terms*: the words of the payloads, and a hash of each author and each header. A block may hold a match if it has
all terms of a search, even if they come from different records.

A block has a *row* of terms for each of its streams, and one for the records without a stream. A row also has a term
for each pattern that includes its stream. All terms of a search must be in one row, so the words of one stream never
make a block a candidate for another.

No block crosses the end of a block of the store, so that a search reads one stored block for each.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from typing import NamedTuple

from replicad.config.tuning import Tuning
from replicad.log.block import BLOCK_BYTES, BLOCK_RECORDS, Arrival, Block, EncodedBlock, join_blocks
from replicad.log.record import decode_headers, is_marked_encrypted
from replicad.log.streams import ALL_STREAMS, Streams, patterns_for, stream_of
from replicad.query.conditions import And, Condition, HasText, HasValue, Or
from replicad.query.event import AUTHOR, HEADER_PREFIX, STREAM, is_builtin_field
from replicad.query.text import Term
from replicad.query.values import Equals
from replicad.query.words import is_plain, words_in, words_of
from replicad.storage.store import parsing_block

_OWN_PREFIX = "§".encode()  # begins the terms that are not words: the tokenizer keeps it, and no word has it
_ANY_WORD = _OWN_PREFIX + b"any"  # stands for the words of a payload that is too large to index
_AUTHOR_KEY = b""  # an author is indexed like a header with this key

# For a prefix, FTS5 merges the lists of all words that begin with it, and cannot pause meanwhile.
MIN_PREFIX_BYTES = 3
MAX_PREFIXES = 8  # in a query
MAX_WORDS = 8  # only the longest words of a condition are looked up
MAX_WORD_BYTES = 1024  # FTS5 cuts much longer words
MAX_LEVELS = 12  # of parentheses; the parser of FTS5 has a small stack
#: FTS5 takes longer for a term that other streams have. A search that is limited to streams must not multiply that
#: time, so it looks up only so many terms, each once. It looks up no prefix, which could guess a word letter by letter.
MAX_LIMITED_TERMS = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class IndexLimits:
    """The sizes of the index's parts. They change the cost of a search, never its result."""

    file_records: int = Tuning().index_file_records
    block_records: int = BLOCK_RECORDS  # a block ends at each multiple of this
    #: A record of this size is a block of its own.
    large_record_bytes: int = 16 << 10
    #: A larger payload is a candidate for every text, because FTS5 would hold all its words in memory.
    words_bytes: int = 2 << 20
    #: Stored blocks of this size in all are indexed at a time, but at least one.
    step_bytes: int = 512 << 10
    #: One look-up returns at most so many blocks.
    look_up_blocks: int = 128
    #: A search reads the records if one statement takes longer. A writer can give a prefix millions of words.
    statement_s: float = 0.25
    #: A group ends with the block that reaches a multiple of this, or this size of headers and payloads.
    group_records: int = 4096
    group_bytes: int = 4 << 20
    #: A group has columns for its most frequent fields, apart from the own ones.
    group_fields: int = 256
    #: A stream gets its own columns in a group if it has at least this part of the records.
    section_share: float = 1 / 32
    #: A column leaves out a record that has more values, or a longer one.
    entry_values: int = 16
    value_chars: int = 256


def expression_of(condition: Condition, *, with_words: bool, with_values: bool, streams: Streams = ALL_STREAMS) -> str:
    """Return a query of FTS5 (https://sqlite.org/fts5.html, section 3) that finds each block with a match.

    Args:
        condition: What the records must match.
        with_words: Whether the index has the words of payloads.
        with_values: Whether to look up the values of fields, too.
        streams: Only their rows count.

    Returns:
        The query, or "" if the terms can exclude no block.
    """
    if not streams.is_limited:
        return _Expression(with_words, with_values).of(condition, level=0).decode()
    in_streams = _any_of([_quoted(_stream_term(pattern)) for pattern in streams.patterns])
    expression = _Expression(with_words, with_values, prefixes_left=0, asked_terms=set())
    return _all_of([in_streams, expression.of(condition, level=1)]).decode()


@dataclass(slots=True)
class _Expression:
    """Writes one query of FTS5. An empty result stands for all blocks."""

    with_words: bool
    with_values: bool
    prefixes_left: int = MAX_PREFIXES
    asked_terms: set[bytes] | None = None  # only for a search that is limited to streams

    def of(self, condition: Condition, *, level: int) -> bytes:
        match condition:
            case And(parts) if level < MAX_LEVELS:
                return _all_of([self.of(part, level=level + 1) for part in parts])
            case Or(parts) if level < MAX_LEVELS:
                return _any_of([self.of(part, level=level + 1) for part in parts])
            case HasText(test):
                return self._words(test.terms())
            case HasValue(field, Equals(value)) if self.with_values:
                return self._value(field, value)
        return b""  # also for NOT: a block that has a term can have records without it

    def _with_term(self, term: bytes) -> bytes:
        if self.asked_terms is not None:
            if term in self.asked_terms or len(self.asked_terms) == MAX_LIMITED_TERMS:
                return b""
            self.asked_terms.add(term)
        return _quoted(term)

    def _value(self, field: str, value: str) -> bytes:
        if field == STREAM:
            return self._with_term(_stream_term(value))
        key = _AUTHOR_KEY if field == AUTHOR else field.removeprefix(HEADER_PREFIX).encode()
        in_header = self._with_term(_term(key, value.encode()))
        if field == AUTHOR or field.startswith(HEADER_PREFIX):
            return in_header
        # Other values could have different words in the payload, where they are escaped and have neighbors.
        is_simple = value.isascii() and value.isprintable() and "\\" not in value
        if is_builtin_field(field) or not is_simple:
            return b""
        return _any_of([in_header, self._words([Term(word) for word in words_in(value)])])

    def _words(self, terms: Sequence[Term]) -> bytes:
        if not self.with_words:
            return b""
        usable = [term for term in dict.fromkeys(terms) if len(term.word) <= MAX_WORD_BYTES]
        usable.sort(key=lambda term: len(term.word), reverse=True)
        words = []
        for word, is_prefix in usable[:MAX_WORDS]:
            if not is_prefix:
                words.append(self._with_term(word))
            elif len(word) >= MIN_PREFIX_BYTES and self.prefixes_left:
                self.prefixes_left -= 1
                words.append(_quoted(word) + b"*")
        return _any_of([_all_of(words), _quoted(_ANY_WORD)])


def _all_of(expressions: Sequence[bytes]) -> bytes:
    return b"(%b)" % b" AND ".join(filter(None, expressions)) if any(expressions) else b""


def _any_of(expressions: Sequence[bytes]) -> bytes:
    return b"(%b)" % b" OR ".join(expressions) if all(expressions) else b""


class IndexBlock(NamedTuple):
    """The records from the offset ``start`` up to ``stop``, as the index knows them."""

    start: int
    stop: int
    oldest_ms: int
    newest_ms: int
    rows: list[bytes]  # each has its terms with spaces between them
    records: Block


def blocks_of(
    stored: Sequence[EncodedBlock], limits: IndexLimits, *, with_words: bool, may_grow: bool
) -> Iterator[IndexBlock]:
    """Yield the index's blocks for consecutive blocks of the store. Raises CorruptionError.

    ``may_grow`` says that future records can still fill the last block. It is then left out unless it is full.
    """
    header_terms = cache(_header_terms)  # many records have the same headers
    # The store can return a block in pieces while it is not full.
    pieces: list[Block] = []
    size_bytes = 0
    for encoded in stored:
        with parsing_block(encoded.first_offset):
            piece = encoded.decode()
            pieces.append(piece)
            size_bytes += piece.size_bytes
            is_full = piece.end % limits.block_records == 0 or size_bytes >= BLOCK_BYTES
            if not is_full and (may_grow or encoded is not stored[-1]):
                continue
            for block in _apart_from_large_records(join_blocks(pieces), limits):
                rows = [
                    _row(records, stream, limits, header_terms, with_words=with_words)
                    for stream, records in _by_stream(block).items()
                ]
                times = [arrival.time_ms for arrival in set(block.arrivals)]
                yield IndexBlock(block.first_offset, block.end, min(times), max(times), rows, block)
        pieces = []
        size_bytes = 0


def _apart_from_large_records(block: Block, limits: IndexLimits) -> Iterator[Block]:
    """Yield the block in parts, so that each large record is a part of its own.

    A search tests all records of a block that has its terms. A writer must not be able to put a costly payload beside
    each event of the others.
    """
    part_start = block.first_offset
    for offset, (headers, payload) in enumerate(zip(block.headers, block.payloads, strict=True), block.first_offset):
        if len(headers) + len(payload) >= limits.large_record_bytes:
            if part_start < offset:
                yield block.cut(part_start, offset)
            yield block.cut(offset, offset + 1)
            part_start = offset + 1
    if part_start < block.end:
        yield block.cut(part_start, block.end)


class _Contents(NamedTuple):
    """Some records of a block, as parallel lists."""

    headers: Sequence[bytes]
    payloads: Sequence[bytes]
    arrivals: Sequence[Arrival]


def _by_stream(block: Block) -> dict[str, _Contents]:
    """Return the records of each stream; those without one under "". Raises ValueError."""
    contents = _Contents(block.headers, block.payloads, block.arrivals)
    if b":" not in b"".join(block.ids):  # no look at each id is needed then
        return {"": contents}
    records: dict[str, list[tuple[bytes, bytes, Arrival]]] = {}
    for record_id, headers, payload, arrival in zip(block.ids, *contents, strict=True):
        records.setdefault(stream_of(record_id.decode()), []).append((headers, payload, arrival))
    return {stream: _Contents(*zip(*of_stream, strict=True)) for stream, of_stream in records.items()}


def _row(
    records: _Contents, stream: str, limits: IndexLimits, header_terms: Callable[[bytes], bytes], *, with_words: bool
) -> bytes:
    """Return the terms of the records of one stream. Raises ValueError."""
    terms = list(map(header_terms, set(records.headers)))
    terms += {_term(_AUTHOR_KEY, arrival.author) for arrival in set(records.arrivals)}
    if stream:
        terms += map(_stream_term, patterns_for(stream))
    if with_words:
        terms += _words(records, limits)
    return b" ".join(terms)


def _words(records: _Contents, limits: IndexLimits) -> list[bytes]:
    """Return the words of the payloads that are not encrypted, as strings with spaces between them."""
    payloads = records.payloads
    if encrypted := set(filter(is_marked_encrypted, set(records.headers))):
        payloads = [
            payload for payload, headers in zip(payloads, records.headers, strict=True) if headers not in encrypted
        ]
    if sum(map(len, payloads)) <= limits.words_bytes:
        joined = b" ".join(payloads)
        if is_plain(joined):  # then one call gives the same words as one for each payload
            return [words_of(joined)]
    return [words_of(payload) if len(payload) <= limits.words_bytes else _ANY_WORD for payload in payloads]


def _header_terms(encoded: bytes) -> bytes:
    """Return a term for each of a record's headers, with spaces between them. Raises ValueError."""
    return b" ".join([_term(key.encode(), value.encode()) for key, value in decode_headers(encoded).items()])


def _term(key: bytes, value: bytes) -> bytes:
    """Return the term for a header. A collision of the hash only costs a look at one more block."""
    header = b"%b\xff%b" % (key, value)  # UTF-8 never contains the separator
    return b"%b%08x" % (_OWN_PREFIX, zlib.crc32(header))


def _stream_term(pattern: str) -> bytes:
    """Return the term for a stream or a pattern. It is no hash: a writer could choose a name that collides."""
    return b"%bs%b" % (_OWN_PREFIX, pattern.encode().hex().encode())  # the tokenizer would split at a dot


def _quoted(term: bytes) -> bytes:
    """Return a string of FTS5. No term contains a quote, so no text of a search can become syntax."""
    return b'"%b"' % term
