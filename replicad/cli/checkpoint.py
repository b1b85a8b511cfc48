"""``replicad-cli checkpoint``. With ``--state``, :mod:`replicad.admin.auditor` does the work.

A *checkpoint* is the log's name (its *origin*), size and Merkle root, signed by the master and *cosigned* by the nodes.
A *policy* lists the public keys that a verifier trusts, and how many cosignatures it requires. The *begin* is the
oldest offset that a log still keeps. A *sighting* is the size that one run has seen, with the time.
"""

from __future__ import annotations

import os
from pathlib import Path

import click

from replicad.admin.auditor import AuditAlarm, Auditor, AuditResult
from replicad.admin.proof_files import read_policy
from replicad.admin.status import ask_all
from replicad.admin.text import count_text
from replicad.cli.connect import DEFAULT_TIMEOUT, node_addresses, run_with_client
from replicad.cli.errors import Failure, verification_failure
from replicad.cli.options import FilePath, Session, common_options, epilog, period, timeout_option
from replicad.cli.output import Output
from replicad.cli.proofs import cosigners_option, policy_option
from replicad.client import AsyncClient, Checkpoint, Status
from replicad.config.units import DAY_S
from replicad.errors import ExitCode

_STRAGGLER_S = 2.0  # for the other nodes to report their begin, after the first one has


@click.command(
    "checkpoint",
    epilog=epilog(
        """\
JSON fields: origin, size, root, checkpoint; with --state also begin, and
  old_size and old_begin (null if nothing was compared).
Exit code 10: the log does not continue the saved checkpoint, cannot prove
  that, or has dropped records early; 14: the policy is outdated; 15: records
  were dropped, and there is no --keep.""",
        """\
Examples:
  # Print the newest checkpoint
  replicad-cli checkpoint

  # Detect a rewrite of the log: run this regularly, outside the cluster
  replicad-cli checkpoint --policy prod.policy --state prod.checkpoint

  # The same for a cluster that may drop records after 400 days
  replicad-cli checkpoint --policy prod.policy --state prod.checkpoint --keep 400d""",
    ),
)
@policy_option("Verify the signatures with this policy.")
@click.option(
    "--state",
    type=FilePath(),
    metavar="FILE",
    help="Check that the log continues the checkpoint in this file, and save the new one there. Requires --policy.",
)
@click.option(
    "--keep",
    "keep_s",
    type=period,
    metavar="PERIOD",
    help="With --state: how long the cluster must keep each record.  [default: REPLICAD_KEEP, else for ever]",
)
@cosigners_option("How many nodes must cosign.  [default: as many as --policy requires, else a majority]")
@timeout_option(DEFAULT_TIMEOUT, "How long to wait for the cosignatures.")
@common_options
@click.pass_obj
def command(
    session: Session,
    *,
    policy_file: Path | None,
    state: Path | None,
    keep_s: float | None,
    cosigners: int | None,
    timeout_s: float,
) -> None:
    """Print the log's signed size and root, or compare them with saved ones.

    Whoever keeps a checkpoint detects any later rewrite of its records, even by somebody who has all keys. FILE.seen
    remembers when the log had which size, which shows whether records were dropped too early.

    After either, the file stays, and the new checkpoint is saved as FILE.refused. The command then fails until you move
    that file away.
    """
    if state is not None and policy_file is None:
        raise click.UsageError("--state requires --policy; `replicad-cli policy` prints one.")
    if keep_s is not None and (state is None or keep_s < DAY_S):
        raise click.UsageError("--keep requires --state, and at least 1d. The unit m is minutes, not months.")
    if keep_s is None and state is not None:
        keep_s = _keep_from_environment()
    trusted = read_policy(policy_file) if policy_file else None
    cluster = _Cluster(session, trusted.text if trusted else None, cosigners=cosigners, timeout_s=timeout_s)
    output = Output(session)
    if state is None or trusted is None:
        checkpoint = cluster.checkpoint(since=None)
        output.document(checkpoint.note, _fields(checkpoint))
    else:
        _audit(Auditor(cluster, state, trusted.policy, keep_s=keep_s), output)


