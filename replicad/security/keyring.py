"""Create the keyring that verifies batches, and the policy that verifies checkpoints, from the keys in a config."""

from __future__ import annotations

from collections.abc import Iterator

from replicad.config.model import Config, Node
from replicad.log.keyring import Keyring, NodeKey
from replicad.log.policy import policy_text
from replicad.log.public_key import Verifier, parse_vkey
from replicad.log.voters import VoterList, commit_quorum


def node_key(line: str, until: int | None = None) -> NodeKey:
    """Return the key of a public line, valid up to the offset ``until``. Raises KeyFileError."""
    verifier = parse_vkey(line)
    return NodeKey(verifier.key_id.hex(), verifier, until)


def keys_of(node: Node) -> list[NodeKey]:
    """Return all keys that a node has or had, newest first."""
    former = [node_key(former.public_key, former.until) for former in node.former_keys]
    return [node_key(node.public_key), *former]


def keys_by_node(config: Config) -> dict[str, list[NodeKey]]:
    """Return the keys of the nodes in a config, including former nodes."""
    left = {node.name: [node_key(each.public_key, each.until) for each in node.keys] for node in config.former_nodes}
    return left | {node.name: keys_of(node) for node in config.nodes}


def public_lines(config: Config) -> Iterator[str]:
    """Yield all public keys in a config, also former ones."""
    for node in config.nodes:
        yield node.public_key
        yield from (former.public_key for former in node.former_keys)
    for left in config.former_nodes:
        yield from (key.public_key for key in left.keys)


def keyring_of(config: Config) -> Keyring:
    """Return the keyring of all nodes in a config."""
    return Keyring(keys_by_node(config))


def current_keys(node: Node) -> list[Verifier]:
    """Return the keys with which a node may sign today: more than one during a rotation."""
    former = [each.public_key for each in node.former_keys if each.until is None]
    return [parse_vkey(line) for line in (node.public_key, *former)]


def policy_of(config: Config, origin: str, *, voters: VoterList = (), cosigners: int = 0) -> str:
    """Return the policy for a log of this cluster. By default it requires a majority of the config's voters."""
    keys = {node.name: current_keys(node) for node in config.nodes if (node.name in voters if voters else node.voter)}
    return policy_text(origin, config.cluster, keys, cosigners=cosigners or commit_quorum(len(keys)))
