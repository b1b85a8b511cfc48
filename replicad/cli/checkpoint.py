"""``replicad-cli checkpoint``. With ``--state``, it is the auditor's check (docs/use/auditor.md)."""

from __future__ import annotations

import contextlib
import os
import time
from pathlib import Path

import click

from replicad.admin.proof_files import read_checkpoint, read_policy
from replicad.admin.sightings import Drop, Sighting, Sightings, sightings_of
from replicad.admin.status import ask_all
from replicad.admin.text import count_text
from replicad.cli.connect import DEFAULT_TIMEOUT, make_client, node_addresses, run
from replicad.cli.errors import Failure, verification_failure
from replicad.cli.options import FilePath, Session, common_options, epilog, period, timeout_option
from replicad.cli.output import Output
from replicad.cli.proofs import cosigners_option, policy_option
from replicad.client import Checkpoint, Status
from replicad.config.units import DAY_S, period_text
from replicad.errors import ExitCode, OffsetExpired, OutdatedPolicyError, ServiceError, VerificationError
from replicad.files import replace_atomically, take_lock, write_new
from replicad.log.checkpoint import parse_checkpoint
from replicad.log.policy import Policy

_MODE = 0o644  # a checkpoint has no secret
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
    envvar="REPLICAD_KEEP",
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
    policy_text, policy = read_policy(policy_file) if policy_file else (None, None)
    cluster = _Cluster(session, policy_text, cosigners=cosigners, timeout_s=timeout_s)
    if state is None or policy is None:
        checkpoint = run(cluster.checkpoint(None))
        Output(session).document(checkpoint.note, _fields(checkpoint))
        return
    lock = take_lock(state.with_name(f"{state.name}.lock"))  # a slower run must not save an older checkpoint
    try:
        _Check(cluster, state, policy, keep_s).run(Output(session))
    finally:
        os.close(lock)


class _Cluster:
    """The questions to the cluster."""

    def __init__(
        self, session: Session, policy: str | bytes | None, *, cosigners: int | None, timeout_s: float
    ) -> None:
        self._session = session
        self._policy = policy
        self._cosigners = cosigners
        self._timeout_s = timeout_s

    async def checkpoint(self, since: Checkpoint | None) -> Checkpoint:
        async with make_client(self._session, timeout_s=self._timeout_s) as client:
            note = since.note if since else None
            return await client.checkpoint(policy=self._policy, since=note, cosigners=self._cosigners, all_voters=True)

    async def begin(self) -> int:
        """Return the greatest begin of the nodes that answer."""
        async with make_client(self._session, timeout_s=self._timeout_s) as client:
            first = await client.status()
            answers = await ask_all(client.status, node_addresses(self._session), within_s=_STRAGGLER_S)
        return max(answer.begin for answer in (first, *answers.values()) if isinstance(answer, Status))


