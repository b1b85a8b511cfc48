"""The checks with which an auditor verifies a log without trusting its operator (docs/use/auditor.md).

``replicad-cli checkpoint --state`` watches a log over time. auditor.py detects rewrites and unaccepted erasures, and
observations.py detects early deletion.

``replicad-cli verify-period`` and ``replicad-archive verify --since`` judge a period afterward. period/check.py lists
the rules, period/erasures.py and period/matching.py add those for erasures and exports, and period/result.py combines
the findings into the verdict.

Both use exported.py to compare receipts and evidence files with a verified history, and proof_files.py to read the
auditor's own files. trust_anchors.py selects the keys and checkpoints against which a backup or archive is verified.

The verdicts also rest on these proofs and readers, which other programs share:

- Checkpoints, receipts and Merkle proofs: log/{checkpoint,policy,receipt,tree}.py and client/proofs.py.
- The keys and checkpoints of a copy: security/keyring.py and storage/trust_anchors.py.
- Evidence files: wire/evidence.py.
- Timestamp tokens: security/rfc3161.py and log/timestamp.py.
- Erasure orders: log/erasure.py and log/order_book.py.
- Whether a record matches a query: search/scan.py and the ``query`` package.
- Reading an untrusted copy: storage/audited_copy.py and archive/period.py.

This package imports libraries and the foundation, but no program. None of the code above imports the operator's
tools or the server. Start with period/check.py.
"""
