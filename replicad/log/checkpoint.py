"""Checkpoints: signed notes with the origin, size and root of a log (docs/understand/formats.md).

A note has three lines of text, an empty line, and a line for each signature. The *origin* is the name of the log. The
master signs in the name of the log. Each voter that has the records adds a *cosignature* in its own name, with a time.
A policy (:mod:`replicad.log.policy`) decides which signatures are enough.

Sources: C2SP signed-note 1.0.0, tlog-checkpoint 1.0.0 and tlog-cosignature 1.0.1. Every value has exactly one encoding,
so no byte of a note can change unnoticed.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from replicad.errors import VerificationError
from replicad.log.limits import MAX_INT64
from replicad.log.public_key import COSIGNATURE, KEY_ID_BYTES, Verifier, make_verifier
from replicad.log.tree import HASH_BYTES, is_consistent

MAX_TEXT_BYTES = 1 << 20  # of a note, a receipt or a policy; with 31 nodes, each has less than 32 KiB
MAX_SIGNATURES = 100  # of a note; each known one costs a verification
TIME_BYTES = 8  # of a cosignature
MAX_TIME_S = 253_402_300_799  # the end of the year 9999

_SIGNATURE_LINE = re.compile(r"— ([^\s+]+) (\S+)")
_ORIGIN = re.compile(r"replicad/(?P<cluster>[^/\s+]+)/[0-9a-f]{16}-[0-9a-f]{16}")
# Control characters except the line feed, and the surrogates that stand for bytes that are not UTF-8.
_CONTROL = re.compile(r"[\x00-\x09\x0b-\x1f\x7f-\x9f\ud800-\udfff]")

#: Returns the signature of a private key over these bytes.
Sign = Callable[[bytes], bytes]


class Signature(NamedTuple):
    """A signature line of a note. The ``value`` of a cosignature begins with its time."""

    name: str
    key_id: bytes
    value: bytes

    @property
    def line(self) -> str:
        return f"— {self.name} {to_base64(self.key_id + self.value)}\n"

    @property
    def time_s(self) -> int:
        """The time of a cosignature, in seconds since 1970 UTC."""
        return int.from_bytes(self.value[:TIME_BYTES], "big")

    def is_by(self, key: Verifier) -> bool:
        """Return whether the line names this key. That does not show that it is valid."""
        return (self.name, self.key_id) == (key.name, key.key_id)


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """The statement that the log ``origin`` has this Merkle root over its first ``size`` records.

    It proves nothing until a policy has verified its signatures. ``note`` is the text to keep.
    """

    origin: str
    size: int
    root: bytes
    signatures: tuple[Signature, ...] = ()
    extensions: tuple[str, ...] = ()  # further signed lines; replicad writes none

    @property
    def text(self) -> str:
        """The part that is signed."""
        return "".join(f"{line}\n" for line in (self.origin, self.size, to_base64(self.root), *self.extensions))

    @property
    def note(self) -> str:
        """The signed note."""
        signature_lines = "".join(signature.line for signature in self.signatures)
        return f"{self.text}\n{signature_lines}"

    def with_signatures(self, more: Iterable[Signature]) -> Checkpoint:
        """Return a copy that also has these signatures."""
        return replace(self, signatures=(*self.signatures, *more))

    def sign(self, public_key: bytes, sign: Sign) -> Signature:
        """Return the log's signature with this key."""
        return Signature(self.origin, make_verifier(self.origin, public_key).key_id, sign(self.text.encode()))

    def cosign(self, key: Verifier, sign: Sign, *, time_s: int) -> Signature:
        """Return a cosignature with this key, which comes from ``cosigner_key``."""
        value = time_s.to_bytes(TIME_BYTES, "big") + sign(self._bytes_to_cosign(time_s))
        return Signature(key.name, key.key_id, value)

    def has_cosignature(self, signature: Signature, key: Verifier) -> bool:
        """Return whether this is a valid cosignature of this checkpoint by the key."""
        is_valid = key.verify(signature.value[TIME_BYTES:], self._bytes_to_cosign(signature.time_s))
        return signature.is_by(key) and signature.time_s <= MAX_TIME_S and is_valid

    def _bytes_to_cosign(self, time_s: int) -> bytes:
        """Return the bytes that a cosignature of this time covers."""
        return f"cosignature/v1\ntime {time_s}\n{self.text}".encode()

    def check_extends(self, old: Checkpoint, proof: Sequence[bytes]) -> None:
        """Check that this log begins with the log of ``old``, whose size must not be 0.

        Raises VerificationError for the check origin or consistency.
        """
        if self.origin != old.origin:
            text = f"the log is {self.origin}, not {old.origin}: it was restored or replaced, or data loss was accepted"
            raise VerificationError("origin", text)
        if self.size < old.size:
            raise VerificationError("consistency", f"the log has {self.size} records, but it had {old.size}")
        if not is_consistent(proof, old_size=old.size, old_root=old.root, size=self.size, root=self.root):
            text = f"the log of {self.size} records does not begin with the {old.size} records that it had"
            raise VerificationError("consistency", text)


