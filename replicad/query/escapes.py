r"""Decode the escape sequences that loggers use, producing alternative *readings* of a payload.

A payload does not declare how it is escaped: ``\n`` is a newline in JSON, but not in ``C:\new``. A search therefore
examines all of these readings:

1. The raw payload.
2. The payload with only JSON escapes decoded. It need not be valid JSON, since it may be a fragment of a large entry.
3. Up to ESCAPE_LEVELS further readings, each of which decodes one more level of all escape types.

A reading is never longer than the payload. If you change the decoding, increment FORMAT in search/index/splits.py.
"""

from __future__ import annotations

import html
import json
import re
from binascii import unhexlify
from collections.abc import Callable, Iterator
from typing import NamedTuple

from replicad.query.scanning import STEP_BYTES, position_of, replace_matches

ESCAPE_LEVELS = 3  # a journal message may be JSON that contains a URL with another URL as a parameter

_MANY_BACKSLASHES = 16
_SHORT_ESCAPES = {b"\\%c" % name: b"%c" % byte for name, byte in zip(b'"\\/bfnrt', b'"\\/\b\f\n\r\t', strict=True)}
# These patterns follow a backslash. A run of Unicode escapes never splits a UTF-16 surrogate pair.
_UNICODE_RUN = rb"u[0-9A-Fa-f]{4}(?:\\u[0-9A-Fa-f]{4}){0,255}(?:\\u[Dd][C-Fc-f][0-9A-Fa-f]{2})?"
_NUMBERED = rb"x(?P<hex>[0-9A-Fa-f]{2})|(?P<octal>[0-3][0-7]{2})|U(?P<code>000[0-9A-Fa-f]{5})"
_JSON_ESCAPE = re.compile(rb'\\(?:["\\/bfnrt]|%b)' % _UNICODE_RUN)
_ANY_ESCAPE = rb'(?:["\\/bfnrt]|%b|%b)' % (_UNICODE_RUN, _NUMBERED)
_ESCAPE_IN_STRING = re.compile(rb"\\" + _ANY_ESCAPE)
_ESCAPE_IN_TEXT = re.compile(rb"\\(?!(?<=[A-Z]{2}\\)[bfnrt][a-z])" + _ANY_ESCAPE)  # not in DOMAIN\name

#: Suffixes of the keys whose values auditd hex-encodes if they contain a space, a quote or an unusual byte.
_AUDIT_KEYS = (
    *(b"acct", b"cmd", b"comm", b"cwd", b"data", b"dir", b"exe", b"file", b"key", b"name", b"path", b"proctitle"),
    *(rb"a\d", rb"a\d\d", rb"a\d\d\d", rb"\d\]"),  # program arguments; long ones are split, as in a1[0]
)
_AFTER_AUDIT_KEY = b"|".join(b"(?<=%b=)" % key for key in _AUDIT_KEYS)
#: A byte array after an uppercase key. journalctl omits longer values unless it is run with --all.
_JOURNAL_BYTES = re.compile(rb'\[(?:(?<=[A-Z_]{4}":\[)|(?<=[A-Z_]{4}": \[))[0-9]{1,3}(?:, ?[0-9]{1,3}){0,4096}')
#: The keys whose values the auditd parser decodes, apart from program arguments.
AUDIT_ENCODED_KEY = r"acct|cmd|o?comm|cwd|data|dir|exe|file|grp|key|name|path|proctitle|profile|vm|watch"

#: Most escapes yield only separators, and most characters remain non-ASCII when they are folded. So if a reading or a
#: field value has one of these runs, ignoring case, then the raw payload has it too, unless it contains a DISGUISE.
LITERAL_RUN = re.compile(rb"[a-z0-9._@-]+")
#: An RE2 expression for everything that can produce a character of a LITERAL_RUN, join two runs or reveal another
#: disguise. It may match too much. If it matches too little, searches silently miss records.
DISGUISE = b"|".join(
    (
        rb"\\(?:[uUx][[:xdigit:]]{2}|[0-3][0-7]{2})|%[[:xdigit:]]{2}|#0[0-3][0-7]",  # numeric escapes
        rb"&(?:#|amp;|quot;)",  # the quote may end the key of a byte array
        rb"\x1b",  # terminal sequences
        rb"(?:%b|%b|a[0-9]+|\])\\*=[0-9A-F]{2}" % (AUDIT_ENCODED_KEY.encode(), b"|".join(_AUDIT_KEYS)),
        rb'[A-Z0-9_]\\*": ?\[[\s\\nrt]*[0-9]',  # journalctl's byte arrays, also in nested JSON
        rb"\xc2[\xaa\xad\xba]|\xc3\x9f|\xcc\x87|[\xc4-\xcb\xe1\xe2\xea\xef-\xf4]",  # may fold to ASCII or to nothing
    )
)


def readings_of(payload: bytes) -> Iterator[bytes]:
    """Yield the raw payload followed by its decoded readings."""
    yield payload
    reading = payload
    if b"\\" in payload:
        reading = _decode_json_escapes(payload)
        if reading != payload:
            yield reading
    outer = payload
    for _ in range(ESCAPE_LEVELS):
        decoded = _decode_level(reading, outer=outer)
        if decoded == reading:
            return
        yield decoded
        outer = reading
        reading = decoded


