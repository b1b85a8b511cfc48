"""Verify a copy of the log against checkpoints (docs/operate/backup.md).

Batch signatures show that a copy is intact, but they can be forged with a single node's key. A checkpoint is stronger
evidence because it must be signed by a majority, and it authenticates all records below its size.

Checkpoints may be embedded in the copy or saved separately by the operator (``kept``). The public keys used for
verification are never read from the copy itself.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from replicad.errors import BadSignatureError, VerificationError
from replicad.log.checkpoint import Checkpoint, Consistency, parse_consistency
from replicad.log.policy import OUTDATED, Cosigned, PolicyFor, verify_with_any

TRUNCATED = "truncated"  # the check that fails if retention has deleted every record that a saved checkpoint covers

_STORED = "the checkpoint in the backup"


class Proof(NamedTuple):
    """The result of verifying a copy of the log against checkpoints, including the largest matching checkpoint."""

    cosigned: Cosigned | None = None
    # Whether a separately saved checkpoint matches, which is the only evidence that the copy was not truncated.
    was_kept: bool = False
    remark: str = ""  # why the embedded checkpoint could not be used
    size: int = 0  # records verified; can be less than the checkpoint's size in a backup made from an archive
    is_outdated: bool = False  # the embedded checkpoint covers the entire copy but was signed with retired keys
    unverified: tuple[str, ...] = ()  # saved checkpoints that match the copy but satisfy no policy
    expired: tuple[str, ...] = ()  # saved checkpoints that were skipped because they precede the start offset


class _Claim(NamedTuple):
    """A checkpoint's assertion about a prefix of the log."""

    name: str  # identifies the checkpoint in error messages
    consistency: Consistency

    @property
    def size(self) -> int:
        """The number of records in the copy that the checkpoint authenticates.

        This is normally the checkpoint's size. It is smaller if the backup was made from an archive with fewer records
        than the checkpoint, in which case a consistency proof links the two sizes.
        """
        return self.consistency.old_size

    def check(self, sizes: range, root_at: Callable[[int], bytes]) -> None:
        """Raise VerificationError unless the copy of the log matches the checkpoint.

        ``root_at`` must return the copy's Merkle root for any log size in ``sizes``.
        """
        if sizes[-1] < self.size:
            text = f"records are missing: the copy has {sizes[-1]}, but {self.name} shows that the log had {self.size}"
            raise VerificationError("size", text)
        if self.size < sizes.start:
            text = f"the copy starts at offset {sizes.start}, so it cannot be compared with the {self.size} records"
            raise VerificationError("expired", f"{text} in {self.name}; use a newer checkpoint or verify the archive")
        if not self.consistency.covers(root_at(self.size)):
            text = f"the copy was rewritten or is a different log: its first {self.size} records contradict {self.name}"
            raise VerificationError("root", text)


@dataclass(frozen=True, slots=True)
class TrustAnchors:
    """The policies and checkpoints that the operator supplies in order to verify a copy of the log."""

    policies: Sequence[PolicyFor] = ()
    is_required: bool = False  # fail if there is no valid checkpoint
    kept: Mapping[str, Checkpoint] = field(default_factory=dict)  # saved checkpoints, keyed by file name
    current: Consistency | None = None  # from the running cluster; replaces the embedded checkpoint

    def prove(self, stored_note: str | None, *, sizes: range, root_at: Callable[[int], bytes]) -> Proof:
        """Verify an intact copy of the log against its embedded checkpoint and the operator's saved checkpoints.

        Args:
            stored_note: The checkpoint embedded in the copy, if any.
            sizes: The log sizes at which a Merkle root is available, from the copy's start offset to its end.
            root_at: Returns the copy's Merkle root for a size in ``sizes``.

        Raises:
            VerificationError: A checkpoint contradicts the copy; a saved checkpoint cannot be verified, either directly
                or through another valid checkpoint; or a valid checkpoint is required but none is available.
        """
        if self.current is None:
            proof = self._prove_by_stored(stored_note, sizes, root_at)
        else:
            _Claim("the running cluster's checkpoint", self.current).check(sizes, root_at)
            proof = Proof(verify_with_any(self.current.checkpoint, self.policies), size=self.current.old_size)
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
            raise VerificationError("checkpoint", f"no checkpoint satisfies the policy: {proof.remark}")
        return proof._replace(was_kept=bool(self.kept or self.current))

    def _prove_by_stored(self, note: str | None, sizes: range, root_at: Callable[[int], bytes]) -> Proof:
        """Verify the checkpoint embedded in a copy of the log. Raises VerificationError if the two do not match."""
        if note is None:
            return Proof(remark="no checkpoint is embedded")
        try:
            stored = parse_consistency(note)
        except VerificationError as error:  # treat a malformed checkpoint as missing
            return Proof(remark=str(error))
        try:
            cosigned = verify_with_any(stored.checkpoint, self.policies)
        except VerificationError as error:
            is_outdated = error.check == OUTDATED
            if is_outdated:  # do not mistake a modified copy for a key rotation
                _Claim(_STORED, stored).check(sizes, root_at)
                is_outdated = stored.old_size == sizes[-1]
            return Proof(remark=f"{_STORED} cannot be verified: {error}", is_outdated=is_outdated)
        _Claim(_STORED, stored).check(sizes, root_at)
        return Proof(cosigned, size=stored.old_size)


NO_TRUST_ANCHORS = TrustAnchors()
NO_PROOF = Proof()
