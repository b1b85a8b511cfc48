"""The ``replicad-cli checkpoint`` command. :mod:`replicad.auditor.auditor` implements ``--state``."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

import click

from replicad.admin.status import fetch_statuses
from replicad.auditor.auditor import AuditAlarm, Auditor, AuditResult, Removals, check_removals
from replicad.auditor.exported import compare_with_cluster, read_exported
from replicad.auditor.proof_files import read_policy
from replicad.cli.connect import DEFAULT_TIMEOUT, make_sync_client, node_addresses, run_with_client
from replicad.cli.errors import verification_failure
from replicad.cli.options import OutputPath, Session, common_options, epilog, period, timeout_option
from replicad.cli.output import Output
from replicad.cli.proofs import cosigners_option, policy_option, proof_option
from replicad.client import AsyncClient, Checkpoint, Status
from replicad.log.policy import Cosigned
from replicad.text.human import count_text, escape_text, second_text
from replicad.text.units import DAY_S

_STRAGGLER_S = 2.0  # how long to wait for the other nodes' start offsets after the first response


@click.command(
    "checkpoint",
    epilog=epilog(
        """\
JSON fields: origin, size, root, checkpoint. --state adds begin (the start
  offset), erasures, old_size and old_begin (null if nothing was compared).
Exit code 10: the log is inconsistent with the saved checkpoint, consistency
  cannot be verified, or records were deleted early; 14: the policy is
  outdated; 15: records were deleted and --keep was not specified; 16: there
  are more erasures than --erased accepts.
With --proof, 10: it comes from another history; 17: retention has made the
  comparison impossible.""",
        """\
Examples:
  # Print the latest checkpoint
  replicad-cli checkpoint

  # Detect tampering by running this regularly from outside the cluster
  replicad-cli checkpoint --policy prod.policy --state prod.checkpoint

  # Do the same for a cluster that may delete records after 400 days
  replicad-cli checkpoint --policy prod.policy --state prod.checkpoint --keep 400d""",
    ),
)
@policy_option("Verify the signatures against this policy.")
@click.option(
    "--state",
    type=OutputPath(),
    metavar="FILE",
    help="Check that the log extends the checkpoint in FILE, then save the new checkpoint there. Requires --policy.",
)
@click.option(
    "--keep",
    "keep_s",
    type=period,
    metavar="PERIOD",
    help="With --state, how long the cluster must retain each record.  [default: REPLICAD_KEEP, else forever]",
)
@click.option(
    "--erased",
    type=click.IntRange(min=0),
    metavar="N",
    help="With --state, accept the first N erasures.  [default: REPLICAD_ERASED, else 0]",
)
@proof_option
@cosigners_option("Number of nodes that must cosign.  [default: as many as --policy requires, else a majority]")
@timeout_option(DEFAULT_TIMEOUT, "How long to wait for the cosignatures.")
@common_options
@click.pass_obj
def command(
    session: Session,
    *,
    policy_file: Path | None,
    state: Path | None,
    keep_s: float | None,
    erased: int | None,
    proof_files: Sequence[Path],
    cosigners: int | None,
    timeout_s: float,
) -> None:
    """Print a signed checkpoint, or check the log against a saved one.

    A saved checkpoint lets you detect any later change to the records that it covers, even by an attacker who holds all
    keys. With --state FILE, the command also records the current log size in FILE.seen, so that later runs can detect
    records that were deleted too early.

    If the log was rewritten or records were deleted early, FILE is left unchanged and the new checkpoint is saved as
    FILE.refused. All later runs fail until you move FILE.refused elsewhere.
    """
    if state is not None and policy_file is None:
        raise click.UsageError("--state requires --policy; create a policy file with `replicad-cli policy`")
    if proof_files and policy_file is None:
        raise click.UsageError("--proof requires --policy, and should be combined with your --state")
    if keep_s is not None and (state is None or keep_s < DAY_S):
        raise click.UsageError("--keep requires --state and must be at least 1d (m means minutes, not months)")
    if keep_s is None and state is not None:
        keep_s = _keep_from_environment()
    if erased is not None and state is None:
        raise click.UsageError("--erased requires --state")
    if erased is None and state is not None:
        erased = _erased_from_environment()
    trusted = read_policy(policy_file) if policy_file else None
    cluster = _Cluster(session, trusted.text if trusted else None, cosigners=cosigners, timeout_s=timeout_s)
    output = Output(session)
    proofs = list(map(read_exported, proof_files))

    def compare_proofs(checkpoint: Checkpoint) -> None:
        if proofs:
            with make_sync_client(session, timeout_s=timeout_s) as client:
                compare_with_cluster(client, checkpoint, proofs)
        for proof in proofs:
            output.note(f"the records in {escape_text(proof.name)} belong to this history")

    if state is None or trusted is None:
        checkpoint = cluster.checkpoint(since=None)
        compare_proofs(checkpoint)
        output.document(checkpoint.note, _fields(checkpoint))
    else:
        result = _audit(Auditor(cluster, state, trusted.policy, keep_s=keep_s))
        compare_proofs(result.checkpoint)
        cosigned = trusted.policy.verify(result.checkpoint)
        check_removals(result.observations, accepted_erasures=erased or 0)
        _show_audit(result, cosigned, output)


def _keep_from_environment() -> float | None:
    """Return REPLICAD_KEEP in seconds, or None if it is unset. Raises click.UsageError if it is invalid."""
    text = os.environ.get("REPLICAD_KEEP")
    if not text:
        return None
    try:
        keep_s = period(text)
    except click.BadParameter as exc:
        raise click.UsageError(f"REPLICAD_KEEP: {exc.message}") from exc
    if keep_s < DAY_S:
        raise click.UsageError("REPLICAD_KEEP must be at least 1d (m means minutes, not months)")
    return keep_s


def _erased_from_environment() -> int:
    """Return REPLICAD_ERASED, or 0 if it is unset. Raises click.UsageError if it is invalid."""
    text = os.environ.get("REPLICAD_ERASED") or "0"
    if not text.isdecimal():
        raise click.UsageError(f"REPLICAD_ERASED must be a number of erasures, not {text!r}")
    return int(text)


class _Cluster:
    """The auditor's view of the cluster, backed by the nodes specified on the command line."""

    def __init__(
        self, session: Session, policy: str | bytes | None, *, cosigners: int | None, timeout_s: float
    ) -> None:
        self._session = session
        self._policy = policy
        self._cosigners = cosigners
        self._timeout_s = timeout_s

    def checkpoint(self, *, since: Checkpoint | None) -> Checkpoint:
        """Fetch the latest checkpoint and verify that it satisfies the policy and extends ``since``."""
        note = since.note if since else None

        async def fetch(client: AsyncClient) -> Checkpoint:
            # Wait briefly for all voters to cosign, in case a later verifier uses a stricter policy.
            return await client.checkpoint(policy=self._policy, since=note, cosigners=self._cosigners, all_voters=True)

        return run_with_client(self._session, fetch, timeout_s=self._timeout_s)

    def removals(self) -> Removals:
        """Return the highest start offset and erasure count among the nodes that respond."""

        async def fetch(client: AsyncClient) -> Removals:
            first = await client.status()  # at least one node must respond, so allow the full timeout
            responses = await fetch_statuses(client.status, node_addresses(self._session), within_s=_STRAGGLER_S)
            statuses = [response for response in (first, *responses.values()) if isinstance(response, Status)]
            return Removals(max(status.begin for status in statuses), max(status.erasures for status in statuses))

        return run_with_client(self._session, fetch, timeout_s=self._timeout_s)


