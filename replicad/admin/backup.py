"""Back up a running node, along with a checkpoint against which the backup can be verified.

The checkpoint is optional because backups must also work when no majority is available to sign one.
:mod:`replicad.storage.backup` copies the records.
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
from replicad.progress import ReportProgress
from replicad.security.keyring import keyring_of
from replicad.storage.backup import Backup, back_up

ATTEMPTS = 3


class BackupResult(NamedTuple):
    """A finished backup."""

    backup: Backup
    why_no_checkpoint: str  # "" if the backup includes a checkpoint


def back_up_node(config: Config, config_file: Path, target: Path, progress: ReportProgress) -> BackupResult:
    """Back up a local node's log. Raises the same errors as :func:`replicad.storage.backup.back_up`.

    Args:
        config: The node's config, which need not include credentials.
        config_file: The path of the config. It is reloaded to obtain credentials for the checkpoint request.
        target: The file to create, or a directory in which to create CLUSTER-NODE-TIME.backup.
        progress: Receives progress reports.
    """
    if is_dir(target):
        target /= f"{config.cluster}-{config.node}-{datetime.now(UTC):%Y%m%dT%H%M%SZ}.backup"
    for _ in range(ATTEMPTS - 1):
        try:
            return _back_up_once(config, config_file, target, progress)
        except OffsetExpired:
            continue  # Retention or an erasure overtook the copy. Retry with a newer checkpoint.
    return _back_up_once(config, config_file, target, progress)


def _back_up_once(config: Config, config_file: Path, target: Path, progress: ReportProgress) -> BackupResult:
    checkpoint = None
    why_none = ""
    try:
        checkpoint = _verified_checkpoint(config_file)
    except ReplicadError as error:
        why_none = str(error)
    keyring = keyring_of(config)
    backup = back_up(
        Path(config.data_dir), target, cluster=config.cluster, keyring=keyring, checkpoint=checkpoint, progress=progress
    )
    if checkpoint is not None and backup.checkpoint is None:
        why_none = "this node is missing records covered by the cluster's checkpoint"
    return BackupResult(backup, why_none)


def _verified_checkpoint(config_file: Path) -> Checkpoint:
    """Fetch the latest checkpoint and verify it against the configured keys. Raises ReplicadError."""
    # Nothing is signed here, so the node's signing key is not required.
    config = load_config(config_file, signs=False, unused=["PORT"])
    checkpoint = asyncio.run(repair_client(config).checkpoint())
    config_policy(config, checkpoint).verify(checkpoint)
    return checkpoint
