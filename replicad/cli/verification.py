"""Checkpoint options and result formatting shared by ``verify`` and ``restore``.

A record is reported as *verified* only if a valid checkpoint covers it. Otherwise, it is reported as merely *intact* if
its hashes are consistent, because anyone with a single node's key could have rewritten it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click

from replicad.auditor.trust_anchors import gather_trust_anchors
from replicad.cli.options import FilePath
from replicad.cli.proofs import policies_option
from replicad.config.model import Config
from replicad.errors import ExitCode, KeyFileError
from replicad.log.checkpoint import cluster_of
from replicad.log.order_book import parse_erasure_key
from replicad.log.policy import OUTDATED, Policy
from replicad.storage.trust_anchors import TRUNCATED, TrustAnchors
from replicad.text.human import count_text, second_text
from replicad.text.proofs import cosigners_fields, cosigners_text

if TYPE_CHECKING:  # replicad-archive must start without the storage libraries
    from replicad.storage.verify import VerificationReport

_Function = TypeVar("_Function", bound=Callable[..., Any])

#: Exit codes for checks that can fail after routine maintenance. Any other failure indicates tampering or corruption.
INCONCLUSIVE = {OUTDATED: ExitCode.POLICY_OUTDATED, TRUNCATED: ExitCode.DROPPED}
NEWER_CHECKPOINT = "use a newer --checkpoint, or check this one against the archive with `replicad-archive verify`"


def evidence_options(function: _Function) -> _Function:
    """Add --policy and --checkpoint, passed as ``policy_files`` and ``checkpoint_files``."""
    function = click.option(
        "--checkpoint",
        "checkpoint_files",
        type=FilePath(),
        multiple=True,
        metavar="FILE",
        help="A separately stored checkpoint whose records the copy must contain. Can be repeated.",
    )(function)
    return policies_option(
        "Verify checkpoints against this policy, and fail if none is valid. Can be repeated.  "
        "[default: a majority of the config's voters]"
    )(function)


def trust_anchors_of(
    config: Config | None, policy_files: Sequence[Path], checkpoint_files: Sequence[Path]
) -> TrustAnchors:
    """Load the given policies and checkpoints. Raises click.UsageError, KeyFileError, VerificationError, OSError."""
    trust_anchors = gather_trust_anchors(config, policy_files, checkpoint_files)
    if trust_anchors.kept and not trust_anchors.policies:
        raise click.UsageError("--checkpoint requires --policy or --config")
    return trust_anchors


def parse_erasure_keys(context: click.Context, parameter: click.Parameter, lines: Sequence[str]) -> list[str]:
    try:
        return list(map(parse_erasure_key, lines))
    except KeyFileError as exc:
        raise click.BadParameter(f"{exc}; copy a line from the nodes' erasure_keys", context, parameter) from exc


def origins_of(policies: Sequence[Policy]) -> list[str]:
    """Return the origins of the logs listed in the policies."""
    return sorted({key.name for policy in policies for key in policy.logs})


def trusted_cluster(policies: Sequence[Policy], config: Config | None) -> str:
    """Return the cluster name from the policies and config.

    Raises click.UsageError if neither was specified, or if they refer to different clusters.
    """
    clusters = set(map(cluster_of, origins_of(policies)))
    if config:
        clusters.add(config.cluster)
    if not clusters:
        raise click.UsageError("Specify --policy or --config.")
    if len(clusters) > 1:
        raise click.UsageError(
            f"The specified keys belong to several clusters ({', '.join(sorted(clusters))}); specify keys for a "
            "single cluster."
        )
    return clusters.pop()


def records_text(report: VerificationReport) -> str:
    """Format a copy's record count and start offset."""
    kept = count_text(max(0, report.records - report.begin), "record")
    return f"{kept} from offset {report.begin}" if report.begin else kept


def proof_text(report: VerificationReport) -> str:
    """Describe which records in an intact copy of the log have also been verified against a checkpoint."""
    proof = report.proof
    if proof.cosigned is None:
        return f"intact but not verified: the copy may be incomplete or rewritten; {proof.remark}"
    _, cosigners, nodes = proof.cosigned
    when = f" as of {second_text(min(cosigners.values()))}" if cosigners else ""
    parts = [f"verified up to offset {proof.size - 1}{when}, by {cosigners_text(cosigners, nodes)}"]
    unproved = report.records - proof.size
    if unproved:
        verb = "is" if unproved == 1 else "are"
        parts.append(f"{count_text(unproved, 'later record')} {verb} intact but not verified")
    for name in proof.unverified:
        parts.append(f"{name} matches, but its signatures were not verified (pass the --policy in effect at the time)")
    if not proof.was_kept:
        parts.append("to confirm that the copy is complete, pass a separately stored checkpoint with --checkpoint")
    return "; ".join(parts)


def proof_fields(report: VerificationReport) -> dict[str, object]:
    """Return the JSON equivalent of :func:`proof_text`."""
    cosigned = report.proof.cosigned
    return {
        "proved": report.ok and cosigned is not None and report.proof.size == report.records,
        "proved_size": report.proof.size,
        "origin": cosigned.checkpoint.origin if cosigned else None,
        "cosigners": cosigners_fields(cosigned.cosigners) if cosigned else {},
    }
