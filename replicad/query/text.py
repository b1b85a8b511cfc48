"""Full-text predicates for words, addresses and patterns.

Each predicate examines both the raw and unescaped forms of the payload after case folding
(:mod:`replicad.query.words`), so matching ignores case and escaping. Regular expressions built from a query run in
linear time because they start with literal text and use only bounded repetition.
"""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property, lru_cache
from ipaddress import ip_network
from typing import NamedTuple

from replicad.query.addresses import AddressSet, Network, parse_address, parse_network
from replicad.query.escapes import readings_of
from replicad.query.regexes import compile_regex
from replicad.query.scanning import end_step, matches_in, position_of
from replicad.query.words import fold, fold_text, word_line, words_in

MAX_TERMS = 32  # per predicate; each term costs a lookup, and additional terms barely narrow the search
MAX_SIGNS = 4  # negative numbers whose sign is checked; each costs a pass over the payload
# Where punctuation is significant, spaces still match other whitespace, but only within these limits to keep it fast.
MAX_LOOSE_SPACES = 8
MAX_LOOSE_BYTES = 128

_ANY_SPACE = rb"(?:\s{1,64}+|\+)"  # URLs encode a space as a plus sign

# These apply to folded query text.
_AROUND_ADDRESS = b" <>[]"  # often pasted along with an address
_AT_DOMAIN = re.compile(rb"@(?:[a-z0-9\x80-\xff-]{1,63}\.){1,16}[a-z\x80-\xff][a-z0-9\x80-\xff-]{1,62}")
_MAIL_ADDRESS = re.compile(rb"[\w\x80-\xff][\w\x80-\xff.+'-]{0,127}" + _AT_DOMAIN.pattern)
_NEGATIVE_NUMBER = re.compile(rb"(?<![a-z0-9])([a-z0-9]++)[ \"':=(\[,]++(-[0-9]+)")
_JSON_MEMBER = re.compile(rb'\{? *("[^"]+") *: *("[^"]*") *[,}]?')
_SINGLE_SPACE = re.compile(rb"(?<=\S) (?=\S)")
_DOTTED_NUMBER = re.compile(rb"[0-9]{1,3}\.[0-9.]{0,12}")
_ASCII_SEPARATOR = rb"[^a-z0-9\x80-\xff]"
_WORD_IN_PIECE = re.compile(rb"(?<=%b)[a-z0-9]++(?![\x80-\xff])" % _ASCII_SEPARATOR)

_NESTED_JSON_MEMBER = re.compile(r'\{? *(?:"[\w.-]+" *: *\{ *)+"[\w.-]+" *: *(?P<value>"[^"]*"|[\w.-]+)[ ,}]*')
_DATE = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")
_OCTETS_AND_STARS = re.compile(r"(?:[0-9]{1,3}\.){1,3}\*(?:\.\*){0,2}")


class Payload:
    """A payload with cached derived forms, so that each is computed only once per query."""

    # Avoid cached_property: in Python 3.11 all instances share its lock, so one large payload would block the others.
    __slots__ = ("_addresses", "_readings", "_word_lines", "content")

    def __init__(self, content: bytes) -> None:
        self.content = content
        self._readings: list[bytes] = []
        self._word_lines: dict[int, bytes] = {}  # keyed by reading index
        self._addresses: dict[int, AddressSet] = {}

    def readings(self) -> list[bytes]:
        """Return the raw and unescaped forms of the payload, case-folded and normalized."""
        if not self._readings:
            self._readings = list(map(fold, readings_of(self.content)))
        return self._readings

    def has_phrase(self, phrase: bytes) -> bool:
        """Return whether the words of the phrase occur consecutively in the raw or unescaped payload."""
        lines = self._word_lines
        for index, reading in enumerate(self.readings()):
            # Word lines are expensive to build, so first check that the reading contains the longest word.
            if index not in lines and position_of(_longest_word(phrase), reading) >= 0:
                lines[index] = word_line(reading)
            if index in lines and position_of(phrase, lines[index]) >= 0:
                return True
        return False

    def has_match(self, pattern: re.Pattern[bytes]) -> bool:
        """Return whether the regex matches anywhere in the raw or unescaped payload, after case folding."""
        return any(any(matches_in(pattern, reading)) for reading in self.readings())

    def has_address_in(self, network: Network) -> bool:
        """Return whether the raw or unescaped payload contains an IP address that belongs to ``network``."""
        if network.version not in self._addresses:
            self._addresses[network.version] = AddressSet(self.readings(), network.version)
        return self._addresses[network.version].has_any_in(network)


class Term(NamedTuple):
    """A word, as produced by :func:`replicad.query.words.word_line`, or a word prefix."""

    word: bytes
    is_prefix: bool = False


