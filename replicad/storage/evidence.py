"""Compare a copy of the log with checkpoints (docs/operate/backup.md).

Signatures of batches show that a copy is undamaged, but any one node's key can make them. A checkpoint needs the keys
of a majority, and proves the records below its size. Keys never come from the copy.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from replicad.errors import VerificationError
from replicad.log.checkpoint import Checkpoint, parse_checkpoint
from replicad.log.policy import Cosigned, Policy

_STORED = "the checkpoint in the backup"


class Proof(NamedTuple):
    """The largest checkpoint that agrees with a copy."""

    cosigned: Cosigned | None = None
    was_kept: bool = False  # whether one from outside the copy agrees: only that shows that nobody has shortened it
    remark: str = ""  # why the copy's own checkpoint proves nothing

    @property
    def size(self) -> int:
        return self.cosigned.checkpoint.size if self.cosigned else 0


@dataclass(frozen=True, slots=True)
class Evidence:
    """What the operator has outside the copy."""

    policy_for: Callable[[Checkpoint], Policy] | None = None  # may raise VerificationError
    is_required: bool = False  # a copy without a valid checkpoint fails
    kept: Mapping[str, Checkpoint] = field(default_factory=dict)  # by the name of its file

    def prove(self, stored_note: str | None, *, size: int, root_at: Callable[[int], bytes]) -> Proof:
        """Return what the checkpoints prove of an undamaged copy of ``size`` records. Raises VerificationError."""
        found = {name: self._verified(name, each) for name, each in self.kept.items()}
        remark = "it has no checkpoint"
        if stored_note is not None:
            try:
                found[_STORED], remark = self._verified(_STORED, parse_checkpoint(stored_note)), ""
            except VerificationError as error:
                remark = str(error)
        for name, (checkpoint, _, _) in found.items():
            if size < checkpoint.size:
                text = f"records are missing: it has {size}, and {name} shows that the log had {checkpoint.size}"
                raise VerificationError("size", text)
            if root_at(checkpoint.size) != checkpoint.root:
                text = f"it was rewritten, or is another log: its first {checkpoint.size} records contradict {name}"
                raise VerificationError("root", text)
        if not found and self.is_required:
            raise VerificationError("checkpoint", f"the policy proves nothing: {remark}")
        best = max(found, key=lambda name: found[name].checkpoint.size, default="")
        return Proof(found.get(best), was_kept=bool(self.kept), remark=remark)

    def _verified(self, name: str, checkpoint: Checkpoint) -> Cosigned:
        try:
            if self.policy_for is None:
                raise VerificationError("signature", "it needs --policy or --config")
            return self.policy_for(checkpoint).verify(checkpoint)
        except VerificationError as error:
            raise VerificationError(error.check, f"{name} cannot be verified: {error}") from error


NO_EVIDENCE, NO_PROOF = Evidence(), Proof()
