"""The ``replicad-cli verify`` command, a front end to :mod:`replicad.admin.verify`.

Public keys are specified in VKEY format: NAME+ID+KEY.
"""

from __future__ import annotations

import time
from contextlib import closing
from itertools import groupby
from pathlib import Path

import click

from replicad.admin.verify import CopyToVerify, CopyVerification, verify_copy
from replicad.auditor.proof_files import read_policy
from replicad.cli.errors import Failure
from replicad.cli.options import FilePath, Session, all_signatures_option, epilog, offset, output_option
from replicad.cli.output import Output
from replicad.cli.verification import (
    INCONCLUSIVE,
    NEWER_CHECKPOINT,
    evidence_options,
    proof_fields,
    proof_text,
    records_text,
    trust_anchors_of,
)
from replicad.config.file import load_for_tool
from replicad.config.model import Config
from replicad.errors import CorruptionError, ExitCode, KeyFileError
from replicad.files import is_file
from replicad.log.checkpoint import cluster_of
from replicad.log.keyring import Keyring, NoKeyring, TrustedKey
from replicad.log.policy import OUTDATED
from replicad.log.public_key import parse_vkey
from replicad.security.keyring import keyring_of
from replicad.storage.trust_anchors import TRUNCATED
from replicad.storage.verify import VerificationReport
from replicad.text.human import escape_text
from replicad.text.proofs import erasure_fields, erasure_text

_ANOTHER_COPY = "use another copy of this backup, or another backup"
_REBUILD = "use another copy of the directory; to repair a node's own log, run `replicad-cli rebuild`"
_OTHER_POLICY = "add the --policy that was current when the checkpoint was signed"
_POLICY_CHECKS = ("origin", "signature", "quorum", OUTDATED)  # checks that a wrong policy can cause to fail
_COMPARE = "do not change the directory; run `replicad-cli verify` on other nodes or a backup, and compare the results"


@click.command(
    "verify",
    epilog=epilog(
        """\
JSON fields: ok (no errors found), proved (checkpoints cover all records),
  proved_size, origin, cosigners, data_dir, cluster, node, records, batches,
  epochs, last_epoch, root, commit_size, signers, signatures_checked,
  all_signatures, erasures, erased_records, bad_offset (null if no record
  is corrupt), reason.
Exit code 10: the log is corrupt or contradicts a checkpoint, or a public key
  is missing from the config; 3: DATA_DIR is not a data directory or backup,
  belongs to another cluster, or is in use; 11: disk read error;
  14: a --checkpoint was signed by retired keys; 15: the records covered by a
  --checkpoint have expired.""",
        """\
Examples:
  # Verify the local node's log (stop the node first)
  replicad-cli verify --config /etc/replicad.yaml

  # Verify a backup
  replicad-cli verify prod-node-2-20261125T031500Z.backup --config node.yaml

  # Confirm that a backup is complete, using a separately stored checkpoint
  replicad-cli verify log.backup --policy prod.policy --checkpoint log.checkpoint

  # Without a config, specify the cluster name and public keys
  replicad-cli verify ./data --cluster prod --key node-1+5d8a...+AZ... --key node-2+...

  # node-1 signed with an old key up to offset 120455
  replicad-cli verify ./data --cluster prod --key node-1+5d8a... --key node-1+0c41...@120455""",
    ),
)
@click.argument("data_dir", type=FilePath(), required=False)
@click.option(
    "--config",
    "config_file",
    type=FilePath(),
    metavar="FILE",
    help="Node config from which to read the cluster name, public keys and default DATA_DIR.",
)
@click.option(
    "--key",
    "key_lines",
    multiple=True,
    metavar="VKEY[@UNTIL]",
    help="A node's public key. Repeat for all current and former keys of every node that has been master.",
)
@click.option("--cluster", metavar="NAME", help="Name of the cluster; required with --key.")
@evidence_options
@all_signatures_option
@output_option
@click.pass_obj
def command(
    session: Session,
    *,
    data_dir: Path | None,
    config_file: Path | None,
    key_lines: tuple[str, ...],
    cluster: str | None,
    policy_files: tuple[Path, ...],
    checkpoint_files: tuple[Path, ...],
    all_signatures: bool,
) -> None:
    """Verify a data directory or a backup offline.

    DATA_DIR is a stopped node's data directory, a copy of one, or a backup file. The command checks every record
    against the signed Merkle roots, using all cores, and reports the first bad offset on failure. It needs only public
    keys and makes no changes.

    These checks show that the copy is intact. Proving that it was not rewritten requires a checkpoint, such as the one
    included in a backup. Proving that no records were removed from the end requires a checkpoint that you stored
    separately.
    """
    output = Output(session)
    if config_file is not None and (key_lines or cluster):
        raise click.UsageError("--config already provides the keys and cluster name; omit --key and --cluster")
    config = None if config_file is None else load_for_tool(config_file, as_node=False)
    copy = _chosen_copy(data_dir, config, key_lines, cluster, policy_files)
    if all_signatures and isinstance(copy.keyring, NoKeyring):
        raise click.UsageError("--all-signatures requires the nodes' public keys; specify --config or --key")
    trust_anchors = trust_anchors_of(config, policy_files, checkpoint_files)
    started = time.monotonic()
    with closing(output.progress_line()) as progress:
        try:
            result = verify_copy(copy, trust_anchors, config, progress.show, all_signatures=all_signatures)
        except CorruptionError as exc:
            raise Failure(
                f"verification failed: {copy.path} is corrupt or incomplete: {exc}",
                exit_code=ExitCode.VERIFY_FAILED,
                remedy=_ANOTHER_COPY if is_file(copy.path) else _REBUILD,
            ) from exc
    output.show(_text(result, time.monotonic() - started), _fields(result, copy.path))
    _require_valid(result, copy.path)


