"""The options with which ``verify`` and ``restore`` compare a copy of the log with checkpoints, and the result.

A *checkpoint* is the log's name (its *origin*), size and Merkle root, signed by the master and *cosigned* by the nodes.
A *policy* lists the public keys that a verifier trusts, and how many cosignatures it requires. Records are *proved* if
a valid checkpoint covers them. Others are at best *undamaged*: their hashes fit, but the holder of one node's key could
have rewritten them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, TypeVar

import click

from replicad.admin.evidence import gather_evidence
from replicad.admin.text import cosigners_fields, cosigners_text, count_text, second_text
from replicad.cli.options import FilePath
from replicad.cli.proofs import policies_option
from replicad.config.model import Config
from replicad.errors import ExitCode
from replicad.log.policy import OUTDATED
from replicad.storage.evidence import TRUNCATED, Evidence
from replicad.storage.verify import VerificationReport

_Function = TypeVar("_Function", bound=Callable[..., Any])

#: The checks that fail after routine maintenance, with their exit codes. All others indicate tampering or corruption.
INCONCLUSIVE = {OUTDATED: ExitCode.POLICY_OUTDATED, TRUNCATED: ExitCode.DROPPED}
NEWER_CHECKPOINT = "use a newer --checkpoint, or compare this one with the archive: replicad-archive verify"


def evidence_options(function: _Function) -> _Function:
    """Add --policy and --checkpoint, passed as ``policy_files`` and ``checkpoint_files``."""
    function = click.option(
        "--checkpoint",
        "checkpoint_files",
        type=FilePath(),
        multiple=True,
        metavar="FILE",
        help="A checkpoint that you have kept elsewhere; the copy must have its records. Can be repeated.",
    )(function)
    return policies_option(
        "Policy that verifies the checkpoints; a copy without a valid one then fails. Can be repeated.  "
        "[default: a majority of the config's voters]"
    )(function)


def evidence_of(config: Config | None, policy_files: Sequence[Path], checkpoint_files: Sequence[Path]) -> Evidence:
    """Return the evidence from the options. Raises click.UsageError, KeyFileError, VerificationError, OSError."""
    evidence = gather_evidence(config, policy_files, checkpoint_files)
    if evidence.kept and not evidence.policies:
        raise click.UsageError("--checkpoint requires --policy or --config.")
    return evidence


def records_text(report: VerificationReport) -> str:
    """Return how many records a copy has, and where they begin."""
    kept = count_text(max(0, report.records - report.begin), "record")
    return f"{kept} from offset {report.begin} on" if report.begin else kept


def proof_text(report: VerificationReport) -> str:
    """Return what is proved of an undamaged copy, and what is not."""
    proof = report.proof
    if proof.cosigned is None:
        return f"undamaged, not proved: it may be incomplete or rewritten; {proof.remark}"
    _, cosigners, nodes = proof.cosigned
    when = f" as of {second_text(min(cosigners.values()))}" if cosigners else ""
    parts = [f"proved up to offset {proof.size - 1}{when}, by {cosigners_text(cosigners, nodes)}"]
    unproved = report.records - proof.size
    if unproved:
        verb = "is" if unproved == 1 else "are"
        parts.append(f"{count_text(unproved, 'later record')} {verb} undamaged, not proved")
    for name in proof.unverified:
        parts.append(f"{name} matches, but its signatures were not verified (that needs the --policy of its time)")
    if not proof.was_kept:
        parts.append("only a checkpoint that you have kept elsewhere shows that the copy is complete (--checkpoint)")
    return "; ".join(parts)


def proof_fields(report: VerificationReport) -> dict[str, object]:
    """Return :func:`proof_text` as JSON fields."""
    cosigned = report.proof.cosigned
    return {
        "proved": report.ok and cosigned is not None and report.proof.size == report.records,
        "proved_size": report.proof.size,
        "origin": cosigned.checkpoint.origin if cosigned else None,
        "cosigners": cosigners_fields(cosigned.cosigners) if cosigned else {},
    }
