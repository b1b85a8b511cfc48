"""Convert entries to messages whose IDs are stable across retries (docs/internals/formats.md).

Log shippers retry when they receive no response. The cluster deduplicates by ID, so the gateway derives the ID from the
event, in the form NAME~HASH. NAME is based on the entry's key, which identifies the event within its source. HASH
covers the sender name, key, headers and payload, and is an HMAC if the cluster has an ID key. If the entry belongs to a
stream, its IDs are prefixed with ``STREAM:``.
"""

from __future__ import annotations

import hmac
import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cached_property
from hashlib import sha256
from itertools import pairwise
from typing import NamedTuple

from replicad.client.ids import PROCESS_IDS
from replicad.config.principals import TOKEN_PATTERN
from replicad.log.record import MAX_HEADER_VALUE_BYTES, MAX_ID_BYTES, PART_HEADER, TRUNCATED_HEADER
from replicad.log.source_ids import HASH_CHARS, name_of
from replicad.log.streams import id_in_stream, stream_of, without_stream

LAST_SUBSTITUTE = 4  # ID~2 to ID~4 are tried after a conflict
CUT_BYTES = 1024  # how far back from the size limit to look for whitespace when splitting a payload

# Headers set by the gateway, in addition to PART_HEADER.
TRUNCATED = TRUNCATED_HEADER
UNRECOGNIZED = "unrecognized"  # the entry's Flaw
OWN_HEADERS = (PART_HEADER, TRUNCATED, UNRECOGNIZED)

_CHAIN = b"\xfc"  # separates the sender's name from an entry's chain
_SUBSTITUTE = re.compile(r"~(\d)$")
_MAX_CHARACTER_BYTES = 4  # in UTF-8
_TOKEN = re.compile(TOKEN_PATTERN.encode())
_ENCODE = json.JSONEncoder(sort_keys=True, separators=(",", ":"), ensure_ascii=False, check_circular=False).encode


class Flaw(StrEnum):
    """The reason that an entry is not recognized as an event. Such entries are still stored."""

    BINARY = "binary"
    METADATA = "metadata"
    NOT_JSON = "not_json"
    NO_ARRAY = "no_array"
    NO_EVENT = "no_event"
    NO_ID = "no_id"
    NO_STREAM = "no_stream"
    NO_STRING = "no_string"
    TOO_LARGE = "too_large"
    UNDECODED = "undecoded"

    @property
    def detail(self) -> str:
        """The cause and remedy to report to the sender."""
        return {
            Flaw.BINARY: "binary data or mixed encodings; use text, optionally compressed with gzip, deflate or zstd",
            Flaw.METADATA: "the preceding event's metadata does not fit in headers; send fewer or shorter `fields`",
            Flaw.NOT_JSON: "not valid JSON; fix the sender's output format",
            Flaw.NO_ARRAY: "a document lacks the array of events; if you have specified `each`, check it",
            Flaw.NO_EVENT: "expected exactly one `event` member; send bare events to /services/collector/raw",
            Flaw.NO_ID: "an identifying value is missing; check the event and the id= pointers",
            Flaw.NO_STREAM: "stream_from= must select exactly one permitted stream; check the event and the pointer",
            Flaw.NO_STRING: "no string at unwrap=; check the event and that pointer",
            Flaw.TOO_LARGE: "fragment of a line that is too long; check the file",
            Flaw.UNDECODED: "the log record is invalid or too complex; see its `undecoded` field",
        }[self]


