"""``replicad-cli verify``. :mod:`replicad.storage.verify` does the work."""

from __future__ import annotations

import time
from itertools import groupby
from pathlib import Path

import click

from replicad.admin.proof_files import read_policy
from replicad.admin.text import count_text, escape_text
from replicad.cli.errors import Failure
from replicad.cli.evidence import evidence_of, evidence_options, proof_fields, proof_text
from replicad.cli.options import FilePath, Session, epilog, offset, output_option
from replicad.cli.output import Output
from replicad.config.file import load_config
from replicad.config.model import Config
from replicad.errors import DamagedError, ExitCode, KeyFileError
from replicad.files import is_file
from replicad.log.checkpoint import cluster_of
from replicad.log.keyring import Keyring, NodeKey, NoKeyring
from replicad.log.public_key import parse_vkey
from replicad.node.missing_keys import missing_keys
from replicad.security.keyring import keyring_of
from replicad.storage.verify import Report, verify_directory

_ANOTHER_COPY = "use another copy of this backup, or another backup"
_REBUILD = "use another copy of the directory; to repair a node's own log from the other nodes: replicad-cli rebuild"
_OTHER_POLICY = "check that the policy is the one of the checkpoint's time"
_POLICY_CHECKS = ("origin", "signature", "quorum")
_COMPARE = "do not change the directory; run `replicad-cli verify` on the other nodes and compare the results"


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
  to another cluster, or is in use; 11: the disk could not be read.""",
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
    policy_file: Path | None,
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
    config = None if config_file is None else load_config(config_file, signs=False, dials=False)
    directory, name, keyring = _target(data_dir, config, key_lines, cluster, policy_file)
    evidence, checks_signatures = evidence_of(config, policy_file, checkpoint_files), not isinstance(keyring, NoKeyring)
    began = time.monotonic()
    with output.busy(f"verifying {directory} ..."):
        try:
            report = verify_directory(directory, cluster=name, keyring=keyring, evidence=evidence)
        except DamagedError as exc:
            raise Failure(
                f"Verification failed: {directory} is damaged or incomplete: {exc}",
                exit_code=ExitCode.VERIFY_FAILED,
                remedy=_ANOTHER_COPY if is_file(directory) else _REBUILD,
            ) from exc
    missing = missing_keys(config, directory) if config and report.fault and report.fault.unknown_key else []
    text = _text(report, time.monotonic() - began, key_is_missing=bool(missing), checks_signatures=checks_signatures)
    output.show(text, _fields(report, directory) | {"signatures_checked": checks_signatures})
    if missing:
        raise Failure(
            f"Verification failed: {directory}: {'; '.join(each.fault for each in missing)}",
            exit_code=ExitCode.VERIFY_FAILED,
            remedy="; ".join(each.remedy for each in missing),
        )
    if report.fault is not None:
        remedy = _ANOTHER_COPY if is_file(directory) else _COMPARE
        where = "" if report.fault.offset is None else f"first bad offset {report.fault.offset}: "
        raise Failure(
            f"Verification failed: {directory}: {where}{report.fault.reason}",
            exit_code=ExitCode.VERIFY_FAILED,
            remedy=_OTHER_POLICY if report.fault.check in _POLICY_CHECKS else remedy,
            facts={"offset": report.fault.offset, "check": report.fault.check or None},
        )


def _target(
    data_dir: Path | None,
    config: Config | None,
    key_lines: tuple[str, ...],
    cluster: str | None,
    policy_file: Path | None,
) -> tuple[Path, str, Keyring]:
    """Return the directory or file to verify, the cluster's name and the public keys by node."""
    if config is not None:
        return data_dir or Path(config.data_dir), config.cluster, keyring_of(config)
    if data_dir is None:
        raise click.UsageError("Missing data directory: give DATA_DIR, or --config FILE.")
    if policy_file is not None:
        cluster = cluster or cluster_of(read_policy(policy_file)[1].logs[0].name)
        if cluster and not key_lines:
            return data_dir, cluster, NoKeyring()
    if not key_lines or not cluster:
        raise click.UsageError(
            "Missing public keys: give --config FILE, or --cluster NAME and a --key for each node, or --policy FILE."
        )
    return data_dir, cluster, _keyring(key_lines)


def _keyring(key_lines: tuple[str, ...]) -> Keyring:
    keys: dict[str, dict[str, NodeKey]] = {}  # by node and public line
    for number, given in enumerate(key_lines, start=1):
        line, at, until = given.partition("@")  # neither a node's name nor base64 has one
        try:
            verifier, limit = parse_vkey(line), offset(until) if at else None
        except (KeyFileError, click.BadParameter) as exc:
            text = f"--key number {number}: {exc}; `replicad-cli keys show` prints a valid key"
            raise click.UsageError(text) from exc
        key = NodeKey(verifier.key_id.hex(), verifier, limit)
        if keys.setdefault(verifier.name, {}).setdefault(verifier.line, key) != key:
            raise click.UsageError(
                f"--key number {number}: this key of {verifier.name} was already given with another offset after @"
            )
    return Keyring({node: list(each.values()) for node, each in keys.items()})


def _text(report: Report, seconds: float, *, key_is_missing: bool, checks_signatures: bool) -> str:
    verified = (
        f"{records_text(report)} in {report.batches} batch{'' if report.batches == 1 else 'es'}, "
        f"epoch {report.last_epoch}, root {report.root.hex()}"
        f"  ({seconds:.1f} s)"
    )
    node = f"node {escape_text(report.node)} of cluster {report.cluster}"
    if report.ok:
        signers = _signers_text(report) if checks_signatures else "not checked; give --config or --key"
        return f"{proof_text(report)}\n{node}: {verified}\nsignatures of batches: {signers}"
    if report.fault is not None and report.fault.check:
        return f"INVALID: {node}: {verified}"
    return (
        f"{'not verified, a public key is missing' if key_is_missing else 'INVALID'}: {node}: verified only {verified}"
    )


def records_text(report: Report) -> str:
    """Return how many records a copy has, and where they begin."""
    kept = count_text(max(0, report.records - report.begin), "record")
    return f"{kept} from offset {report.begin} on" if report.begin else kept


def _signers_text(report: Report) -> str:
    """Return who has signed which epochs: "node-1 in epochs 1 to 3, node-2 in epoch 4"."""
    parts = []
    for signer, run in groupby(report.signers, lambda each: each.signer):
        first, *_, last = 2 * [each.epoch for each in run]
        parts.append(f"{signer} in epoch {first}" if first == last else f"{signer} in epochs {first} to {last}")
    return ", ".join(parts) or "none"


def _fields(report: Report, directory: Path) -> dict[str, object]:
    return {
        "ok": report.ok,
        **proof_fields(report),
        "data_dir": str(directory),
        "cluster": report.cluster,
        "node": report.node,
        "begin": report.begin,
        "records": report.records,
        "batches": report.batches,
        "epochs": report.epochs,
        "last_epoch": report.last_epoch,
        "root": report.root.hex(),
        "commit_size": report.commit_size,
        "signers": [each._asdict() for each in report.signers],
        "bad_offset": report.fault.offset if report.fault else None,
        "reason": report.fault.reason if report.fault else "",
    }
