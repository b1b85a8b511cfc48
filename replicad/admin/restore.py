"""Restore a node from a backup, but only while its whole cluster is stopped.

:mod:`replicad.storage.restore` verifies and copies the records.

A *checkpoint* is the log's name (its *origin*), size and Merkle root, signed by the master and *cosigned* by the nodes.
A *policy* lists the public keys that a verifier trusts, and how many cosignatures it requires.
"""

from __future__ import annotations

import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from replicad.address import split_address
from replicad.config.model import Config
from replicad.errors import CommandRejected, ExitCode
from replicad.security.keyring import keyring_of
from replicad.storage.evidence import Evidence
from replicad.storage.restore import check_source, restore
from replicad.storage.verify import VerificationReport

_CONNECT_TIMEOUT_S = 2.0  # a node that accepts no connection in this time counts as stopped


def restore_node(
    config: Config, backup: Path, *, log_id: int, evidence: Evidence, unproved: bool
) -> VerificationReport:
    """Verify a backup, and make it the log of the config's node.

    Args:
        config: The config of the node. Its data directory must be missing or empty.
        backup: A file of ``replicad-cli backup``.
        log_id: The same new number on all restored nodes. They never follow a node with another one.
        evidence: The policy and the checkpoints that must prove the backup.
        unproved: Also restore records that no checkpoint proves.

    Returns:
        The result of the verification. If it has a fault, nothing was restored.

    Raises:
        CommandRejected: A node of the cluster runs.
        DataDirectoryError: The file is not a backup of this cluster, or the data directory cannot be used.
        CorruptionError: The file is damaged or incomplete.
    """
    check_source(backup, config.cluster)
    _require_stopped(config)
    return restore(
        backup,
        Path(config.data_dir),
        cluster=config.cluster,
        node=config.node,
        log_id=log_id,
        leads=config.role == "master",
        keyring=keyring_of(config),
        evidence=evidence,
        unproved=unproved,
    )


def _require_stopped(config: Config) -> None:
    """Raise CommandRejected if an address of a configured node accepts a connection. This needs no credentials."""
    node_at = {}
    for node in config.nodes:
        node_at[node.address] = node.name
        if node.mutual_address:
            node_at[node.mutual_address] = node.name
    with ThreadPoolExecutor(len(node_at)) as pool:
        for address, is_listening in zip(node_at, pool.map(_is_listening, node_at), strict=True):
            if is_listening:
                raise CommandRejected(
                    f"Nothing was restored: {node_at[address]} answers at {address}",
                    exit_code=ExitCode.CONFIG,
                    remedy="stop all nodes first; "
                    "to replace one of several nodes, start it with an empty data directory; "
                    "for a test cluster, change all addresses under nodes",
                )


def _is_listening(address: str) -> bool:
    host_and_port = split_address(address)
    if host_and_port is None:
        return False
    try:
        socket.create_connection(host_and_port, timeout=_CONNECT_TIMEOUT_S).close()
    except OSError:
        return False
    return True
