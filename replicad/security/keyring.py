"""Build a keyring or a policy from the public keys in the config.

The keyring verifies batches, so it contains every key that may have signed one, including retired keys. The policy
verifies checkpoints.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache, partial

from replicad.config.model import Config, NodeEntry
from replicad.log.keyring import Keyring, TrustedKey
from replicad.log.order_book import OrderBook
from replicad.log.policy import policy_text
from replicad.log.public_key import Verifier, parse_vkey
from replicad.log.voters import VoterList, commit_quorum
from replicad.security.order_files import order_book_of


def node_key(line: str, until: int | None = None) -> TrustedKey:
    """Parse a public key in NAME+ID+KEY form. Raises KeyFileError.

    For a retired key, ``until`` is the offset at which the key stops being trusted, so that its signatures are accepted
    on old records but not on new ones. For an active key, ``until`` is None.
    """
    verifier = parse_vkey(line)
    return TrustedKey(verifier.key_id.hex(), verifier, until)


def keys_of(node: NodeEntry) -> list[TrustedKey]:
    """Return a node's current and former keys, newest first."""
    former = [node_key(former.public_key, former.until) for former in node.former_keys]
    return [node_key(node.public_key), *former]


def keys_by_node(config: Config) -> dict[str, list[TrustedKey]]:
    """Return the keys of the nodes in a config, including former nodes."""
    keys = {}
    for former_node in config.former_nodes:
        keys[former_node.name] = [node_key(key.public_key, key.until) for key in former_node.keys]
    for node in config.nodes:
        keys[node.name] = keys_of(node)
    return keys


def public_lines(config: Config) -> Iterator[str]:
    """Yield all public keys in a config, including former keys."""
    for node in config.nodes:
        yield node.public_key
        yield from (former.public_key for former in node.former_keys)
    for former_node in config.former_nodes:
        yield from (key.public_key for key in former_node.keys)


def keyring_of(config: Config, order_book: Callable[[], OrderBook] | None = None) -> Keyring:
    """Return the keyring of all nodes in a config. The default ``order_book`` has only what the config provides."""
    return Keyring(keys_by_node(config), order_book or cache(partial(order_book_of, config)))


def current_keys(node: NodeEntry) -> list[Verifier]:
    """Return the keys that a node may currently sign with. A node has more than one during a key rotation."""
    return [parse_vkey(line) for line in node.signing_keys]


def policy_of(config: Config, origin: str, *, voters: VoterList = (), cosigners: int = 0) -> str:
    """Render a policy file, listing the trusted keys and the number of cosignatures required.

    Args:
        config: The source of the public keys.
        origin: The log's name in checkpoints.
        voters: The nodes to trust. Defaults to the configured voters.
        cosigners: The number of cosignatures required. Defaults to a majority.
    """
    names = voters or [node.name for node in config.nodes if node.voter]
    keys = {node.name: current_keys(node) for node in config.nodes if node.name in names}
    return policy_text(origin, config.cluster, keys, cosigners=cosigners or commit_quorum(len(keys)))


def historical_policy_of(config: Config, origin: str) -> str:
    """Like :func:`policy_of`, but include retired keys and former voters.

    Use this policy only to explain why a checkpoint was rejected, never to accept one.
    """
    keys: dict[str, list[Verifier]] = {}
    for key in map(parse_vkey, public_lines(config)):
        keys.setdefault(key.name, []).append(key)
    return policy_text(origin, config.cluster, keys, cosigners=config.commit_quorum)
