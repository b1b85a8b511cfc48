"""Compare a copy of the log with checkpoints (docs/operate/backup.md).

Signatures of batches show that a copy is undamaged, but any one node's key can make them. A checkpoint needs the keys
of a majority, and proves the records below its size. Keys never come from the copy.

A *checkpoint* is a size and Merkle root of the log that the nodes have signed. A *policy* has the public keys that the
user trusts. A *kept* checkpoint is one that the operator has saved outside the copy. A *note* is the text of a
checkpoint.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from replicad.errors import VerificationError
from replicad.log.checkpoint import Checkpoint, Consistency, parse_consistency
from replicad.log.policy import Cosigned, Policy

_STORED = "the checkpoint in the backup"


class Proof(NamedTuple):
    """The largest checkpoint that agrees with a copy."""

    cosigned: Cosigned | None = None
    # Whether a checkpoint that the operator kept elsewhere agrees. Only that shows that nobody has shortened the copy.
    was_kept: bool = False
    remark: str = ""  # why the copy's own checkpoint proves nothing
    size: int = 0  # of the records that it proves; less than its own in a backup from an archive


class _Claim(NamedTuple):
    """What a checkpoint with valid signatures says about the first records of the log."""

    name: str  # of the checkpoint, for errors
    consistency: Consistency
    cosigned: Cosigned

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

    policy_for: Callable[[Checkpoint], Policy] | None = None  # may raise VerificationError
    is_required: bool = False  # a copy without a valid checkpoint fails
    kept: Mapping[str, Checkpoint] = field(default_factory=dict)  # checkpoints, by the names of their files

    def prove(self, stored_note: str | None, *, sizes: range, root_at: Callable[[int], bytes]) -> Proof:
        """Return what the checkpoints prove of an undamaged copy.

        Args:
            stored_note: The checkpoint in the copy itself, if it has one.
            sizes: The sizes for which the copy has a root: from its begin to its end.
            root_at: Returns the copy's root at one of these sizes.

        Raises:
            VerificationError: A kept checkpoint is not valid, a valid one contradicts the copy, or one is required and
                there is none.
        """
        claims = []
        for name, checkpoint in self.kept.items():
            claims.append(
                _Claim(name, Consistency(checkpoint.size, (), checkpoint), self._verify_signatures(name, checkpoint))
            )
        remark = "it has no checkpoint"
        if stored_note is not None:
            try:
                stored = parse_consistency(stored_note)
                claims.append(_Claim(_STORED, stored, self._verify_signatures(_STORED, stored.checkpoint)))
                remark = ""
            except VerificationError as error:  # the copy is then as good as one without a checkpoint
                remark = str(error)
        if not claims:
            if self.is_required:
                raise VerificationError("checkpoint", f"the policy proves nothing: {remark}")
            return Proof(remark=remark)
        for claim in claims:
            claim.check(sizes, root_at)
        largest = max(claims, key=lambda claim: claim.size)
        return Proof(largest.cosigned, was_kept=bool(self.kept), remark=remark, size=largest.size)

    def _verify_signatures(self, name: str, checkpoint: Checkpoint) -> Cosigned:
        """Check a checkpoint's signatures with the operator's policy. Raises VerificationError, with its name."""
        try:
            if self.policy_for is None:
                raise VerificationError("signature", "it needs --policy or --config")
            return self.policy_for(checkpoint).verify(checkpoint)
        except VerificationError as error:
            raise VerificationError(error.check, f"{name} cannot be verified: {error}") from error


NO_EVIDENCE = Evidence()
NO_PROOF = Proof()
