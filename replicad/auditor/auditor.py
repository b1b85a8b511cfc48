"""Detect rewrites of the log and early deletion of records. See docs/use/auditor.md.

Each auditor run:

1. fetches the latest checkpoint, with a consistency proof against the saved checkpoint;
2. records the time, the log size and any change in the start offset, which :mod:`replicad.auditor.observations` uses to
   detect early deletion, and the number of erasures;
3. saves the new checkpoint.

If step 1 or 2 detects a violation, the auditor keeps the saved checkpoint and writes the new one to a separate evidence
file. Every run fails while the evidence file exists, so an alarm never clears automatically.

An inconsistent checkpoint raises an alarm only if enough nodes have cosigned it. In contrast, a single node's response
can raise a deletion alarm, because deletions are detected from data that is never signed: the start offset, or an error
stating that a proof is no longer available.
"""

from __future__ import annotations

import contextlib
import os
import time
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple, Protocol

from replicad.auditor.observations import Drop, Observation, Observations, observations_of
from replicad.auditor.proof_files import read_checkpoint
from replicad.errors import (
    CommandRejected,
    ExitCode,
    OffsetExpired,
    OutdatedPolicyError,
    PeerError,
    ServiceError,
    VerificationError,
)
from replicad.files import replace_atomically, take_lock
from replicad.log.checkpoint import Checkpoint, parse_checkpoint
from replicad.log.policy import Policy
from replicad.text.human import count_text
from replicad.text.units import period_text

_MODE = 0o644  # checkpoints contain no secrets


class Removals(NamedTuple):
    """What the nodes report having removed from the log. Neither value is signed."""

    begin: int  # the start offset
    erasures: int  # the number of committed erasure orders


class AuditedCluster(Protocol):
    """The cluster operations that the auditor needs. Both methods are blocking and may raise ServiceError."""

    def checkpoint(self, *, since: Checkpoint | None) -> Checkpoint:
        """Return the latest checkpoint.

        Raises VerificationError unless it satisfies the policy and is consistent with ``since``.
        """

    def removals(self) -> Removals:
        """Return the highest start offset and erasure count among the reachable nodes."""


class AuditAlarm(VerificationError):
    """Raised when the log contradicts what the auditor saw earlier. The evidence is saved in the auditor's files."""


class AuditResult(NamedTuple):
    """The result of a successful audit. On the auditor's first run, ``old_size`` and ``old_begin`` are None."""

    checkpoint: Checkpoint
    observations: Observations  # ``drops`` lists deletions not yet checked against a retention period
    old_size: int | None
    old_begin: int | None


