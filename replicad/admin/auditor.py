"""The auditor's check: has the log been rewritten, or has it dropped records early? See docs/use/auditor.md.

A *checkpoint* is the log's name (its *origin*), size and Merkle root, signed by the master and cosigned by the nodes. A
*policy* lists the keys that the auditor trusts. To *drop* records is to delete the oldest ones, as retention does. The
*begin* is the oldest offset that the log still keeps. Each run

1. gets the newest checkpoint, with the proof that it continues the saved one;
2. notes the time and the log's number of records as a *sighting*, and the begin if it has moved. From these notes,
   :mod:`replicad.admin.observations` finds records that were dropped too early;
3. saves the new checkpoint.

If step 1 or 2 finds a fault, the saved checkpoint stays, and the new one is kept beside it as evidence. While that file
exists, every run fails, so the alarm does not go away by itself.

A rewrite is an alarm only if enough nodes have signed it. Nodes sign neither their begin nor a refusal to prove, so for
drops the answer of a single node is enough.
"""

from __future__ import annotations

import contextlib
import os
import time
from pathlib import Path
from typing import NamedTuple, Protocol

from replicad.admin.observations import Drop, Observation, Observations, observations_of
from replicad.admin.proof_files import read_checkpoint
from replicad.config.units import period_text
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

_MODE = 0o644  # a checkpoint has no secret


class AuditedCluster(Protocol):
    """The auditor's questions to the cluster. Both block, and raise ServiceError."""

    def checkpoint(self, *, since: Checkpoint | None) -> Checkpoint:
        """Return the newest checkpoint. Raises VerificationError unless it meets the policy and continues ``since``."""

    def begin(self) -> int:
        """Return the greatest begin of the nodes that answer."""


class AuditAlarm(VerificationError):
    """The log contradicts what the auditor has seen before. The auditor's files are the evidence."""


class AuditResult(NamedTuple):
    """What a run without an alarm has seen. The old values are None at the first run."""

    checkpoint: Checkpoint
    sightings: Observations  # its drops are those that no agreed period explains
    old_size: int | None
    old_begin: int | None


