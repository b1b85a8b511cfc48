"""``replicad-cli verify``. :mod:`replicad.admin.verify` does the work.

A *checkpoint* is the log's name (its *origin*), size and Merkle root, signed by the master and *cosigned* by the nodes.
A *policy* lists the public keys that a verifier trusts, and how many cosignatures it requires. Records are *proved* if
a valid checkpoint covers them. The *begin* is the oldest offset that a log still keeps. A *VKEY* is a public key as
text: NAME+ID+KEY.
"""

from __future__ import annotations

import time
from itertools import groupby
from pathlib import Path

import click

from replicad.admin.proof_files import read_policy
from replicad.admin.text import escape_text
from replicad.admin.verify import CopyToVerify, CopyVerification, verify_copy
from replicad.cli.errors import Failure
from replicad.cli.evidence import (
    INCONCLUSIVE,
    NEWER_CHECKPOINT,
    evidence_of,
    evidence_options,
    proof_fields,
    proof_text,
    records_text,
)
from replicad.cli.options import FilePath, Session, epilog, offset, output_option
from replicad.cli.output import Output
from replicad.config.file import load_for_tool
from replicad.config.model import Config
from replicad.errors import CorruptionError, ExitCode, KeyFileError
from replicad.files import is_file
from replicad.log.checkpoint import cluster_of
from replicad.log.keyring import Keyring, NoKeyring, TrustedKey
from replicad.log.policy import OUTDATED
from replicad.log.public_key import parse_vkey
from replicad.security.keyring import keyring_of
from replicad.storage.evidence import TRUNCATED
from replicad.storage.verify import VerificationReport

_ANOTHER_COPY = "use another copy of this backup, or another backup"
_REBUILD = "use another copy of the directory; to repair a node's own log: replicad-cli rebuild"
_OTHER_POLICY = "add the --policy that was current when the checkpoint was signed"
_POLICY_CHECKS = ("origin", "signature", "quorum", OUTDATED)  # an intact checkpoint fails these with the wrong policy
_COMPARE = "do not change the directory; run `replicad-cli verify` on other nodes or a backup, and compare the results"


