"""Rule out most records of a block without decoding them.

A record that matches a filter has certain bytes, the *needles*, in its id, its encoded headers and its payload. The
prefilter looks for them in the content of the block (:mod:`replicad.log.block`). It may pass a record that does not
match, because the filter itself follows. It must never rule out one that does.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from os.path import commonprefix

from replicad.log.block import EncodedBlock
from replicad.log.record import encode_headers
from replicad.log.source_ids import name_of
from replicad.log.words import is_plain, words_in
from replicad.wire.filters import Filter

MAX_WORDS = 4  # only the longest words of a filter are needles, because each costs a pass over the payloads


class Prefilter:
    """The conditions of a filter that can be tested on the bytes of a block."""

    def __init__(self, match: Filter) -> None:
        self._match = match
        # A matching id is the filter's id itself, or begins with its name as a source's key.
        self._ids = [commonprefix([match.id, name_of(match.id)]).encode()] if match.id else []  # noqa: RUF071 - no paths
        self._headers: list[bytes] = []
        for key, value in match.headers.items():
            with suppress(ValueError):  # no record can have this header, as the filter will find
                self._headers.append(encode_headers({key: value}))
        words = dict.fromkeys(word for text in match.texts for word in words_in(text))
        self._words = sorted(words, key=len, reverse=True)[:MAX_WORDS]

    def offsets(self, block: EncodedBlock) -> list[int]:
        """Return the offsets of the records that may match, ascending. Raises ValueError if the block is malformed."""
        match = self._match
        count = block.count
        borders = block.borders()
        indexes: Sequence[int] = range(count)
        indexes = _containing(self._ids, block.content, borders[: count + 1], indexes)
        indexes = _containing(self._headers, block.content, borders[count : 2 * count + 1], indexes)
        if indexes and (match.author or match.has_times):
            stamps = block.stamps(borders[-1])
            author = match.author.encode()
            indexes = [index for index in indexes if author in (b"", stamps[index].author)]
            indexes = [index for index in indexes if match.since_ms <= stamps[index].time_ms < match.until_ms]
        if indexes and self._words:
            indexes = self._with_words(block.content, borders[2 * count :], indexes)
        return [block.first_offset + index for index in indexes]

    def _with_words(self, content: bytes, borders: Sequence[int], indexes: Sequence[int]) -> Sequence[int]:
        """Return those of the indexes whose payloads may have the words."""
        with_needles = _containing(self._words, content.lower(), borders, indexes)
        if is_plain(content[borders[0] : borders[-1]]):
            return with_needles
        # Escapes and the normalization of Unicode can give a payload words that are not among its bytes.
        not_plain = [index for index in indexes if not is_plain(content[borders[index] : borders[index + 1]])]
        return sorted({*with_needles, *not_plain})


def _containing(
    needles: Sequence[bytes], content: bytes, borders: Sequence[int], indexes: Sequence[int]
) -> Sequence[int]:
    """Return those of the indexes whose values have all needles. Value i is from ``borders[i]`` to the next border."""
    for needle in needles:
        if content.find(needle, borders[0], borders[-1]) < 0:  # the usual case in a scan
            return []
        indexes = [index for index in indexes if content.find(needle, borders[index], borders[index + 1]) >= 0]
    return indexes
