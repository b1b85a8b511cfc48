"""Select the policy and checkpoints against which a copy of the log is verified.

``verify`` and ``restore`` cannot rely on batch signatures alone, because a single node's key is enough to rewrite a
copy and re-sign its batches.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from replicad.admin.proof_files import read_checkpoint, read_policy
from replicad.config.model import Config
from replicad.errors import KeyFileError, OutdatedPolicyError, VerificationError
from replicad.log.checkpoint import Checkpoint, cluster_of
from replicad.log.policy import OUTDATED, Policy, PolicyFor, parse_policy
from replicad.security.keyring import historical_policy_of, policy_of
from replicad.storage.evidence import Evidence


def gather_evidence(config: Config | None, policy_files: Sequence[Path], checkpoint_files: Sequence[Path]) -> Evidence:
    """Load the operator's external evidence. Raises KeyFileError, VerificationError or OSError.

    Args:
        config: Supplies the current keys for verifying checkpoints if ``policy_files`` is empty.
        policy_files: Policies, any one of which may verify a checkpoint. If specified, a valid checkpoint is required.
        checkpoint_files: Checkpoints stored separately from the copy, which must contain the records they cover.
    """
    kept = {str(path): read_checkpoint(path) for path in checkpoint_files}
    if policy_files:
        policies = [fixed_policy(read_policy(path).policy) for path in policy_files]
        return Evidence(policies, is_required=True, kept=kept)
    if config is not None:
        return Evidence([partial(config_policy, config)], kept=kept)
    return Evidence(kept=kept)


def fixed_policy(policy: Policy) -> PolicyFor:
    """Wrap a policy loaded from a file. Unlike one derived from a config, it is the same for every checkpoint."""
    return lambda _checkpoint: policy


def config_policy(config: Config, checkpoint: Checkpoint) -> Policy:
    """Build a policy for the checkpoint's log from the currently configured keys.

    Raises:
        OutdatedPolicyError: The checkpoint predates a key rotation or membership change. Retired keys are not trusted,
            because the config does not record whether they were compromised.
        VerificationError: The checkpoint is for another cluster or was not signed by a majority of the nodes.
    """
    if cluster_of(checkpoint.origin) != config.cluster:
        raise VerificationError("origin", f"it belongs to log {checkpoint.origin[:200]!r}, not to {config.cluster}")
    policy = parse_policy(policy_of(config, checkpoint.origin))
    if policy.is_missing_signatures(checkpoint):
        with suppress(KeyFileError):  # the config lists more retired keys than a policy can hold
            parse_policy(historical_policy_of(config, checkpoint.origin)).verify(checkpoint)
            raise OutdatedPolicyError(
                OUTDATED, "the checkpoint was signed with keys or by voters that have since been retired"
            )
    return policy
