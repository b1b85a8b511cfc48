"""Turn an entry of a source into messages, with ids that are the same in each retry (docs/understand/formats.md)."""

from __future__ import annotations

import hmac
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from hashlib import sha256
from itertools import pairwise
from typing import NamedTuple

from replicad.client.ids import PROCESS_IDS
from replicad.config.principals import TOKEN_PREFIX
from replicad.log.record import MAX_HEADER_VALUE_BYTES, MAX_ID_BYTES
from replicad.log.source_ids import HASH_CHARS, name_of

LAST_SUBSTITUTE = 4  # ID~2 to ID~4 are tried after a conflict
CUT_BYTES = 1024  # a part ends at white space if there is some in so many bytes before its limit

PART = "part"
TRUNCATED = "truncated"
UNRECOGNIZED = "unrecognized"
OWN_HEADERS = (PART, TRUNCATED, UNRECOGNIZED)

_TOKEN = re.compile(TOKEN_PREFIX.encode() + b"[A-Za-z0-9_-]{43,}")
_ENCODE = json.JSONEncoder(sort_keys=True, separators=(",", ":"), ensure_ascii=False, check_circular=False).encode


class Flaw(StrEnum):
    """Why an entry is not recognized as an event. It is stored all the same."""

    BINARY = "binary"
    NOT_JSON = "not_json"
    NO_ARRAY = "no_array"
    NO_ID = "no_id"
    TOO_LARGE = "too_large"
    UNDECODED = "undecoded"

    @property
    def detail(self) -> str:
        """The cause and the remedy, for the sender."""
        return {
            Flaw.BINARY: "it is binary, or changes the encoding; send text, also with gzip, deflate or zstd",
            Flaw.NOT_JSON: "it is not valid JSON; correct the sender's format",
            Flaw.NO_ARRAY: "it has no array at each=; correct that pointer",
            Flaw.NO_ID: "it lacks a value that identifies it; check the event, and the pointers of id=",
            Flaw.TOO_LARGE: "it is a piece of a line that is too long; check the file",
            Flaw.UNDECODED: "it is no valid log record, or too complex; see its field `undecoded`",
        }[self]


class Entry(NamedTuple):
    """An event of a source. Nothing in it changes if the sender sends it again.

    1. ``key`` is its identity in the source; None if it has none.
    2. ``key`` and the values of ``headers`` have passed :func:`short_text`.
    3. If a part of ``key`` is a hash of content, ``hash_in_key`` is that part. :func:`id_of` hides it.
    """

    key: str | None
    payload: bytes
    headers: Mapping[str, str]
    hash_in_key: str = ""
    flaw: Flaw | None = None


@dataclass(frozen=True, slots=True)
class Sender:
    """The inputs of an id other than the entry: the principal's name, and the cluster's id key if it has one."""

    name: str
    id_key: bytes | None = field(repr=False)


class Message(NamedTuple):
    """An entry, or a part of one, that a node accepts."""

    id: str
    payload: bytes
    headers: Mapping[str, str]


def short_text(text: str) -> str:
    """Return the text as a valid value of a header: without lone surrogates, and cut at MAX_HEADER_VALUE_BYTES."""
    if len(text) <= MAX_HEADER_VALUE_BYTES and text.isascii():
        return text
    return text[:MAX_HEADER_VALUE_BYTES].encode(errors="replace")[:MAX_HEADER_VALUE_BYTES].decode(errors="ignore")


def key_of(values: Sequence[str]) -> str | None:
    """Return the key that consists of these values; None if there are none, or one is missing, which is ""."""
    return short_text("/".join(values)) if values and all(values) else None


def marked(entry: Entry, flaw: Flaw) -> Entry:
    """Return the entry with its flaw; if it has no key, also as a header."""
    if entry.key is not None:  # headers are a part of the id, which must not depend on the request
        return entry._replace(flaw=flaw)
    return entry._replace(flaw=flaw, headers={**entry.headers, UNRECOGNIZED: flaw.value})


def canonical_json(value: object) -> bytes:
    """Return JSON with sorted keys, without spaces, and with text as UTF-8, so that it can be searched."""
    return _ENCODE(value).encode(errors="backslashreplace")  # which escapes a lone surrogate as JSON does


def without_tokens(content: bytes) -> bytes:
    """Return the content with each token of replicad replaced: the log cannot forget."""
    return _TOKEN.sub(b"[token]", content)


def id_of(entry: Entry, sender: Sender) -> str:
    """Return the id of an entry of this sender; without a key, a new one each time.

    The key keeps equal events apart, and the ids of a source close to each other in the index. The hash turns a key
    that is used again for other content into a second record, not a conflict. Every receipt shows the id, so
    only the id key keeps its holder from testing guesses of the content.
    """
    key, payload, headers, hash_in_key, _ = entry
    if key is None:
        return PROCESS_IDS.one()
    if hash_in_key and sender.id_key:
        # With the name, or another writer could send guesses and compare the ids of its own records.
        hidden = _hash(sender.name.encode() + b"\xfd" + hash_in_key.encode(), sender.id_key)
        key = key.replace(hash_in_key, hidden)
    texts = [sender.name, key]
    for pair in sorted(headers.items()):
        texts += pair
    digest = _hash(b"\xff".join(map(str.encode, texts)) + b"\xfe" + payload, sender.id_key)  # UTF-8 has neither byte
    return f"{name_of(key)}~{digest}"


def _hash(content: bytes, id_key: bytes | None) -> str:
    digest = hmac.new(id_key, content, sha256) if id_key else sha256(content)
    return digest.hexdigest()[:HASH_CHARS]


def id_after_conflict(taken: str) -> str:
    """Return the id to try if the log has another message with this one: ID~2 to ID~4, then an unpredictable one."""
    first, number = (taken[:-2], int(taken[-1])) if re.search(r"~\d$", taken) else (taken, 1)
    return f"{first}~{number + 1}" if number < LAST_SUBSTITUTE else PROCESS_IDS.one()


def messages_of(entry: Entry, sender: Sender, *, payload_bytes: int) -> Iterator[Message]:
    """Yield the entry as one message; if it has more than ``payload_bytes``, as parts with the ids ID.1, ID.2, ..."""
    whole = Message(id_of(entry, sender), entry.payload, entry.headers)
    if len(whole.payload) <= payload_bytes:
        yield whole
        return
    cuts = [0]
    while cuts[-1] < len(whole.payload):
        cuts.append(_end_of_part(whole.payload, cuts[-1], payload_bytes))
    for number, (start, end) in enumerate(pairwise(cuts), start=1):
        part_id = f"{whole.id}.{number}"[-(MAX_ID_BYTES - len("~2")) :]
        yield Message(part_id, whole.payload[start:end], {**whole.headers, PART: f"{number}/{len(cuts) - 1}"})


def _end_of_part(payload: bytes, start: int, payload_bytes: int) -> int:
    """Return where to cut: after white space if possible, so that words stay whole, or else between two characters."""
    end = start + payload_bytes
    if end >= len(payload):
        return len(payload)
    earliest = end - min(CUT_BYTES, payload_bytes // 2)
    if (space := max(payload.rfind(each, earliest, end) for each in (b" ", b"\n", b"\t"))) >= 0:
        return space + 1
    return next((at for at in range(end, max(earliest, end - 4), -1) if payload[at] & 0xC0 != 0x80), end)
