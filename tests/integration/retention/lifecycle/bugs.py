"""Deliberate bugs for each rule in life.py, to show that the harness detects violations."""

from __future__ import annotations

from typing import Any, NamedTuple

from replicad.errors import ExitCode
from replicad.log.erasure import NO_ORDERS, Orders
from replicad.services.retention.expiry import Consent

#: For each rule, the attributes to patch and their replacements.
BUGS: dict[str, dict[str, Any]] = {
    # Retention uses the archiver's position instead of its deletion approval.
    "A": {"replicad.services.retention.expiry._allowed_by": lambda state, *_: Consent(state.position)},
    # Verification accepts genuine rows even if they are duplicated or in the wrong directory.
    "B": {
        "replicad.archive.verify._unproved": lambda *_: [],
        "replicad.archive.verify._repeated_records": lambda _: [],
    },
    # Early deletion is never detected.
    "C": {"replicad.admin.observations.MARGIN_S": 10**9},
    # A key rotation is reported as a rewritten log.
    "D": {"replicad.errors.OutdatedPolicyError.exit_code": ExitCode.VERIFY_FAILED},
    # A restore works only with the config that was in use when the records were written.
    "E": {
        "replicad.archive.keys.BatchKeys.verify_or_re_sign": lambda keys, batch, **_: keys._configured.check(batch, b"")
    },
}


class ErasureBug(NamedTuple):
    """A bug that disables one safeguard of erasure, and the steps after which it violates ``rule``."""

    rule: str
    steps: str
    attribute: str  # relative to the replicad package
    replacement: Any


def _covers_any_time(orders: Orders, _record_id: str, *, offset: int, time_ms: int) -> bool:
    return offset in orders.offsets_in(range(offset, offset + 1))


ERASURE_BUGS = {
    "blind_auditor": ErasureBug("F", "erase", "cli.checkpoint._check_erasures", lambda *_, **__: None),
    "reused_offsets": ErasureBug(
        "F",
        "back_up post post post erase erase erase restore_from_backup post post post rotate_key",
        "log.erasure.Orders.covers",
        _covers_any_time,
    ),
    "store_keeps_content": ErasureBug("G", "erase", "services.erasure.eraser.first_unerased", lambda *_: None),
    "reads_after_restore": ErasureBug(
        "G", "post back_up erase restore_from_backup", "services.erasure.eraser.Eraser.blocks_reads", False
    ),
    "status_ignores_archive": ErasureBug(
        "G", "post archive erase", "admin.status.retention.archive_erasure_pending", lambda *_: None
    ),
    "verify_accepts_old_file": ErasureBug(
        "G", "post archive erase archive put_back_old_file", "archive.reading.ArchiveReader.remnants", lambda *_: []
    ),
    "verify_accepts_blanking": ErasureBug("B", "post archive blank_record", "archive.verify._blanked", lambda _: []),
    "archiver_accepts_blanking": ErasureBug(
        "B",
        "post archive blank_record archive",
        "archive.inventory.Inventory._erased_without_order",
        lambda *_, **__: None,
    ),
    "rewrite_not_recorded": ErasureBug(
        "B",
        "post archive time_passes time_passes time_passes post archive erase erase erase archive",
        "archive.manifest.Rewrite.encode",
        lambda _: "",
    ),
    "receipt_ignores_orders": ErasureBug(
        "G",
        "post archive erase_on_nodes erase_on_nodes archive restore_from_archive",
        "archive.reading.ArchiveReader.orders",
        lambda *_: NO_ORDERS,
    ),
}
BUGS |= {name: {f"replicad.{bug.attribute}": bug.replacement} for name, bug in ERASURE_BUGS.items()}
