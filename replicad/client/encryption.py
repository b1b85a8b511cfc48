"""End-to-end encryption of payloads with Fernet keys.

docs/understand/formats.md describes ciphertexts and content tags, docs/understand/adr/0022 the reasons. No error and
no repr contains a key.
"""

from __future__ import annotations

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
_VALUE_BYTES = len(_SCHEME) + 43
_HEADER_HEAD = bytes((len(_HEADER_KEY),)) + _HEADER_KEY + _VALUE_BYTES.to_bytes(2, "big")
_LENGTHS = struct.Struct(">BI")


class Sealed(NamedTuple):
    """An encrypted message."""

    payload: bytes  # a Fernet token: base64url text
    headers: bytes  # in their canonical encoding, with the encryption header


class Encryption:
    """The Fernet keys of a client, newest first. The first key encrypts, and all keys decrypt.

    A content tag binds the id and headers of a message to its payload. If one of them was changed, the record is not
    decrypted.

    Create it with :meth:`from_keys`, :meth:`from_file` or :meth:`from_environment`.
    """

    __slots__ = ("_keys",)

    def __init__(self, keys: str | bytes | Iterable[str | bytes]) -> None:
        """See :meth:`from_keys`."""
        if isinstance(keys, str | bytes):
            keys = [keys]
        texts = [key.decode("latin-1") if isinstance(key, bytes) else key for key in keys]
        found = fernet_keys.checked((f"key {number}", key) for number, key in enumerate(texts, start=1))
        if not found:
            raise KeyFileError(f"encryption needs a Fernet key; create one: {fernet_keys.MAKE}")
        self._keys = tuple(map(_Key, found))

    @classmethod
    def from_keys(cls, keys: str | bytes | Iterable[str | bytes]) -> Self:
        """Use one Fernet key, or several, newest first. Raises KeyFileError."""
        return cls(keys)

    @classmethod
    def from_file(cls, path: str | Path) -> Self:
        """Read a key file of mode 0600 with one key on each line, newest first. Raises KeyFileError."""
        return cls(fernet_keys.from_file(path))

    @classmethod
    def from_environment(cls, env: Mapping[str, str] = os.environ) -> Self:
        """Use the keys in FERNET_KEY, separated by commas, newest first, or in the file REPLICAD_FERNET_KEY_FILE.

        Raises KeyFileError, also if neither variable is set.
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
        """Encrypt a message with the newest key. ``headers`` are in their canonical encoding.

        Raises BadRequest if there are too many headers to add one.
        """
        key = self._keys[0]
        before, after = _split_headers(headers)
        tag = key.tag(message_id, headers, payload)
        return Sealed(key.fernet.encrypt(payload), b"".join((before, _HEADER_HEAD, _SCHEME, tag, after)))

    def open(self, record: Record) -> Record:
        """Return the record decrypted, with ``decrypted`` set.

        Return it unchanged if it is not encrypted, no key fits, or its id, headers or payload were changed.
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

        self.fernet, self.refusal = Fernet(key), InvalidToken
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
    token_bytes = 1 + 8 + 16 + 16 * (payload_bytes // 16 + 1) + 32
    return 4 * -(-token_bytes // 3)


@lru_cache(maxsize=256)  # many messages have the same headers
def _split_headers(headers: bytes) -> tuple[bytes, bytes]:
    """Return the encoded headers that sort before and after the encryption header."""
    if not headers:
        return b"", b""
    given = decode_headers(headers)
    if len(given) >= MAX_HEADERS:
        raise BadRequest(f"{len(given)} headers, at most {MAX_HEADERS - 1} are allowed with encryption")
    before = {key: value for key, value in given.items() if key.encode() < _HEADER_KEY}
    after = {key: value for key, value in given.items() if key not in before}
    return encode_headers(before), encode_headers(after)