def _audit(auditor: Auditor) -> AuditResult:
    """Run the audit. Raises Failure if the auditor raises an alarm."""
    try:
        return auditor.check()
    except AuditAlarm as alarm:
        remedy = (
            f"keep {auditor.state_file}, {auditor.observations_file}, {auditor.evidence_file} and the policy as "
            "evidence; no records were lost if both checkpoints belong to the same archived history, which you can "
            "check with: replicad-archive verify TARGET --policy POLICY "
            f"--checkpoint {auditor.state_file} --checkpoint {auditor.evidence_file}; "
            "to start over, move the three files away"
        )
        raise verification_failure(alarm, remedy=remedy) from alarm


def _show_audit(result: AuditResult, cosigned: Cosigned, output: Output) -> None:
    observations = result.observations
    fields = {
        **_fields(result.checkpoint),
        "begin": observations.begin,
        "erasures": observations.erasures,
        "old_size": result.old_size,
        "old_begin": result.old_begin,
    }
    output.show_completed(_result_text(result, cosigned), fields)


def _result_text(result: AuditResult, cosigned: Cosigned) -> str:
    records = count_text(result.checkpoint.size, "record")
    if result.old_size is None:
        text = f"saved the first checkpoint ({records}); nothing to compare yet"
    else:
        text = f"consistent: the log has {records} and extends the saved checkpoint of size {result.old_size}"
    begin = result.observations.begin
    if cosigned.cosigners:  # nodes that repeat an old checkpoint pass every other check
        text += f"; cosigned at {second_text(min(cosigned.cosigners.values()))}"
    text += f"\nas reported by the nodes, without proof: start offset {begin}"
    text += f"; {count_text(result.observations.erasures, 'accepted erasure')}"
    if result.old_begin is not None and result.old_begin < begin:
        text += f"\ndeleted: offsets {result.old_begin} to {begin - 1}; no early deletion detected"
    return text


def _fields(checkpoint: Checkpoint) -> dict[str, object]:
    return {
        "origin": checkpoint.origin,
        "size": checkpoint.size,
        "root": checkpoint.root.hex(),
        "checkpoint": checkpoint.note,
    }
