"""What the search index stores about records, and how a search asks for it.

The index does not know single records. It knows *blocks* of consecutive records, each with its offsets, its times and
its *terms*: the words of the payloads, and a hash of each author and each header. A block may hold a match if it has
all terms of a search, even if they come from different records.

These blocks end where those of the store end, so that a search reads one stored block for each. Nothing else depends on
that: the files of release 0.4 have other borders, and stay in use.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from types import MappingProxyType
from typing import NamedTuple

from replicad.config.tuning import Tuning
from replicad.log.block import BLOCK_BYTES, BLOCK_RECORDS, Block, EncodedBlock, join_blocks
from replicad.log.limits import MAX_INT64
from replicad.log.record import decode_headers, is_marked_encrypted
from replicad.log.words import is_plain, words_of
from replicad.storage.store import parsing_block

_OWN_PREFIX = "§".encode()  # begins the terms that are not words: the tokenizer keeps it, and no word has it
_ANY_WORD = _OWN_PREFIX + b"any"  # stands for the words of a payload that is too large to index
_AUTHOR_KEY = b""  # an author is indexed like a header with this key


@dataclass(frozen=True, slots=True, kw_only=True)
class IndexLimits:
    """The sizes of the index's parts. They change the cost of a search, never its result."""

    file_records: int = Tuning().index_file_records
    block_records: int = BLOCK_RECORDS  # a block ends at each multiple of this
    #: A larger payload is a candidate for every text, because FTS5 would hold all its words in memory.
    words_bytes: int = 2 << 20
    #: Stored blocks of this size in all are indexed at a time, but at least one.
    step_bytes: int = 512 << 10
    #: One look-up returns at most so many blocks.
    look_up_blocks: int = 128


class IndexQuery(NamedTuple):
    """The conditions of a filter that the index can test. A record must meet all. Times are ms since 1970."""

    author: str = ""
    headers: Mapping[str, str] = MappingProxyType({})
    words: Sequence[bytes] = ()
    since_ms: int = 0
    until_ms: int = MAX_INT64  # exclusive

    @property
    def matches_everything(self) -> bool:
        """Whether there is no condition, so that the index cannot exclude any block."""
        has_times = self.since_ms != 0 or self.until_ms != MAX_INT64
        return not (self.author or self.headers or self.words or has_times)

    def expression(self, *, with_words: bool) -> str:
        """Return the terms as a query of FTS5 (https://sqlite.org/fts5.html, section 3); "" if there are none."""
        required = []
        if self.author:
            required.append(_quoted(_term(_AUTHOR_KEY, self.author.encode())))
        for key, value in self.headers.items():
            required.append(_quoted(_term(key.encode(), value.encode())))
        if self.words and with_words:
            all_words = b" AND ".join(_quoted(word) for word in set(self.words))
            required.append(b"((%b) OR %b)" % (all_words, _quoted(_ANY_WORD)))
        return b" AND ".join(required).decode()


class IndexBlock(NamedTuple):
    """The records from the offset ``start`` up to ``stop``, as the index knows them."""

    start: int
    stop: int
    oldest_ms: int
    newest_ms: int
    terms: bytes  # separated by spaces


def cut_at_multiples(offsets: range, count: int) -> Iterator[range]:
    """Yield ascending or descending offsets in pieces, none of which crosses a multiple of ``count``."""
    while offsets:
        position = offsets.start % count
        length = count - position if offsets.step > 0 else position + 1
        yield offsets[:length]
        offsets = offsets[length:]


def blocks_of(
    stored: Sequence[EncodedBlock], limits: IndexLimits, *, with_words: bool, may_grow: bool
) -> Iterator[IndexBlock]:
    """Yield the index's blocks for consecutive blocks of the store. Raises DamagedError.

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
            block = join_blocks(pieces)
            terms = list(map(header_terms, set(block.headers)))
        stamps = set(block.stamps)
        terms += {_term(_AUTHOR_KEY, stamp.author) for stamp in stamps}
        if with_words:
            terms += _words(block, limits)
        times = [stamp.time_ms for stamp in stamps]
        yield IndexBlock(block.first_offset, block.end, min(times), max(times), b" ".join(terms))
        pieces = []
        size_bytes = 0


def _words(block: Block, limits: IndexLimits) -> list[bytes]:
    """Return the words of the payloads that are not encrypted, as strings with spaces between them."""
    payloads = block.payloads
    if encrypted := set(filter(is_marked_encrypted, set(block.headers))):
        payloads = [
            payload for payload, headers in zip(payloads, block.headers, strict=True) if headers not in encrypted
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


def _quoted(term: bytes) -> bytes:
    """Return a string of FTS5. No term contains a quote, so no text of a search can become syntax."""
    return b'"%b"' % term