def _keep_from_environment() -> float | None:
    """Return the seconds in REPLICAD_KEEP, or None if it is unset. Raises click.UsageError."""
    text = os.environ.get("REPLICAD_KEEP")
    if not text:
        return None
    try:
        keep_s = period(text)
    except click.BadParameter as exc:
        raise click.UsageError(f"REPLICAD_KEEP: {exc.message}") from exc
    if keep_s < DAY_S:
        raise click.UsageError("REPLICAD_KEEP must be at least 1d. The unit m is minutes, not months.")
    return keep_s


class _Cluster:
    """The auditor's questions, asked of the nodes that the command line names."""

    def __init__(
        self, session: Session, policy: str | bytes | None, *, cosigners: int | None, timeout_s: float
    ) -> None:
        self._session = session
        self._policy = policy
        self._cosigners = cosigners
        self._timeout_s = timeout_s

    def checkpoint(self, *, since: Checkpoint | None) -> Checkpoint:
        """Return the newest checkpoint. The client verifies that it meets the policy, and continues ``since``."""
        note = since.note if since else None

        async def ask(client: AsyncClient) -> Checkpoint:
            # all_voters waits briefly for every node's signature: a later verifier may require more than we do.
            return await client.checkpoint(policy=self._policy, since=note, cosigners=self._cosigners, all_voters=True)

        return run_with_client(self._session, ask, timeout_s=self._timeout_s)

    def begin(self) -> int:
        """Return the oldest offset that all nodes which answer still keep."""

        async def ask(client: AsyncClient) -> int:
            first = await client.status()  # one node must answer, and has the whole timeout for that
            answers = await ask_all(client.status, node_addresses(self._session), within_s=_STRAGGLER_S)
            return max(answer.begin for answer in (first, *answers.values()) if isinstance(answer, Status))

        return run_with_client(self._session, ask, timeout_s=self._timeout_s)


def _audit(auditor: Auditor, output: Output) -> None:
    """Run the auditor's check and print its result. Raises Failure for an alarm, and for a drop without --keep."""
    try:
        result = auditor.check()
    except AuditAlarm as alarm:
        remedy = (
            f"keep {auditor.state_file}, {auditor.observations_file}, {auditor.refused_file} and the policy as evidence; "
            "no record is lost if one history has both checkpoints: replicad-archive verify TARGET --policy POLICY "
            f"--checkpoint {auditor.state_file} --checkpoint {auditor.refused_file}; "
            "to begin again, move the three files away"
        )
        raise verification_failure(alarm, remedy=remedy) from alarm
    sightings = result.sightings
    if sightings.drops:
        raise Failure(
            f"the log has dropped offsets {sightings.begin} to {sightings.last_begin - 1}; it was not rewritten",
            exit_code=ExitCode.DROPPED,
            remedy="if the cluster may drop records, give the agreed period as --keep; otherwise ask its operator",
            facts={"begin": sightings.last_begin},
        )
    fields = {
        **_fields(result.checkpoint),
        "begin": sightings.begin,
        "old_size": result.old_size,
        "old_begin": result.old_begin,
    }
    output.show_completed(_result_text(result), fields)


def _result_text(result: AuditResult) -> str:
    records = count_text(result.checkpoint.size, "record")
    if result.old_size is None:
        text = f"saved the first checkpoint, of {records}; nothing was compared"
    else:
        text = f"consistent: the log has {records}, and continues the saved {result.old_size}"
    begin = result.sightings.begin
    text += f"; it begins at offset {begin}"
    if result.old_begin is not None and result.old_begin < begin:
        text += f"\ndropped: offsets {result.old_begin} to {begin - 1}; no run has seen that they were too young"
    return text


def _fields(checkpoint: Checkpoint) -> dict[str, object]:
    return {
        "origin": checkpoint.origin,
        "size": checkpoint.size,
        "root": checkpoint.root.hex(),
        "checkpoint": checkpoint.note,
    }
