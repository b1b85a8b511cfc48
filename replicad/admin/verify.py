"""Verify a copy of the log offline.

Batch signatures are verified against the keyring, and the log is compared with the supplied checkpoints to show that it
has not been rewritten. If a signing key is merely missing from the config, the failure is not reported as corruption.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from replicad.config.model import Config
from replicad.log.keyring import Keyring, NoKeyring
from replicad.progress import ReportProgress
from replicad.server.node.missing_keys import Missing, missing_keys
from replicad.storage.trust_anchors import TrustAnchors
from replicad.storage.verify import VerificationReport, verify_directory


class CopyToVerify(NamedTuple):
    """A copy of the log and the cluster that it is expected to belong to."""

    path: Path  # a data directory or backup file
    cluster: str
    keyring: Keyring  # the nodes' public keys, or NoKeyring to rely on checkpoints alone


class CopyVerification(NamedTuple):
    """The result of :func:`verify_copy`."""

    report: VerificationReport
    missing_keys: Sequence[Missing]  # if not empty, these explain the reported fault and the copy may be intact
    signatures_checked: bool  # whether batch signatures were verified
    all_signatures: bool  # whether all of them were, rather than a sample


def verify_copy(
    copy: CopyToVerify,
    trust_anchors: TrustAnchors,
    config: Config | None,
    progress: ReportProgress,
    *,
    all_signatures: bool,
) -> CopyVerification:
    """Verify every record in the copy and compare the log with the checkpoints in ``trust_anchors``.

    If the keyring was built from a node config, pass that config as ``config``. An invalid record is described in the
    returned report, whereas a structurally corrupt file raises CorruptionError.
    """
    report = verify_directory(
        copy.path,
        cluster=copy.cluster,
        keyring=copy.keyring,
        trust_anchors=trust_anchors,
        all_signatures=all_signatures,
        progress=progress,
    )
    missing: Sequence[Missing] = ()
    if config is not None and report.fault is not None and report.fault.unknown_key:
        missing = missing_keys(config, copy.path)
    has_keys = not isinstance(copy.keyring, NoKeyring)
    return CopyVerification(report, missing, signatures_checked=has_keys, all_signatures=all_signatures)
