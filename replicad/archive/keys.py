"""The public keys that restored nodes need in order to verify batch signatures.

The archiver stores these keys in TARGET, where anyone with write access can change them. They are therefore untrusted:
only the user's policy determines which records are authentic.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Sequence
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
from replicad.log.public_key import Verifier, parse_vkey
from replicad.security.keyring import keyring_of, public_lines
from replicad.security.signing_key import Signer

MAX_KEYS = 100  # per node; each key can cost one signature check per batch


def keys_prefix(directory: str) -> str:
    """Return the path prefix of a log's key files. Pass "CLUSTER-" to match all of a cluster's logs."""
    return f"_keys/{directory.removeprefix('log=')}"


def store_keys(target: Target, directory: str, lines: Iterable[str]) -> None:
    """Store these public keys in TARGET unless they are already there. Raises TargetError."""
    content = "".join(f"{line}\n" for line in sorted(lines)).encode()
    # Files are never replaced, so derive the name from the content.
    path = f"{keys_prefix(directory)}-{hashlib.sha256(content).hexdigest()[:16]}.keys"
    if not find(target, path):
        target.create(path, BytesIO(content))


def stored_keys(target: Target, cluster: str) -> Iterator[Verifier]:
    """Yield a cluster's stored keys, skipping unreadable files."""
    with suppress(TargetError):
        for stored in target.list(keys_prefix(f"{cluster}-")):
            # Read the oldest version. The archiver never overwrites files, so later versions may come from someone
            # else.
            with suppress(TargetError, KeyFileError), target.open(stored.path, stored.versions[0]) as file:
                content = file.read(MAX_TEXT_BYTES) or b""  # a FIFO in place of the file can return None
                for line in content.decode(errors="replace").splitlines():
                    yield parse_vkey(line)


def has_stored_keys(target: Target, cluster: str) -> bool:
    """Return whether an archiver of this cluster has ever used TARGET. Raises TargetError."""
    prefix = keys_prefix(cluster)
    # A longer cluster name can have the same prefix, so strip the log ID, the history and the hash.
    return any(stored.path.rsplit("-", 3)[0] == prefix for stored in target.list(prefix))


class NeededKey(NamedTuple):
    """A `former_keys` entry required in a restored node's config."""

    node: str
    public_key: str
    until: int  # the key has signed only batches below this offset


class BatchKeys:
    """Identifies the key that signed each batch, and tracks which of these keys are missing from ``config``.

    If a batch's public key cannot be found but a trusted checkpoint covers the batch, it is re-signed with a throwaway
    key. This does not invalidate any root, checkpoint or receipt, because batch signatures are not part of the Merkle
    tree.
    """

    def __init__(self, cluster: str, candidates: Iterable[Verifier], config: Config | None = None) -> None:
        self._cluster = cluster
        self._configured = keyring_of(config) if config else Keyring({})
        self._candidates: dict[str, list[Verifier]] = {}  # by node, most recently matched first
        self._needed: dict[str, NeededKey] = {}  # by public key
        self.substitutes: dict[str, Signer] = {}  # replacements for lost keys, by node
        known = set(public_lines(config)) if config else set()
        for key in candidates:
            keys = self._candidates.setdefault(key.name, [])
            if key.line not in known and len(keys) < MAX_KEYS:
                known.add(key.line)
                keys.append(key)

    @property
    def needed(self) -> list[NeededKey]:
        """The keys that signed a batch but are not in the config, sorted by node and then newest first."""
        return sorted(self._needed.values(), key=lambda key: (key.node, -key.until))

    def are_signed_by_one_key(self, run: Sequence[Batch]) -> bool:
        """Return whether the same known key has signed the first and the last of these batches.

        If so, that key is added to :attr:`needed` as if it had signed all of them.
        """
        first, last = (self._any_key_of(batch) for batch in (run[0], run[-1]))
        if first is None or first != last:
            return False
        if isinstance(last, Verifier):
            self._needed[last.line] = NeededKey(last.name, last.line, until=run[-1].end)
        return True

    def _any_key_of(self, batch: Batch) -> str | Verifier | None:
        """Return the ID of the configured key that signed the batch, or else the candidate that did."""
        statement = signed_bytes(batch, cluster=self._cluster)
        with suppress(PeerError):
            return self._configured.check(batch, statement)
        return self._key_of(batch, statement)

    def verify_or_re_sign(self, batch: Batch, *, is_verified: bool) -> Batch:
        """Verify the batch's signature and return the batch, re-signing it if no known key matches.

        If the signing key is not in the config, it is added to :attr:`needed`.

        Args:
            batch: The next batch in log order.
            is_verified: Whether a trusted checkpoint covers the batch. Only such batches may be re-signed.

        Raises:
            PeerError: No key matches, and no trusted checkpoint covers the batch.
        """
        statement = signed_bytes(batch, cluster=self._cluster)
        try:
            self._configured.check(batch, statement)
            return batch
        except PeerError:
            key = self._key_of(batch, statement)
            if key is None and not is_verified:
                raise
        if key is None:
            if batch.signer not in self.substitutes:
                self.substitutes[batch.signer] = Signer(batch.signer, Ed25519PrivateKey.generate())
            key = self.substitutes[batch.signer].verifier
            batch = replace(batch, signature=self.substitutes[batch.signer].sign(statement))
        self._needed[key.line] = NeededKey(batch.signer, key.line, until=batch.end)
        return batch

    def _key_of(self, batch: Batch, statement: bytes) -> Verifier | None:
        """Return the candidate key that signed the batch, if any."""
        keys = self._candidates.get(batch.signer, [])
        for index, key in enumerate(keys):
            if key.verify(batch.signature, statement):
                keys.insert(0, keys.pop(index))  # the next batch probably uses the same key
                return key
        return None
