"""Back up a running node, together with a checkpoint of the cluster that proves the copy.

A checkpoint is the log's size and root, signed by a majority of the nodes. A backup must also be possible without a
majority, so it may lack one. :mod:`replicad.storage.backup` copies the records.
"""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from replicad.admin.evidence import config_policy
from replicad.admin.peers import repair_client
from replicad.config.file import load_config
from replicad.config.model import Config
from replicad.errors import OffsetExpired, ReplicadError
from replicad.files import is_dir
from replicad.log.checkpoint import Checkpoint
from replicad.security.keyring import keyring_of
from replicad.storage.backup import Backup, back_up

ATTEMPTS = 3


class BackupResult(NamedTuple):
    """A finished backup."""

    backup: Backup
    why_no_checkpoint: str  # "" if it has one


def back_up_node(config: Config, config_file: Path, target: Path) -> BackupResult:
    """Copy the log of a node on this host. Raises the errors of :func:`replicad.storage.backup.back_up`.

    Args:
        config: The node's config. It needs no credentials.
        config_file: The file of that config. It is read again for the credentials with which to ask the cluster.
        target: A new file, or a directory in which the file is named CLUSTER-NODE-TIME.backup.
    """
    if is_dir(target):
        target /= f"{config.cluster}-{config.node}-{datetime.now(UTC):%Y%m%dT%H%M%SZ}.backup"
    for _ in range(ATTEMPTS - 1):
        try:
            return _back_up_once(config, config_file, target)
        except OffsetExpired:
            continue  # Retention dropped records while we copied them. The next attempt starts at the new begin.
    return _back_up_once(config, config_file, target)


def _back_up_once(config: Config, config_file: Path, target: Path) -> BackupResult:
    checkpoint = None
    why_none = ""
    try:
        checkpoint = _verified_checkpoint(config_file)
    except ReplicadError as error:
        why_none = str(error)
    keyring = keyring_of(config)
    backup = back_up(Path(config.data_dir), target, cluster=config.cluster, keyring=keyring, checkpoint=checkpoint)
    if checkpoint is not None and backup.checkpoint is None:
        why_none = "this node lacks records of the cluster's checkpoint"
    return BackupResult(backup, why_none)


def _verified_checkpoint(config_file: Path) -> Checkpoint:
    """Return the cluster's newest checkpoint, verified with the keys of the config. Raises ReplicadError."""
    # Nothing is signed here, so the config may lack the node's signing key.
    config = load_config(config_file, signs=False, unused=["PORT"])
    checkpoint = asyncio.run(repair_client(config).checkpoint())
    config_policy(config, checkpoint).verify(checkpoint)
    return checkpoint
