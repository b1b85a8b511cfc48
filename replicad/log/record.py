"""Messages, records and Merkle leaves.

A leaf consists of a fixed-size, big-endian *head* followed by the ID and the author. The head contains:

- the version (u8), epoch (u64), offset (u64) and timestamp (u64, Unix time in ms);
- the payload length (u32), :func:`payload_digest` and :func:`headers_digest` (32 bytes each);
- the ID length and author length (u8 each).

Leaves are hashed and transmitted in this encoding. Payloads are sent separately to keep leaves small. Nodes recompute
leaves on demand instead of storing them (:mod:`replicad.log.block`).
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import NamedTuple

from replicad.log.streams import SYSTEM_STREAM, without_stream

LEAF_VERSIONS = (1, 2)  # new leaves use version 2; version 1 remains in logs created before 0.5
SALT_BYTES = 16  # per record, so that a short payload cannot be guessed from its digest
MAX_ID_BYTES = 128  # excludes the stream prefix, so that any ID is valid in any stream
MAX_AUTHOR_BYTES = 255  # one length byte
MAX_HEADERS = 64  # per message; headers are labels, not a second payload
MAX_HEADER_KEY_BYTES = 255  # one length byte
MAX_HEADER_VALUE_BYTES = 4096

#: The fixed-size part of a leaf, which precedes the ID and author.
LEAF_HEAD = struct.Struct(">BQQQI32s32sBB")
#: The first fields of the head: version, epoch, offset, time.
LEAF_POSITION = struct.Struct(">BQQQ")
#: Byte positions of leaf fields, for hot loops that cannot afford :func:`parse_leaf`.
VERSION_AT = 0
TIME_END = LEAF_POSITION.size
ID_LENGTH_AT = LEAF_HEAD.size - 2
ID_AT = LEAF_HEAD.size

NO_HEADERS = b""
NO_HEADERS_DIGEST = sha256(NO_HEADERS).digest()

#: IDs with this prefix are reserved for internal records, such as the first record of each epoch.
RESERVED_ID_PREFIX = f"{SYSTEM_STREAM}:"
EPOCH_PREFIX = f"{RESERVED_ID_PREFIX}epoch:"
READ_PREFIX = f"{RESERVED_ID_PREFIX}read:"  # audit records of reads
TIMESTAMP_PREFIX = f"{RESERVED_ID_PREFIX}timestamp:"  # outside timestamps


def epoch_record_id(epoch: int) -> str:
    """Return the ID of an epoch's first record."""
    return f"{EPOCH_PREFIX}{epoch}"


#: Numbers the parts of a large event that the gateway split into several records, for example "2/3".
PART_HEADER = "part"
#: The number of bytes that the gateway discarded from an event or its metadata.
TRUNCATED_HEADER = "truncated"
#: What the sender stated about a line that omits its time zone, year or program.
TIMEZONE_HEADER = "event_timezone"
YEAR_HEADER = "event_year"
PROGRAM_HEADER = "event_program"
#: The original author of a record that was reposted from quarantine, whose retries the master still deduplicates.
RESUBMITTED_HEADER = "resubmitted_for"
#: Headers with this prefix describe how a record was imported, rather than the event itself.
IMPORT_PREFIX = "import."
#: Marks the records of a one-time import, which the shipped alerts exclude.
HISTORY_HEADER = f"{IMPORT_PREFIX}history"
#: Marks a YEAR_HEADER as a guess.
GUESSED_YEAR_HEADER = f"{IMPORT_PREFIX}guessed_year"
#: Header keys with this prefix are reserved. ENCRYPTION_HEADER is the only one allowed in a posted message.
RESERVED_HEADER_PREFIX = "replicad:"
#: Identifies the type of an internal record.
TYPE_HEADER = f"{RESERVED_HEADER_PREFIX}type"
#: Marks an encrypted payload. The value is "fernet:" followed by a tag derived from the plaintext
#: (docs/internals/formats.md).
ENCRYPTION_HEADER = "replicad:encrypted"
_ENCRYPTION_VALUE = re.compile(r"fernet:[A-Za-z0-9_-]{43}")
_RESERVED_HEADER_BYTES = RESERVED_HEADER_PREFIX.encode()
_ENCRYPTION_HEADER_BYTES = ENCRYPTION_HEADER.encode()

