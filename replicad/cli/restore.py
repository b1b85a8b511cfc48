"""The ``replicad-cli restore`` command, a front end to :mod:`replicad.admin.restore`.

Unless it joins a running cluster, a restore assigns a new log ID, so that restored nodes never replicate from a node
that still holds the old log.
"""

from __future__ import annotations

import re
from contextlib import closing
from pathlib import Path

import click

from replicad.admin.restore import plan_join, restore_node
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
from replicad.cli.options import FilePath, Session, all_signatures_option, config_option, epilog, output_option
from replicad.cli.output import Output, confirm
from replicad.config.file import load_for_tool
from replicad.config.model import Config
from replicad.errors import CorruptionError, ExitCode
from replicad.log.erasure import Order
from replicad.log.policy import OUTDATED
from replicad.node.missing_keys import missing_keys
from replicad.security.order_files import read_orders
from replicad.storage.bootstrap import new_log_id
from replicad.storage.evidence import TRUNCATED
from replicad.storage.restore import UNPROVED
from replicad.storage.verify import VerificationReport
from replicad.text.human import count_text

_WARNING = """\
Restore only if all nodes have been lost. Every node must be stopped and restored from the same file.
Records newer than the backup will be lost.
To replace a single node in a running cluster, pass --join instead."""
_NO_ORDERS = (
    "no --orders were given, so anything that was erased after the backup has returned; start the nodes and run "
    "`replicad-cli erase --orders FILE` with the saved orders"
)
_HOW_TO_PROVE = (
    "pass the --policy in effect when the backup was made, or a --checkpoint that covers it; if you are sure that the "
    "file has not been modified, pass --unproved"
)


def _parse_log_id(context: click.Context, parameter: click.Parameter, text: str | None) -> int | None:
    """Parse --log-id, a number from 1 to 2**63 - 1 written as 16 hex digits."""
    if text is None:
        return None
    if not re.fullmatch(r"[0-7][0-9a-fA-F]{15}", text) or int(text, 16) == 0:
        raise click.BadParameter(
            "expected the log ID (16 hex digits) that was printed when the first node was restored", context, parameter
        )
    return int(text, 16)


