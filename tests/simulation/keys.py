"""Simulated signing keys and key rotation, tracking each node's config and key file separately."""

from __future__ import annotations

from functools import cache
from hashlib import sha256
from typing import TYPE_CHECKING

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from replicad.log.batch import Batch, signed_bytes
from replicad.log.keyring import Keyring, TrustedKey
from replicad.security.signing_key import Signer

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster

INTRODUCED_S = 0.1  # mean delay until a node learns a new public key, which may already be in use by then
ACTIVATED_S = 0.15


@cache
def signer(name: str, generation: int = 1) -> Signer:
    """Return a real but deterministic signing key for a node. Each rotation increments ``generation``."""
    number = f" {generation}" if generation > 1 else ""
    return Signer(name, Ed25519PrivateKey.from_private_bytes(sha256(f"simulated {name}{number}".encode()).digest()))


class RememberingVerifier:
    """A public key that caches its results, so each signature is verified once rather than once per node."""

    def __init__(self, name: str, generation: int) -> None:
        self._verifier = signer(name, generation).verifier
        self._known: dict[tuple[bytes, bytes], bool] = {}

    def verify(self, signature: bytes, statement: bytes) -> bool:
        known = self._known.get((signature, statement))
        if known is None:
            known = self._known[signature, statement] = self._verifier.verify(signature, statement)
        return known


class Keys:
    """All nodes' signing keys. A node signs with a key from its own config, which its peers may not have yet."""

    def __init__(self, cluster: Cluster, names: list[str]) -> None:
        self._cluster, self._world = cluster, cluster.world
        # All keys so far, by node.
        self.made = {name: [TrustedKey("1", RememberingVerifier(name, 1))] for name in names}
        self._known = {name: dict.fromkeys(names, 1) for name in names}  # how many of them each config lists
        self._used = dict.fromkeys(names, 1)  # the generation in each node's key file

    def ring(self, name: str) -> Keyring:
        """Return the keys in this node's config, newest first."""
        known = self._known[name]
        return Keyring({each: list(reversed(keys[: known[each]])) for each, keys in self.made.items()})

    def signer(self, name: str) -> Signer:
        """Return the key in this node's key file."""
        return signer(name, self._used[name])

    def rotate(self) -> None:
        """Rotate a random node's key. All peers learn the new key eventually, but the node may use it sooner."""
        world = self._world
        name = world.rng.choice(list(self.made))
        generation = len(self.made[name]) + 1
        if self._used[name] != generation - 1 or any(known[name] != generation - 1 for known in self._known.values()):
            return  # the previous rotation is still in progress
        world.log("operator", "REPLACES the key of", name)
        self.made[name].append(TrustedKey(str(generation), RememberingVerifier(name, generation)))
        for other in self.made:
            world.after(world.around(INTRODUCED_S), self._introduce, other, name)
        world.after(world.around(ACTIVATED_S), self._activate, name)

    def replace_at_once(self, name: str, *, unknown_to: str) -> None:
        """Replace a node's key, but leave one node's config outdated."""
        generation = len(self.made[name]) + 1
        self.made[name].append(TrustedKey(str(generation), RememberingVerifier(name, generation)))
        for other in self.made:
            if other != unknown_to:
                self._introduce(other, name)
        self._activate(name)

    def _introduce(self, node: str, name: str) -> None:
        self._known[node][name] = len(self.made[name])
        self._cluster.nodes[node].reload()

    def _activate(self, name: str) -> None:
        if self._known[name][name] < len(self.made[name]):
            self._world.after(self._world.around(ACTIVATED_S), self._activate, name)
            return
        self._used[name] = len(self.made[name])
        self._cluster.nodes[name].reload()

    def finish(self) -> None:
        """Distribute all outstanding public keys to every node."""
        for node in self.made:
            for name in self.made:
                if self._known[node][name] < len(self.made[name]):
                    self._introduce(node, name)

    def retired(self) -> Keyring:
        """Return the final keyring, in which each former key is valid through the last batch that it signed."""
        batches = self._cluster.checker.committed.batches
        rings = {}
        for name, keys in self.made.items():
            ends = [
                max((each.end for each in batches if each.signer == name and self._signed(key, each)), default=0)
                for key in keys
            ]
            former = [TrustedKey(key.key_id, key.verifier, end) for key, end in zip(keys, ends, strict=True)][:-1]
            rings[name] = [keys[-1], *reversed(former)]
        return Keyring(rings)

    def _signed(self, key: TrustedKey, batch: Batch) -> bool:
        return key.verifier.verify(batch.signature, signed_bytes(batch, cluster=self._cluster.name))