#: The only header of an erased record. Its value is the leaf's payload length and two digests, in hexadecimal.
ERASED_HEADER = "replicad:erased"
ERASED_SALT = bytes(SALT_BYTES)
_DIGESTS = struct.Struct(">I32s32s")
_ERASED_HEADERS = re.compile(rb"\x0freplicad:erased\x00\x88([0-9a-f]{136})")  # see encode_headers()


class Leaf(NamedTuple):
    """A parsed leaf. Lengths are in bytes, and ``time_ms`` is Unix time in milliseconds."""

    version: int
    epoch: int
    offset: int
    time_ms: int
    payload_length: int
    payload_digest: bytes
    headers_digest: bytes
    id: str
    author: str


def parse_leaf(leaf: bytes) -> Leaf:
    """Parse a leaf. Raises ValueError if the bytes are not exactly one leaf of a known version."""
    if len(leaf) < LEAF_HEAD.size:
        raise ValueError(f"leaf is too short: expected at least {LEAF_HEAD.size} bytes, got {len(leaf)}")
    head = LEAF_HEAD.unpack_from(leaf)
    version, epoch, offset, time_ms, length, payload_digest, headers_digest, id_len, author_len = head
    if version not in LEAF_VERSIONS:
        raise ValueError(f"leaf version {version} is not supported: expected 1 or 2")
    end_of_id = LEAF_HEAD.size + id_len
    if len(leaf) != end_of_id + author_len:
        raise ValueError(f"leaf is {len(leaf)} bytes long but declares a length of {end_of_id + author_len}")
    return Leaf(
        version,
        epoch,
        offset,
        time_ms,
        length,
        payload_digest,
        headers_digest,
        leaf[LEAF_HEAD.size : end_of_id].decode("ascii"),
        leaf[end_of_id:].decode("utf-8"),
    )


def payload_digest(salt: bytes, payload: bytes) -> bytes:
    """Return the payload digest of a leaf: SHA-256(salt || payload)."""
    return sha256(salt + payload).digest()


def headers_digest(version: int, salt: bytes, headers: bytes) -> bytes:
    """Return the digest of the encoded headers.

    For version 2 leaves, the digest is salted so that it cannot be used to confirm a guess about the headers.
    """
    if not headers:
        return NO_HEADERS_DIGEST
    return sha256(headers if version == 1 else salt + headers).digest()


def erased_headers(leaf: bytes) -> bytes:
    """Return the encoded headers of a record after its erasure (:mod:`replicad.log.erasure`)."""
    return encode_headers({ERASED_HEADER: leaf[TIME_END:ID_LENGTH_AT].hex()})


def erased_digests(salt: bytes, headers: bytes, payload: bytes) -> tuple[int, bytes, bytes] | None:
    """Return the original payload length, payload digest and headers digest, or None if the record is not erased."""
    if payload or salt != ERASED_SALT or not (match := _ERASED_HEADERS.fullmatch(headers)):
        return None
    return _DIGESTS.unpack(bytes.fromhex(match[1].decode()))


def encode_headers(headers: Mapping[str, str]) -> bytes:
    """Encode headers in canonical form, sorted by key.

    Each header is encoded as key length (u8), key, value length (u16) and value, with strings in UTF-8. An empty
    mapping encodes to b"". Raises ValueError if a limit is exceeded.
    """
    if len(headers) > MAX_HEADERS:
        raise ValueError(f"too many headers ({len(headers)}): at most {MAX_HEADERS} are allowed")
    parts: list[bytes] = []
    for key_text, value_text in sorted(headers.items()):  # UTF-8 preserves code point order
        key = key_text.encode()
        value = value_text.encode()
        if not 1 <= len(key) <= MAX_HEADER_KEY_BYTES:
            raise ValueError(
                f"header key {key_text[:32]!r} must be 1 to {MAX_HEADER_KEY_BYTES} bytes long, not {len(key)}"
            )
        if len(value) > MAX_HEADER_VALUE_BYTES:
            raise ValueError(
                f"header {key_text!r} must be at most {MAX_HEADER_VALUE_BYTES} bytes long, not {len(value)}"
            )
        parts += (bytes((len(key),)), key, len(value).to_bytes(2, "big"), value)
    return b"".join(parts)


