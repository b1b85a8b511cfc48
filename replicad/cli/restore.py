"""The ``replicad-cli restore`` command, a front end to :mod:`replicad.admin.restore`.

Unless it joins a running cluster, a restore assigns a new log ID, so that restored nodes never replicate from a node
that still holds the old log.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

import click
from click.core import ParameterSource

from replicad.admin.drill import Drill, drill_keyring, drilling
from replicad.admin.restore import check_orders, plan_join, restore_node
from replicad.auditor.proof_files import read_policy
from replicad.cli.errors import Failure
from replicad.cli.migrate import reject_unmigrated
from replicad.cli.options import (
    FilePath,
    Session,
    all_signatures_option,
    config_option,
    drill_option,
    epilog,
    node_keys_option,
    output_option,
)
from replicad.cli.output import Output, confirm
from replicad.cli.verification import (
    INCONCLUSIVE,
    NEWER_CHECKPOINT,
    evidence_options,
    parse_erasure_keys,
    proof_fields,
    proof_text,
    records_text,
    trust_anchors_of,
    trusted_cluster,
)
from replicad.config.file import load_for_tool
from replicad.config.model import Config
from replicad.errors import CorruptionError, ExitCode
from replicad.log.erasure import Order
from replicad.log.keyring import Keyring
from replicad.log.policy import OUTDATED, Policy, policy_keys
from replicad.security.order_files import read_orders
from replicad.server.node.missing_keys import missing_keys
from replicad.storage.bootstrap import new_log_id
from replicad.storage.restore import UNPROVED
from replicad.storage.trust_anchors import TRUNCATED, TrustAnchors
from replicad.storage.verify import VerificationReport
from replicad.text.human import count_text
from replicad.text.json_text import time_text
from replicad.text.units import period_text

_WARNING = """\
Restore only if all nodes have been lost. Every node must be stopped and restored from the same file.
Records newer than the backup will be lost.
To replace a single node in a running cluster, pass --join instead."""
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
  skipped_orders. --drill adds newest_ms, age_ms and took_s, and omits
  data_dir, node and log_id.
Exit code 10: the backup is corrupt, incomplete, rewritten or unverified;
  3: the file is not a backup or belongs to another cluster, the data
  directory is in use or not empty, or a node is running; 11: disk error or
  full disk; 2: --orders or --no-orders is required; 15: with --join, the
  cluster has deleted all of its records.""",
        """\
Examples:
  # On the first node, while all nodes are stopped
  replicad-cli restore prod-node-2-20261125T031500Z.backup --checkpoint kept.checkpoint

  # On each remaining node, with the log ID printed by the first restore
  replicad-cli restore log.backup --log-id 5f3a9c0e71d2b846 --yes

  # On a new or wiped node, while the others are running
  replicad-cli restore log.backup --join

  # Rehearse a restore on any host
  replicad-cli restore log.backup --drill --policy prod.policy""",
    ),
)
@click.argument("backup", metavar="FILE", type=FilePath())
@config_option("Config of the node to restore; its data_dir must be missing or empty.")
@click.option(
    "--log-id", metavar="HEX", callback=_parse_log_id, help="The log ID printed when the first node was restored."
)
@click.option("--join", is_flag=True, help="Seed this node of a running cluster, so that it has less to catch up on.")
@drill_option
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
    help="Erasure orders that `replicad-cli erase` saved, or the archive's _erasures/CLUSTER directory. Required "
    "if the cluster has erasure keys, except with --join or --drill. Can be repeated.",
)
@click.option("--no-orders", is_flag=True, help="Restore without --orders. Anything erased after the backup returns.")
@click.option(
    "--skip-untrusted-orders", is_flag=True, help="Continue if some --orders are not signed by a key in erasure_keys."
)
@click.option(
    "--erasure-key",
    "erasure_keys",
    multiple=True,
    callback=parse_erasure_keys,
    metavar="PUBLIC_KEY",
    help="With --drill, apply the orders that this key has signed, as if it were in the config. Can be repeated.",
)
@node_keys_option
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
    drill: bool,
    node_keys: Sequence[str],
    erasure_keys: Sequence[str],
    policy_files: tuple[Path, ...],
    checkpoint_files: tuple[Path, ...],
    all_signatures: bool,
    unproved: bool,
    order_files: tuple[Path, ...],
    no_orders: bool,
    skip_untrusted_orders: bool,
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

    A --drill is safe while the nodes are running, and needs no config if you pass --policy.
    """
    if join and (log_id is not None or unproved):
        raise click.UsageError("--join keeps the cluster's log ID and needs its proof; omit --log-id and --unproved")
    if drill and (join or log_id is not None):
        raise click.UsageError("--drill does not restore a node; omit --join and --log-id")
    if (erasure_keys or node_keys) and not drill:
        raise click.UsageError("--erasure-key and --node-key require --drill; add the keys to the config instead")
    if no_orders and order_files:
        raise click.UsageError("--no-orders states that there are no saved orders; omit either it or --orders")
    output = Output(session)
    invalid_lines: list[str] = []
    orders = [order for file in order_files for order in read_orders(file, invalid_lines.append)]
    for warning in invalid_lines:
        output.warn(warning)
    if drill:
        drill_config, cluster, keyring = _drill_keys(
            config_file, policy_files, node_keys=node_keys, erasure_keys=erasure_keys, all_signatures=all_signatures
        )
        with drilling() as rehearsal:
            run_drill(
                rehearsal,
                backup,
                output,
                cluster=cluster,
                keyring=keyring,
                trust_anchors=trust_anchors_of(drill_config, policy_files, checkpoint_files),
                orders=orders,
                invalid_orders=len(invalid_lines),
                unproved=unproved,
                all_signatures=all_signatures,
            )
        return
    config = load_for_tool(config_file)
    trust_anchors = trust_anchors_of(config, policy_files, checkpoint_files)
    if not join:  # a joining node gets the orders from the others
        reject_unmigrated(config_file, is_settled=bool(orders) or no_orders)
        with _explaining_corruption(backup):
            check_orders(config, backup, orders, has_none=no_orders, skips_untrusted=skip_untrusted_orders)
    if config.retention and not join:
        output.note("retention is configured, so the nodes will delete any restored records that have expired")
    if not (yes or join):
        confirm(f"{_WARNING}\nRestore this node of cluster {config.cluster}?", config.cluster)
    is_first_node = log_id is None and not join
    log_id = log_id or new_log_id()
    peer_orders: list[Order] = []
    with closing(output.progress_line()) as progress, _explaining_corruption(backup):
        if join:
            log_id, trust_anchors, peer_orders = plan_join(config_file, backup, trust_anchors)
        report = restore_node(
            config,
            backup,
            log_id=None if join else log_id,
            trust_anchors=trust_anchors,
            newer_orders=[*orders, *peer_orders],
            unproved=unproved,
            all_signatures=all_signatures,
            progress=progress.show,
            warn=output.warn,
        )
    _require_restored(report, config, backup)
    text = (
        f"{Path(config.data_dir)}: node {config.node} of cluster {report.cluster} has "
        f"{records_text(report)}, epoch {report.last_epoch}, root {report.root.hex()}"
    )
    if is_first_node and len(config.nodes) > 1:
        text += f"; restore the other nodes with --log-id {log_id:016x}"
    if join:
        text += "; start the node, which will fetch the newer records"
    order_lines, skipped_count = _orders_summary(report, config, orders, output, invalid_orders=len(invalid_lines))
    node_fields = {"data_dir": str(Path(config.data_dir)), "node": config.node, "log_id": f"{log_id:016x}"}
    lines = [text, proof_text(report), *order_lines]
    output.show_completed("\n".join(lines), node_fields | _fields(report, skipped_count))


def _orders_summary(
    report: VerificationReport,
    config: Config,
    orders: Sequence[Order],
    output: Output,
    *,
    invalid_orders: int,
) -> tuple[list[str], int]:
    """Warn of untrusted orders. Return the result's lines about erasure, and the number of skipped orders."""
    book = report.order_book
    skipped = {order for order in orders if order not in book.trusted}
    if skipped:
        output.note(
            f"skipped {count_text(len(skipped), 'erasure order')} that no key in erasure_keys has signed for cluster "
            f"{config.cluster}, so the content may have returned; correct erasure_keys, start the nodes and run "
            "`replicad-cli erase --orders FILE`"
        )
    lines = []
    if book.pending:
        lines.append(f"applied {count_text(len(book.pending), 'erasure order')} that the backup's log lacks")
    skipped_count = len(skipped) + invalid_orders
    if skipped_count:
        lines.append(f"skipped {count_text(skipped_count, 'saved order')}, so erased content may have returned")
    return lines, skipped_count


