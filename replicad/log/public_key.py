"""Ed25519 public keys in the C2SP signed-note verifier key (vkey) format.

A vkey is the line NAME+HHHHHHHH+BASE64(0x01 || 32-byte Ed25519 key). The key ID, HHHHHHHH, is the first 4 bytes of
SHA-256(NAME || 0x0A || 0x01 || key) in lowercase hex. Cosigning keys use type 0x04 instead of 0x01.

See C2SP signed-note, C2SP tlog-cosignature and golang.org/x/mod/sumdb/note.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
from collections.abc import Callable
from dataclasses import dataclass, field

from replicad.errors import KeyFileError

ED25519 = b"\x01"  # signature type in C2SP signed notes
COSIGNATURE = b"\x04"  # signature type for cosignature/v1 (timestamped Ed25519)
KEY_BYTES = 32
KEY_ID_BYTES = 4
LINE_CHARS = 512  # node names are at most 64 characters, but other logs use URLs as names

_FIELD_PRIME = 2**255 - 19
_FORM = "a public key must be a single line of the form NAME+HHHHHHHH+BASE64"


@dataclass(frozen=True, slots=True)
class Verifier:
    """A named public key.

    1. ``line`` is the canonical vkey. Verifiers with the same ``line`` compare equal.
    2. ``key_id`` is 4 bytes long.
    3. ``verify(signature, statement)`` returns whether a signature (64 bytes, RFC 8032) is valid. It never raises.
    """

    name: str
    key_id: bytes
    line: str
    public_key: bytes = field(repr=False)
    verify: Callable[[bytes, bytes], bool] = field(repr=False, compare=False)

    def __reduce__(self) -> tuple[Callable[..., Verifier], tuple[object, ...]]:
        kind = base64.b64decode(self.line.split("+", 2)[2])[:1]
        return make_verifier, (self.name, self.public_key, kind)


def make_verifier(name: str, public_key: bytes, kind: bytes = ED25519) -> Verifier:
    """Return the verifier for a raw 32-byte Ed25519 key. Raises KeyFileError if the key or the name is invalid."""
    # Imported lazily because clients that only post do not need it.
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm  # noqa: PLC0415
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey  # noqa: PLC0415

    def verify(signature: bytes, statement: bytes) -> bool:
        try:
            public.verify(signature, statement)
        except InvalidSignature:
            return False
        return True

    if not name or "+" in name or not name.isprintable() or any(c.isspace() for c in name):
        raise KeyFileError("invalid key name: must not be empty or contain spaces or '+'")
    try:
        public = Ed25519PublicKey.from_public_bytes(public_key)
    except (ValueError, UnsupportedAlgorithm) as exc:
        raise KeyFileError(f"not an Ed25519 public key: expected {KEY_BYTES} bytes, got {len(public_key)}") from exc
    typed_key = kind + public_key
    key_id = hashlib.sha256(name.encode() + b"\n" + typed_key).digest()[:KEY_ID_BYTES]
    line = f"{name}+{key_id.hex()}+{base64.b64encode(typed_key).decode()}"
    return Verifier(name=name, key_id=key_id, line=line, public_key=public_key, verify=verify)


def has_small_order(public_key: bytes) -> bool:
    """Return whether a key encodes a point of order 1, 2, 4 or 8, for which anyone can forge signatures.

    A key encodes y and the sign of x for a point on -x^2 + y^2 = 1 - (121665/121666) x^2 y^2 (RFC 8032, section 5.1).
    Points of order 1, 2 and 4 have y = 1, -1 and 0, respectively. A point of order 8 doubles to y = 0 and therefore
    satisfies x^2 = -y^2. Noncanonical encodings are detected as well.
    """
    y = int.from_bytes(public_key, "little") % 2**255
    zero_for_order_8 = 121665 * y**4 - 121666 * (2 * y**2 - 1)
    return y * (y**2 - 1) * zero_for_order_8 % _FIELD_PRIME == 0


def parse_vkey(line: str, kind: bytes = ED25519) -> Verifier:
    """Parse a vkey line, ignoring surrounding whitespace.

    Raises KeyFileError. The message never quotes the input, in case a private key was pasted by mistake.
    """
    line = line.strip()
    if line.startswith("PRIVATE+KEY+") or "PRIVATE KEY" in line:
        raise KeyFileError("this is a private key; specify the public key instead")
    name, _, rest = line.partition("+")
    key_id, _, encoded = rest.partition("+")
    if not (name and key_id and encoded) or len(line) > LINE_CHARS:
        raise KeyFileError(_FORM)
    try:
        typed_key = base64.b64decode(encoded, validate=True)
    except (binascii.Error, ValueError) as exc:
        raise KeyFileError(f"the key data is not base64; {_FORM}") from exc
    if typed_key[:1] != kind:
        raise KeyFileError(f"unsupported key type: expected 0x{kind.hex()} (Ed25519)")
    verifier = make_verifier(name, typed_key[1:], kind)
    if verifier.key_id.hex() != key_id:
        raise KeyFileError(
            "the key ID does not match the name and key data, which means that a character is missing or wrong; copy "
            "the line again"
        )
    return verifier
