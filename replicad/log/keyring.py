"""Verify batch signatures against the public keys of the cluster's nodes.

Key rotation can leave a node with several keys. A retired key is valid only below its configured ``until`` offset, so
it cannot be used to sign new records if it is stolen.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from copy import copy
from dataclasses import dataclass
from typing import Protocol

from replicad.errors import PeerError
from replicad.log.batch import Batch
from replicad.log.order_book import OrderBook


class SignatureCheck(Protocol):
    """The public key interface required by a keyring; see :class:`replicad.log.public_key.Verifier`."""

    def verify(self, signature: bytes, statement: bytes) -> bool: ...


@dataclass(frozen=True, slots=True)
class TrustedKey:
    """A node's public key. If ``until`` is set, the key is valid only for batches with ``end <= until``."""

    key_id: str
    verifier: SignatureCheck
    until: int | None = None

    def may_sign(self, batch: Batch) -> bool:
        return self.until is None or batch.end <= self.until


class Keyring:
    """The public keys of all nodes. Verification is stateless, so its result never depends on earlier calls."""

    def __init__(
        self, keys: Mapping[str, Sequence[TrustedKey]], order_book: Callable[[], OrderBook] = OrderBook
    ) -> None:
        """``keys`` maps each node name to its keys, newest first.

        Batch signatures do not reveal erasure, so ``order_book`` returns the orders that can currently authorize one.
        """
        self._order_book = order_book
        self.checks_erasures = True
        self._keys = {name: tuple(node_keys) for name, node_keys in keys.items()}
        # Each node's most recently matched key is tried first, so most batches need only one verification.
        self._matched: dict[str, TrustedKey] = {}

    def order_book(self) -> OrderBook:
        """Return the orders that can currently authorize an erasure."""
        return self._order_book()

    def with_order_book(self, book: OrderBook) -> Keyring:
        """Return a copy that checks every erased record against ``book``."""
        keyring = copy(self)
        keyring.checks_erasures = True
        keyring._order_book = lambda: book
        return keyring

    def accepting_erased(self) -> Keyring:
        """Return a copy that accepts every erased record, for callers that check them with an ErasureAudit."""
        keyring = copy(self)
        keyring.checks_erasures = False
        keyring._order_book = OrderBook  # unused now, and the original may not be picklable
        return keyring

    def check(self, batch: Batch, statement: bytes) -> str:
        """Verify ``batch.signature`` over ``statement`` with the signer's keys for this batch, and return the key's ID.

        Raises PeerError with reason "signer" (the node is not in the config), "revoked" (the key is not valid at these
        offsets) or "signature" (none of the signer's known keys match).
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
            return matched.key_id
        for key in keys:
            if key is not matched and key.may_sign(batch) and key.verifier.verify(batch.signature, statement):
                self._matched[batch.signer] = key
                return key.key_id
        raise _signature_error(batch, statement, keys)


def _signature_error(batch: Batch, statement: bytes, keys: Sequence[TrustedKey]) -> PeerError:
    """Build the error that explains why a batch signature was rejected."""
    signer = batch.signer
    first = batch.first_offset
    for key in keys:
        if not key.may_sign(batch) and key.verifier.verify(batch.signature, statement):
            text = (
                f"the batch at offsets {first} to {batch.end - 1} is signed with key {key.key_id} of {signer},"
                f" which is valid only below offset {key.until} (see `until` in former_keys)"
            )
            return PeerError("revoked", text)
    known = ", ".join(key.key_id for key in keys if key.may_sign(batch))
    text = (
        f"{signer}'s signature on the batch at offset {first} matches no key valid at that offset ({known});"
        f" if {signer} has a new key, add its public key to this node's config and reload this node;"
        f" if {signer} lost its old key, add the old public key to its former_keys"
    )
    return PeerError("signature", text)


class NoKeyring(Keyring):
    """A keyring that accepts any signature.

    It is used to verify a copy of the log against a checkpoint, whose Merkle root already authenticates every record.
    """

    def __init__(self) -> None:
        super().__init__({})

    def check(self, batch: Batch, statement: bytes) -> str:
        return ""
