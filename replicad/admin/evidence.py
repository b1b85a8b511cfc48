"""Choose the policy and the checkpoints with which a copy of the log is compared.

A *checkpoint* is the log's name (its *origin*), size and Merkle root, signed by the master and *cosigned* by the nodes.
A *policy* lists the public keys that a verifier trusts, and how many cosignatures it requires. ``verify`` and
``restore`` need them, because one node's key suffices to rewrite a copy and sign its batches again.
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
    """Return what the operator has outside the copy. Raises KeyFileError, VerificationError, OSError.

    Args:
        config: Its current keys verify the checkpoints if there are no ``policy_files``.
        policy_files: Any of these may verify a checkpoint. With them, a copy without a valid checkpoint fails.
        checkpoint_files: Checkpoints that were kept elsewhere. The copy must have their records.
    """
    kept = {str(path): read_checkpoint(path) for path in checkpoint_files}
    if policy_files:
        policies = [fixed_policy(read_policy(path).policy) for path in policy_files]
        return Evidence(policies, is_required=True, kept=kept)
    if config is not None:
        return Evidence([partial(config_policy, config)], kept=kept)
    return Evidence(kept=kept)


def fixed_policy(policy: Policy) -> PolicyFor:
    """Wrap the policy of a file. Unlike a config's policy, it does not depend on the checkpoint."""
    return lambda _checkpoint: policy


def config_policy(config: Config, checkpoint: Checkpoint) -> Policy:
    """Return the policy of the config's current keys for this checkpoint's log.

    Raises:
        OutdatedPolicyError: The checkpoint predates a key rotation or a membership change. Retired keys are not
            trusted, because the config does not say whether they were stolen.
        VerificationError: The checkpoint is for another cluster, or was not signed by a majority of its nodes.
    """
    if cluster_of(checkpoint.origin) != config.cluster:
        raise VerificationError("origin", f"it is of the log {checkpoint.origin[:200]!r}, not of {config.cluster}")
    policy = parse_policy(policy_of(config, checkpoint.origin))
    if policy.lacks_signatures(checkpoint):
        with suppress(KeyFileError):  # the config lists more retired keys than a policy can hold
            parse_policy(historical_policy_of(config, checkpoint.origin)).verify(checkpoint)
            raise OutdatedPolicyError(
                OUTDATED, "the checkpoint was signed with keys or by voters that have since been retired"
            )
    return policy