class Entry(NamedTuple):
    """An event received from a source. Resending the event produces an identical entry.

    1. ``key`` identifies the event within its source, or is None if the event has no identifier.
    2. ``key`` and the ``headers`` values have been sanitized by :func:`short_text`.
    3. ``hash_in_key`` is the content hash embedded in ``key``, if any. :func:`id_of` masks this hash in the record ID.
    4. ``stream_value`` is the unvalidated value selected by ``stream_from=``. routing.py maps it to a stream.
    5. ``position`` and ``is_json`` describe the entry's frame, and are set only for files.
    6. ``chain`` is a hash of the file's entries up to this one. If set, it takes the place of the headers and the
       payload in the record ID.
    7. ``wrapper`` is the document around the entry's array, or its start, if the parser was asked to keep it.
    8. ``original`` is set by an import that has converted the entry, and then takes the place of the payload in its
       hashes. If only that is set, the entry is not stored.
    """

    key: str | None
    payload: bytes
    headers: Mapping[str, str]
    hash_in_key: str = ""
    flaw: Flaw | None = None
    stream_value: str = ""
    position: int = 0
    is_json: bool = False
    chain: bytes = b""
    wrapper: bytes = b""
    original: bytes = b""


@dataclass(frozen=True)
class SenderIdentity:
    """The per-sender inputs to ID derivation: the principal name and the cluster's ID key, if any."""

    name: str
    id_key: bytes | None = field(repr=False)

    def hash_of(self, content: bytes) -> str:
        """Hash ``content`` for use in an ID, using an HMAC if there is an ID key."""
        digest = self._keyed_hash.copy() if self._keyed_hash else sha256()
        digest.update(content)
        return digest.hexdigest()[:HASH_CHARS]

    @cached_property
    def _keyed_hash(self) -> hmac.HMAC | None:
        """The initial HMAC state, cached because copying it is faster than processing the key again."""
        return hmac.new(self.id_key, digestmod=sha256) if self.id_key else None


@dataclass(slots=True)  # not frozen, to avoid per-event overhead
class EntryMessage:
    """A message that contains all or part of an entry and is small enough for a node to accept."""

    id: str
    payload: bytes
    headers: Mapping[str, str]
    origin: int = 0  # the number of its file, if a request has several


def short_text(text: str) -> str:
    """Sanitize a header value by replacing lone surrogates and truncating it to MAX_HEADER_VALUE_BYTES."""
    if len(text) <= MAX_HEADER_VALUE_BYTES and text.isascii():
        return text
    encoded = text[:MAX_HEADER_VALUE_BYTES].encode(errors="replace")
    return encoded[:MAX_HEADER_VALUE_BYTES].decode(errors="ignore")  # truncation may split a character


def key_of(values: Sequence[str]) -> str | None:
    """Join values into an event key. Return None if there are no values or if any value is empty."""
    return short_text("/".join(values)) if values and all(values) else None


def marked(entry: Entry, flaw: Flaw) -> Entry:
    """Return a copy of the entry with ``flaw`` set. If the entry has no key, also record the flaw in a header."""
    # If an entry has a key, its ID depends on its headers. Storing the flaw in a header would change the ID, so
    # resending the event with a corrected each= would store it twice.
    if entry.key is not None:
        return entry._replace(flaw=flaw)
    return entry._replace(flaw=flaw, headers={**entry.headers, UNRECOGNIZED: flaw.value})


def canonical_json(value: object) -> bytes:
    """Serialize to compact JSON with sorted keys, leaving non-ASCII text unescaped so that it is searchable."""
    return _ENCODE(value).encode(errors="backslashreplace")  # produces JSON escapes for lone surrogates


def without_tokens(content: bytes) -> bytes:
    """Redact replicad tokens, which could not be removed from the log once stored."""
    return _TOKEN.sub(b"[token]", content)


