"""The public keys that restored nodes need, because they check the signature of each batch.

The archiver stores them in TARGET. Anybody who can write there can change them, so they prove nothing: only the
user's policy decides which records are true.

TARGET is the archive's directory or bucket. A *policy* has the public keys that the user trusts. A *checkpoint* is a
size and Merkle root of the log that the nodes have signed. Records are *proved* if a checkpoint that a policy accepts
covers them. A key's ``line`` is its text form, as in a config.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from io import BytesIO
from typing import NamedTuple

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from replicad.archive.target import Target, find
from replicad.config.model import Config
from replicad.errors import KeyFileError, PeerError, TargetError
from replicad.log.batch import Batch, signed_bytes
from replicad.log.checkpoint import MAX_TEXT_BYTES
from replicad.log.keyring import Keyring
from replicad.log.policy import Policy
from replicad.log.public_key import Verifier, make_verifier, parse_vkey
from replicad.security.keyring import keyring_of, public_lines
from replicad.security.signing_key import Signer

MAX_KEYS = 100  # of one node: each may cost a verification for each batch


def keys_prefix(directory: str) -> str:
    """Return the prefix of the paths with a log's keys. With only "CLUSTER-", it covers all logs of that cluster."""
    return f"_keys/{directory.removeprefix('log=')}"


def store_keys(target: Target, directory: str, lines: Iterable[str]) -> None:
    """Store these public keys, unless TARGET has them. Raises TargetError."""
    content = "".join(f"{line}\n" for line in sorted(lines)).encode()
    # A file is never replaced, so each set of keys gets its own name.
    path = f"{keys_prefix(directory)}-{hashlib.sha256(content).hexdigest()[:16]}.keys"
    if not find(target, path):
        target.create(path, BytesIO(content))


def stored_keys(target: Target, cluster: str) -> Iterator[Verifier]:
    """Yield the keys of a cluster that can be read."""
    with suppress(TargetError):
        for stored in target.list(keys_prefix(f"{cluster}-")):
            # Read the oldest version: the archiver never overwrites a file, so a later one may be somebody else's.
            with suppress(TargetError, KeyFileError), target.open(stored.path, stored.versions[0]) as file:
                content = file.read(MAX_TEXT_BYTES) or b""  # a FIFO in place of the file can return None
                for line in content.decode(errors="replace").splitlines():
                    yield parse_vkey(line)


def policy_keys(policy: Policy) -> list[Verifier]:
    """Return the keys of a policy under the names of their nodes."""
    keys = []
    for witness in policy.witnesses.values():
        _, _, node = witness.name.rpartition("/")
        keys.append(make_verifier(node, witness.public_key))
    return keys


class NeededKey(NamedTuple):
    """An entry of `former_keys` that the config of a restored node needs."""

    node: str
    public_key: str
    until: int  # the key has signed only batches below this offset


class BatchKeys:
    """Finds the key of each batch, and collects those that ``config`` lacks.

    If a key is lost, proved batches are signed again with a new one, which is then forgotten. Signatures of batches
    are no part of the Merkle tree, so all roots, checkpoints and receipts stay valid.
    """

    def __init__(self, cluster: str, candidates: Iterable[Verifier], config: Config | None = None) -> None:
        self._cluster = cluster
        self._configured = keyring_of(config) if config else Keyring({})
        self._candidates: dict[str, list[Verifier]] = {}  # by node; the one that matched last is the first
        self._needed: dict[str, NeededKey] = {}  # by public key
        self.substitutes: dict[str, Signer] = {}  # the new keys that stand in for lost ones, by node
        known = set(public_lines(config)) if config else set()
        for key in candidates:
            keys = self._candidates.setdefault(key.name, [])
            if key.line not in known and len(keys) < MAX_KEYS:
                known.add(key.line)
                keys.append(key)

    @property
    def needed(self) -> list[NeededKey]:
        """The keys that have signed a batch and are not in the config, sorted by node, the newest first."""
        return sorted(self._needed.values(), key=lambda key: (key.node, -key.until))

    def verify_or_sign_again(self, batch: Batch, *, is_proved: bool) -> Batch:
        """Return the batch with a signature by a key of the config, or of :attr:`needed`.

        Args:
            batch: The next batch, in the order of the log.
            is_proved: A checkpoint that the user trusts covers its records, so it may be signed again.

        Raises:
            PeerError: No key matches, and the batch is not proved.
        """
        statement = signed_bytes(batch, cluster=self._cluster)
        try:
            self._configured.check(batch, statement)
            return batch
        except PeerError:
            key = self._key_of(batch, statement)
            if key is None and not is_proved:
                raise
        if key is None:
            if batch.signer not in self.substitutes:
                self.substitutes[batch.signer] = Signer(batch.signer, Ed25519PrivateKey.generate())
            key = self.substitutes[batch.signer].verifier
            batch = replace(batch, signature=self.substitutes[batch.signer].sign(statement))
        self._needed[key.line] = NeededKey(batch.signer, key.line, until=batch.end)
        return batch

    def _key_of(self, batch: Batch, statement: bytes) -> Verifier | None:
        """Return the candidate that has signed the batch, if any."""
        keys = self._candidates.get(batch.signer, [])
        for index, key in enumerate(keys):
            if key.verify(batch.signature, statement):
                keys.insert(0, keys.pop(index))  # the next batch most likely has the same key
                return key
        return None
