"""Builders for core tests: keys, messages, sealed batches and initial states.

All builders are deterministic, so the same arguments always produce the same bytes.
"""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence
from functools import cache
from hashlib import sha256

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from replicad.core.effects import SaltedLeaf
from replicad.core.settings import CoreSettings
from replicad.log.batch import Append, Batch
from replicad.log.block import Arrival, Block, EncodedBlock
from replicad.log.body import decode_records
from replicad.log.keyring import Keyring, TrustedKey
from replicad.log.record import SALT_BYTES, Messages, Records, encode_headers, parse_leaf
from replicad.log.seal import Part, Sealer
from replicad.log.state import StoreState
from replicad.log.tree import Tree
from replicad.log.voters import EpochLists
from replicad.security.signing_key import Signer

CLUSTER = "test"
NODES = ("n1", "n2", "n3", "n4", "n5")
WALL_MS = 1_700_000_000_000
HISTORY = "0123456789abcdef"
LISTS = EpochLists(NODES[:3], history=HISTORY)


@cache
def signer(node: str, generation: int = 1) -> Signer:
    """Return the node's fixed Ed25519 test key. Higher generations represent rotated keys."""
    seed = f"test key of {node}"
    if generation > 1:
        seed += f", number {generation}"
    return Signer(node, Ed25519PrivateKey.from_private_bytes(sha256(seed.encode()).digest()))


def node_key(node: str, generation: int = 1, *, until: int | None = None) -> TrustedKey:
    """Return the keyring entry for the node's test key."""
    key = signer(node, generation)
    return TrustedKey(key.key_id, key.verifier, until)


def keyring(nodes: Sequence[str] = NODES, **keys: Sequence[TrustedKey]) -> Keyring:
    """Return a keyring with the test keys of ``nodes``. Keyword arguments override the keys of individual nodes."""
    return Keyring({node: [node_key(node)] for node in nodes} | keys)


def settings(node: str = "n1", *, voters: int = 3, cluster: str = CLUSTER) -> CoreSettings:
    """Return the settings for ``node`` in a cluster made up of the first ``voters`` entries of :data:`NODES`."""
    return CoreSettings(cluster=cluster, node=node, workers=tuple(name for name in NODES[:voters] if name != node))


def vkey(name: str) -> str:
    """Return a public key line derived from ``name``."""
    private_key = Ed25519PrivateKey.from_private_bytes(sha256(name.encode()).digest())
    return Signer(name, private_key).verifier.line


def messages(
    *ids: str,
    payloads: Sequence[bytes] | None = None,
    headers: Sequence[Mapping[str, str]] = (),
) -> Messages:
    """Return messages with these IDs. By default, each payload is derived from the ID."""
    bodies = [b"payload of " + message_id.encode() for message_id in ids] if payloads is None else list(payloads)
    encoded = [encode_headers(message_headers) for message_headers in headers]
    return Messages(list(ids), bodies, encoded, sum(map(len, bodies)) + sum(map(len, encoded)))


def sealer(node: str = "n1", *, cluster: str = CLUSTER, seed: int = 0, generation: int = 1) -> Sealer:
    """Return a sealer with the node's key and seeded salts."""
    salts = random.Random(f"{node} {seed}").randbytes
    return Sealer(cluster, node, signer(node, generation).sign, salts)


class LogBuilder:
    """Builds a log one batch at a time. ``appends`` holds the batches and ``tree`` their Merkle tree."""

    def __init__(self, node: str = "n1", *, epoch: int = 1, seed: int = 0, cluster: str = CLUSTER) -> None:
        self.node = node
        self.epoch = epoch
        self.tree = Tree()
        self.appends: list[Append] = []
        self.time_ms = WALL_MS
        self.generation = 1  # signing key generation
        self.version = 2  # leaf version; records written before release 0.4 use 1
        self._cluster = cluster
        self._seed = seed
        self._sealers: dict[tuple[str, int], Sealer] = {}

    @property
    def size(self) -> int:
        return self.tree.size

    @property
    def last_epoch(self) -> int:
        return self.appends[-1].batch.epoch if self.appends else 0

    def add(self, count: int = 1, *, prefix: str = "m") -> Append:
        """Append a batch of ``count`` messages whose IDs contain their offsets."""
        ids = [f"{prefix}-{offset:06}" for offset in range(self.size, self.size + count)]
        return self.add_messages(messages(*ids))

    def add_messages(self, *batch: Messages, author: str = "anonymous", lists: EpochLists | None = None) -> Append:
        """Append a batch of messages from a single author."""
        return self.add_parts([Part(group, author) for group in batch], lists)

    def add_parts(self, parts: Sequence[Part], lists: EpochLists | None = None) -> Append:
        """Append a batch whose parts may have different authors."""
        self.time_ms += 1
        append = self._sealer().seal(
            parts, tree=self.tree, epoch=self.epoch, time_ms=self.time_ms, lists=lists, version=self.version
        )
        self.appends.append(append)
        return append

    def add_epoch(self, epoch: int, *, node: str | None = None, lists: EpochLists | None = LISTS) -> Append:
        """Append the first record of a new epoch, optionally with ``node`` as the new master.

        ``lists=None`` produces an empty epoch record, as written by release 0.1.
        """
        self.epoch = epoch
        self.node = node or self.node
        payload = lists.encode() if lists else b""
        first = messages(f"replicad:epoch:{epoch}", payloads=[payload])
        return self.add_messages(first, author=f"node:{self.node}", lists=lists)

    def fork(self, node: str | None = None, *, epoch: int | None = None, seed: int = 1) -> LogBuilder:
        """Return an independent copy that can diverge from this log."""
        other = LogBuilder(node or self.node, epoch=epoch or self.epoch, seed=seed, cluster=self._cluster)
        other.tree = self.tree.copy()
        other.appends = list(self.appends)
        other.time_ms = self.time_ms
        return other

    def _sealer(self) -> Sealer:
        key = (self.node, self.generation)
        if key not in self._sealers:
            seed = self._seed + 1000 * (self.generation - 1)
            self._sealers[key] = sealer(self.node, cluster=self._cluster, seed=seed, generation=self.generation)
        return self._sealers[key]


def empty_start() -> StoreState:
    """Return the state of a node with an empty data directory."""
    return StoreState(
        size=0,
        last_epoch=0,
        promised_epoch=0,
        promised_to="",
        greatest_id="",
        commit_size=0,
        epoch_record=None,
        tree=Tree(),
    )


def block_from(records: Records) -> EncodedBlock:
    """Encode consecutive records as a node sends them to a reader."""
    leaves = [parse_leaf(leaf) for leaf in records.leaves]
    ids = [leaf.id.encode() for leaf in leaves]
    arrivals = [Arrival(leaf.version, leaf.epoch, leaf.time_ms, leaf.author.encode()) for leaf in leaves]
    headers = records.headers or [b""] * len(leaves)
    return Block(leaves[0].offset, ids, headers, records.payloads, arrivals, records.salts).encode()


def salted_leaf(batch: Batch, offset: int) -> SaltedLeaf:
    """Return the leaf and salt of the record at ``offset``, which must be in ``batch``."""
    records = decode_records(batch.body)
    index = offset - batch.first_offset
    salt = records.salts[index * SALT_BYTES : (index + 1) * SALT_BYTES]
    return SaltedLeaf(records.leaves[index], salt)
