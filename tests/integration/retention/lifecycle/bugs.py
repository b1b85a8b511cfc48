"""Deliberate bugs for each rule in rules.py, to show that the harness detects violations."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, NamedTuple

from replicad.errors import BadRequest, ExitCode
from replicad.log.erasure import NO_ORDERS, ErasureAudit, Order, Orders, is_erasable
from replicad.log.order_book import ErasureKeys, OrderBook
from replicad.server.services.erasure.orders import OrderKeeper
from replicad.server.services.reading.reader import LogReader
from replicad.server.services.retention.expiry import Consent


class Bug(NamedTuple):
    """A bug that disables one safeguard, and the steps after which it usually violates ``rule``."""

    rule: str
    steps: str
    patches: dict[str, Any]  # attributes, relative to the replicad package, and their replacements


_encode = Order.encode
_readable_size = LogReader.readable_size


def _nothing(*_: object, **__: object) -> None:
    pass


async def _nothing_async(*_: object, **__: object) -> None:
    pass


def _covers_any_time(orders: Orders, record_id: str, *, offset: int, time_ms: int) -> bool:
    return is_erasable(record_id) and offset in orders.offsets_in(range(offset, offset + 1))


async def _own_keys(keeper: OrderKeeper, _: str) -> ErasureKeys:
    return keeper._store.order_book.keys


async def _rejects_reads_while_pending(reader: LogReader, *arguments: Any) -> int:
    if reader._runtime.store.order_book.pending:  # type: ignore[attr-defined]
        raise BadRequest("an erasure is pending")
    return await _readable_size(reader, *arguments)


_ERASED = "post post post erase finish_erasures"
_EXPIRED = "time_passes time_passes time_passes"

BUGS = {
    "retention_ignores_approval": Bug(
        "A",
        f"post archive destroy_file {_EXPIRED}",
        {"server.services.retention.expiry._allowed_by": lambda state, *_: Consent(state.position)},
    ),
    "verify_accepts_copies": Bug(
        "B",
        "post archive add_file",
        {"archive.verify._unproved": lambda *_: [], "archive.verify.overlap_problems": lambda _: []},
    ),
    "verify_accepts_blanking": Bug("B", "post archive blank_record", {"archive.verify.blanked_problems": lambda _: []}),
    "archiver_accepts_blanking": Bug(
        "B",
        "post archive blank_record archive",
        {"archive.inventory.Inventory._erased_records": lambda *_, **__: ErasureAudit()},
    ),
    "rewrite_not_recorded": Bug(
        "B",
        f"post archive {_EXPIRED} archive erase conclude",
        {"archive.manifest.Rewrite.encode": lambda _: ""},
    ),
    "early_deletion_unnoticed": Bug(
        "C", "post archive time_passes drop_early", {"auditor.observations.MARGIN_S": 10**9}
    ),
    "rotation_reported_as_rewrite": Bug(
        "D", "rotate_key rotate_key rotate_key", {"errors.OutdatedPolicyError.exit_code": ExitCode.VERIFY_FAILED}
    ),
    "restore_needs_old_config": Bug(
        "E",
        "post archive rotate_key restore_from_archive",
        {"archive.keys.BatchKeys.verify_or_re_sign": lambda keys, batch, **_: keys._configured.check(batch, b"")},
    ),
    "blind_auditor": Bug("F", "erase finish_erasures", {"cli.checkpoint.check_removals": _nothing}),
    "reused_offsets": Bug(
        "F",
        "back_up post post erase erase restore_from_backup post post submit_again finish_erasures",
        {"log.erasure.Orders.covers": _covers_any_time},
    ),
    "any_key_trusted": Bug(
        "F", "steal_erasure_key", {"log.order_book.ErasureKeys.valid_signatures": lambda _, order: order.signatures}
    ),
    "store_keeps_content": Bug("G", _ERASED, {"server.services.erasure.eraser.find_unerased": lambda *_: iter(())}),
    "wal_keeps_content": Bug("G", _ERASED, {"storage.sqlite.store.SqliteStore.empty_wal": lambda _: True}),
    "index_keeps_terms": Bug(
        "G", f"post post {_ERASED}", {"search.index.catalog.SearchIndex._is_current": lambda *_: True}
    ),
    "finishes_before_index": Bug(
        "G",
        f"post post {_ERASED}",
        {"server.services.search.service.SearchService.has_deleted": lambda *_: True},
    ),
    "restore_keeps_content": Bug("G", "restore_from_backup", {"storage.restore._apply_orders": _nothing}),
    "status_ignores_archive": Bug(
        "G", "post archive erase finish_erasures", {"admin.status.retention.archive_erasure_pending": _nothing}
    ),
    "archiver_finishes_without_key": Bug(
        "G", "post archive erase finish_erasures archiver_lacks_key", {"archive.erasing.Orders": lambda _: NO_ORDERS}
    ),
    "verify_accepts_old_file": Bug(
        "G", "post archive erase conclude put_back_old_file", {"archive.reading.ArchiveReader.remnants": lambda *_: []}
    ),
    "receipt_ignores_orders": Bug(
        "G",
        "post archive erase finish_erasures archiver_lacks_key drill",
        {"archive.reading.ArchiveReader.order_book": lambda *_: OrderBook()},
    ),
    "reads_wait_for_erasure": Bug(
        "H",
        "erase erase erase",
        {"server.services.reading.reader.LogReader.readable_size": _rejects_reads_while_pending},
    ),
    "master_ignores_missing_key": Bug(
        "H", "reload_late reload_late", {"server.services.erasure.orders.OrderKeeper._keys_of": _own_keys}
    ),
    "links_ignored": Bug(
        "I",
        "erase long_outage rotate_key finish_erasures",
        {"log.erasure.Order.encode": lambda order: _encode(replace(order, previous=""))},
    ),
    "peers_not_polled": Bug(
        "I", "erase erase erase finish_erasures", {"server.services.erasure.orders.OrderKeeper._poll": _nothing_async}
    ),
    "archiver_does_not_resubmit": Bug(
        "I",
        "post back_up erase conclude restore_from_backup conclude",
        {"archive.orders.OrderFeed._submit_missing": _nothing},
    ),
}