class TextTest(ABC):
    """A predicate on an entire payload. An empty payload never matches."""

    @property
    @abstractmethod
    def pieces(self) -> tuple[str, ...]:
        """The literal strings between wildcards, from which :func:`pattern_test` can rebuild this predicate.

        If the predicate matches a CIDR string literally, rebuild it with :func:`quoted_test` instead.
        """

    @abstractmethod
    def accepts(self, payload: Payload) -> bool:
        """Return whether the payload matches."""

    @abstractmethod
    def terms(self) -> list[Term]:
        """Return terms that every matching payload contains, for lookup in the index."""

    def needles(self) -> list[bytes]:
        """Return substrings, each of which occurs in some case-folded reading of every matching payload."""
        return [term.word for term in self.terms()]


@dataclass(frozen=True)
class Words(TextTest):
    """Matches a sequence of consecutive words. If ``is_prefix`` is set, the last word is matched as a prefix.

    Punctuation in the search text is normally ignored, but it must match where it affects the meaning:

    - leading and trailing punctuation, as in ``.ssh`` or ``ADMIN$``;
    - the minus sign in ``amount=-500``;
    - the quotes in ``"user":"mira"``;
    - all separators in a CIDR string or in text that contains an asterisk.
    """

    text: str
    is_prefix: bool = False

    @property
    def pieces(self) -> tuple[str, ...]:
        return (self.text, "") if self.is_prefix else (self.text,)

    def accepts(self, payload: Payload) -> bool:
        return payload.has_phrase(self.phrase) and all(map(payload.has_match, self._exact_parts))

    def terms(self) -> list[Term]:
        *words, last_word = self.phrase.split()
        return _best_terms([*map(Term, words), Term(last_word, self.is_prefix)])

    @property
    def ignores_punctuation(self) -> bool:
        """Whether every payload that contains the phrase matches."""
        return not self._exact_parts

    @cached_property
    def phrase(self) -> bytes:
        """The search words, normalized and space-delimited as by ``word_line``."""
        line = word_line(fold_text(self.text))
        return line.rstrip() if self.is_prefix else line

    @cached_property
    def _exact_parts(self) -> list[re.Pattern[bytes]]:
        folded = _trimmed(fold_text(self.text))
        if member := _JSON_MEMBER.fullmatch(folded):
            key, value = map(re.escape, member.groups())
            return [re.compile(rb"%b\s{0,64}+:[\s\[]{0,64}+%b" % (key, value))]
        words = self.phrase.split()
        if words == [folded]:
            return []
        if len(words) == 1 or b"*" in folded or _is_network(self.text):
            return [_literal_pattern(folded, is_prefix=self.is_prefix)]
        patterns = []
        if leading := folded.partition(words[0])[0]:
            patterns.append(_literal_pattern(leading + words[0], is_prefix=False))
        if trailing := folded.rpartition(words[-1])[2]:
            patterns.append(_literal_pattern(words[-1] + trailing, is_prefix=False))
        for word_before, number in _NEGATIVE_NUMBER.findall(folded)[:MAX_SIGNS]:
            end = b"" if self.is_prefix else rb"(?![0-9])"
            patterns.append(re.compile(word_before + rb"[^a-z0-9]{1,64}" + number + end))
        return patterns