class Auditor:
    """Compares a cluster with what earlier runs have saved.

    Args:
        cluster: The cluster to check.
        state_file: Has the saved checkpoint. The auditor's other files are beside it.
        policy: The same policy with which ``cluster`` verifies checkpoints.
        keep_s: How long the cluster must keep each record. With None, no period is agreed, and no drop is called early
            or accepted. Drops then stay in the result's ``sightings.drops``, for which :mod:`replicad.cli.checkpoint`
            fails with its own exit code, until a run with a period judges them.
    """

    def __init__(self, cluster: AuditedCluster, state_file: Path, policy: Policy, *, keep_s: float | None) -> None:
        self.state_file = state_file
        self.observations_file = state_file.with_name(f"{state_file.name}.seen")
        self.refused_file = state_file.with_name(f"{state_file.name}.refused")
        self._lock_file = state_file.with_name(f"{state_file.name}.lock")
        self._cluster = cluster
        self._policy = policy
        self._keep_s = keep_s

    def check(self) -> AuditResult:
        """Run the check once.

        Raises:
            AuditAlarm: This run or an earlier one has found a rewrite or an early drop.
            VerificationError: The answer proves nothing, for example because the policy is wrong or outdated.
            CommandRejected: The file of the sightings is damaged.
            ServiceError: The cluster does not answer.
        """
        # If two runs overlapped, the slower one could replace the saved checkpoint with an older one.
        lock = take_lock(self._lock_file)
        try:
            return self._check_and_save()
        finally:
            os.close(lock)

    def _check_and_save(self) -> AuditResult:
        if os.path.lexists(self.refused_file):
            text = f"an earlier run has found that the log contradicts {self.state_file}, or has dropped records early"
            raise AuditAlarm("consistency", text)
        saved = read_checkpoint(self.state_file) if os.path.lexists(self.state_file) else None
        asked_at_s = int(time.time())  # before the question, so all records beyond the answer are younger than this
        try:
            checkpoint = self._successor_of(saved)
        except OutdatedPolicyError as error:
            # The cluster has new keys, and each run fails until the policy is updated. Records could be dropped early
            # in that time, so the sighting is still noted.
            if saved:
                self._add_sighting(parse_checkpoint(error.checkpoint), asked_at_s, self._saved_sightings())
            raise
        earlier = self._saved_sightings() if saved else None
        sightings = self._add_sighting(checkpoint, asked_at_s, earlier)
        replace_atomically(self.state_file, checkpoint.note.encode(), mode=_MODE)
        return AuditResult(
            checkpoint,
            sightings,
            old_size=saved.size if saved else None,
            old_begin=earlier.begin if earlier else None,
        )

    def _successor_of(self, saved: Checkpoint | None) -> Checkpoint:
        """Return the newest checkpoint if it continues the saved one."""
        try:
            return self._cluster.checkpoint(since=saved)
        except OffsetExpired as error:
            # A refusal to prove is an alarm (docs/understand/adr/0051). Otherwise a cluster could hide a rewrite by
            # claiming that it has dropped the records which the proof needs.
            text = (
                f"the log cannot be compared with {self.state_file}: the cluster has dropped records that are newer "
                f"than that checkpoint ({error.message})"
            )
            # The refusal has no checkpoint, so that takes a second request. The alarm must stay even if it never ends.
            self._keep_evidence("")
            self._keep_evidence(self._any_checkpoint_text())
            raise AuditAlarm("dropped", text) from error
        except VerificationError as error:
            if not self._proves_rewrite(error, saved):
                raise
            self._keep_evidence(error.checkpoint)
            raise AuditAlarm(error.check, str(error)) from error

    def _proves_rewrite(self, error: VerificationError, saved: Checkpoint | None) -> bool:
        """Return whether the refused checkpoint shows that the cluster has rewritten or replaced the saved log."""
        origin, _, _ = error.checkpoint.partition("\n")  # the first line of a checkpoint
        is_new_log = saved is not None and error.check == "origin" and origin != saved.origin
        if error.check != "consistency" and not is_new_log:
            return False  # the policy is wrong, or outdated
        try:
            self._policy.verify_cosignatures(parse_checkpoint(error.checkpoint))
        except VerificationError:
            return False  # without enough cosignatures, a single node may have made it up
        return True

    def _any_checkpoint_text(self) -> str:
        """Return the newest checkpoint, whether or not the policy accepts it; "" without a usable answer."""
        try:
            return self._cluster.checkpoint(since=None).note
        except VerificationError as error:
            return error.checkpoint
        except (ServiceError, PeerError):
            return ""

    def _saved_sightings(self) -> Observations:
        try:
            return observations_of(self.observations_file.read_bytes())
        # The user may begin with a checkpoint from elsewhere, such as that of a backup. It has no sightings.
        except FileNotFoundError:
            return Observations()
        except ValueError as exc:
            raise CommandRejected(
                f"{self.observations_file} is damaged: {exc}",
                exit_code=ExitCode.CONFIG,
                remedy="put back a copy of it; if you delete it, earlier runs no longer count for drops",
            ) from exc

    def _add_sighting(self, checkpoint: Checkpoint, asked_at_s: int, earlier: Observations | None) -> Observations:
        """Save and return the sightings with that of this run. Raises AuditAlarm if they show an early drop."""
        begin = self._cluster.begin()
        if earlier is None:  # the first run cannot judge what was dropped before it
            earlier = Observations(begin)
        possible_drop = Drop(int(time.time()), begin)  # after() ignores it unless the begin has moved
        sightings = earlier.after(Observation(asked_at_s, checkpoint.size), possible_drop)
        if self._keep_s is not None:  # without a period, the drops stay in the result, and the caller reports them
            if early := sightings.early_drop(self._keep_s):
                text = (
                    f"the offsets {early.offsets[0]} to {early.offsets[-1]} were dropped at an age of at most "
                    f"{period_text(early.age_s)}, and --keep is {period_text(self._keep_s)}; the log begins at {begin}"
                )
                self._keep_evidence(checkpoint.note)
                raise AuditAlarm("dropped", text)
            sightings = sightings.with_drops_accepted()  # none was early, so later runs need not judge them again
        replace_atomically(self.observations_file, sightings.encode(), mode=_MODE)
        return sightings

    def _keep_evidence(self, checkpoint_text: str) -> None:
        """Save the refused checkpoint, or "" if the cluster has sent none. Either way, all later runs fail, too."""
        with contextlib.suppress(OSError):  # the alarm is more important than a full disk
            replace_atomically(self.refused_file, checkpoint_text.encode(), mode=_MODE)
