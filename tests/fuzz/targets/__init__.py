"""Fuzz targets for every parser of external input, and a list of exemptions with their reasons."""

from __future__ import annotations

from tests.fuzz.registry import Target
from tests.fuzz.targets import core, disk, proofs, seeding, signed_tokens, sources, text, wire, x509

TARGETS: dict[str, Target] = {
    target.name: target
    for module in (wire, core, text, disk, x509, proofs, sources, seeding, signed_tokens)
    for target in module.TARGETS
}

#: Functions that are named like parsers but need no target, because their input is produced or validated elsewhere.
EXEMPT = {
    "search.index.splits.read_manifest": "parses only the node's own file, after verifying its SHA-256",
    "auditor.proof_files.read_file": "returns bytes, which its callers parse",
    "auditor.proof_files.read_policy": "reads a file by log.policy.parse_policy",
    "auditor.proof_files.read_checkpoint": "reads a file by log.checkpoint.parse_checkpoint",
    "cli.archive.options.load_policies": "reads each file by auditor.proof_files.read_policy",
    "auditor.exported.read_exported": "reads a file by log.receipt.parse_receipt or wire.evidence.Evidence",
    "security.rfc3161.read_roots": "reads the user's own file with cryptography",
    "ingest.batch.parse_by_position": "adds IDs to the entries of ingest.batch.parse_batch",
    "search.request.parse_search": "reads a query by query.parser.parse_query",
    "search.scan.parse_scan": "is parse_search, and compiles the user's own regular expressions",
    "auditor.period.matching.parse_selection": "is search.scan.parse_scan",
    "auditor.period.summary.read_summaries": "hashes decoded blocks, and leaves their payloads to other parsers",
    "net.child_request.read_task": "reads the input that its parent process has written",
    "client.connection.read_response": "returns bytes, which its callers parse",
    "query.record.split_event_id": "compares a decoded ID with a header",
    "client.post.messages.split": "cuts what the caller of the library posts",
    "config.file.load_for_tool": "reads a config by config.file.load_config",
    "config.file.load_as_unit": "reads a config by config.file.load_config",
    "dev.layout.load": "reads configs by config.file.load_config",
    "dev.process.readable": "waits for descriptors",
    "logging.spool.decode_entry": "reads lines that the same user has written, after a check of their CRC",
    "security.signing_key.read_on_reload": "reads a key file by security.signing_key.load_signer",
    "security.signing_key.load_erasure_signer": "parses a key file as security.signing_key.load_signer does",
    "security.order_files.read_orders": "reads files by log.erasure.parse_order_file",
    "log.order_book.parse_erasure_key": "reads a key by log.public_key.parse_vkey",
    "cli.verification.parse_erasure_keys": "reads each key by log.order_book.parse_erasure_key",
    "storage.erasure.load_orders": "reads the node's own rows by log.erasure.decode_order",
    "security.key_files.read_private": "returns bytes, which its callers parse",
    "security.key_files.read_file": "returns bytes, which its callers parse",
    "server.daemon.startup.load_all": "reads files by load_config, load_signer, certificates.load and tokens_file.load",
    "server.daemon.startup.load_when_valid": "is server.daemon.startup.load_all, repeated",
    "server.transport.tls.load": "reads files by certificates.load",
    "server.node.reads.read_contents": "reads batches that the store has checked",
    "server.node.reads.read_base": "reads the base and a batch that the store has checked",
    "server.services.retention.expiry.load_marks": "reads the node's own file with json, and ignores an invalid one",
}