def _require_valid(result: CopyVerification, path: Path) -> None:
    """Raise Failure with a suitable remedy if verification failed."""
    fault = result.report.fault
    if fault is None:
        return
    if result.missing_keys:
        faults = "; ".join(key.fault for key in result.missing_keys)
        remedy = "; ".join(key.remedy for key in result.missing_keys)
        raise Failure(f"verification failed: {path}: {faults}", exit_code=ExitCode.VERIFY_FAILED, remedy=remedy)
    if fault.check in _POLICY_CHECKS:
        remedy = _OTHER_POLICY
    elif fault.check == TRUNCATED:
        remedy = NEWER_CHECKPOINT
    elif is_file(path):
        remedy = _ANOTHER_COPY
    else:
        remedy = _COMPARE
    where = "" if fault.offset is None else f"first bad offset {fault.offset}: "
    raise Failure(
        f"verification failed: {path}: {where}{fault.reason}",
        exit_code=INCONCLUSIVE.get(fault.check, ExitCode.VERIFY_FAILED),
        remedy=remedy,
        facts={"offset": fault.offset, "check": fault.check or None},
    )


def _chosen_copy(
    data_dir: Path | None,
    config: Config | None,
    key_lines: tuple[str, ...],
    cluster: str | None,
    policy_files: tuple[Path, ...],
) -> CopyToVerify:
    """Determine which copy of the log to verify, along with its cluster name and public keys.

    Raises click.UsageError if the options do not provide enough information.
    """
    if config is not None:
        return CopyToVerify(data_dir or Path(config.data_dir), config.cluster, keyring_of(config))
    if data_dir is None:
        raise click.UsageError("missing data directory; specify DATA_DIR or --config FILE")
    if policy_files:
        if not cluster:
            origin = read_policy(policy_files[0]).policy.logs[0].name  # the origin includes the cluster name
            cluster = cluster_of(origin)
        if cluster and not key_lines:
            return CopyToVerify(data_dir, cluster, NoKeyring())
    if not key_lines or not cluster:
        raise click.UsageError(
            "missing public keys; specify --config FILE, --policy FILE, or --cluster NAME with a --key for each node"
        )
    return CopyToVerify(data_dir, cluster, _keyring(key_lines))


