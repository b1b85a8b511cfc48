"""Compare receipts and evidence files with a history that the auditor has verified.

Signatures cannot tell histories apart: anyone with the nodes' keys can run copies of them, post a record there and
export it. The comparison therefore ignores signatures, which also lets it work across key rotations and restores.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from replicad.auditor.proof_files import evidence_lines
from replicad.client import Checkpoint, Client
from replicad.client.proofs import check_prefix
from replicad.client.sync import run_with_nodes
from replicad.errors import CommandRejected, ExitCode, OffsetExpired, VerificationError
from replicad.log.checkpoint import MAX_TEXT_BYTES
from replicad.log.receipt import RecordProof, parse_receipt
from replicad.log.record import parse_leaf
from replicad.log.tree import Tree, leaf_hash
from replicad.wire.evidence import Evidence, is_evidence


@dataclass(slots=True)
class ExportedProof:
    """What a receipt or an evidence file claims about the log. The methods raise VerificationError on a mismatch."""

    name: str
    roots: dict[int, bytes] = field(default_factory=dict)  # of its checkpoints, by size
    leaf_hashes: dict[int, bytes] = field(default_factory=dict)  # of its records, by offset
    times_ms: dict[int, int] = field(default_factory=dict)  # the arrival times that they claim, by offset
    erased: set[int] = field(default_factory=set)  # the offsets of the entries without content
    is_evidence: bool = False

    def add(self, proof: RecordProof) -> None:
        checkpoint = proof.checkpoint
        if self.roots.setdefault(checkpoint.size, checkpoint.root) != checkpoint.root:
            raise VerificationError("history", "the records come from different histories")
        self.leaf_hashes[proof.index] = leaf_hash(proof.leaf)
        self.times_ms[proof.index] = parse_leaf(proof.leaf).time_ms

    def compare_leaves(self, hashes: Sequence[bytes], *, first_offset: int) -> None:
        for offset, actual in enumerate(hashes, first_offset):
            if self.leaf_hashes.get(offset, actual) != actual:
                raise self.mismatch(f"this log has another record at offset {offset}")

    def compare_root(self, tree: Tree) -> None:
        if tree.size in self.roots and self.roots[tree.size] != tree.root():
            raise self.mismatch(f"its checkpoint does not match this log's first {tree.size} records")

    def mismatch(self, why: str) -> VerificationError:
        text = f"{self.name} comes from another history, either a fork or one that a restore abandoned"
        return VerificationError("history", f"{text}: {why}")


def compare_with_cluster(client: Client, trusted: Checkpoint, proofs: Sequence[ExportedProof]) -> None:
    """Verify that the proofs come from the history of the cluster's latest checkpoint, without reading any records.

    Raises:
        VerificationError: A proof comes from another history.
        CommandRejected: A proof can no longer be compared.
        ServiceError: The cluster is unavailable.
    """
    expired = set()
    for proof in proofs:
        for size, root in proof.roots.items():
            try:
                run_with_nodes(client, partial(check_prefix, trusted=trusted, size=size, root=root))
            except OffsetExpired:
                expired.add(proof.name)
            except VerificationError as error:
                raise proof.mismatch(f"this log does not extend its checkpoint of {size} records") from error
    if expired:
        raise CommandRejected(
            f"inconclusive: the cluster has deleted the records needed to compare {', '.join(sorted(expired))}",
            exit_code=ExitCode.NOT_PROVED,
            remedy="pass --proof to `replicad-archive verify`, or to `replicad-cli verify-period` with an older backup",
        )


def read_exported(path: Path, *, may_be_empty: bool = False) -> ExportedProof:
    """Read a receipt or an evidence file, and verify all but its signatures. Raises VerificationError or OSError."""
    exported = ExportedProof(str(path))
    try:
        with path.open("rb") as file:
            start = file.read(MAX_TEXT_BYTES + 1)
            if not start:
                raise VerificationError("format", "the file is empty, so the export has probably failed; repeat it")
            if is_evidence(start):
                exported.is_evidence = True
                records = Evidence(evidence_lines(start, file), exported.add)
                exported.erased = {record.offset for record in records if record.erased}
            else:
                proof = parse_receipt(start)
                proof.check()
                exported.add(proof)
        if not (exported.leaf_hashes or may_be_empty):
            raise VerificationError("count", "the file contains no records, so it proves nothing")
    except VerificationError as error:
        raise VerificationError(error.check, f"{path}: {error}") from error
    return exported
