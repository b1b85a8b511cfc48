"""End-to-end payload encryption with Fernet keys.

Fernet protects only the payload, so a node could move a ciphertext to another record undetected. To prevent this, the
client adds a header containing a content tag: an HMAC over the ID, the other headers and the plaintext.

See docs/internals/formats.md for the formats and docs/internals/adr/0022 for the rationale. Keys never appear in
errors or reprs.
"""

from __future__ import annotations

import math
import os
import struct
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import lru_cache
from hmac import compare_digest
from hmac import new as new_hmac
from pathlib import Path
from types import MappingProxyType
from typing import NamedTuple, NoReturn, Self

from replicad.errors import BadRequest, KeyFileError
from replicad.log.record import ENCRYPTION_HEADER, MAX_HEADERS, decode_headers, encode_headers
from replicad.security import fernet_keys
from replicad.wire.records import Record

TAG_CONTEXT = b"replicad content tag v1"  # HKDF info string for domain separation

_SCHEME = b"fernet:"
_HEADER_KEY = ENCRYPTION_HEADER.encode()
_TAG_CHARS = 43  # 32 bytes in base64url, without padding
_VALUE_BYTES = len(_SCHEME) + _TAG_CHARS
#: The fixed prefix of the encoded encryption header: key length, key and value length.
_HEADER_HEAD = bytes((len(_HEADER_KEY),)) + _HEADER_KEY + _VALUE_BYTES.to_bytes(2, "big")
_LENGTHS = struct.Struct(">BI")  # ID and header lengths, which make the HMAC input unambiguous


class Sealed(NamedTuple):
    """An encrypted message."""

    payload: bytes  # a Fernet token: base64url text
    headers: bytes  # canonically encoded, including the encryption header


class Encryption:
    """A client's Fernet keys, newest first. The first key is used for encryption, and all are tried for decryption.

    Each encrypted message carries an HMAC (the content tag) over its ID, headers and payload. If the ID, headers or
    payload have been modified, the tag no longer matches and the record is not decrypted.

    Create an instance with :meth:`from_keys`, :meth:`from_file` or :meth:`from_environment`.

    Example:
        >>> from cryptography.fernet import Fernet
        >>> encryption = Encryption.from_keys(Fernet.generate_key())
        >>> with Client(encryption=encryption) as client:
        ...     record = client.get(client.post("secret").id)
        >>> record.text, record.encrypted
        ('secret', True)
    """

    __slots__ = ("_keys",)

    def __init__(self, keys: str | bytes | Iterable[str | bytes]) -> None:
        """See :meth:`from_keys`."""
        if isinstance(keys, str | bytes):
            keys = [keys]
        texts = [key.decode("latin-1") if isinstance(key, bytes) else key for key in keys]
        valid_keys = fernet_keys.checked((f"key {number}", key) for number, key in enumerate(texts, start=1))
        if not valid_keys:
            raise KeyFileError(f"encryption requires a Fernet key; create one with: {fernet_keys.MAKE}")
        self._keys = tuple(map(_Key, valid_keys))

    @classmethod
    def from_keys(cls, keys: str | bytes | Iterable[str | bytes]) -> Self:
        """Create an instance from keys in memory.

        Args:
            keys: One or more Fernet keys (44 base64url characters each), newest first.

        Raises:
            KeyFileError: A key is malformed, or ``keys`` is empty.
        """
        return cls(keys)

    @classmethod
    def from_file(cls, path: str | Path) -> Self:
        """Load the keys from a file.

        Args:
            path: A file with mode 0600 that contains one key per line, newest first.

        Raises:
            KeyFileError: The file is unreadable, is accessible to other users, or contains a malformed key or no keys.
        """
        return cls(fernet_keys.from_file(path))

    @classmethod
    def from_environment(cls, env: Mapping[str, str] = os.environ) -> Self:
        """Load the keys from FERNET_KEY (comma-separated, newest first) or from REPLICAD_FERNET_KEY_FILE.

        Args:
            env: The environment variables.

        Raises:
            KeyFileError: Neither variable is set, or the keys are unusable.
        """
        keys = fernet_keys.from_environment(env)
        if not keys:
            raise KeyFileError(
                f"no encryption key is configured; set {fernet_keys.KEY_VARIABLE} or {fernet_keys.FILE_VARIABLE}"
                f" (to create a key, run: {fernet_keys.MAKE})"
            )
        return cls(keys)

    def __repr__(self) -> str:
        return f"Encryption({len(self._keys)} key{'s' if len(self._keys) > 1 else ''})"

    def __reduce__(self) -> NoReturn:
        raise TypeError("encryption keys can't be pickled")

    def seal(self, message_id: str, payload: bytes, headers: bytes = b"") -> Sealed:
        """Encrypt a message with the newest key. The client calls this for every post.

        Args:
            message_id: The ID under which the message will be stored.
            payload: The plaintext.
            headers: The canonically encoded headers (docs/internals/formats.md).

        Returns:
            The ciphertext and the encoded headers, including the encryption header.

        Raises:
            BadRequest: Adding the encryption header would exceed the header limit.
        """
        key = self._keys[0]
        before, after = _split_headers(headers)
        tag = key.tag(message_id, headers, payload)
        return Sealed(key.fernet.encrypt(payload), b"".join((before, _HEADER_HEAD, _SCHEME, tag, after)))

    def open(self, record: Record) -> Record:
        """Decrypt a record. The client calls this for every record that it reads.

        Args:
            record: A record as stored in the log, for example from a receipt.

        Returns:
            The record as originally posted, with ``decrypted`` set. The input is returned unchanged if it is not
            encrypted, if no key matches, or if its ID, headers or payload have been modified.
        """
        if not record.encrypted or record.decrypted:
            return record
        headers = {key: value for key, value in record.headers.items() if key != ENCRYPTION_HEADER}
        encoded = encode_headers(headers)
        value = record.headers[ENCRYPTION_HEADER].encode()
        for key in self._keys:
            try:
                payload = key.fernet.decrypt(record.payload)
            except key.decrypt_error:
                continue
            if compare_digest(_SCHEME + key.tag(record.id, encoded, payload), value):
                return record._replace(headers=MappingProxyType(headers), payload=payload, decrypted=True)
        return record


