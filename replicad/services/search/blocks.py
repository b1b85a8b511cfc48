"""What the search index stores about records, and how a search asks for it.

The index does not know single records. It knows *blocks* of consecutive records, each with its offsets, its times and
its *terms*: the words of the payloads, and a hash of each author and each header. A block may hold a match if it has
all terms of a search, even if they come from different records.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType
from typing import NamedTuple

from replicad.config.tuning import Tuning
from replicad.log.batch import Batch
from replicad.log.body import decode_body
from replicad.log.limits import MAX_INT64
from replicad.log.record import NO_HEADERS, decode_headers, is_marked_encrypted
from replicad.log.words import words_of

BLOCK_RECORDS = 64
BLOCK_BYTES = 64 << 10  # of payloads and headers; a block ends at either limit, so that it is cheap to filter

_OWN_PREFIX = "§".encode()  # begins the terms that are not words: the tokenizer keeps it, and no word has it
_ANY_WORD = _OWN_PREFIX + b"any"  # stands for the words of a payload that is too large to index
_AUTHOR_KEY = b""  # an author is indexed like a header with this key


@dataclass(frozen=True, slots=True, kw_only=True)
class IndexLimits:
    """The sizes of the index's parts. They change the cost of a search, never its result."""

    file_records: int = Tuning().index_file_records
    block_records: int = BLOCK_RECORDS
    #: A larger payload is a candidate for every text, because FTS5 would hold all its words in memory.
    words_bytes: int = 2 << 20
    #: Batches of this size in all are indexed at a time, but at least one.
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


def blocks_of(
    batches: Sequence[Batch], offsets: range, limits: IndexLimits, *, with_words: bool, may_grow: bool
) -> Iterator[IndexBlock]:
    """Yield the blocks of the records at these offsets.

    ``may_grow`` says that future records can still fill the last block. It is then left out unless it is full.
    """
    # These describe the block that is being filled.
    start = offsets.start
    size_bytes = 0
    authors = set[bytes]()
    headers = set[bytes]()
    times = set[int]()
    words = list[bytes]()
    for batch in batches:
        records = decode_body(batch)
        batch_authors = records.authors()
        for offset in range(max(start, batch.first_offset), min(offsets.stop, batch.end)):
            index = offset - batch.first_offset
            payload = records.payloads[index]
            record_headers = records.headers[index] if records.headers else NO_HEADERS
            authors.add(batch_authors[index])
            headers.add(record_headers)
            times.add(batch.time_ms)
            if with_words and not is_marked_encrypted(record_headers):
                words.append(words_of(payload) if len(payload) <= limits.words_bytes else _ANY_WORD)
            size_bytes += len(payload) + len(record_headers)

            stop = offset + 1
            is_full = stop - start == limits.block_records or size_bytes >= BLOCK_BYTES
            if is_full or (stop == offsets.stop and not may_grow):
                terms = b" ".join(_terms(authors, headers) + words)
                yield IndexBlock(start, stop, min(times), max(times), terms)
                start = stop
                size_bytes = 0
                for collected in (authors, headers, times, words):
                    collected.clear()


def _terms(authors: Iterable[bytes], encoded_headers: Iterable[bytes]) -> list[bytes]:
    """Return a term for each author, and for each distinct header."""
    headers = set[tuple[str, str]]()
    for encoded in encoded_headers:
        headers.update(decode_headers(encoded).items())
    terms = [_term(_AUTHOR_KEY, author) for author in authors]
    terms += [_term(key.encode(), value.encode()) for key, value in headers]
    return terms


def _term(key: bytes, value: bytes) -> bytes:
    """Return the term for a header. A collision of the hash only costs a look at one more block."""
    header = b"%b\xff%b" % (key, value)  # UTF-8 never contains the separator
    return b"%b%08x" % (_OWN_PREFIX, zlib.crc32(header))


def _quoted(term: bytes) -> bytes:
    """Return a string of FTS5. No term contains a quote, so no text of a search can become syntax."""
    return b'"%b"' % term
