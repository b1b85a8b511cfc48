"""Choose the policy and the checkpoints with which a copy of the log is compared."""

from __future__ import annotations

from replicad.config.model import Config
from replicad.errors import VerificationError
from replicad.log.checkpoint import Checkpoint, cluster_of
from replicad.log.policy import Policy, parse_policy
from replicad.security.keyring import policy_of


def config_policy(config: Config, checkpoint: Checkpoint) -> Policy:
    """Return the policy of the config's current keys for this checkpoint's log. Raises VerificationError."""
    if cluster_of(checkpoint.origin) != config.cluster:
        raise VerificationError("origin", f"it is of the log {checkpoint.origin[:200]!r}, not of {config.cluster}")
    return parse_policy(policy_of(config, checkpoint.origin))