def decode_backslashes(text: str) -> str:
    r"""Decode the backslash escapes in the content of a quoted string.

    Text with an invalid escape, such as ``C:\Users\tina``, is returned unchanged, because its writer did not escape it.
    """
    if "\\" not in text:
        return text
    content = text.encode()
    if b"\\" in _ESCAPE_IN_STRING.sub(b"", content):
        return text
    return replace_matches(_ESCAPE_IN_STRING, _backslash_escape, content).decode(errors="replace")


def _decode_json_escapes(payload: bytes) -> bytes:
    if len(payload) <= STEP_BYTES and payload.count(b"\\") >= _MANY_BACKSLASHES and b"\0" not in payload:
        # A Windows event has about eighty escapes, and a call for each would take longer than parsing it.
        decoded = payload.replace(b"\\\\", b"\0")
        if b"\\u" not in decoded:
            for escape, byte in _SHORT_ESCAPES.items():
                decoded = decoded.replace(escape, byte)
            return decoded.replace(b"\0", b"\\")
    return replace_matches(_JSON_ESCAPE, _backslash_escape, payload)


def _decode_level(reading: bytes, *, outer: bytes) -> bytes:
    """Decode one level of escape sequences of all types. ``outer`` is the text from the previous level."""
    if b"\\" in reading:
        # The \t in a Windows account name such as SHOP\tina is not a tab, but in a nested string such as INFO\tready it
        # is.
        has_inner_string = position_of(b'\\"', outer) >= 0
        pattern = _ESCAPE_IN_STRING if has_inner_string else _ESCAPE_IN_TEXT
        reading = replace_matches(pattern, _backslash_escape, reading)
    for first_byte, pattern, decode in _ESCAPES:
        if first_byte in reading:
            reading = replace_matches(pattern, decode, reading)
    return reading


def _backslash_escape(match: re.Match[bytes]) -> bytes:
    if short := _SHORT_ESCAPES.get(match[0]):
        return short
    if match.lastgroup == "hex":
        return unhexlify(match["hex"])
    if match.lastgroup == "octal":
        return _octal_byte(match)
    text: str = chr(int(match["code"], 16)) if match.lastgroup == "code" else json.loads(f'"{match[0].decode()}"')
    return text.encode(errors="replace")


def _octal_byte(match: re.Match[bytes]) -> bytes:
    return b"%c" % int(match["octal"], 8)


def _url_bytes(match: re.Match[bytes]) -> bytes:
    return unhexlify(match[0].replace(b"%", b""))


def _xml_character(match: re.Match[bytes]) -> bytes:
    return html.unescape(match[0].decode()).encode()


def _audit_value(match: re.Match[bytes]) -> bytes:
    value = unhexlify(match["hex"])
    is_cut = match.string[match.end() : match.end() + 1].isalnum()
    is_number = match["hex"].isdigit() and min(value) > ord('"')  # auditd would not have encoded this value
    if is_number or (is_cut and len(value) < 8):  # the latter is a memory address, such as a0=561020e4b0
        return match[0]
    return b"=" + value.replace(b"\0", b" ")  # command arguments are NUL-separated


def _journal_bytes(match: re.Match[bytes]) -> bytes:
    return bytes(int(number) % 256 for number in match[0].removeprefix(b"[").split(b","))


def _nothing(_: re.Match[bytes]) -> bytes:
    return b""


class _Escape(NamedTuple):
    """An escape type that does not use a backslash."""

    first_byte: int  # a prefilter that is much faster than the pattern
    pattern: re.Pattern[bytes]
    decode: Callable[[re.Match[bytes]], bytes]


def _escape(pattern: bytes, decode: Callable[[re.Match[bytes]], bytes]) -> _Escape:
    return _Escape(pattern[0], re.compile(pattern), decode)


_ESCAPES = (
    _escape(rb"%[0-9A-Fa-f]{2}(?:%[0-9A-Fa-f]{2}){0,255}", _url_bytes),
    _escape(rb"#(?P<octal>0[0-3][0-7])", _octal_byte),  # rsyslog's control characters
    _escape(rb"&(?:amp|lt|gt|quot|apos|nbsp|#[0-9]{1,7}|#[Xx][0-9A-Fa-f]{1,6});", _xml_character),
    _escape(rb"=(?=[0-9A-F]{6})(?:%b)(?P<hex>(?:[0-9A-F]{2}){3,9000})" % _AFTER_AUDIT_KEY, _audit_value),
    _escape(b"\x1b" + rb"(?:\[[0-9;:?]{0,64}[A-Za-z]|\(B)", _nothing),  # colors and other terminal sequences
    # journalctl encodes values that contain control characters, such as color codes, as byte arrays.
    _Escape(ord("["), _JOURNAL_BYTES, _journal_bytes),
    # Invisible characters in UTF-8: the soft hyphen, zero-width and directional characters, and the byte order mark.
    _escape(b"\xc2\xad", _nothing),
    _escape(b"\xe2(?:\x80[\x8b-\x8f\xaa-\xae]|\x81[\xa0-\xa9])", _nothing),
    _escape(b"\xef\xbb\xbf", _nothing),
)
