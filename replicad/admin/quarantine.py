"""Read a local node's quarantine, which preserves records truncated from its log.

Each truncation creates one quarantine entry, consisting of a file with the removed records and a manifest signed by the
node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

from replicad.config.model import Config
from replicad.errors import CommandRejected, DataDirectoryError, ExitCode, OffsetExpired, StorageError
from replicad.log.body import decode_records, encode_records
from replicad.log.erasure import NO_ORDERS, Order, Orders, erase_covered
from replicad.security.keyring import keys_by_node
from replicad.security.order_files import order_book_of
from replicad.storage.data_dir import open_log
from replicad.storage.erasure import logged_orders
from replicad.storage.quarantine import QuarantineEntry, entries, read_quarantine
from replicad.wire.frames import decode_batch
from replicad.wire.records import Record, body_records


def quarantine_entries(config: Config) -> list[QuarantineEntry]:
    """Return all entries, verified against the configured public keys."""
    return entries(Path(config.data_dir), cluster=config.cluster, keys=keys_by_node(config))


def entry_named(config: Config, name: str) -> QuarantineEntry:
    """Look up a quarantine entry by name. Raises CommandRejected if it does not exist."""
    by_name = {entry.name: entry for entry in quarantine_entries(config)}
    if name not in by_name:
        raise CommandRejected(
            f"no entry {name} in {config.data_dir}/quarantine",
            exit_code=ExitCode.NOT_FOUND,
            remedy=f"check the name; existing entries: {', '.join(by_name) or 'none'}",
        )
    return by_name[name]


def require_proven(entry: QuarantineEntry) -> None:
    """Raise CommandRejected unless the quarantine entry is complete, intact and signed by the node that created it."""
    if entry.state != "proven":
        text = f"{entry.name}: {entry.fault}"
        raise CommandRejected(text, exit_code=ExitCode.VERIFY_FAILED, remedy="see `replicad-cli quarantine list`")


def covering_orders(config: Config, warn: Callable[[str], None]) -> Orders:
    """Return the local node's erasure orders that one of its keys has signed, or that its log has committed.

    The committed ones include those without a current signature, whose content the log has erased nevertheless.
    """
    orders: list[Order] = []
    try:
        with suppress(DataDirectoryError), open_log(Path(config.data_dir)) as log:  # the log may have been moved away
            orders += order_book_of(config).adding(log.stored_orders()).trusted
            orders += logged_orders(log, size=log.commit_size()).orders
    except (StorageError, OffsetExpired) as error:  # the quarantine must stay readable on a damaged node
        warn(f"the output may contain erased content, because the erasure orders cannot be read: {error}")
    return Orders(orders)


def entry_batches(config: Config, entry: QuarantineEntry, orders: Orders = NO_ORDERS) -> Iterator[list[Record]]:
    """Yield a quarantine entry's records in batches, without the content that ``orders`` cover.

    Raises CorruptionError if the records do not match the entry's manifest.
    """
    if entry.manifest is not None:
        for batch in read_quarantine(Path(config.data_dir), entry.manifest, decode=decode_batch):
            body = batch.body
            if list(orders.offsets_in(range(batch.first_offset, batch.end))):
                body = encode_records(erase_covered(decode_records(body), orders, first_offset=batch.first_offset))
            yield body_records(body, commit_size=0)


def entry_messages(config: Config, entry: QuarantineEntry) -> Iterator[Record]:
    """Yield the client records in a quarantine entry, skipping system records. Raises CorruptionError."""
    for records in entry_batches(config, entry):
        for record in records:
            if not record.is_system:
                yield record