@click.command(
    "verify",
    epilog=epilog(
        """\
JSON fields: ok (nothing is wrong), proved (checkpoints cover all records),
  proved_size, origin, cosigners, data_dir, cluster, node, records, batches,
  epochs, last_epoch, root, commit_size, signers, signatures_checked,
  bad_offset (null if no record is damaged), reason.
Exit code 10: the log is damaged or contradicts a checkpoint, or the config
  lacks a public key; 3: it is neither a data directory nor a backup, belongs
  to another cluster, or is in use; 11: the disk could not be read;
  14: retired keys signed a --checkpoint; 15: its records have expired.""",
        """\
Examples:
  # Verify the log of this host's node, which must be stopped
  replicad-cli verify --config /etc/replicad.yaml

  # Verify a backup
  replicad-cli verify prod-node-2-20261125T031500Z.backup --config node.yaml

  # Prove that it is complete, with a checkpoint that was kept elsewhere
  replicad-cli verify log.backup --policy prod.policy --checkpoint log.checkpoint

  # Without a config: give the cluster's name and the public keys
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
    help="Config of a node, which has the cluster's name, the public keys and the default of DATA_DIR.",
)
@click.option(
    "--key",
    "key_lines",
    multiple=True,
    metavar="VKEY[@UNTIL]",
    help="Public key of a node; repeat it for every key, old ones too, of every node that ever was the master.",
)
@click.option("--cluster", metavar="NAME", help="Name of the cluster; required with --key.")
@evidence_options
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
) -> None:
    """Verify a data directory or a backup offline.

    DATA_DIR is the data directory of a stopped node, a copy of one, or a backup file. The command checks every record,
    every Merkle root and every signature. It needs only public keys, and changes nothing. If verification fails, it
    reports the first bad offset.

    That shows a copy to be undamaged. Only a checkpoint proves that it was not rewritten; a backup has one. Only a
    checkpoint that you have kept elsewhere proves that no records were removed from its end.
    """
    output = Output(session)
    if config_file is not None and (key_lines or cluster):
        raise click.UsageError("--config already has the keys and the cluster's name: omit --key and --cluster.")
    config = None if config_file is None else load_for_tool(config_file, as_node=False)
    copy = _chosen_copy(data_dir, config, key_lines, cluster, policy_files)
    evidence = evidence_of(config, policy_files, checkpoint_files)
    began = time.monotonic()
    with output.busy(f"verifying {copy.path} ..."):
        try:
            result = verify_copy(copy, evidence, config)
        except CorruptionError as exc:
            raise Failure(
                f"Verification failed: {copy.path} is damaged or incomplete: {exc}",
                exit_code=ExitCode.VERIFY_FAILED,
                remedy=_ANOTHER_COPY if is_file(copy.path) else _REBUILD,
            ) from exc
    output.show(_text(result, time.monotonic() - began), _fields(result, copy.path))
    _require_valid(result, copy.path)


def _require_valid(result: CopyVerification, path: Path) -> None:
    """Raise Failure, with the remedy for its cause, if the verification has found a fault."""
    fault = result.report.fault
    if fault is None:
        return
    if result.missing_keys:
        faults = "; ".join(key.fault for key in result.missing_keys)
        remedy = "; ".join(key.remedy for key in result.missing_keys)
        raise Failure(f"Verification failed: {path}: {faults}", exit_code=ExitCode.VERIFY_FAILED, remedy=remedy)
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
        f"Verification failed: {path}: {where}{fault.reason}",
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
    """Return what to verify, and with which keys. Raises click.UsageError if the options do not say that."""
    if config is not None:
        return CopyToVerify(data_dir or Path(config.data_dir), config.cluster, keyring_of(config))
    if data_dir is None:
        raise click.UsageError("Missing data directory: give DATA_DIR, or --config FILE.")
    if policy_files:
        if not cluster:
            origin = read_policy(policy_files[0]).policy.logs[0].name  # the log's name contains the cluster's
            cluster = cluster_of(origin)
        if cluster and not key_lines:
            return CopyToVerify(data_dir, cluster, NoKeyring())
    if not key_lines or not cluster:
        raise click.UsageError(
            "Missing public keys: give --config FILE, or --cluster NAME and a --key for each node, or --policy FILE."
        )
    return CopyToVerify(data_dir, cluster, _keyring(key_lines))


def _keyring(key_lines: tuple[str, ...]) -> Keyring:
    """Return the keys from the values of --key: VKEY, or VKEY@UNTIL for a key that is valid up to an offset."""
    keys: dict[str, dict[str, TrustedKey]] = {}  # by the node's name, then by VKEY
    for number, key_line in enumerate(key_lines, start=1):
        vkey, at_sign, until_text = key_line.partition("@")  # neither a node's name nor base64 has one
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
                f"--key number {number}: this key of {verifier.name} was already given with another offset after @"
            )
        node_keys[verifier.line] = key
    return Keyring({node: list(node_keys.values()) for node, node_keys in keys.items()})


def _text(result: CopyVerification, seconds: float) -> str:
    """Return whether the copy is valid, and how much of it was verified."""
    report = result.report
    batches = "1 batch" if report.batches == 1 else f"{report.batches} batches"
    verified = (
        f"{records_text(report)} in {batches}, epoch {report.last_epoch}, root {report.root.hex()}  ({seconds:.1f} s)"
    )
    node = f"node {escape_text(report.node)} of cluster {report.cluster}"
    if report.ok:
        signers = _signers_text(report) if result.signatures_checked else "not checked; give --config or --key"
        return f"{proof_text(report)}\n{node}: {verified}\nsignatures of batches: {signers}"
    if report.fault is not None and report.fault.check:  # all records were read; a checkpoint has failed
        headline = "undamaged, but not verified" if report.fault.check in INCONCLUSIVE else "INVALID"
        return f"{headline}: {node}: {verified}"
    headline = "not verified, a public key is missing" if result.missing_keys else "INVALID"
    return f"{headline}: {node}: verified only {verified}"


def _signers_text(report: VerificationReport) -> str:
    """Return who has signed which epochs: "node-1 in epochs 1 to 3, node-2 in epoch 4"."""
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
        "bad_offset": report.fault.offset if report.fault else None,
        "reason": report.fault.reason if report.fault else "",
        "signatures_checked": result.signatures_checked,
    }
