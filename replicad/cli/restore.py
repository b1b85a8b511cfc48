"""``replicad-cli restore``. :mod:`replicad.storage.restore` does the work."""

from __future__ import annotations

import re
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import click

from replicad.address import split_address
from replicad.cli.errors import Failure
from replicad.cli.evidence import evidence_of, evidence_options, proof_fields, proof_text
from replicad.cli.options import FilePath, Session, config_option, epilog, output_option
from replicad.cli.output import Output, confirm
from replicad.cli.verify import records_text
from replicad.config.file import load_config
from replicad.config.model import Config
from replicad.errors import DamagedError, ExitCode
from replicad.node.missing_keys import missing_keys
from replicad.security.keyring import keyring_of

_WARNING = """\
Restore only after the loss of all nodes. Every node of the cluster must be stopped, and must get the same file.
Records that are newer than the backup are lost. To replace a single node, start it with an empty data directory."""
_UNPROVED = (
    "give the --policy of the backup's time, or a --checkpoint that covers it; if you know that nobody has changed the "
    "file, give --unproved"
)
_CONNECT_TIMEOUT_S = 2.0  # a node that accepts no connection in this time counts as stopped


def _parse_log_id(context: click.Context, parameter: click.Parameter, text: str | None) -> int | None:
    if text is None:
        return None
    if not re.fullmatch(r"[0-7][0-9a-fA-F]{15}", text) or not int(text, 16):
        raise click.BadParameter("give the 16 hex digits that the first restore printed", context, parameter)
    return int(text, 16)


@click.command(
    "restore",
    epilog=epilog(
        """\
JSON fields: data_dir, cluster, node, size, commit_size, last_epoch, root,
  log_id, proved, proved_size, origin, cosigners.
Exit code 10: the backup is damaged, incomplete, rewritten or not proved; 3:
  the file is not a backup, or belongs to another cluster, or the data
  directory is in use or not empty, or a node runs; 11: disk error or full
  disk.""",
        """\
Examples:
  # On the first node, while all nodes are stopped
  replicad-cli restore prod-node-2-20261125T031500Z.backup --checkpoint kept.checkpoint

  # On each other node, with the log id that the first restore printed
  replicad-cli restore log.backup --log-id 5f3a9c0e71d2b846 --yes""",
    ),
)
@click.argument("backup", metavar="FILE", type=FilePath())
@config_option("Config of the node to restore; its data_dir must be missing or empty.")
@click.option(
    "--log-id", metavar="HEX", callback=_parse_log_id, help="The log id that the restore on the first node printed."
)
@evidence_options
@click.option(
    "--unproved",
    is_flag=True,
    help="Also restore records that no checkpoint proves, as in backups of release 0.3. The nodes then cosign them.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@output_option
@click.pass_obj
def command(
    session: Session,
    *,
    backup: Path,
    config_file: Path,
    log_id: int | None,
    policy_file: Path | None,
    checkpoint_files: tuple[Path, ...],
    unproved: bool,
    yes: bool,
) -> None:
    """Restore a node's log from a backup, after all nodes of a cluster were lost.

    Stop all nodes. Restore the same file on every node. The first restore prints a new log id; pass it to the others
    with --log-id. Then start all nodes. Records that are newer than the backup are lost; new records reuse their
    offsets.

    The file is verified first, as by replicad-cli verify, and checkpoints must prove all its records.
    An existing log is never overwritten: move it to another directory before you restore.
    """
    from replicad.storage.bootstrap import new_log_id  # noqa: PLC0415
    from replicad.storage.restore import UNPROVED, check_source, restore  # noqa: PLC0415 - slow to import

    output = Output(session)
    config = load_config(config_file, signs=False, dials=False)
    evidence = evidence_of(config, policy_file, checkpoint_files)
    if config.retention:
        output.note("the config has retention, so the nodes will drop the expired records of the backup")
    if not yes:
        confirm(f"{_WARNING}\nRestore this node of cluster {config.cluster}?", config.cluster)
    data_dir = Path(config.data_dir)
    is_first, log_id = log_id is None, log_id or new_log_id()
    with output.busy(f"restoring {data_dir} ..."):
        try:
            check_source(backup, config.cluster)
            _require_stopped(config)
            report = restore(
                backup,
                data_dir,
                cluster=config.cluster,
                node=config.node,
                log_id=log_id,
                leads=config.role == "master",
                keyring=keyring_of(config),
                evidence=evidence,
                unproved=unproved,
            )
        except DamagedError as exc:
            raise Failure(
                f"Verification failed: {backup} is damaged or incomplete: {exc}; nothing was restored",
                exit_code=ExitCode.VERIFY_FAILED,
                remedy="use another copy of this backup, or another backup",
            ) from exc
    if report.fault is not None:
        remedy = _UNPROVED if report.fault.check == UNPROVED else "use another backup"
        raise Failure(
            f"Verification failed: {backup}: {report.fault.reason}; nothing was restored",
            exit_code=ExitCode.VERIFY_FAILED,
            remedy="; ".join(each.remedy for each in missing_keys(config, backup)) or remedy,
            facts={"offset": report.fault.offset, "check": report.fault.check or None},
        )
    advice = f"; restore the other nodes with --log-id {log_id:016x}" if is_first and len(config.nodes) > 1 else ""
    output.show_completed(
        f"{data_dir}: node {config.node} of cluster {report.cluster} has "
        f"{records_text(report)}, epoch {report.last_epoch}, root {report.root.hex()}{advice}\n" + proof_text(report),
        {
            "data_dir": str(data_dir),
            "cluster": report.cluster,
            "node": config.node,
            "begin": report.begin,
            "size": report.records,
            "commit_size": report.commit_size,
            "last_epoch": report.last_epoch,
            "root": report.root.hex(),
            "log_id": f"{log_id:016x}",
            **proof_fields(report),
        },
    )


def _require_stopped(config: Config) -> None:
    """Raise Failure if an address of a configured node accepts a connection. This needs no credentials."""
    names = {address: node.name for node in config.nodes for address in (node.address, node.mutual_address) if address}
    with ThreadPoolExecutor(len(names)) as pool:
        for address, answers in zip(names, pool.map(_is_listening, names), strict=True):
            if answers:
                raise Failure(
                    f"Nothing was restored: {names[address]} answers at {address}",
                    exit_code=ExitCode.CONFIG,
                    remedy="stop all nodes first; to replace a single node, start it with an empty data directory; "
                    "for a test cluster, change all addresses under nodes",
                )


def _is_listening(address: str) -> bool:
    try:
        socket.create_connection(split_address(address) or (address, 0), timeout=_CONNECT_TIMEOUT_S).close()
    except OSError:
        return False
    return True
