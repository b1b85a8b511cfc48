"""The options with which ``verify`` and ``restore`` compare a copy of the log with checkpoints, and the result."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, TypeVar

import click

from replicad.admin.evidence import config_policy
from replicad.admin.proof_files import read_checkpoint, read_policy
from replicad.admin.text import cosigners_fields, cosigners_text, count_text, second_text
from replicad.cli.options import FilePath
from replicad.cli.proofs import policy_option
from replicad.config.model import Config
from replicad.storage.evidence import Evidence
from replicad.storage.verify import Report

_Function = TypeVar("_Function", bound=Callable[..., Any])


def evidence_options(function: _Function) -> _Function:
    """Add --policy and --checkpoint, passed as ``policy_file`` and ``checkpoint_files``."""
    function = click.option(
        "--checkpoint",
        "checkpoint_files",
        type=FilePath(),
        multiple=True,
        metavar="FILE",
        help="A checkpoint that you have kept elsewhere; the copy must have its records. Can be repeated.",
    )(function)
    return policy_option(
        "Policy that verifies the checkpoints; a copy without a valid one then fails.  [default: a majority of the "
        "config's voters]"
    )(function)


def evidence_of(config: Config | None, policy_file: Path | None, checkpoint_files: Sequence[Path]) -> Evidence:
    """Return the evidence from the options. Raises click.UsageError, KeyFileError, VerificationError, OSError."""
    kept = {str(path): read_checkpoint(path) for path in checkpoint_files}
    if policy_file is not None:
        _, policy = read_policy(policy_file)
        return Evidence(lambda _: policy, is_required=True, kept=kept)
    if config is not None:
        return Evidence(lambda checkpoint: config_policy(config, checkpoint), kept=kept)
    if kept:
        raise click.UsageError("--checkpoint requires --policy or --config.")
    return Evidence()


def proof_text(report: Report) -> str:
    """Return what is proved of an undamaged copy, and what is not."""
    proof = report.proof
    if proof.cosigned is None:
        return f"undamaged, not proved: it may be incomplete or rewritten; {proof.remark}"
    _, cosigners, nodes = proof.cosigned
    when = f" as of {second_text(min(cosigners.values()))}" if cosigners else ""
    parts = [f"proved up to offset {proof.size - 1}{when}, by {cosigners_text(cosigners, nodes)}"]
    if later := report.records - proof.size:
        parts.append(f"{count_text(later, 'later record')} {'is' if later == 1 else 'are'} undamaged, not proved")
    if not proof.was_kept:
        parts.append("only a checkpoint that you have kept elsewhere shows that the copy is complete (--checkpoint)")
    return "; ".join(parts)


def proof_fields(report: Report) -> dict[str, object]:
    """Return :func:`proof_text` as JSON fields."""
    cosigned = report.proof.cosigned
    return {
        "proved": report.ok and cosigned is not None and report.proof.size == report.records,
        "proved_size": report.proof.size,
        "origin": cosigned.checkpoint.origin if cosigned else None,
        "cosigners": cosigners_fields(cosigned.cosigners) if cosigned else {},
    }
