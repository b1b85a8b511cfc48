"""The public keys of a cluster's nodes, and the check of a batch's signature against them.

A node may have several keys, because keys are replaced. A former key is valid only below an offset (``until`` in the
config), so that a stolen old key cannot sign new records.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from replicad.errors import PeerError
from replicad.log.batch import Batch


class SignatureCheck(Protocol):
    """What a keyring needs of a public key, such as a :class:`replicad.log.public_key.Verifier`."""

    def verify(self, signature: bytes, statement: bytes) -> bool: ...


@dataclass(frozen=True, slots=True)
class TrustedKey:
    """A node's public key. It is valid for batches that end at or below the size ``until``; for all if that is None."""

    key_id: str
    verifier: SignatureCheck
    until: int | None = None

    def may_sign(self, batch: Batch) -> bool:
        return self.until is None or batch.end <= self.until


class Keyring:
    """The public keys of all nodes. The result of a check depends only on the keys, never on earlier checks."""

    def __init__(self, keys: Mapping[str, Sequence[TrustedKey]]) -> None:
        """``keys`` are the keys of each node, newest first."""
        self._keys = {name: tuple(node_keys) for name, node_keys in keys.items()}
        # Each node's key that matched last. It is tried first, so that most batches need one verification.
        self._matched: dict[str, TrustedKey] = {}

    def check(self, batch: Batch, statement: bytes) -> None:
        """Check that ``batch.signature`` over ``statement`` is by a key of the batch's signer that is valid there.

        Raises PeerError with the reason signer (not a node of the config), revoked (signed with a key of the signer
        that is not valid at these offsets) or signature (no known key of the signer matches).
        """
        keys = self._keys.get(batch.signer)
        if keys is None:
            text = (
                f"the batch at offset {batch.first_offset} is signed by {batch.signer!r}, which is not in this node's"
                " config; if that node has left the cluster, add its public key to former_nodes"
            )
            raise PeerError("signer", text)
        matched = self._matched.get(batch.signer, keys[0])
        if matched.may_sign(batch) and matched.verifier.verify(batch.signature, statement):
            return
        for key in keys:
            if key is not matched and key.may_sign(batch) and key.verifier.verify(batch.signature, statement):
                self._matched[batch.signer] = key
                return
        raise _refusal(batch, statement, keys)


def _refusal(batch: Batch, statement: bytes, keys: Sequence[TrustedKey]) -> PeerError:
    """Return the error for a batch that no valid key has signed."""
    signer = batch.signer
    first = batch.first_offset
    for key in keys:
        if not key.may_sign(batch) and key.verifier.verify(batch.signature, statement):
            text = (
                f"the batch at offsets {first} to {batch.end - 1} is signed with key {key.key_id} of {signer},"
                f" which is valid only below offset {key.until} (until, under former_keys)"
            )
            return PeerError("revoked", text)
    known = ", ".join(key.key_id for key in keys if key.may_sign(batch))
    text = (
        f"the signature of {signer} on the batch at offset {first} matches no key that is valid there ({known});"
        f" if {signer} has a new key, add its public key to this node's config and reload this node;"
        " if it lost its old key, add the old public key to its former_keys"
    )
    return PeerError("signature", text)


class NoKeyring(Keyring):
    """Accepts every signature. For a copy of the log that a checkpoint proves: its root covers all records."""

    def __init__(self) -> None:
        super().__init__({})

    def check(self, batch: Batch, statement: bytes) -> None:
        pass
