"""Unusual payloads for checking that the Python and web UI parsers extract the same fields."""

from __future__ import annotations

import json
from codecs import BOM_UTF8
from collections.abc import Iterator
from random import Random

from replicad.query.formats.json_objects import MAX_DEPTH, WIDE_OBJECT_KEYS
from replicad.query.formats.parsed import MAX_FIELDS, MAX_NAME_CHARS, MAX_PARSED_BYTES
from tests.support.known_sources import SAMPLES

_PREFIXES = (b"", b"", b" \v\x1e\n", b"@cee: ", BOM_UTF8 * 8, BOM_UTF8 * 9, b"\xc2\xa0", b"\x1c", b"[")
_KEYS = (b"a", b"a.a", b"", b"A", b"A", b"__CURSOR", b"__proto__", b"@id", rb"\u0040header.a", rb"\ud800", b"\xff")
_VALUES = (
    *(b"1", b"-0", b"1.50E+3", b"9007199254740993", b"NaN", b"-Infinity", b"true", b"null", b'"null"', b'""'),
    *(b'"\0\n\x7f"', rb'"\\\"\/,:]}"', rb'"\ud83d\ude00\udc00"', b'"\xed\xa0\x80\xe2\x80\xf0\x9f"', b'"\xe2\x80\xa8"'),
    *(b"[27,255]", b"[ 65,66]", b"[239,187,191]", b"[1,256]", b'[1,"2"]', b'[1,true,"1_0"]', b"[1,null]", b"[1,[2]]"),
)
_LINES = (
    "Dec  1 11:00:00 web-1 sshd[7]: Failed password for root from 192.0.2.7 port 22 ssh2",
    '2026-12-01T11:00:00Z stdout F {"a": 2, "@format": "x", "b": [{"c": 1}, {"c": 2}]}',
    '192.0.2.7 - - [01/Dec/2026:11:00:00 +0000] "GET / HTTP/1.1" 200 5',
    'type=EXECVE msg=audit(1796122800.000:7): argc=1 a0="ls"',
    "CEF:0|v|p|1|7|login|3|a=2 _UID=0",
    "a=2 @id=x @header.a=3 __proto__=1 b=1 b=2",
    '{"a": 2, "@arrays": 1, "@assumed_year": 1, "@line_time": 1, "@maybe_program": 1}',
)


def odd_payloads() -> Iterator[bytes]:
    """Yield boundary-case payloads and reproducible random payloads."""
    for excess in (0, 1):  # exactly at each limit, then just over it
        wide = {"a": "first", **dict.fromkeys(map(str, range(WIDE_OBJECT_KEYS - 1 + excess)), 1)}
        yield json.dumps({"a": wide, "a.a": "second"}).encode()
        yield json.dumps({**dict.fromkeys(map(str, range(MAX_FIELDS - 1 + excess)), 1), "a": 2}).encode()
        yield json.dumps({"\U0001f600" * (MAX_NAME_CHARS + excess): 1}).encode()
        yield b'{"a":' * (MAX_DEPTH + excess) + b"2" + b"}" * (MAX_DEPTH + excess)
        yield b'{"a":"%b"}' % (rb"\/" * (MAX_PARSED_BYTES // 2 - 4 + excess))
    yield b'{"a":' + b"[" * 100_000
    yield b'{"a":"' + rb"\"" * 100_000
    yield from (b'{"__CURSOR":"","A":%b}' % value for value in _VALUES)
    yield from (json.dumps(event).encode() for event, _ in SAMPLES)
    for line in _LINES:
        yield line.encode()
        for padding in (0, MAX_FIELDS):  # the envelope's last keys collide with extracted ones, even if over the limit
            envelope = {"message": line, **dict.fromkeys(map(str, range(padding)), 1), "source.ip": 1, "message.a": 1}
            yield json.dumps(envelope).encode()
    random = Random(1)
    for _ in range(1000):
        payload = random.choice(_PREFIXES) + _object(random, depth=3)
        yield payload
        deleted_index = random.randrange(len(payload))
        yield payload[:deleted_index] + payload[deleted_index + 1 :]


def _object(random: Random, depth: int) -> bytes:
    keys = random.choices(_KEYS, k=random.randrange(6))
    return b"{%b}" % b",\n".join(b'"%b": %b' % (key, _value(random, depth - 1)) for key in keys)


def _value(random: Random, depth: int) -> bytes:
    if depth == 0 or random.random() < 0.6:
        return random.choice(_VALUES)
    if random.random() < 0.5:
        return _object(random, depth)
    return b"[%b]" % b",".join(_value(random, depth - 1) for _ in range(random.randrange(4)))
