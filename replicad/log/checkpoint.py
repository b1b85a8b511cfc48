"""Checkpoints: signed notes that state a log's origin, size and root (docs/internals/formats.md).

A note consists of three lines of text, a blank line, and one line per signature. The master signs on behalf of the log,
and each voter that has stored the records adds a timestamped cosignature under its own name. A policy
(:mod:`replicad.log.policy`) determines which signatures are sufficient.

The format follows C2SP signed-note 1.0.0, tlog-checkpoint 1.0.0 and tlog-cosignature 1.0.1. Only canonical encodings
are accepted, so no byte of a note can change undetected.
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

MAX_TEXT_BYTES = 1 << 20  # per note, receipt or policy; each is under 32 KiB even with 31 nodes
MAX_SIGNATURES = 100  # per note, because every signature from a known key must be verified
TIME_BYTES = 8  # size of a cosignature's timestamp
MAX_TIME_S = 253_402_300_799  # the end of the year 9999

_SIGNATURE_LINE = re.compile(r"— ([^\s+]+) (\S+)")
_ORIGIN = re.compile(r"replicad/(?P<cluster>[^/\s+]+)/[0-9a-f]{16}-[0-9a-f]{16}")
# Matches control characters other than LF, and the surrogate escapes produced by invalid UTF-8.
_CONTROL = re.compile(r"[\x00-\x09\x0b-\x1f\x7f-\x9f\ud800-\udfff]")

#: Signs the given bytes with a private key.
Sign = Callable[[bytes], bytes]


class Signature(NamedTuple):
    """One signature line in a note. For a cosignature, ``value`` starts with the timestamp."""

    name: str
    key_id: bytes
    value: bytes

    @property
    def line(self) -> str:
        return f"— {self.name} {to_base64(self.key_id + self.value)}\n"

    @property
    def time_s(self) -> int:
        """The cosignature's timestamp, as Unix time in seconds."""
        return int.from_bytes(self.value[:TIME_BYTES], "big")

    def is_by(self, key: Verifier) -> bool:
        """Return whether the signature's name and key ID match ``key``. The signature itself is not verified."""
        return (self.name, self.key_id) == (key.name, key.key_id)


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """A statement that the first ``size`` records of the log named ``origin`` have the Merkle root ``root``.

    Do not trust a checkpoint until its signatures have been verified against a policy. To save a checkpoint, store the
    text in its ``note`` attribute.
    """

    origin: str
    size: int
    root: bytes
    signatures: tuple[Signature, ...] = ()
    extensions: tuple[str, ...] = ()  # additional signed lines, which replicad never writes

    @property
    def text(self) -> str:
        """The text covered by the signatures."""
        return "".join(f"{line}\n" for line in (self.origin, self.size, to_base64(self.root), *self.extensions))

    @property
    def note(self) -> str:
        """The signed note."""
        signature_lines = "".join(signature.line for signature in self.signatures)
        return f"{self.text}\n{signature_lines}"

    @property
    def cosignature_times_s(self) -> list[int]:
        """The Unix times that the cosignatures claim. They are not verified."""
        return [signature.time_s for signature in self.signatures if signature.name != self.origin]

    def with_signatures(self, more: Iterable[Signature]) -> Checkpoint:
        """Return a copy with the given signatures appended."""
        return replace(self, signatures=(*self.signatures, *more))

    def sign(self, public_key: bytes, sign: Sign) -> Signature:
        """Sign the checkpoint on behalf of the log and return the signature."""
        return Signature(self.origin, make_verifier(self.origin, public_key).key_id, sign(self.text.encode()))

    def cosign(self, key: Verifier, sign: Sign, *, time_s: int) -> Signature:
        """Create a cosignature. ``key`` must come from ``cosigner_key``."""
        value = time_s.to_bytes(TIME_BYTES, "big") + sign(self._bytes_to_cosign(time_s))
        return Signature(key.name, key.key_id, value)

    def has_cosignature(self, signature: Signature, key: Verifier) -> bool:
        """Return whether ``signature`` is a valid cosignature on this checkpoint by ``key``."""
        is_valid = key.verify(signature.value[TIME_BYTES:], self._bytes_to_cosign(signature.time_s))
        return signature.is_by(key) and signature.time_s <= MAX_TIME_S and is_valid

    def _bytes_to_cosign(self, time_s: int) -> bytes:
        return f"cosignature/v1\ntime {time_s}\n{self.text}".encode()

    def check_extends(self, old: Checkpoint, proof: Sequence[bytes]) -> None:
        """Verify that this checkpoint extends ``old``, which must have a nonzero size.

        Raises VerificationError with check "origin" or "consistency".
        """
        if self.origin != old.origin:
            text = f"the log is {self.origin}, not {old.origin}: it was restored or replaced, or data loss was accepted"
            raise VerificationError("origin", text)
        if self.size < old.size:
            raise VerificationError("consistency", f"the log has shrunk from {old.size} to {self.size} records")
        if not is_consistent(proof, old_size=old.size, old_root=old.root, size=self.size, root=self.root):
            text = f"the log of {self.size} records is not an extension of the earlier log of {old.size} records"
            raise VerificationError("consistency", text)