def encode_each_once(
    all_headers: Sequence[Mapping[str, str] | None], encode: Callable[[Mapping[str, str]], bytes]
) -> list[bytes]:
    """Encode each message's headers for :class:`Messages`. Return an empty list if no message has headers.

    Most messages in a bulk post share their headers, so ``encode`` is called only once per distinct set.
    """
    if not any(all_headers):
        return []
    encodings: dict[tuple[tuple[str, str], ...], bytes] = {}
    all_encoded: list[bytes] = []
    previous = None
    for headers in all_headers:
        if not headers:
            all_encoded.append(NO_HEADERS)
        elif headers is previous:
            all_encoded.append(all_encoded[-1])
        else:
            pairs = tuple(headers.items())
            if pairs not in encodings:
                encodings[pairs] = encode(headers)
            all_encoded.append(encodings[pairs])
        previous = headers
    return all_encoded


def decode_headers(encoded: bytes) -> dict[str, str]:
    """Decode the result of :func:`encode_headers`. Raises ValueError if the bytes are not the canonical encoding."""
    headers: dict[str, str] = {}
    at = 0
    previous_key = b""
    while at < len(encoded):
        key_end = at + 1 + encoded[at]
        value_end = key_end + 2 + int.from_bytes(encoded[key_end : key_end + 2], "big")
        key = encoded[at + 1 : key_end]
        value = encoded[key_end + 2 : value_end]
        if not key or value_end > len(encoded) or len(value) > MAX_HEADER_VALUE_BYTES:
            raise ValueError(f"headers are malformed at byte {at}")
        if headers and key <= previous_key:
            raise ValueError(f"header keys are duplicated or not sorted at byte {at}")
        headers[key.decode("utf-8")] = value.decode("utf-8")
        at = value_end
        previous_key = key
        if len(headers) > MAX_HEADERS:
            raise ValueError(f"too many headers: at most {MAX_HEADERS} are allowed")
    return headers


def check_encoded_headers(encoded: bytes) -> int:
    """Validate a posted message's headers and return how many there are.

    Raises ValueError if the encoding is not canonical or if a header uses a reserved key. The one exception is
    ENCRYPTION_HEADER, which is allowed if its value is well formed.
    """
    headers = decode_headers(encoded)
    if _RESERVED_HEADER_BYTES not in encoded:  # fast path: no need to inspect each key
        return len(headers)
    for key, value in headers.items():
        if key == ENCRYPTION_HEADER:
            if _ENCRYPTION_VALUE.fullmatch(value) is None:
                raise ValueError(
                    f"header {ENCRYPTION_HEADER!r} has an invalid value; only the client library may set it"
                )
        elif (fault := header_key_fault(key)) is not None:
            raise ValueError(fault)
    return len(headers)


def header_key_fault(key: str) -> str | None:
    """Return an error message if clients may not set this header key, otherwise None."""
    if not key.startswith(RESERVED_HEADER_PREFIX):
        return None
    return f"header {key[:32]!r} starts with {RESERVED_HEADER_PREFIX!r}, which is reserved; rename it"


def is_marked_encrypted(encoded_headers: bytes) -> bool:
    """Return whether these encoded headers mark the payload as encrypted."""
    # The substring search is fast but can also match a value, so confirm a hit by decoding.
    return _ENCRYPTION_HEADER_BYTES in encoded_headers and ENCRYPTION_HEADER in decode_headers(encoded_headers)


def resubmitted_headers(encoded: bytes, *, author: str) -> bytes | None:
    """Add RESUBMITTED_HEADER to encoded headers.

    Returns None if the headers already have it, are at their limit, or are covered by an encrypted message's tag.
    """
    headers = decode_headers(encoded)
    if RESUBMITTED_HEADER in headers or ENCRYPTION_HEADER in headers or len(headers) >= MAX_HEADERS:
        return None
    return encode_headers(headers | {RESUBMITTED_HEADER: author})


