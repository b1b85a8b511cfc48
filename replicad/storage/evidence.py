"""Compare a copy of the log with checkpoints (docs/operate/backup.md).

Signatures of batches show that a copy is undamaged, but any one node's key can make them. A checkpoint needs the keys
of a majority, and proves the records below its size. Keys never come from the copy.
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
    was_kept: bool = False  # whether one from outside the copy agrees: only that shows that nobody has shortened it
    remark: str = ""  # why the copy's own checkpoint proves nothing
    size: int = 0  # of the records that it proves; less than its own in a backup from an archive


@dataclass(frozen=True, slots=True)
class Evidence:
    """What the operator has outside the copy."""

    policy_for: Callable[[Checkpoint], Policy] | None = None  # may raise VerificationError
    is_required: bool = False  # a copy without a valid checkpoint fails
    kept: Mapping[str, Checkpoint] = field(default_factory=dict)  # by the name of its file

    def prove(self, stored_note: str | None, *, sizes: range, root_at: Callable[[int], bytes]) -> Proof:
        """Return what the checkpoints prove of an undamaged copy with roots at ``sizes``. Raises VerificationError."""
        size = sizes[-1]
        found = {
            name: (Consistency(each.size, (), each), self._verified(name, each)) for name, each in self.kept.items()
        }
        remark = "it has no checkpoint"
        if stored_note is not None:
            try:
                stored = parse_consistency(stored_note)
                found[_STORED], remark = (stored, self._verified(_STORED, stored.checkpoint)), ""
            except VerificationError as error:
                remark = str(error)
        for name, (claim, _) in found.items():
            if size < claim.old_size:
                text = f"records are missing: it has {size}, and {name} shows that the log had {claim.old_size}"
                raise VerificationError("size", text)
            if claim.old_size < sizes.start:
                text = f"it begins at offset {sizes.start}, so it cannot be compared with the {claim.old_size} records"
                raise VerificationError("expired", f"{text} of {name}; use a newer one, or verify the archive")
            if not claim.covers(root_at(claim.old_size)):
                text = f"it was rewritten, or is another log: its first {claim.old_size} records contradict {name}"
                raise VerificationError("root", text)
        if not found and self.is_required:
            raise VerificationError("checkpoint", f"the policy proves nothing: {remark}")
        proofs = [Proof(cosigned, bool(self.kept), remark, claim.old_size) for claim, cosigned in found.values()]
        return max(proofs, key=lambda proof: proof.size, default=Proof(remark=remark))

    def _verified(self, name: str, checkpoint: Checkpoint) -> Cosigned:
        try:
            if self.policy_for is None:
                raise VerificationError("signature", "it needs --policy or --config")
            return self.policy_for(checkpoint).verify(checkpoint)
        except VerificationError as error:
            raise VerificationError(error.check, f"{name} cannot be verified: {error}") from error


NO_EVIDENCE, NO_PROOF = Evidence(), Proof()
