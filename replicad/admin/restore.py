"""Restore a node from a backup after checking that the whole cluster is stopped.

:mod:`replicad.storage.restore` verifies and copies the records.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from replicad.address import split_address
from replicad.config.model import Config
from replicad.errors import CommandRejected, ExitCode
from replicad.log.erasure import Order
from replicad.progress import ReportProgress
from replicad.security.keyring import keyring_of
from replicad.storage.evidence import Evidence
from replicad.storage.restore import check_source, restore
from replicad.storage.verify import VerificationReport

_CONNECT_TIMEOUT_S = 2.0  # a node that does not accept a connection within this time is considered stopped


def restore_node(
    config: Config,
    backup: Path,
    *,
    log_id: int,
    evidence: Evidence,
    newer_orders: Sequence[Order],
    unproved: bool,
    progress: ReportProgress,
    warn: Callable[[str], None],
) -> VerificationReport:
    """Verify a backup and install it as the node's log.

    Args:
        config: The node's config. Its data directory must be missing or empty.
        backup: A file created by ``replicad-cli backup``.
        log_id: The new log ID. It must be the same on all restored nodes, or they will not replicate from each other.
        evidence: The policy and checkpoints to verify the backup against.
        newer_orders: Saved erasure orders that the backup may lack.
        unproved: Whether to also restore records that are not covered by a verified checkpoint.
        progress: Receives progress reports.
        warn: Receives problems that do not prevent the restore.

    Returns:
        The verification report. If it contains a fault, nothing was restored.

    Raises:
        CommandRejected: A node in the cluster is running.
        DataDirectoryError: The file is not a backup of this cluster, or the data directory is unusable.
        CorruptionError: The file is corrupt or incomplete.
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
        newer_orders=newer_orders,
        evidence=evidence,
        unproved=unproved,
        progress=progress,
        warn=warn,
    )


def _require_stopped(config: Config) -> None:
    """Raise CommandRejected if any configured node address accepts connections. Requires no credentials."""
    node_at = {}
    for node in config.nodes:
        node_at[node.address] = node.name
        if node.mutual_address:
            node_at[node.mutual_address] = node.name
    with ThreadPoolExecutor(len(node_at)) as pool:
        for address, is_listening in zip(node_at, pool.map(_is_listening, node_at), strict=True):
            if is_listening:
                raise CommandRejected(
                    f"Nothing was restored: {node_at[address]} is listening at {address}",
                    exit_code=ExitCode.CONFIG,
                    remedy="stop all nodes first; "
                    "to replace a single node in a multi-node cluster, start it with an empty data directory instead; "
                    "to restore to a test cluster, change all addresses in `nodes`",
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