class Consistency(NamedTuple):
    """A checkpoint together with a consistency proof from ``old_size`` to the checkpoint's size."""

    old_size: int
    proof: Sequence[bytes]
    checkpoint: Checkpoint

    @property
    def text(self) -> str:
        """The proof and checkpoint, encoded as a C2SP tlog-witness add-checkpoint request."""
        hashes = "".join(f"{to_base64(node)}\n" for node in self.proof)
        return f"old {self.old_size}\n{hashes}\n{self.checkpoint.note}"

    def covers(self, old_root: bytes) -> bool:
        """Return whether the proof shows that ``old_root`` is the Merkle root of the first ``old_size`` records."""
        size = self.checkpoint.size
        root = self.checkpoint.root
        if size == self.old_size:
            return root == old_root and not self.proof
        return is_consistent(self.proof, old_size=self.old_size, old_root=old_root, size=size, root=root)


def parse_consistency(text: str) -> Consistency:
    """Parse the format produced by :attr:`Consistency.text`. Raises VerificationError.

    A plain signed note is also accepted, in which case ``old_size`` is the checkpoint's size and the proof is empty.
    """
    if not text.startswith("old "):
        checkpoint = parse_checkpoint(text)
        return Consistency(checkpoint.size, (), checkpoint)
    head, _, note = text.removeprefix("old ").partition("\n\n")
    old_size, *hashes = head.split("\n")
    return Consistency(parse_number(old_size, "old size"), tuple(map(parse_hash, hashes)), parse_checkpoint(note))


def origin_of(cluster: str, log_id: int, history: str) -> str:
    """Return the origin that identifies a log in checkpoints.

    The origin includes ``history``, a random value that changes whenever committed records may have been lost. As a
    result, checkpoints with the same origin always describe a single append-only log.
    """
    return f"replicad/{cluster}/{log_id:016x}-{history}"


def cluster_of(origin: str) -> str:
    """Extract the cluster name from an origin, or return "" if it is not a replicad origin."""
    match = _ORIGIN.fullmatch(origin)
    return match["cluster"] if match else ""


def is_of_log(checkpoint: Checkpoint, log_id: int) -> bool:
    """Return whether the checkpoint belongs to the log with this ID, in any of its histories."""
    return checkpoint.origin.startswith(origin_of(cluster_of(checkpoint.origin), log_id, history=""))


def cosigner_key(cluster: str, node_key: Verifier) -> Verifier:
    """Return a node's public key with the name and key type used for cosigning."""
    return make_verifier(f"replicad/{cluster}/{node_key.name}", node_key.public_key, COSIGNATURE)


def parse_checkpoint(note: str | bytes) -> Checkpoint:
    """Parse a signed note without verifying it. Raises VerificationError with check "format"."""
    text, _, signed = checked_text(note, "checkpoint").partition("\n\n")
    lines = text.split("\n")
    signatures = signed.split("\n")
    unfinished_line = signatures.pop()  # empty if the note has the required trailing newline
    if len(lines) < 3 or not lines[0] or unfinished_line or not 1 <= len(signatures) <= MAX_SIGNATURES:
        text = f"not a checkpoint: expected an origin, size, root, blank line and 1 to {MAX_SIGNATURES} signatures"
        raise VerificationError("format", text)
    origin, size, root, *extensions = lines
    return Checkpoint(
        origin, parse_number(size, "size"), parse_hash(root), tuple(map(parse_signature, signatures)), tuple(extensions)
    )


def parse_signature(line: str) -> Signature:
    """Parse a signature line, excluding the newline. Raises VerificationError with check "format"."""
    if match := _SIGNATURE_LINE.fullmatch(line):
        name, encoded = match.groups()
        data = from_base64(encoded, "signature")
        if len(data) > KEY_ID_BYTES:
            return Signature(name, key_id=data[:KEY_ID_BYTES], value=data[KEY_ID_BYTES:])
    raise VerificationError("format", f"{line[:40]!r} is not a signature line")


def checked_text(data: str | bytes, what: str) -> str:
    """Decode ``data`` as UTF-8, rejecting control characters other than LF. Raises VerificationError."""
    text = data if isinstance(data, str) else data.decode(errors="surrogateescape")
    if len(data) > MAX_TEXT_BYTES:
        raise VerificationError("format", f"not a {what}: the text is larger than {MAX_TEXT_BYTES} bytes")
    if "\r\n" in text:
        raise VerificationError("format", f"the {what} has CRLF line endings; convert them back to LF")
    if _CONTROL.search(text):
        raise VerificationError("format", f"not a {what}: the text contains invalid UTF-8 or control characters")
    return text


def parse_number(text: str, what: str) -> int:
    """Parse an unsigned decimal number with no leading zeros.

    Raises VerificationError, using ``what`` as the field name in the message.
    """
    if not re.fullmatch("0|[1-9][0-9]{0,18}", text) or int(text) > MAX_INT64:
        raise VerificationError("format", f"the {what} {text[:40]!r} is not a number")
    return int(text)


def parse_hash(text: str) -> bytes:
    """Parse a base64-encoded hash. Raises VerificationError."""
    data = from_base64(text, "hash")
    if len(data) != HASH_BYTES:
        raise VerificationError("format", f"the hash {text[:60]!r} is not {HASH_BYTES} bytes long")
    return data


def to_base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def from_base64(text: str, what: str) -> bytes:
    """Decode base64, accepting only the canonical encoding. Raises VerificationError."""
    try:
        data = base64.b64decode(text)
        if to_base64(data) == text:
            return data
    except ValueError:
        pass
    raise VerificationError("format", f"the {what} {text[:40]!r} is not canonical base64")
