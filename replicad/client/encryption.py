"""End-to-end encryption of payloads with Fernet keys.

Fernet protects only the payload. So the client adds a header with a content tag: an HMAC over the id, the other headers
and the plaintext. Without it, a node could move a ciphertext to another record unnoticed.

docs/understand/formats.md describes ciphertexts and content tags, docs/understand/adr/0022 the reasons. No error and
no repr contains a key.
"""

from __future__ import annotations

import math
import os
import struct
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterable, Mapping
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

TAG_CONTEXT = b"replicad content tag v1"  # the HKDF info, which separates this use of a key from others

_SCHEME = b"fernet:"
_HEADER_KEY = ENCRYPTION_HEADER.encode()
_TAG_CHARS = 43  # 32 bytes in base64url, without padding
_VALUE_BYTES = len(_SCHEME) + _TAG_CHARS
#: The encoded encryption header up to its value: the key's length, the key, and the value's length.
_HEADER_HEAD = bytes((len(_HEADER_KEY),)) + _HEADER_KEY + _VALUE_BYTES.to_bytes(2, "big")
_LENGTHS = struct.Struct(">BI")  # of id and headers, so that no two messages give the HMAC the same input


class Sealed(NamedTuple):
    """An encrypted message."""

    payload: bytes  # a Fernet token: base64url text
    headers: bytes  # in their canonical encoding, with the encryption header


class Encryption:
    """The Fernet keys of a client, newest first. The first key encrypts, and all keys decrypt.

    A content tag binds the id and headers of a message to its payload. If one of them was changed, the record is not
    decrypted.

    Create it with :meth:`from_keys`, :meth:`from_file` or :meth:`from_environment`.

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
            raise KeyFileError(f"encryption needs a Fernet key; create one: {fernet_keys.MAKE}")
        self._keys = tuple(map(_Key, valid_keys))

    @classmethod
    def from_keys(cls, keys: str | bytes | Iterable[str | bytes]) -> Self:
        """Use keys that the program has.

        Args:
            keys: One Fernet key (44 characters of base64url), or several, newest first.

        Raises:
            KeyFileError: A key is malformed, or there is none.
        """
        return cls(keys)

    @classmethod
    def from_file(cls, path: str | Path) -> Self:
        """Read the keys from a file.

        Args:
            path: A file of mode 0600 with one key on each line, newest first.

        Raises:
            KeyFileError: The file cannot be read, is open to other users, or has a malformed key or none.
        """
        return cls(fernet_keys.from_file(path))

    @classmethod
    def from_environment(cls, env: Mapping[str, str] = os.environ) -> Self:
        """Use the keys in FERNET_KEY, separated by commas, newest first, or in the file REPLICAD_FERNET_KEY_FILE.

        Args:
            env: The environment variables.

        Raises:
            KeyFileError: Neither variable is set, or the keys cannot be used.
        """
        keys = fernet_keys.from_environment(env)
        if not keys:
            raise KeyFileError(
                f"there is no encryption key; set {fernet_keys.KEY_VARIABLE} or {fernet_keys.FILE_VARIABLE}"
                f" (create a key: {fernet_keys.MAKE})"
            )
        return cls(keys)

    def __repr__(self) -> str:
        return f"Encryption({len(self._keys)} key{'s' if len(self._keys) > 1 else ''})"

    def __reduce__(self) -> NoReturn:
        raise TypeError("encryption keys can't be pickled")

    def seal(self, message_id: str, payload: bytes, headers: bytes = b"") -> Sealed:
        """Encrypt a message with the newest key. The client does this for each post.

        Args:
            message_id: The id that the message will have in the log.
            payload: The plaintext.
            headers: The headers in their canonical encoding (docs/understand/formats.md).

        Returns:
            The ciphertext, and the encoded headers with the encryption header added.

        Raises:
            BadRequest: There are too many headers to add one.
        """
        key = self._keys[0]
        before, after = _split_headers(headers)
        tag = key.tag(message_id, headers, payload)
        return Sealed(key.fernet.encrypt(payload), b"".join((before, _HEADER_HEAD, _SCHEME, tag, after)))

    def open(self, record: Record) -> Record:
        """Decrypt a record. The client does this for each one that it reads.

        Args:
            record: A record as it is in the log, such as that of a receipt.

        Returns:
            The record as it was posted, with ``decrypted`` set. It is returned unchanged if it is not encrypted, if no
            key fits, or if its id, headers or payload were changed.
        """
        if not record.encrypted or record.decrypted:
            return record
        headers = {key: value for key, value in record.headers.items() if key != ENCRYPTION_HEADER}
        encoded = encode_headers(headers)
        value = record.headers[ENCRYPTION_HEADER].encode()
        for key in self._keys:
            try:
                payload = key.fernet.decrypt(record.payload)
            except key.refusal:
                continue
            if compare_digest(_SCHEME + key.tag(record.id, encoded, payload), value):
                return record._replace(headers=MappingProxyType(headers), payload=payload, decrypted=True)
        return record


class _Key:
    """A Fernet key and the key of its content tags."""

    __slots__ = ("_hmac", "fernet", "refusal")

    def __init__(self, key: str) -> None:
        from cryptography.fernet import Fernet, InvalidToken  # noqa: PLC0415 - slow, and most clients have no key
        from cryptography.hazmat.primitives.hashes import SHA256  # noqa: PLC0415
        from cryptography.hazmat.primitives.kdf.hkdf import HKDF  # noqa: PLC0415

        self.fernet = Fernet(key)
        self.refusal = InvalidToken  # the error of decrypt(), kept here because it is imported only here
        tag_key = HKDF(SHA256(), length=32, salt=None, info=TAG_CONTEXT).derive(urlsafe_b64decode(key))
        self._hmac = new_hmac(tag_key, digestmod="sha256")  # a copy for each message is faster than a new one

    def tag(self, message_id: str, headers: bytes, payload: bytes) -> bytes:
        """Return the content tag, in base64url without padding."""
        name = message_id.encode()
        mac = self._hmac.copy()
        mac.update(b"".join((_LENGTHS.pack(len(name), len(headers)), name, headers)))
        mac.update(payload)
        return urlsafe_b64encode(mac.digest()).rstrip(b"=")


def ciphertext_bytes(payload_bytes: int) -> int:
    """Return the length of a ciphertext: version, time, IV, padded blocks and MAC, in base64."""
    padded_bytes = 16 * (payload_bytes // 16 + 1)
    token_bytes = 1 + 8 + 16 + padded_bytes + 32
    return 4 * math.ceil(token_bytes / 3)


@lru_cache(maxsize=256)  # many messages have the same headers
def _split_headers(headers: bytes) -> tuple[bytes, bytes]:
    """Return the encoded headers that sort before and after the encryption header."""
    if not headers:
        return b"", b""
    decoded = decode_headers(headers)
    if len(decoded) >= MAX_HEADERS:
        raise BadRequest(f"{len(decoded)} headers, at most {MAX_HEADERS - 1} are allowed with encryption")
    before = {key: value for key, value in decoded.items() if key.encode() < _HEADER_KEY}
    after = {key: value for key, value in decoded.items() if key not in before}
    return encode_headers(before), encode_headers(after)