class _Check:
    """One run with ``--state``. Its methods raise Failure, VerificationError and ServiceError."""

    def __init__(self, cluster: _Cluster, state: Path, policy: Policy, keep_s: float | None) -> None:
        self._cluster = cluster
        self._policy = policy
        self._keep_s = keep_s
        self._state = state
        self._seen = state.with_name(f"{state.name}.seen")
        self._refused = state.with_name(f"{state.name}.refused")

    def run(self, output: Output) -> None:
        if os.path.lexists(self._refused):
            text = f"an earlier run has found that the log contradicts {self._state}, or has dropped records early"
            raise self._alarm(VerificationError("consistency", text), evidence="")
        saved = read_checkpoint(self._state) if os.path.lexists(self._state) else None
        asked_s = int(time.time())
        try:
            checkpoint = self._successor_of(saved)
        except OutdatedPolicyError as error:
            if saved:  # a change of keys must not hide a drop
                self._note_drops(parse_checkpoint(error.checkpoint), asked_s, self._sightings())
            raise
        before = self._sightings() if saved else None
        sightings = self._note_drops(checkpoint, asked_s, before)
        replace_atomically(self._state, checkpoint.note.encode(), mode=_MODE)
        if sightings.drops:
            raise Failure(
                f"the log has dropped offsets {sightings.begin} to {sightings.last_begin - 1}; it was not rewritten",
                exit_code=ExitCode.DROPPED,
                remedy="if the cluster may drop records, give the agreed period as --keep; otherwise ask its operator",
                facts={"begin": sightings.last_begin},
            )
        fields = _fields(checkpoint) | {
            "begin": sightings.begin,
            "old_size": saved.size if saved else None,
            "old_begin": before.begin if before else None,
        }
        output.show_completed(_result_text(saved, checkpoint, before, sightings), fields)

    def _successor_of(self, saved: Checkpoint | None) -> Checkpoint:
        """Return the newest checkpoint if it continues the saved one."""
        try:
            return run(self._cluster.checkpoint(saved))
        except OffsetExpired as error:
            text = (
                f"the log cannot be compared with {self._state}: the cluster has dropped records that are newer than "
                f"that checkpoint ({error.message})"
            )
            raise self._alarm(VerificationError("dropped", text), evidence=self._any_note()) from error
        except VerificationError as error:
            is_new_log = saved and error.check == "origin" and not error.checkpoint.startswith(f"{saved.origin}\n")
            if error.check != "consistency" and not is_new_log:  # else the policy is wrong, or outdated
                raise
            try:
                self._policy.verify_cosignatures(parse_checkpoint(error.checkpoint))
            except VerificationError:
                raise error from None  # one node can make this up, so it is no evidence
            raise self._alarm(error, evidence=error.checkpoint) from error

    def _any_note(self) -> str:
        """Return the newest checkpoint, whether or not the policy accepts it; "" without an answer."""
        try:
            return run(self._cluster.checkpoint(None)).note
        except VerificationError as error:
            return error.checkpoint
        except ServiceError:
            return ""

    def _sightings(self) -> Sightings:
        try:
            return sightings_of(self._seen.read_bytes())
        except FileNotFoundError:  # the state is of an earlier version, or is a checkpoint that somebody has kept
            return Sightings()
        except ValueError as exc:
            remedy = "put back a copy of it; if you delete it, earlier runs no longer count for drops"
            raise Failure(f"{self._seen} is damaged: {exc}", exit_code=ExitCode.CONFIG, remedy=remedy) from exc

    def _note_drops(self, checkpoint: Checkpoint, asked_s: int, before: Sightings | None) -> Sightings:
        """Save and return the sightings with this run. ``before`` is None at the first one."""
        begin = run(self._cluster.begin())
        sightings = before or Sightings(begin)
        sightings = sightings.after(Sighting(asked_s, checkpoint.size), Drop(int(time.time()), begin))
        if self._keep_s is not None:
            if early := sightings.early_drop(self._keep_s):
                text = (
                    f"the offsets {early.offsets[0]} to {early.offsets[-1]} were dropped at an age of at most "
                    f"{period_text(early.age_s)}, and --keep is {period_text(self._keep_s)}; the log begins at {begin}"
                )
                raise self._alarm(VerificationError("dropped", text), evidence=checkpoint.note)
            sightings = sightings.explained()
        replace_atomically(self._seen, sightings.encode(), mode=_MODE)
        return sightings

    def _alarm(self, error: VerificationError, *, evidence: str) -> Failure:
        """Save the cluster's checkpoint, so that all later runs fail, too. Return the failure."""
        if evidence:
            with contextlib.suppress(OSError):  # the alarm is more important than a full disk
                write_new(self._refused, evidence.encode(), mode=_MODE)
        remedy = (
            f"keep {self._state}, {self._seen}, {self._refused} and the policy as evidence; no record is lost if one "
            f"history has both checkpoints: replicad-archive verify TARGET --policy POLICY --checkpoint {self._state} "
            f"--checkpoint {self._refused}; to begin again, move the three files away"
        )
        return verification_failure(error, remedy=remedy)


def _result_text(saved: Checkpoint | None, checkpoint: Checkpoint, before: Sightings | None, now: Sightings) -> str:
    records = count_text(checkpoint.size, "record")
    if saved is None:
        text = f"saved the first checkpoint, of {records}; nothing was compared"
    else:
        text = f"consistent: the log has {records}, and continues the saved {saved.size}"
    text += f"; it begins at offset {now.begin}"
    if before and before.begin < now.begin:
        text += f"\ndropped: offsets {before.begin} to {now.begin - 1}; no run has seen that they were too young"
    return text


def _fields(checkpoint: Checkpoint) -> dict[str, object]:
    return {
        "origin": checkpoint.origin,
        "size": checkpoint.size,
        "root": checkpoint.root.hex(),
        "checkpoint": checkpoint.note,
    }