def _keyring(key_lines: tuple[str, ...]) -> Keyring:
    """Build a keyring from the --key values.

    Each value has the form VKEY, or VKEY@UNTIL for a key that is valid only up to offset UNTIL.
    """
    keys: dict[str, dict[str, TrustedKey]] = {}  # keyed by node name, then VKEY
    for number, key_line in enumerate(key_lines, start=1):
        vkey, at_sign, until_text = key_line.partition("@")  # "@" cannot occur in node names or base64
        try:
            verifier = parse_vkey(vkey)
            until = offset(until_text) if at_sign else None
        except (KeyFileError, click.BadParameter) as exc:
            text = f"--key number {number}: {exc}; `replicad-cli keys show` prints a valid key"
            raise click.UsageError(text) from exc
        key = TrustedKey(verifier.key_id.hex(), verifier, until)
        node_keys = keys.setdefault(verifier.name, {})
        if verifier.line in node_keys and node_keys[verifier.line] != key:
            raise click.UsageError(
                f"--key number {number}: this key for {verifier.name} was already specified with a different @UNTIL "
                "offset"
            )
        node_keys[verifier.line] = key
    return Keyring({node: list(node_keys.values()) for node, node_keys in keys.items()})


def _text(result: CopyVerification, seconds: float) -> str:
    """Describe whether the copy of the log is valid and how much of it was checked."""
    report = result.report
    batches = "1 batch" if report.batches == 1 else f"{report.batches} batches"
    verified = (
        f"{records_text(report)} in {batches}, epoch {report.last_epoch}, root {report.root.hex()}  ({seconds:.1f} s)"
    )
    node = f"node {escape_text(report.node)} of cluster {report.cluster}"
    if report.ok:
        signers = _signers_text(report) if result.signatures_checked else "not checked; pass --config or --key"
        sample = " (sampled)" if result.signatures_checked and not result.all_signatures else ""
        lines = [proof_text(report), f"{node}: {verified}", f"batch signatures{sample}: {signers}"]
        return "\n".join([*lines, *map(erasure_text, report.erasures)])
    if report.fault is not None and report.fault.check:  # all records were read, but a checkpoint check failed
        headline = "intact but not verified" if report.fault.check in INCONCLUSIVE else "INVALID"
        return f"{headline}: {node}: {verified}"
    headline = "not verified, a public key is missing" if result.missing_keys else "INVALID"
    return f"{headline}: {node}: checked only {verified}"


def _signers_text(report: VerificationReport) -> str:
    """Describe which node signed each epoch, as in "node-1 in epochs 1 to 3, node-2 in epoch 4"."""
    parts = []
    for signer, entries in groupby(report.signers, lambda entry: entry.signer):
        epochs = [entry.epoch for entry in entries]
        first = epochs[0]
        last = epochs[-1]
        parts.append(f"{signer} in epoch {first}" if first == last else f"{signer} in epochs {first} to {last}")
    return ", ".join(parts) or "none"


def _fields(result: CopyVerification, path: Path) -> dict[str, object]:
    report = result.report
    return {
        "ok": report.ok,
        **proof_fields(report),
        "data_dir": str(path),
        "cluster": report.cluster,
        "node": report.node,
        "begin": report.begin,
        "records": report.records,
        "batches": report.batches,
        "epochs": report.epochs,
        "last_epoch": report.last_epoch,
        "root": report.root.hex(),
        "commit_size": report.commit_size,
        "signers": [signer._asdict() for signer in report.signers],
        "erasures": list(map(erasure_fields, report.erasures)),
        "erased_records": report.erased_records,
        "bad_offset": report.fault.offset if report.fault else None,
        "reason": report.fault.reason if report.fault else "",
        "signatures_checked": result.signatures_checked,
        "all_signatures": result.all_signatures,
    }
