"""Restore a node from a backup, either along with the entire stopped cluster or to join the running one.

:mod:`replicad.storage.restore` verifies and copies the records.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from replicad.address import split_address
from replicad.admin.peers import cluster_checkpoint, peer_config, repair_client
from replicad.config.model import Config
from replicad.errors import CommandRejected, ExitCode, OffsetExpired, Unavailable, VerificationError
from replicad.log.checkpoint import is_of_log
from replicad.log.erasure import Order, Orders
from replicad.log.order_book import OrderBook
from replicad.log.policy import OUTDATED, verify_with_any
from replicad.progress import ReportProgress
from replicad.security.keyring import keyring_of
from replicad.security.order_files import order_book_of
from replicad.storage.data_dir import open_log
from replicad.storage.erasure import find_unerased
from replicad.storage.restore import NewLog, check_source, restore
from replicad.storage.trust_anchors import TrustAnchors
from replicad.storage.verify import VerificationReport
from replicad.text.human import count_text

_CONNECT_TIMEOUT_S = 2.0  # a node that does not accept a connection within this time is considered stopped


def restore_node(
    config: Config,
    backup: Path,
    *,
    log_id: int | None,
    trust_anchors: TrustAnchors,
    newer_orders: Sequence[Order],
    unproved: bool,
    all_signatures: bool,
    progress: ReportProgress,
    warn: Callable[[str], None],
) -> VerificationReport:
    """Verify a backup and install it as the node's log.

    Args:
        config: The node's config. Its data directory must be missing or empty.
        backup: A file created by ``replicad-cli backup``.
        log_id: The new log ID. It must be the same on all restored nodes, or they will not replicate from each other.
            None joins the running cluster, which requires the trust anchors from :func:`plan_join`.
        trust_anchors: The policy and checkpoints to verify the backup against.
        newer_orders: Saved erasure orders that the backup may lack.
        unproved: Whether to also restore records that are not covered by a verified checkpoint.
        all_signatures: Whether to check every batch signature instead of a sample.
        progress: Receives progress reports.
        warn: Receives problems that do not prevent the restore.

    Returns:
        The verification report. If it contains a fault, nothing was restored.

    Raises:
        CommandRejected: A new log was requested, but its ID is not new or a node in the cluster is running.
        DataDirectoryError: The file is not a backup of this cluster, or the data directory is unusable.
        CorruptionError: The file is corrupt or incomplete.
    """
    new_log = None
    if log_id is not None:
        if check_source(backup, config.cluster).log_id == log_id:
            raise CommandRejected(
                f"Nothing was restored: {log_id:016x} is the ID of the backup's own log, so surviving nodes would take "
                "the restored log for theirs",
                remedy="omit --log-id on the first node, and pass the ID that it prints to the others",
                exit_code=ExitCode.USAGE,
            )
        _require_stopped(config)
        new_log = NewLog(log_id, leads=config.role == "master")
    return restore(
        backup,
        Path(config.data_dir),
        cluster=config.cluster,
        node=config.node,
        new_log=new_log,
        keyring=keyring_of(config),
        newer_orders=newer_orders,
        trust_anchors=trust_anchors,
        unproved=unproved,
        all_signatures=all_signatures,
        progress=progress,
        warn=warn,
    )


def check_orders(
    config: Config, backup: Path, orders: Sequence[Order], *, has_none: bool, skips_untrusted: bool
) -> None:
    """Raise CommandRejected if restoring the cluster could undo an erasure without the operator's consent.

    Args:
        config: The node's config.
        backup: The file to restore.
        orders: The saved erasure orders.
        has_none: The operator has stated that there are no saved orders.
        skips_untrusted: The operator accepts that only some of ``orders`` are applied.

    Raises:
        DataDirectoryError: The file is not a backup of this cluster.
        CorruptionError: The file is corrupt or incomplete.
    """
    was_enabled = check_source(backup, config.cluster).has_signed_orders or bool(config.erasure_keys)
    if was_enabled and not (orders or has_none):
        add_keys = "" if config.erasure_keys else "add the cluster's erasure_keys to the config, and "
        raise CommandRejected(
            "Nothing was restored: the cluster has erasure keys, and any content that was erased after the backup "
            "would return",
            remedy=f"{add_keys}pass --orders with the file that `replicad-cli erase` saved, or with the archive's "
            f"_erasures/{config.cluster} directory; if there are no such orders, pass --no-orders",
            exit_code=ExitCode.USAGE,
        )
    untrusted = set(orders) - set(order_book_of(config).adding(orders).trusted)
    if untrusted and not skips_untrusted:
        raise CommandRejected(
            f"Nothing was restored: no key in erasure_keys has signed {count_text(len(untrusted), 'saved order')} for "
            f"cluster {config.cluster}, so the erased content would return",
            remedy="add the public key to erasure_keys; if the orders are unsigned or signed for another cluster name, "
            "sign them with `replicad-cli migrate`; if they are not yours, pass --skip-untrusted-orders",
            exit_code=ExitCode.CONFIG,
        )


class JoinPlan(NamedTuple):
    """What the running cluster contributes to seeding a node."""

    log_id: int
    trust_anchors: TrustAnchors  # includes the proof that the cluster's log extends the backup
    orders: list[Order]  # the other nodes' erasure orders, not verified


def plan_join(config_file: Path, backup: Path, trust_anchors: TrustAnchors, *, patient: bool = False) -> JoinPlan:
    """Check that the running cluster's log extends the backup, before spending hours on verifying it.

    Raises:
        CommandRejected: The cluster cannot be reached, or the backup cannot seed one of its nodes.
        DataDirectoryError: The file is not a backup of this cluster.
        CorruptionError: The file is corrupt or incomplete.
    """
    config = peer_config(config_file)
    claims = check_source(backup, config.cluster)

    def unusable(reason: str, exit_code: ExitCode) -> CommandRejected:
        remedy = "take a new backup of a running node, or start this node with an empty data directory"
        return CommandRejected(f"Nothing was restored: {backup} {reason}", remedy=remedy, exit_code=exit_code)

    if not claims.size:
        raise unusable("contains no records", ExitCode.CONFIG)
    try:
        current = cluster_checkpoint(config, old_size=claims.size, patient=patient)
    except OffsetExpired as exc:
        raise unusable(f"is too old: the cluster's log now starts at offset {exc.offset}", ExitCode.DROPPED) from exc
    except Unavailable as exc:
        raise CommandRejected(
            f"Nothing was restored, because the cluster returned no checkpoint: {exc}",
            remedy="seeding needs a running majority whose configs list this node; check `replicad-cli status`",
        ) from exc
    if not is_of_log(current.checkpoint, claims.log_id):
        reason = f"is a backup of log {claims.log_id:016x}, but the cluster has {current.checkpoint.origin}"
        raise unusable(reason, ExitCode.CONFIG)
    try:
        verify_with_any(current.checkpoint, trust_anchors.policies)
    except VerificationError as exc:
        raise CommandRejected(
            f"Nothing was restored, because the running cluster's checkpoint cannot be verified: {exc}",
            remedy="add the cluster's current policy with --policy, or omit --policy to use the keys in the config",
            exit_code=ExitCode.POLICY_OUTDATED if exc.check == OUTDATED else ExitCode.VERIFY_FAILED,
        ) from exc
    if not current.covers(claims.root):
        raise unusable("contains records that the cluster's log does not have", ExitCode.VERIFY_FAILED)
    orders, logged = asyncio.run(repair_client(config).all_orders())
    _require_erasable(backup, order_book_of(config).including(orders, logged=logged))
    return JoinPlan(claims.log_id, replace(trust_anchors, current=current), orders)


def _require_erasable(backup: Path, book: OrderBook) -> None:
    """Raise CommandRejected if the backup has content that the cluster has erased, and that this node would keep."""
    untrusted = Orders(order for order in book.committed if order not in book.trusted)
    if not untrusted:
        return
    with open_log(backup) as log:
        offsets = list(dict.fromkeys(untrusted.offsets_in(range(log.begin, log.size()))))
        if all(offset is None for _, offset in find_unerased(log, untrusted, offsets)):
            return
    raise CommandRejected(
        f"Nothing was restored: the cluster has erased content of {backup} under an order that no key in erasure_keys "
        "has signed, so that content would return",
        remedy="add the public key to erasure_keys, or submit signed orders with `replicad-cli erase --orders FILE`",
        exit_code=ExitCode.CONFIG,
    )


def _require_stopped(config: Config) -> None:
    """Raise CommandRejected if any configured node address accepts connections. Requires no credentials."""
    node_at = {}
    for node in config.nodes:
        node_at[node.address] = node.name
        if node.mutual_address:
            node_at[node.mutual_address] = node.name
    with ThreadPoolExecutor(len(node_at)) as pool:
        for address, is_listening in zip(node_at, pool.map(_is_listening, node_at), strict=True):
            if is_listening:
                raise CommandRejected(
                    f"Nothing was restored: {node_at[address]} is listening at {address}",
                    exit_code=ExitCode.CONFIG,
                    remedy="stop all nodes first; "
                    "to replace a single node in a running cluster, pass --join; "
                    "to restore to a test cluster, change all addresses in `nodes`",
                )


def _is_listening(address: str) -> bool:
    host_and_port = split_address(address)
    if host_and_port is None:
        return False
    try:
        socket.create_connection(host_and_port, timeout=_CONNECT_TIMEOUT_S).close()
    except OSError:
        return False
    return True