def encrypt_local(encryption: Encryption, data: bytes) -> bytes:
    """Encrypt data that is not a message, such as a spool entry, with the newest key."""
    return encryption._keys[0].fernet.encrypt(data)


def decrypt_local(encryption: Encryption, token: bytes) -> bytes | None:
    """Reverse :func:`encrypt_local`, or return None if no key matches."""
    for key in encryption._keys:
        with suppress(key.decrypt_error):
            return key.fernet.decrypt(token)
    return None


class _Key:
    """A Fernet key, together with the derived HMAC key that is used to compute content tags."""

    __slots__ = ("_hmac", "decrypt_error", "fernet")

    def __init__(self, key: str) -> None:
        from cryptography.fernet import Fernet, InvalidToken  # noqa: PLC0415 - slow, and most clients have no key
        from cryptography.hazmat.primitives.hashes import SHA256  # noqa: PLC0415
        from cryptography.hazmat.primitives.kdf.hkdf import HKDF  # noqa: PLC0415

        self.fernet = Fernet(key)
        self.decrypt_error = InvalidToken  # raised by decrypt(); stored here because of the lazy import
        tag_key = HKDF(SHA256(), length=32, salt=None, info=TAG_CONTEXT).derive(urlsafe_b64decode(key))
        self._hmac = new_hmac(tag_key, digestmod="sha256")  # copied per message, which beats creating one

    def tag(self, message_id: str, headers: bytes, payload: bytes) -> bytes:
        """Return the content tag, in base64url without padding."""
        name = message_id.encode()
        mac = self._hmac.copy()
        mac.update(b"".join((_LENGTHS.pack(len(name), len(headers)), name, headers)))
        mac.update(payload)
        return urlsafe_b64encode(mac.digest()).rstrip(b"=")


def ciphertext_bytes(payload_bytes: int) -> int:
    """Return the length of the Fernet token for a payload of this size.

    A token is the base64 encoding of a version byte, a timestamp, an IV, the padded ciphertext and a MAC.
    """
    padded_bytes = 16 * (payload_bytes // 16 + 1)
    token_bytes = 1 + 8 + 16 + padded_bytes + 32
    return 4 * math.ceil(token_bytes / 3)


@lru_cache(maxsize=256)  # many messages have the same headers
def _split_headers(headers: bytes) -> tuple[bytes, bytes]:
    """Split the encoded headers into those that sort before the encryption header and those that sort after it."""
    if not headers:
        return b"", b""
    decoded = decode_headers(headers)
    if len(decoded) >= MAX_HEADERS:
        raise BadRequest(f"too many headers ({len(decoded)}); at most {MAX_HEADERS - 1} are allowed with encryption")
    before = {key: value for key, value in decoded.items() if key.encode() < _HEADER_KEY}
    after = {key: value for key, value in decoded.items() if key not in before}
    return encode_headers(before), encode_headers(after)
