"""Compare a copy of the log with checkpoints (docs/operate/backup.md).

Signatures of batches show that a copy is undamaged, but any one node's key can make them. A checkpoint needs the keys
of a majority, and proves the records below its size. Keys never come from the copy.

A *checkpoint* is a size and Merkle root of the log that the nodes have signed. A *policy* has the public keys that the
user trusts. A *kept* checkpoint is one that the operator has saved outside the copy. A *note* is the text of a
checkpoint.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from replicad.errors import BadSignatureError, VerificationError
from replicad.log.checkpoint import Checkpoint, Consistency, parse_consistency
from replicad.log.policy import OUTDATED, Cosigned, PolicyFor, verify_with_any

TRUNCATED = "truncated"  # the check that fails if retention has dropped all records of a kept checkpoint

_STORED = "the checkpoint in the backup"


class Proof(NamedTuple):
    """The largest checkpoint that agrees with a copy."""

    cosigned: Cosigned | None = None
    # Whether a checkpoint that the operator kept elsewhere agrees. Only that shows that nobody has shortened the copy.
    was_kept: bool = False
    remark: str = ""  # why the copy's own checkpoint proves nothing
    size: int = 0  # of the records that it proves; less than its own in a backup from an archive
    is_outdated: bool = False  # the copy's own checkpoint covers all of it, but was signed by retired keys
    unverified: tuple[str, ...] = ()  # the kept checkpoints that match the copy, but that no policy accepts
    expired: tuple[str, ...] = ()  # the kept checkpoints that end before the copy starts, and so were not compared


class _Claim(NamedTuple):
    """What a checkpoint says about the first records of the log."""

    name: str  # of the checkpoint, for errors
    consistency: Consistency

    @property
    def size(self) -> int:
        """The number of records. An archive may end before its checkpoint; a consistency proof then links the two."""
        return self.consistency.old_size

    def check(self, sizes: range, root_at: Callable[[int], bytes]) -> None:
        """Raise VerificationError unless the copy, which has roots at ``sizes``, has these records."""
        if sizes[-1] < self.size:
            text = f"records are missing: it has {sizes[-1]}, and {self.name} shows that the log had {self.size}"
            raise VerificationError("size", text)
        if self.size < sizes.start:
            text = f"it begins at offset {sizes.start}, so it cannot be compared with the {self.size} records"
            raise VerificationError("expired", f"{text} of {self.name}; use a newer one, or verify the archive")
        if not self.consistency.covers(root_at(self.size)):
            text = f"it was rewritten, or is another log: its first {self.size} records contradict {self.name}"
            raise VerificationError("root", text)


@dataclass(frozen=True, slots=True)
class Evidence:
    """What the operator has outside the copy."""

    policies: Sequence[PolicyFor] = ()
    is_required: bool = False  # a copy without a valid checkpoint fails
    kept: Mapping[str, Checkpoint] = field(default_factory=dict)  # checkpoints, by the names of their files

    def prove(self, stored_note: str | None, *, sizes: range, root_at: Callable[[int], bytes]) -> Proof:
        """Return what the checkpoints prove of an undamaged copy.

        Args:
            stored_note: The checkpoint in the copy itself, if it has one.
            sizes: The sizes for which the copy has a root: from its begin to its end.
            root_at: Returns the copy's root at one of these sizes.

        Raises:
            VerificationError: A checkpoint contradicts the copy, a kept one is neither valid nor covered by a valid
                one, or a valid one is required and there is none.
        """
        proof = self._prove_by_stored(stored_note, sizes, root_at)
        # Largest first: a valid checkpoint vouches for all smaller ones that match, whichever keys signed them.
        for name, checkpoint in sorted(self.kept.items(), key=lambda item: item[1].size, reverse=True):
            if checkpoint.size < sizes.start and proof.cosigned:
                proof = proof._replace(expired=(*proof.expired, name))
                continue
            _Claim(name, Consistency(checkpoint.size, (), checkpoint)).check(sizes, root_at)
            try:
                cosigned = verify_with_any(checkpoint, self.policies)
            except VerificationError as error:
                if isinstance(error, BadSignatureError) or checkpoint.size > proof.size:
                    raise VerificationError(error.check, f"{name} cannot be verified: {error}") from error
                proof = proof._replace(unverified=(*proof.unverified, name))
            else:
                if checkpoint.size >= proof.size:
                    proof = proof._replace(cosigned=cosigned, size=checkpoint.size)
        if self.is_required and proof.cosigned is None:
            raise VerificationError("checkpoint", f"the policy proves nothing: {proof.remark}")
        return proof._replace(was_kept=bool(self.kept))

    def _prove_by_stored(self, note: str | None, sizes: range, root_at: Callable[[int], bytes]) -> Proof:
        """Return what the copy's own checkpoint proves. Raises VerificationError if it contradicts the copy."""
        if note is None:
            return Proof(remark="it has no checkpoint")
        try:
            stored = parse_consistency(note)
        except VerificationError as error:  # the copy is then as good as one without a checkpoint
            return Proof(remark=str(error))
        try:
            cosigned = verify_with_any(stored.checkpoint, self.policies)
        except VerificationError as error:
            is_outdated = error.check == OUTDATED
            if is_outdated:  # a rotation must not be blamed for a copy that was changed
                _Claim(_STORED, stored).check(sizes, root_at)
                is_outdated = stored.old_size == sizes[-1]
            return Proof(remark=f"{_STORED} cannot be verified: {error}", is_outdated=is_outdated)
        _Claim(_STORED, stored).check(sizes, root_at)
        return Proof(cosigned, size=stored.old_size)


NO_EVIDENCE = Evidence()
NO_PROOF = Proof()
