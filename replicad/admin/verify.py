"""Verify a copy of the log offline, and tell a damaged copy from a config that lacks a key.

The *keyring* has the nodes' public keys, which verify each batch. The *evidence* has checkpoints, the log's size and
root as several nodes have signed them, which show that the copy was not rewritten.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from replicad.config.model import Config
from replicad.log.keyring import Keyring, NoKeyring
from replicad.node.missing_keys import Missing, missing_keys
from replicad.storage.evidence import Evidence
from replicad.storage.verify import VerificationReport, verify_directory


class CopyToVerify(NamedTuple):
    """A copy of the log, and whose it must be."""

    path: Path  # a data directory, or a backup file
    cluster: str
    keyring: Keyring  # the nodes' public keys; NoKeyring if only checkpoints vouch for the records


class CopyVerification(NamedTuple):
    """The result of :func:`verify_copy`."""

    report: VerificationReport
    missing_keys: Sequence[Missing]  # if there are any, they explain the report's fault, and the copy may be intact
    signatures_checked: bool  # those of the batches


def verify_copy(copy: CopyToVerify, evidence: Evidence, config: Config | None) -> CopyVerification:
    """Check every record of the copy, and compare it with the checkpoints in ``evidence``.

    ``config`` is the one that the keyring came from, if any. A bad record is a fault in the report. Raises CorruptionError
    if the structure of the file is damaged.
    """
    report = verify_directory(copy.path, cluster=copy.cluster, keyring=copy.keyring, evidence=evidence)
    missing: Sequence[Missing] = ()
    if config is not None and report.fault is not None and report.fault.unknown_key:
        missing = missing_keys(config, copy.path)
    return CopyVerification(report, missing, signatures_checked=not isinstance(copy.keyring, NoKeyring))
