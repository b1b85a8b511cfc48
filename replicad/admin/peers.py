"""Lets operator tools connect to the cluster with the local node's credentials."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path

from replicad.auditor.trust_anchors import config_policy
from replicad.config.file import load_config
from replicad.config.live import LiveConfig
from replicad.config.model import Config
from replicad.errors import Unavailable
from replicad.log.checkpoint import Consistency
from replicad.process.logger import get_logger
from replicad.server.services.repair import RepairClient
from replicad.server.transport import tls

_PATIENCE_S = 120.0
_RETRY_S = 1.0


def repair_client(config: Config) -> RepairClient:
    """Return a client that fetches batches and checkpoints from the cluster, with this node's credentials."""
    identity = tls.load(config, now_s=time.time())
    if identity is None:
        return RepairClient(config, tls=None)
    return RepairClient(config, tls=tls.NodeTls(LiveConfig(config), identity, log=get_logger("replicad")))


def peer_config(config_file: Path) -> Config:
    """Load a node's config with the credentials for calling its peers, but without its signing key."""
    return load_config(config_file, signs=False, unused=["PORT"])


def cluster_checkpoint(config: Config, *, old_size: int = 0, patient: bool = False) -> Consistency:
    """Fetch the latest checkpoint and verify it against the configured keys. Raises ReplicadError.

    The result includes an unverified consistency proof from ``old_size``. If ``patient``, a brief outage is waited out,
    so that a restart or a failover does not discard hours of copying.
    """
    deadline = time.monotonic() + (_PATIENCE_S if patient else 0)
    while True:
        try:
            consistency = asyncio.run(repair_client(config).checkpoint(old_size))
        except Unavailable:
            if time.monotonic() >= deadline:
                raise
            time.sleep(_RETRY_S)
        else:
            config_policy(config, consistency.checkpoint).verify(consistency.checkpoint)
            return consistency
