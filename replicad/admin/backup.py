"""Back up a running node, along with a checkpoint against which the backup can be verified.

The checkpoint is optional because backups must also work when no majority is available to sign one.
:mod:`replicad.storage.backup` copies the records.
"""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from replicad.admin.peers import cluster_checkpoint, peer_config
from replicad.config.model import Config
from replicad.errors import ReplicadError
from replicad.files import is_dir
from replicad.log.checkpoint import Checkpoint
from replicad.progress import ReportProgress
from replicad.security.keyring import keyring_of
from replicad.storage.backup import Backup, back_up


class BackupResult(NamedTuple):
    """A finished backup."""

    backup: Backup
    why_no_checkpoint: str  # "" if the backup includes a checkpoint
    is_behind: bool  # the cluster has committed records that the backup lacks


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
    why_none = ""
    has_cluster_answered = False

    def get_checkpoint() -> Checkpoint | None:
        nonlocal why_none, has_cluster_answered
        has_cluster_answered = True
        why_none = "this node is missing records covered by the cluster's checkpoint"  # if the backup omits it
        try:
            return cluster_checkpoint(peer_config(config_file)).checkpoint
        except ReplicadError as error:
            why_none = str(error)
            has_cluster_answered = False
            return None

    backup = back_up(
        Path(config.data_dir),
        target,
        cluster=config.cluster,
        keyring=keyring_of(config),
        get_checkpoint=get_checkpoint,
        reserve_bytes=config.limits.disk_reserve,
        progress=progress,
    )
    if backup.checkpoint:
        return BackupResult(backup, "", is_behind=False)
    return BackupResult(backup, why_none, is_behind=has_cluster_answered)