def id_of(entry: Entry, sender: SenderIdentity, *, stream: str = "") -> str:
    """Derive an entry's ID from its event key and content hash, or generate a unique ID if it has no event key.

    The event key distinguishes otherwise identical events and keeps a source's IDs close together in the index. The
    hash ensures that reusing an event key for different content creates a second record rather than a conflict.

    Receipts reveal the ID and therefore the hash. Unless the hash is protected by the cluster's secret ID key, anyone
    with a receipt can use it to confirm a guess about the content.
    """
    key = entry.key
    if key is None:
        return id_in_stream(PROCESS_IDS.one(), stream=stream)
    if entry.chain:
        return f"{name_of(key, stream=stream)}~{sender.hash_of(sender.name.encode() + _CHAIN + entry.chain)}"
    if entry.hash_in_key and sender.id_key:
        # Include the sender name. Otherwise, another writer could post guesses at the content and compare the resulting
        # IDs with this one.
        hidden = sender.hash_of(sender.name.encode() + b"\xfd" + entry.hash_in_key.encode())
        key = key.replace(entry.hash_in_key, hidden)
    texts = [sender.name.encode(), key.encode()]
    for name in sorted(entry.headers):
        texts.append(name.encode())
        texts.append(entry.headers[name].encode())
    # The bytes FC, FD, FE and FF never occur in UTF-8, so they are unambiguous separators.
    content = b"\xff".join(texts) + b"\xfe" + entry.payload
    return f"{name_of(key, stream=stream)}~{sender.hash_of(content)}"


def id_after_conflict(taken_id: str) -> str:
    """Return the next ID to try after a conflict: ID~2 through ID~4, then an unpredictable ID.

    Without these fallbacks, another writer could keep an event out of the log by using its ID first. The numbered IDs
    are deterministic so that retries are still deduplicated. The final ID is unpredictable so that no other writer can
    use it first.
    """
    suffix = _SUBSTITUTE.search(taken_id)
    if suffix is None:
        return f"{taken_id}~2"
    number = int(suffix[1])
    if number >= LAST_SUBSTITUTE:
        return id_in_stream(PROCESS_IDS.one(), stream=stream_of(taken_id))
    original_id = taken_id[: suffix.start()]
    return f"{original_id}~{number + 1}"


def messages_of(
    entry: Entry, sender: SenderIdentity, *, payload_bytes: int, stream: str = ""
) -> Iterable[EntryMessage]:
    """Convert an entry to a message, or to several parts if it exceeds ``payload_bytes``."""
    whole = EntryMessage(id_of(entry, sender, stream=stream), entry.payload, entry.headers)
    if len(whole.payload) <= payload_bytes:
        return (whole,)
    return _parts_of(whole, payload_bytes)


def _parts_of(whole: EntryMessage, payload_bytes: int) -> Iterator[EntryMessage]:
    """Split a large message into parts named ID.1, ID.2, and so on."""
    cuts = [0]
    while cuts[-1] < len(whole.payload):
        cuts.append(_end_of_part(whole.payload, cuts[-1], payload_bytes))
    part_count = len(cuts) - 1
    max_id_chars = MAX_ID_BYTES - len("~2")  # leaves room for id_after_conflict()
    for number, (start, end) in enumerate(pairwise(cuts), start=1):
        # Trim overlong IDs from the start of NAME, since the hash and part number are what make them unique.
        after_stream = f"{without_stream(whole.id)}.{number}"[-max_id_chars:]
        part_id = id_in_stream(after_stream, stream=stream_of(whole.id))
        headers = {**whole.headers, PART_HEADER: f"{number}/{part_count}"}
        yield EntryMessage(part_id, whole.payload[start:end], headers)


def _end_of_part(payload: bytes, start: int, payload_bytes: int) -> int:
    """Return the position at which to end the part that starts at ``start``.

    Split after whitespace if possible, to keep words intact, and otherwise at a character boundary.
    """
    end = start + payload_bytes
    if end >= len(payload):
        return len(payload)
    earliest = end - min(CUT_BYTES, payload_bytes // 2)
    last_space = max(payload.rfind(space, earliest, end) for space in (b" ", b"\n", b"\t"))
    if last_space >= 0:
        return last_space + 1
    for position in range(end, max(earliest, end - _MAX_CHARACTER_BYTES), -1):
        continues_character = payload[position] & 0xC0 == 0x80  # UTF-8 continuation bytes are 10xxxxxx
        if not continues_character:
            return position
    return end
