"""Choose the policy and the checkpoints with which a copy of the log is compared.

A *checkpoint* is the log's name (its *origin*), size and Merkle root, signed by the master and *cosigned* by the nodes.
A *policy* lists the public keys that a verifier trusts, and how many cosignatures it requires. ``verify`` and
``restore`` need them, because one node's key suffices to rewrite a copy and sign its batches again.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path

from replicad.admin.proof_files import read_checkpoint, read_policy
from replicad.config.model import Config
from replicad.errors import VerificationError
from replicad.log.checkpoint import Checkpoint, cluster_of
from replicad.log.policy import Policy, parse_policy
from replicad.security.keyring import policy_of
from replicad.storage.evidence import Evidence


def gather_evidence(config: Config | None, policy_file: Path | None, checkpoint_files: Sequence[Path]) -> Evidence:
    """Return what the operator has outside the copy. Raises KeyFileError, VerificationError, OSError.

    Args:
        config: Its current keys verify the checkpoints if there is no ``policy_file``.
        policy_file: The keys that verify the checkpoints. With it, a copy without a valid checkpoint fails.
        checkpoint_files: Checkpoints that were kept elsewhere. The copy must have their records.
    """
    kept = {str(path): read_checkpoint(path) for path in checkpoint_files}
    if policy_file is not None:
        policy = read_policy(policy_file).policy
        return Evidence(policy_for=lambda _checkpoint: policy, is_required=True, kept=kept)
    if config is not None:
        return Evidence(policy_for=partial(config_policy, config), kept=kept)
    return Evidence(kept=kept)


def config_policy(config: Config, checkpoint: Checkpoint) -> Policy:
    """Return the policy of the config's current keys for this checkpoint's log. Raises VerificationError."""
    if cluster_of(checkpoint.origin) != config.cluster:
        raise VerificationError("origin", f"it is of the log {checkpoint.origin[:200]!r}, not of {config.cluster}")
    return parse_policy(policy_of(config, checkpoint.origin))