@click.command(
    "restore",
    epilog=epilog(
        """\
JSON fields: data_dir, cluster, node, size, commit_size, last_epoch, root,
  log_id, proved, proved_size, origin, cosigners, newer_orders,
  skipped_orders.
Exit code 10: the backup is corrupt, incomplete, rewritten or unverified;
  3: the file is not a backup or belongs to another cluster, the data
  directory is in use or not empty, or a node is running; 11: disk error or
  full disk; 15: with --join, the cluster has deleted all of its records.""",
        """\
Examples:
  # On the first node, while all nodes are stopped
  replicad-cli restore prod-node-2-20261125T031500Z.backup --checkpoint kept.checkpoint

  # On each remaining node, with the log ID printed by the first restore
  replicad-cli restore log.backup --log-id 5f3a9c0e71d2b846 --yes

  # On a new or wiped node, while the others are running
  replicad-cli restore log.backup --join""",
    ),
)
@click.argument("backup", metavar="FILE", type=FilePath())
@config_option("Config of the node to restore; its data_dir must be missing or empty.")
@click.option(
    "--log-id", metavar="HEX", callback=_parse_log_id, help="The log ID printed when the first node was restored."
)
@click.option("--join", is_flag=True, help="Seed this node of a running cluster, so that it has less to catch up on.")
@evidence_options
@all_signatures_option
@click.option(
    "--unproved",
    is_flag=True,
    help="Also restore records not covered by a checkpoint, such as those in a backup made without a majority. "
    "The nodes will then cosign them.",
)
@click.option(
    "--orders",
    "order_files",
    type=FilePath(),
    multiple=True,
    metavar="FILE",
    help="Erasure orders that `replicad-cli erase` saved, or the archive's _erasures/CLUSTER directory. Without them, "
    "content that was erased after the backup returns. Can be repeated.",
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
    join: bool,
    policy_files: tuple[Path, ...],
    checkpoint_files: tuple[Path, ...],
    all_signatures: bool,
    unproved: bool,
    order_files: tuple[Path, ...],
    yes: bool,
) -> None:
    """Restore a node's log from a backup.

    After losing the entire cluster, stop all nodes and restore the same backup file on every node. On the first node,
    the command prints a new log ID; pass this ID with --log-id on the remaining nodes. Then start all nodes. Records
    newer than the backup are lost, and their offsets are reused.

    To replace one node while the others keep running, pass --join. The cluster must prove that its log extends the
    backup. The node then fetches the newer records when it starts, and does not vote until it has them.

    The backup must pass the same checks as in replicad-cli verify, and all of its records must be covered by
    checkpoints. The command never overwrites an existing log, so move any existing log to another directory first.
    """
    if join and (log_id is not None or unproved):
        raise click.UsageError("--join keeps the cluster's log ID and needs its proof; omit --log-id and --unproved")
    output = Output(session)
    config = load_for_tool(config_file)
    evidence = evidence_of(config, policy_files, checkpoint_files)
    invalid_lines: list[str] = []
    orders = [order for file in order_files for order in read_orders(file, invalid_lines.append)]
    for warning in invalid_lines:
        output.warn(warning)
    if config.retention and not join:
        output.note("retention is configured, so the nodes will delete any restored records that have expired")
    if not (yes or join):
        confirm(f"{_WARNING}\nRestore this node of cluster {config.cluster}?", config.cluster)
    is_first_node = log_id is None and not join
    log_id = log_id or new_log_id()
    peer_orders: list[Order] = []
    with closing(output.progress_line()) as progress:
        try:
            if join:
                log_id, evidence, peer_orders = plan_join(config_file, backup, evidence)
            report = restore_node(
                config,
                backup,
                log_id=None if join else log_id,
                evidence=evidence,
                newer_orders=[*orders, *peer_orders],
                unproved=unproved,
                all_signatures=all_signatures,
                progress=progress.show,
                warn=output.warn,
            )
        except CorruptionError as exc:
            raise Failure(
                f"verification failed: {backup} is corrupt or incomplete: {exc}; nothing was restored",
                exit_code=ExitCode.VERIFY_FAILED,
                remedy="use another copy of this backup, or another backup",
            ) from exc
    _require_restored(report, config, backup)
    text = (
        f"{Path(config.data_dir)}: node {config.node} of cluster {report.cluster} has "
        f"{records_text(report)}, epoch {report.last_epoch}, root {report.root.hex()}"
    )
    if is_first_node and len(config.nodes) > 1:
        text += f"; restore the other nodes with --log-id {log_id:016x}"
    if join:
        text += "; start the node, which will fetch the newer records"
    book = report.order_book
    skipped = {order for order in orders if order not in book.trusted}
    if skipped:
        output.note(
            f"skipped {count_text(len(skipped), 'erasure order')} that no key in erasure_keys has signed for cluster "
            f"{config.cluster}, so the content may have returned; correct erasure_keys, start the nodes and run "
            "`replicad-cli erase --orders FILE`, adding `--signing-key KEY --sign-new` for orders from release 0.6"
        )
    lines = [text, proof_text(report)]
    if book.pending:
        lines.append(f"applied {count_text(len(book.pending), 'erasure order')} that the backup's log lacks")
    if not (order_files or join) and (config.erasure_keys or book.known):
        lines.append(_NO_ORDERS)
    skipped_count = len(skipped) + len(invalid_lines)
    if skipped_count:
        lines.append(f"skipped {count_text(skipped_count, 'saved order')}, so erased content may have returned")
    counts = {"newer_orders": len(book.pending), "skipped_orders": skipped_count}
    output.show_completed("\n".join(lines), _fields(report, config, log_id) | counts)


def _require_restored(report: VerificationReport, config: Config, backup: Path) -> None:
    """Raise Failure with a suitable remedy if the backup failed verification."""
    fault = report.fault
    if fault is None:
        return
    if missing := missing_keys(config, backup):
        remedy = "; ".join(key.remedy for key in missing)
    elif fault.check == TRUNCATED:
        remedy = NEWER_CHECKPOINT
    elif fault.check in (UNPROVED, OUTDATED):
        remedy = _HOW_TO_PROVE
    else:
        remedy = "use another backup"
    raise Failure(
        f"verification failed: {backup}: {fault.reason}; nothing was restored",
        exit_code=INCONCLUSIVE.get(fault.check, ExitCode.VERIFY_FAILED),
        remedy=remedy,
        facts={"offset": fault.offset, "check": fault.check or None},
    )


def _fields(report: VerificationReport, config: Config, log_id: int) -> dict[str, object]:
    return {
        "data_dir": str(Path(config.data_dir)),
        "cluster": report.cluster,
        "node": config.node,
        "begin": report.begin,
        "size": report.records,
        "commit_size": report.commit_size,
        "last_epoch": report.last_epoch,
        "root": report.root.hex(),
        "log_id": f"{log_id:016x}",
        **proof_fields(report),
    }