@dataclass(frozen=True)
class IpAddress(TextTest):
    """Matches a payload that contains an IP address in ``network``. ``text`` is the address or network searched for."""

    text: str
    network: Network

    @property
    def is_network(self) -> bool:
        return "/" in self.text

    @property
    def pieces(self) -> tuple[str, ...]:
        return (self.text,)

    def accepts(self, payload: Payload) -> bool:
        # The word check also rejects addresses adjacent to a non-ASCII letter.
        return all(map(payload.has_phrase, self._phrases)) and payload.has_address_in(self.network)

    def terms(self) -> list[Term]:
        return _best_terms(map(Term, b"".join(self._phrases).split()))

    def needles(self) -> list[bytes]:
        numbers = self._fixed_numbers()
        if self.network.version == 6:
            return numbers
        if len(numbers) == 4:
            return [b".".join(numbers)]
        return [b".".join(numbers) + b"."]

    @cached_property
    def _phrases(self) -> list[bytes]:
        numbers = self._fixed_numbers()
        if self.network.version == 6:
            return [b" %b " % group for group in numbers if len(group) == 4]  # shorter ones may have leading zeros
        return [b" %b " % b" ".join(numbers)] if numbers else []

    def _fixed_numbers(self) -> list[bytes]:
        """Return the IPv4 octets or IPv6 groups that every address in an IP network contains, in any notation."""
        packed = self.network.network_address.packed
        if self.network.version == 4:
            return [b"%d" % octet for octet in packed[: self.network.prefixlen // 8]]
        count = min(self.network.prefixlen // 16, 6)  # the last two groups may be written like an IPv4 address
        groups = [group.lstrip("0") for group in packed.hex(" ", 2).split()[:count]]
        return [group.encode() for group in groups if group]


@dataclass(frozen=True)
class MailAddress(TextTest):
    """Matches a complete email address, or any address in the domain if ``text`` starts with "@"."""

    text: str

    @property
    def pieces(self) -> tuple[str, ...]:
        return ("", self.text) if self._is_domain else (self.text,)

    def accepts(self, payload: Payload) -> bool:
        # The word check also rejects addresses adjacent to a non-ASCII letter.
        return payload.has_phrase(self._words.phrase) and payload.has_match(self._pattern)

    def terms(self) -> list[Term]:
        return self._words.terms()

    def needles(self) -> list[bytes]:
        return [_bare_address(self.text)]

    @property
    def _is_domain(self) -> bool:
        return _bare_address(self.text).startswith(b"@")

    @cached_property
    def _words(self) -> Words:
        return Words(self.text)

    @cached_property
    def _pattern(self) -> re.Pattern[bytes]:
        # Treat an apostrophe as a quote character, except in names such as o'brien.
        longer_names = [] if self._is_domain else [rb"\w", rb"\w[.+-]", rb"[\xc3-\xdf].[.+-]", rb"\b[od]'"]
        return re.compile(_not_after(longer_names, _bare_address(self.text)) + rb"(?![.-]?[a-z0-9])")


@dataclass(frozen=True)
class Contains(TextTest):
    """Matches a payload that contains all of ``pieces`` in order, with any text before, between and after them."""

    pieces: tuple[str, ...] = ()  # the default overrides the abstract property

    def accepts(self, payload: Payload) -> bool:
        return any(map(self._is_in, payload.readings()))

    def terms(self) -> list[Term]:
        # Only text that follows a separator within a piece is guaranteed to start a word.
        return _best_terms(
            Term(word[0], is_prefix=word.end() == len(piece))
            for piece in self._folded_pieces
            for word in _WORD_IN_PIECE.finditer(piece)
        )

    def needles(self) -> list[bytes]:
        return list(self._folded_pieces)

    def _is_in(self, reading: bytes) -> bool:
        position = 0
        if self._leading_number:
            number = next(matches_in(self._leading_number, reading), None)
            if number is None:
                return False
            position = number.start()
        for piece in self._folded_pieces:
            position = position_of(piece, reading, position)
            if position < 0:
                return False
            position += len(piece)
        return True

    @cached_property
    def _folded_pieces(self) -> list[bytes]:
        return list(filter(None, map(fold_text, self.pieces)))

    @cached_property
    def _leading_number(self) -> re.Pattern[bytes] | None:
        """A regex for the dotted number at the start of the pattern, or None if there is no such number.

        It prevents ``10.1.*`` from matching inside 110.1.2.3, 9.10.1.2 or a time of day.
        """
        first_piece = fold_text(self.pieces[0])
        if not _DOTTED_NUMBER.fullmatch(first_piece):
            return None
        return re.compile(_not_after([rb"\d", rb"\d\.", rb":\d\d:"], first_piece))


@dataclass(frozen=True)
class Date(TextTest):
    """Matches a date, including at the start of an ISO timestamp, where the day and the hour form a single word."""

    text: str

    @property
    def pieces(self) -> tuple[str, ...]:
        return (self.text,)

    def accepts(self, payload: Payload) -> bool:
        start = b" " + self.text.encode().replace(b"-", b" ")
        return payload.has_phrase(start + b" ") or payload.has_phrase(start + b"t")

    def terms(self) -> list[Term]:
        return Words(self.text, is_prefix=True).terms()


@dataclass(frozen=True)
class Regex(TextTest):
    """Matches a payload that contains a match for an RE2 regex, either as written or after unescaping."""

    text: str  # in query syntax, such as "/a+/" or "ann?"
    regex: str
    is_folded: bool = False  # whether the regex applies to the case-folded payload

    @property
    def pieces(self) -> tuple[str, ...]:
        return ()  # it can be rebuilt only by parsing ``text``

    def accepts(self, payload: Payload) -> bool:
        if not payload.content:
            return False
        for reading in payload.readings() if self.is_folded else readings_of(payload.content):
            end_step()
            # RE2 cannot match across invalid UTF-8, which a writer could use to evade ".*".
            valid = reading if reading.isascii() else reading.decode(errors="replace").encode()
            if compile_regex(self.regex).search(valid):
                return True
        return False

    def terms(self) -> list[Term]:
        return []


def literal_test(text: str) -> TextTest:
    """Build a predicate that matches wildcard-free text as an address, CIDR range or phrase. Raises ValueError."""
    bare = _bare_address(text)
    if network := _network_of(bare.decode()):
        return IpAddress(str(network) if b"/" in bare else text, network)
    if not words_in(text):
        raise ValueError("no words to search for; include letters or digits, or use a query of the form *text*")
    if _MAIL_ADDRESS.fullmatch(bare):
        return MailAddress(text)
    if member := _NESTED_JSON_MEMBER.fullmatch(text):
        field = ".".join(text[: member.start("value")].split('"')[1::2])
        raise ValueError(
            "nested JSON cannot be searched as text, because key order may vary; use the query "
            f"{field}:{member['value']}"
        )
    return Date(text) if _DATE.fullmatch(text) else Words(text)


def quoted_test(text: str) -> TextTest:
    """Build the predicate for quoted text. CIDR notation is matched literally, not as a range. Raises ValueError."""
    return Words(text) if _is_network(text) else literal_test(text)


def pattern_test(pieces: Sequence[str]) -> TextTest:
    """Build the predicate for text that has been split at its wildcards. Raises ValueError."""
    if len(pieces) == 1:
        return literal_test(pieces[0])
    folded = list(map(fold_text, pieces))
    if not any(folded):
        raise ValueError("the pattern contains only wildcards; add some text, or use a single * to match all records")
    if network := _starred_network(pieces):
        return IpAddress(str(network), network)
    match folded:
        case [b"", domain] if _AT_DOMAIN.fullmatch(domain) and words_in(pieces[1]):
            return MailAddress(pieces[1])
        case [start, b""] if _ends_in_word(start) and not _DOTTED_NUMBER.fullmatch(start):
            return Words(pieces[0], is_prefix=True)
    return Contains(tuple(pieces))


@lru_cache(maxsize=256)
def _longest_word(phrase: bytes) -> bytes:
    return max(phrase.split(), key=len, default=b"")


def _bare_address(text: str) -> bytes:
    return fold_text(text).strip(_AROUND_ADDRESS)


def _is_network(text: str) -> bool:
    return parse_network(_bare_address(text).decode()) is not None


def _trimmed(folded: bytes) -> bytes:
    """Strip the spaces and invisible characters that may have been pasted along with the text."""
    text = folded.decode()
    invisible = "".join(char for char in set(text) if not char.isprintable())
    return text.strip(f" {invisible}").encode()


def _literal_pattern(part: bytes, *, is_prefix: bool) -> re.Pattern[bytes]:
    """Build a regex that matches ``part``, including its punctuation, only at ASCII word boundaries."""
    longer_words = [rb"[a-z0-9]"] if part[:1].isalnum() else []
    end = rb"(?![a-z0-9])" if part[-1:].isalnum() and not is_prefix else b""
    start, *others = _SINGLE_SPACE.split(part, MAX_LOOSE_SPACES) if len(part) <= MAX_LOOSE_BYTES else [part]
    return re.compile(_ANY_SPACE.join([_not_after(longer_words, start), *map(re.escape, others)]) + end)


def _network_of(text: str) -> Network | None:
    """Parse a CIDR range or a single IP address as an IP network, or return None if it is neither.

    Raises ValueError if the host bits are set, because the text could then mean an address and port in Cisco notation.
    """
    if address := parse_address(text):
        return ip_network(address)
    network = parse_network(text)
    host, _, _ = text.partition("/")
    if network and network.network_address != parse_address(host):  # Cisco uses this notation for ports
        raise ValueError(
            f'{text} is ambiguous; in a query, write {network} to match the subnet, or "{text}" to match the literal '
            "text"
        )
    return network


def _starred_network(pieces: Sequence[str]) -> Network | None:
    """Convert a pattern such as ``10.1.*.*`` to an IP network.

    The pattern must have all four octets, because a shorter one could be a version number.
    """
    text = "*".join(pieces)
    stars = len(pieces) - 1
    if text.count("*") != stars or not _OCTETS_AND_STARS.fullmatch(text):
        return None
    return parse_network(f"{'0'.join(pieces)}/{32 - 8 * stars}")


def _ends_in_word(folded: bytes) -> bool:
    words = word_line(folded).split()
    return bool(words) and folded.endswith(words[-1])


def _not_after(patterns: Iterable[bytes], literal: bytes) -> bytes:
    """Return a pattern that matches the literal unless one of ``patterns`` immediately precedes it."""
    escaped = re.escape(literal)
    return escaped + b"".join(b"(?<!%b%b)" % (pattern, escaped) for pattern in patterns)


def _best_terms(terms: Iterable[Term]) -> list[Term]:
    """Return the longest distinct terms, which tend to be the most selective."""
    return sorted(dict.fromkeys(terms), key=lambda term: -len(term.word))[:MAX_TERMS]
