"""Ed25519 public keys, written as vkey lines of C2SP signed notes.

A line is NAME+HHHHHHHH+BASE64(0x01 || 32-byte Ed25519 key), where HHHHHHHH, the key id, is the first 4 bytes of
SHA-256(NAME || 0x0A || 0x01 || key) in lower-case hex. Source: C2SP signed-note, golang.org/x/mod/sumdb/note.
A key for cosignatures has the type 0x04 instead of 0x01 (C2SP tlog-cosignature).
"""

from __future__ import annotations

import base64
import binascii
import hashlib
from collections.abc import Callable
from dataclasses import dataclass, field

from replicad.errors import KeyFileError

ED25519 = b"\x01"  # the signature type byte of C2SP signed notes
COSIGNATURE = b"\x04"  # the same for cosignature/v1, which is Ed25519 with a time
KEY_BYTES = 32
KEY_ID_BYTES = 4
LINE_CHARS = 512  # a node's name has at most 64; another log's name is a URL

_FIELD_PRIME = 2**255 - 19
_FORM = "a public key is one line, NAME+HHHHHHHH+BASE64"


@dataclass(frozen=True, slots=True)
class Verifier:
    """A public key and the name of its owner.

    1. ``line`` is the canonical vkey line. Two verifiers are equal if their lines are.
    2. ``key_id`` has 4 bytes.
    3. ``verify(signature, statement)`` returns whether the signature (64 bytes, RFC 8032) is by this key. It never
       raises.
    """

    name: str
    key_id: bytes
    line: str
    public_key: bytes = field(repr=False)
    verify: Callable[[bytes, bytes], bool] = field(repr=False, compare=False)


def make_verifier(name: str, public_key: bytes, kind: bytes = ED25519) -> Verifier:
    """Return the verifier for a raw 32-byte Ed25519 key. Raises KeyFileError if the key or the name is invalid."""
    # Imported here, so that a client that only posts starts without it.
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm  # noqa: PLC0415
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey  # noqa: PLC0415

    def verify(signature: bytes, statement: bytes) -> bool:
        try:
            public.verify(signature, statement)
        except InvalidSignature:
            return False
        return True

    if not name or "+" in name or not name.isprintable() or any(c.isspace() for c in name):
        raise KeyFileError("invalid name of a key: it must not be empty and must not contain a space or '+'")
    try:
        public = Ed25519PublicKey.from_public_bytes(public_key)
    except (ValueError, UnsupportedAlgorithm) as exc:
        raise KeyFileError(f"not an Ed25519 public key: {len(public_key)} bytes, {KEY_BYTES} expected") from exc
    typed_key = kind + public_key
    key_id = hashlib.sha256(name.encode() + b"\n" + typed_key).digest()[:KEY_ID_BYTES]
    line = f"{name}+{key_id.hex()}+{base64.b64encode(typed_key).decode()}"
    return Verifier(name=name, key_id=key_id, line=line, public_key=public_key, verify=verify)


def has_small_order(public_key: bytes) -> bool:
    """Return whether a key is a point of order 1, 2, 4 or 8, in any encoding. Anybody can sign with such a key.

    A key encodes y, and the sign of x, on the curve -x^2 + y^2 = 1 - (121665/121666) x^2 y^2 (RFC 8032, section 5.1).
    The orders 1, 2 and 4 have y = 1, -1 and 0. A point of order 8 doubles to y = 0, so it has x^2 = -y^2.
    """
    y = int.from_bytes(public_key, "little") % 2**255
    zero_for_order_8 = 121665 * y**4 - 121666 * (2 * y**2 - 1)
    return y * (y**2 - 1) * zero_for_order_8 % _FIELD_PRIME == 0


def parse_vkey(line: str, kind: bytes = ED25519) -> Verifier:
    """Parse a vkey line. White space around it is ignored.

    Raises KeyFileError, which never quotes the line: it may be a private key, pasted by mistake.
    """
    line = line.strip()
    if line.startswith("PRIVATE+KEY+") or "PRIVATE KEY" in line:
        raise KeyFileError("this is a private key; only the public line belongs here")
    name, _, rest = line.partition("+")
    key_id, _, encoded = rest.partition("+")
    if not (name and key_id and encoded) or len(line) > LINE_CHARS:
        raise KeyFileError(_FORM)
    try:
        typed_key = base64.b64decode(encoded, validate=True)
    except (binascii.Error, ValueError) as exc:
        raise KeyFileError(f"the last part is not base64; {_FORM}") from exc
    if typed_key[:1] != kind:
        raise KeyFileError(f"the key type is not 0x{kind.hex()} (Ed25519), the only one supported")
    verifier = make_verifier(name, typed_key[1:], kind)
    if verifier.key_id.hex() != key_id:
        raise KeyFileError(
            "the key id does not match the name and key: a character is missing or wrong; copy the line again"
        )
    return verifier
