"""Lets operator tools connect to the cluster with the local node's credentials."""

from __future__ import annotations

import time

from replicad.config.live import LiveConfig
from replicad.config.model import Config
from replicad.process.logger import get_logger
from replicad.services.repair import RepairClient
from replicad.transport import tls


def repair_client(config: Config) -> RepairClient:
    """Return a client that fetches batches and checkpoints from the cluster, with this node's credentials."""
    identity = tls.load(config, now_s=time.time())
    if identity is None:
        return RepairClient(config, tls=None)
    return RepairClient(config, tls=tls.NodeTls(LiveConfig(config), identity, log=get_logger("replicad")))