def has_id_length(record_id: str) -> bool:
    """Return whether an ID is nonempty and at most 128 characters long. A stream prefix does not count."""
    if len(record_id) <= MAX_ID_BYTES:
        return bool(record_id)
    return len(without_stream(record_id)) <= MAX_ID_BYTES


def id_fault(message_id: str) -> str | None:
    """Return an error message if an ID is the wrong length, reserved or not printable ASCII, otherwise None."""
    if not has_id_length(message_id):
        return f"ID must be 1 to {MAX_ID_BYTES} characters long, not {len(without_stream(message_id))}"
    if not (message_id.isascii() and message_id.isprintable()):
        return f"ID {message_id[:32]!r} is not printable ASCII"
    if message_id.startswith(RESERVED_ID_PREFIX):
        return f"ID {message_id[:32]!r} starts with {RESERVED_ID_PREFIX!r}, which is reserved; use a different ID"
    return None


def are_valid_ids(ids: Sequence[str]) -> bool:
    """Return whether all IDs are valid. Several times faster than calling :func:`id_fault` on each."""
    joined = "".join(ids)
    # These cases may still be valid: the prefix is allowed mid-ID, and the length limit excludes the stream.
    if RESERVED_ID_PREFIX in joined or max(map(len, ids), default=0) > MAX_ID_BYTES:
        return not any(map(id_fault, ids))
    return joined.isascii() and joined.isprintable() and all(ids)


@dataclass(frozen=True, slots=True)
class Messages:
    """The messages in one post, as parallel lists.

    1. ``ids`` and ``payloads`` are nonempty and of equal length. ``headers`` holds one encoded entry per message, or
       is empty if no message has headers.
    2. All IDs pass :func:`id_fault`, and no payload exceeds the size limit.
    """

    ids: Sequence[str]
    payloads: Sequence[bytes]
    headers: Sequence[bytes]
    size_bytes: int  # combined size of the payloads and headers

    def __len__(self) -> int:
        return len(self.ids)


class StoredRecord(NamedTuple):
    """A complete record as read from the store. The properties parse the leaf and may raise ValueError."""

    offset: int
    leaf: bytes
    salt: bytes
    headers: bytes  # encoded
    payload: bytes

    @property
    def id(self) -> str:
        return parse_leaf(self.leaf).id

    @property
    def is_erased(self) -> bool:
        return erased_digests(self.salt, self.headers, self.payload) is not None

    @property
    def author(self) -> str:
        return parse_leaf(self.leaf).author

    @property
    def epoch(self) -> int:
        return parse_leaf(self.leaf).epoch

    @property
    def time_ms(self) -> int:
        return parse_leaf(self.leaf).time_ms


@dataclass(frozen=True, slots=True)
class Records:
    """A decoded batch body: consecutive records as parallel lists.

    1. ``leaves`` and ``payloads`` have one entry per record, and ``salts`` holds 16 bytes per record.
    2. ``headers`` also has one entry per record, but must be empty if no record has headers, so that the encoding is
       canonical.
    """

    leaves: Sequence[bytes]
    salts: bytes
    payloads: Sequence[bytes]
    headers: Sequence[bytes]

    def __len__(self) -> int:
        return len(self.leaves)

    def at(self, index: int, *, offset: int) -> StoredRecord:
        """Return the record at list position ``index``, whose log offset is ``offset``."""
        salt = self.salts[SALT_BYTES * index : SALT_BYTES * (index + 1)]
        headers = self.headers[index] if self.headers else NO_HEADERS
        return StoredRecord(offset, self.leaves[index], salt, headers, self.payloads[index])

    def authors(self) -> list[bytes]:
        """Return each record's author as UTF-8 bytes."""
        return [leaf[ID_AT + leaf[ID_LENGTH_AT] :] for leaf in self.leaves]

    def cut(self, start: int, stop: int) -> Records:
        """Return the records from index ``start`` up to, but not including, ``stop``."""
        return Records(
            self.leaves[start:stop],
            self.salts[SALT_BYTES * start : SALT_BYTES * stop],
            self.payloads[start:stop],
            self.headers[start:stop],
        )