class Consistency(NamedTuple):
    """A checkpoint with the proof that its log begins with a log of ``old_size`` records."""

    old_size: int
    proof: Sequence[bytes]
    checkpoint: Checkpoint

    @property
    def text(self) -> str:
        """The encoding of a request to a witness: C2SP tlog-witness, add-checkpoint."""
        hashes = "".join(f"{to_base64(node)}\n" for node in self.proof)
        return f"old {self.old_size}\n{hashes}\n{self.checkpoint.note}"

    def covers(self, old_root: bytes) -> bool:
        """Return whether the checkpoint's first ``old_size`` records have this root."""
        size = self.checkpoint.size
        root = self.checkpoint.root
        if size == self.old_size:
            return root == old_root and not self.proof
        return is_consistent(self.proof, old_size=self.old_size, old_root=old_root, size=size, root=root)


def parse_consistency(text: str) -> Consistency:
    """Parse :attr:`Consistency.text`, or a note alone, which covers its own size. Raises VerificationError."""
    if not text.startswith("old "):
        checkpoint = parse_checkpoint(text)
        return Consistency(checkpoint.size, (), checkpoint)
    head, _, note = text.removeprefix("old ").partition("\n\n")
    old_size, *hashes = head.split("\n")
    return Consistency(parse_number(old_size, "old size"), tuple(map(parse_hash, hashes)), parse_checkpoint(note))


def origin_of(cluster: str, log_id: int, history: str) -> str:
    """Return the name of a log in checkpoints.

    ``history`` is random, and new whenever committed records may have been lost. So under one name, a log only grows.
    """
    return f"replicad/{cluster}/{log_id:016x}-{history}"


def cluster_of(origin: str) -> str:
    """Return the cluster that an origin names; "" if replicad has not made it."""
    match = _ORIGIN.fullmatch(origin)
    return match["cluster"] if match else ""


def cosigner_key(cluster: str, node_key: Verifier) -> Verifier:
    """Return a node's key under the name and type with which it cosigns."""
    return make_verifier(f"replicad/{cluster}/{node_key.name}", node_key.public_key, COSIGNATURE)


def parse_checkpoint(note: str | bytes) -> Checkpoint:
    """Parse a signed note, without verifying it. Raises VerificationError for the check format."""
    text, _, signed = checked_text(note, "checkpoint").partition("\n\n")
    lines = text.split("\n")
    signatures = signed.split("\n")
    unfinished_line = signatures.pop()  # empty if the note ends with a line feed, as it must
    if len(lines) < 3 or not lines[0] or unfinished_line or not 1 <= len(signatures) <= MAX_SIGNATURES:
        text = f"not a checkpoint: it must have origin, size, root, an empty line and 1 to {MAX_SIGNATURES} signatures"
        raise VerificationError("format", text)
    origin, size, root, *extensions = lines
    return Checkpoint(
        origin, parse_number(size, "size"), parse_hash(root), tuple(map(parse_signature, signatures)), tuple(extensions)
    )


def parse_signature(line: str) -> Signature:
    """Parse a signature line without its line feed. Raises VerificationError for the check format."""
    if match := _SIGNATURE_LINE.fullmatch(line):
        name, encoded = match.groups()
        data = from_base64(encoded, "signature")
        if len(data) > KEY_ID_BYTES:
            return Signature(name, key_id=data[:KEY_ID_BYTES], value=data[KEY_ID_BYTES:])
    raise VerificationError("format", f"{line[:40]!r} is not a signature line")


def checked_text(data: str | bytes, what: str) -> str:
    """Return UTF-8 text that has no control characters except line feeds. Raises VerificationError."""
    text = data if isinstance(data, str) else data.decode(errors="surrogateescape")
    if len(data) > MAX_TEXT_BYTES:
        raise VerificationError("format", f"not a {what}: it has more than {MAX_TEXT_BYTES} bytes")
    if "\r\n" in text:
        raise VerificationError("format", f"the line ends of the {what} were changed to CR LF; change them back to LF")
    if _CONTROL.search(text):
        raise VerificationError("format", f"not a {what}: it is not UTF-8, or has control characters")
    return text


def parse_number(text: str, what: str) -> int:
    """Parse a decimal number without sign or leading zeros. Raises VerificationError, which calls it ``what``."""
    if not re.fullmatch("0|[1-9][0-9]{0,18}", text) or int(text) > MAX_INT64:
        raise VerificationError("format", f"the {what} {text[:40]!r} is not a number")
    return int(text)


def parse_hash(text: str) -> bytes:
    """Parse a hash in base64. Raises VerificationError."""
    data = from_base64(text, "hash")
    if len(data) != HASH_BYTES:
        raise VerificationError("format", f"the hash {text[:60]!r} does not have {HASH_BYTES} bytes")
    return data


def to_base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def from_base64(text: str, what: str) -> bytes:
    """Decode base64, but only the one spelling that :func:`to_base64` gives. Raises VerificationError."""
    try:
        data = base64.b64decode(text)
        if to_base64(data) == text:
            return data
    except ValueError:
        pass
    raise VerificationError("format", f"the {what} {text[:40]!r} is not canonical base64")
