"""The ``orders`` table, which contains a node's erasure orders and is exempt from retention.

Each row is a CRC-32 followed by an encoded order. A corrupt row is skipped and later overwritten, because the log or
another node usually has the same order, and because erasure must not keep a node from starting.
"""

from __future__ import annotations

import sqlite3
import zlib
from collections.abc import Sequence
from contextlib import suppress

from replicad.log.erasure import Order, decode_order
from replicad.storage.sqlite import schema

_CHECKSUM_BYTES = 4


def _row_of(encoded: bytes) -> bytes:
    return zlib.crc32(encoded).to_bytes(_CHECKSUM_BYTES) + encoded


def stored_orders(connection: sqlite3.Connection) -> list[Order]:
    """Return the intact orders in sequence. Their signatures are not verified."""
    orders = []
    with suppress(sqlite3.DatabaseError):  # the table does not exist yet, or is corrupt
        for (row,) in connection.execute("SELECT ifnull(CAST(data AS BLOB), X'') FROM orders ORDER BY number"):
            encoded = row[_CHECKSUM_BYTES:]
            if row == _row_of(encoded):
                with suppress(ValueError):
                    orders.append(decode_order(encoded))
    return orders


def write_orders(connection: sqlite3.Connection, orders: Sequence[Order], *, unchanged: int = 0) -> None:
    """Replace the stored orders after the first ``unchanged``. The connection must be in a transaction."""
    schema.raise_version(connection, schema.ORDERS_SCHEMA_VERSION)
    connection.execute(schema.ORDERS_TABLE.replace("TABLE", "TABLE IF NOT EXISTS"))
    upsert = (
        "INSERT INTO orders VALUES (?, ?) ON CONFLICT DO UPDATE SET data = excluded.data WHERE data != excluded.data"
    )
    rows = (_row_of(order.encode()) for order in orders[unchanged:])
    connection.executemany(upsert, enumerate(rows, start=unchanged + 1))
    connection.execute("DELETE FROM orders WHERE number > ?", (len(orders),))