class Auditor:
    """Checks a cluster against the state saved by earlier audits.

    Args:
        cluster: The cluster to check.
        state_file: The path of the saved checkpoint. The auditor's other files are stored next to it.
        policy: The policy that ``cluster`` uses to verify checkpoints.
        keep_s: The required retention period, in seconds. If None, the auditor cannot tell whether a deletion was
            early, so deletions remain in the result's ``observations.drops`` until a later audit specifies a period.
            :func:`check_removals` reports these unchecked deletions with a dedicated exit code.
    """

    def __init__(self, cluster: AuditedCluster, state_file: Path, policy: Policy, *, keep_s: float | None) -> None:
        self.state_file = state_file
        self.observations_file = state_file.with_name(f"{state_file.name}.seen")
        self.evidence_file = state_file.with_name(f"{state_file.name}.refused")
        self._lock_file = state_file.with_name(f"{state_file.name}.lock")
        self._cluster = cluster
        self._policy = policy
        self._keep_s = keep_s

    def check(self) -> AuditResult:
        """Run the check once.

        Raises:
            AuditAlarm: This run or an earlier one detected a rewrite or an early deletion.
            VerificationError: The response is inconclusive, for example because the policy is wrong or outdated.
            CommandRejected: The observations file is corrupt.
            ServiceError: The cluster is unavailable.
        """
        # If two runs overlapped, the slower one could replace the saved checkpoint with an older one.
        lock = take_lock(self._lock_file, protects=self.state_file)
        try:
            return self._check_and_save()
        finally:
            os.close(lock)

    def _check_and_save(self) -> AuditResult:
        if os.path.lexists(self.evidence_file):
            text = f"an earlier run found that the log contradicts {self.state_file} or that records were deleted early"
            raise AuditAlarm("consistency", text)
        saved = read_checkpoint(self.state_file) if os.path.lexists(self.state_file) else None
        # Read the clock before the request, so that all records beyond the returned checkpoint are newer than this
        # time.
        requested_at_s = int(time.time())
        try:
            checkpoint = self._successor_of(saved)
        except OutdatedPolicyError as error:
            # The cluster's keys have changed, so every run fails until the policy is updated. Record the observation
            # anyway, because records could be deleted early in the meantime.
            if saved:
                self._add_observation(parse_checkpoint(error.checkpoint), requested_at_s, self._saved_observations())
            raise
        earlier = self._saved_observations() if saved else None
        observations = self._add_observation(checkpoint, requested_at_s, earlier)
        replace_atomically(self.state_file, checkpoint.note.encode(), mode=_MODE)
        return AuditResult(
            checkpoint,
            observations,
            old_size=saved.size if saved else None,
            old_begin=earlier.begin if earlier else None,
        )

    def _successor_of(self, saved: Checkpoint | None) -> Checkpoint:
        """Return the latest checkpoint after verifying that it is consistent with the saved one."""
        try:
            return self._cluster.checkpoint(since=saved)
        except OffsetExpired as error:
            # Treat a missing proof as an alarm. Otherwise a cluster could hide a rewrite by claiming to have deleted
            # the records needed for the proof.
            text = (
                f"the log cannot be compared with {self.state_file}: the cluster has deleted records that are newer "
                f"than that checkpoint ({error.message})"
            )
            # The error does not include a checkpoint. Persist the alarm before fetching one, in case that request
            # hangs.
            self._keep_evidence("")
            self._keep_evidence(self._any_checkpoint_text())
            raise AuditAlarm("dropped", text) from error
        except VerificationError as error:
            if not self._proves_rewrite(error, saved):
                raise
            self._keep_evidence(error.checkpoint)
            raise AuditAlarm(error.check, str(error)) from error

    def _proves_rewrite(self, error: VerificationError, saved: Checkpoint | None) -> bool:
        """Return whether the checkpoint in ``error`` proves that the cluster rewrote or replaced the log."""
        origin, _, _ = error.checkpoint.partition("\n")  # the first line of a checkpoint
        is_new_log = saved is not None and error.check == "origin" and origin != saved.origin
        if error.check != "consistency" and not is_new_log:
            return False  # the policy is wrong or outdated
        try:
            self._policy.verify_cosignatures(parse_checkpoint(error.checkpoint))
        except VerificationError:
            return False  # without enough cosignatures, a single node could have forged it
        return True

    def _any_checkpoint_text(self) -> str:
        """Fetch the text of the latest checkpoint, even if the policy rejects it. Return "" if the request fails."""
        try:
            return self._cluster.checkpoint(since=None).note
        except VerificationError as error:
            return error.checkpoint
        except (ServiceError, PeerError):
            return ""

    def _saved_observations(self) -> Observations:
        try:
            return observations_of(self.observations_file.read_bytes())
        # There are no observations yet if the user supplied the initial checkpoint, for example from a backup.
        except FileNotFoundError:
            return Observations()
        except ValueError as exc:
            raise CommandRejected(
                f"{self.observations_file} is corrupt: {exc}",
                exit_code=ExitCode.CONFIG,
                remedy="restore the file from a backup; the observations in it are needed to detect early deletion",
            ) from exc

    def _add_observation(
        self, checkpoint: Checkpoint, requested_at_s: int, earlier: Observations | None
    ) -> Observations:
        """Record the current log size, start offset and erasure count, then save and return the updated observations.

        Raises AuditAlarm if records were deleted early.
        """
        begin, erasures = self._cluster.removals()
        if earlier is None:  # deletions before the first run cannot be checked
            earlier = Observations(begin)
        possible_drop = Drop(int(time.time()), begin)  # ignored unless the start offset has advanced
        observations = earlier.after(Observation(requested_at_s, checkpoint.size), possible_drop)
        observations = replace(observations, erasures=max(erasures, earlier.erasures))
        if self._keep_s is not None:  # otherwise, deletions remain in the result for the caller to report
            if early := observations.early_drop(self._keep_s):
                text = (
                    f"offsets {early.offsets[0]} to {early.offsets[-1]} were deleted at an age of at most "
                    f"{period_text(early.age_s)}, but --keep is {period_text(self._keep_s)}; the log starts at {begin}"
                )
                self._keep_evidence(checkpoint.note)
                raise AuditAlarm("dropped", text)
            observations = observations.with_drops_accepted()  # none was early, so later runs can skip them
        replace_atomically(self.observations_file, observations.encode(), mode=_MODE)
        return observations

    def _keep_evidence(self, checkpoint_text: str) -> None:
        """Write the rejected checkpoint to the evidence file, or create an empty file if none was received.

        All later audits fail until the evidence file is removed.
        """
        with contextlib.suppress(OSError):  # a full disk must not mask the alarm
            replace_atomically(self.evidence_file, checkpoint_text.encode(), mode=_MODE)


def check_removals(observations: Observations, *, accepted_erasures: int) -> None:
    """Raise CommandRejected if records were erased or deleted without the auditor's consent."""
    erasures = observations.erasures
    if erasures > accepted_erasures:
        raise CommandRejected(
            f"record content was erased: the cluster has reported {count_text(erasures, 'erasure')}, and you have "
            f"accepted {accepted_erasures}; the log was not rewritten",
            exit_code=ExitCode.ERASED,
            remedy=f"review the erasure orders with the cluster operator, then specify --erased {erasures}",
            facts={"erasures": erasures},
        )
    if erasures < accepted_erasures:
        raise CommandRejected(
            f"--erased {accepted_erasures} would hide future erasures, because the cluster has reported only "
            f"{erasures}",
            exit_code=ExitCode.USAGE,
            remedy=f"specify --erased {erasures}; it counts erasure orders, not records",
        )
    if observations.drops:
        raise CommandRejected(
            f"offsets {observations.begin} to {observations.last_begin - 1} were deleted; the log was not rewritten",
            exit_code=ExitCode.DROPPED,
            remedy="if the cluster is meant to delete old records, specify the agreed retention period with --keep; "
            "otherwise contact the cluster operator",
            facts={"begin": observations.last_begin},
        )