def _drill_keys(
    config_file: Path,
    policy_files: Sequence[Path],
    *,
    node_keys: Sequence[str],
    erasure_keys: Sequence[str],
    all_signatures: bool,
) -> tuple[Config | None, str, Keyring]:
    """Return a drill's config, if it has one, and its cluster name and keys."""
    policies = [read_policy(file).policy for file in policy_files]
    config = _drill_config(config_file, policies)
    cluster = trusted_cluster(policies, config)
    if (all_signatures or node_keys) and not config:  # only on request, because a policy lacks the former keys
        node_keys = [*node_keys, *(key.line for policy in policies for key in policy_keys(policy))]
    return config, cluster, drill_keyring(cluster, config, node_keys=node_keys, erasure_keys=erasure_keys)


def _drill_config(file: Path, policies: Sequence[Policy]) -> Config | None:
    """Load the config. Given policies, the default config is used only if it is readable and for their cluster."""
    is_default = click.get_current_context().get_parameter_source("config_file") is ParameterSource.DEFAULT
    if is_default and not os.access(file, os.R_OK):
        return None
    config = load_for_tool(file, as_node=False)
    if is_default and policies and config.cluster != trusted_cluster(policies, None):
        return None
    return config


def run_drill(
    drill: Drill,
    backup: Path,
    output: Output,
    *,
    cluster: str,
    keyring: Keyring,
    trust_anchors: TrustAnchors,
    unproved: bool,
    all_signatures: bool,
    orders: Sequence[Order] = (),
    invalid_orders: int = 0,
    source_fields: Mapping[str, object] | None = None,
) -> None:
    """Restore the backup in the drill's directory, and print the result along with ``source_fields``."""
    with closing(output.progress_line()) as progress, _explaining_corruption(backup):
        report = drill.restore(
            backup,
            cluster=cluster,
            keyring=keyring,
            trust_anchors=trust_anchors,
            newer_orders=orders,
            unproved=unproved,
            all_signatures=all_signatures,
            progress=progress.show,
            warn=output.warn,
        )
    _require_restored(report, None, backup)
    skipped = {order for order in orders if order not in report.order_book.trusted}
    if skipped:
        output.note(
            f"skipped {count_text(len(skipped), 'erasure order')} that no known key has signed; pass --erasure-key"
        )
    newest_ms = drill.newest_ms(report)
    took_s = drill.elapsed_s
    lines = [f"drill passed: restored {records_text(report)} of cluster {cluster} in {took_s:.1f} s"]
    age_ms = None
    if newest_ms is not None:
        age_ms = max(0, time.time_ns() // 1_000_000 - newest_ms)
        lines.append(f"the newest record is from {time_text(newest_ms)}, {period_text(age_ms / 1000)} ago")
    fields = _fields(report, len(skipped) + invalid_orders)
    fields.update(source_fields or {}, newest_ms=newest_ms, age_ms=age_ms, took_s=round(took_s, 3))
    output.show("\n".join([*lines, proof_text(report)]), fields)


@contextmanager
def _explaining_corruption(backup: Path) -> Iterator[None]:
    try:
        yield
    except CorruptionError as exc:
        raise Failure(
            f"verification failed: {backup} is corrupt or incomplete: {exc}; nothing was restored",
            exit_code=ExitCode.VERIFY_FAILED,
            remedy="use another copy of this backup, or another backup",
        ) from exc


def _require_restored(report: VerificationReport, config: Config | None, backup: Path) -> None:
    """Raise Failure with a suitable remedy if the backup failed verification."""
    fault = report.fault
    if fault is None:
        return
    if config and (missing := missing_keys(config, backup)):
        remedy = "; ".join(key.remedy for key in missing)
    elif fault.unknown_key and not config:
        remedy = "pass a --config that lists all current and former keys, or use another backup"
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


def _fields(report: VerificationReport, skipped_orders: int) -> dict[str, object]:
    return {
        "cluster": report.cluster,
        "begin": report.begin,
        "size": report.records,
        "commit_size": report.commit_size,
        "last_epoch": report.last_epoch,
        "root": report.root.hex(),
        "newer_orders": len(report.order_book.pending),
        "skipped_orders": skipped_orders,
        **proof_fields(report),
    }
