"""Select the policy and checkpoints against which a copy of the log is verified.

``verify`` and ``restore`` cannot rely on batch signatures alone, because a single node's key is enough to rewrite a
copy and re-sign its batches.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from replicad.auditor.proof_files import read_checkpoint, read_policy
from replicad.config.model import Config
from replicad.errors import KeyFileError, OutdatedPolicyError, VerificationError
from replicad.log.checkpoint import Checkpoint, cluster_of
from replicad.log.policy import OUTDATED, Policy, PolicyFor, parse_policy
from replicad.security.keyring import historical_policy_of, policy_of
from replicad.storage.trust_anchors import TrustAnchors


def gather_trust_anchors(
    config: Config | None, policy_files: Sequence[Path], checkpoint_files: Sequence[Path]
) -> TrustAnchors:
    """Load the policies and checkpoints supplied by the operator. Raises KeyFileError, VerificationError or OSError.

    Args:
        config: Supplies the current keys for verifying checkpoints if ``policy_files`` is empty.
        policy_files: The trusted policies. A checkpoint is valid if it satisfies any of them. If any are specified,
            verification requires a valid checkpoint.
        checkpoint_files: Checkpoints that were stored separately from the copy of the log. The copy must contain all
            records covered by these checkpoints.
    """
    kept = {str(path): read_checkpoint(path) for path in checkpoint_files}
    if policy_files:
        policies = [fixed_policy(read_policy(path).policy) for path in policy_files]
        return TrustAnchors(policies, is_required=True, kept=kept)
    if config is not None:
        return TrustAnchors([partial(config_policy, config)], kept=kept)
    return TrustAnchors(kept=kept)


def fixed_policy(policy: Policy) -> PolicyFor:
    """Return a policy selector that returns ``policy`` for every checkpoint. Used for policies loaded from files."""
    return lambda _checkpoint: policy


def config_policy(config: Config, checkpoint: Checkpoint) -> Policy:
    """Build a policy for the checkpoint's log from the currently configured keys.

    Raises:
        OutdatedPolicyError: The checkpoint predates a key rotation or membership change. Retired keys are not trusted,
            because the config does not record whether they were compromised.
        VerificationError: The checkpoint is for another cluster or was not signed by a majority of the nodes.
    """
    if cluster_of(checkpoint.origin) != config.cluster:
        raise VerificationError(
            "origin", f"the checkpoint belongs to log {checkpoint.origin[:200]!r}, not to cluster {config.cluster}"
        )
    policy = parse_policy(policy_of(config, checkpoint.origin))
    if policy.is_missing_signatures(checkpoint):
        with suppress(KeyFileError):  # the config lists more retired keys than a policy can hold
            parse_policy(historical_policy_of(config, checkpoint.origin)).verify(checkpoint)
            raise OutdatedPolicyError(
                OUTDATED,
                "the checkpoint was signed with keys that have since been retired or that belong to former voters",
            )
    return policy
