"""Read and write files of erasure orders (:mod:`replicad.log.order_book`). No node depends on them."""

from __future__ import annotations

import os
from codecs import BOM_UTF8
from collections.abc import Callable, Iterable
from pathlib import Path

from replicad.config.model import Config
from replicad.errors import KeyFileError
from replicad.files import is_dir, private_opener, sync_directory, unwritable
from replicad.log.erasure import Order, parse_order_file
from replicad.log.order_book import MAX_BOOK_BYTES, ErasureKeys, OrderBook
from replicad.security.key_files import read_file

SUFFIX = ".orders"
MAX_FILE_BYTES = 8 * MAX_BOOK_BYTES  # a file repeats the orders that were signed again

Warn = Callable[[str], None]


def save_orders(path: Path, orders: Iterable[Order]) -> None:
    """Append orders to a file, creating it if necessary, and sync it. Raises KeyFileError."""
    try:
        with open(path, "ab", opener=private_opener) as file:
            if file.tell() and not _may_have_orders(path):
                raise KeyFileError(f"{path} exists, but is not a file of erasure orders; choose another file")
            # An interrupted write can have left an incomplete line, which must not swallow the next order.
            separator = b"\n" if file.tell() and not _ends_with_newline(path) else b""
            file.write(separator + b"".join(order.encode() + b"\n" for order in orders))
            file.flush()
            os.fsync(file.fileno())
        sync_directory(path.parent)
    except OSError as exc:
        raise KeyFileError(unwritable(path, exc, remedy="choose another file")) from exc


def _may_have_orders(path: Path) -> bool:
    with path.open("rb") as file:
        return file.read(64).removeprefix(BOM_UTF8).lstrip(b"\0\r\n")[:1] in (b"", b"{")


def _ends_with_newline(path: Path) -> bool:
    with path.open("rb") as file:
        file.seek(-1, os.SEEK_END)
        return file.read() == b"\n"


def read_orders(path: Path, warn: Warn) -> list[Order]:
    """Read a file of saved orders, or all such files in a directory. Invalid lines are reported to ``warn``.

    Raises KeyFileError if a file is unreadable, or if there is no order at all, which indicates a wrong path.
    """
    warnings: list[str] = []
    files = sorted(path.glob(f"*{SUFFIX}")) if is_dir(path) else [path]
    orders = [order for file in files for order in _read(file, warnings.append)]
    if not orders:
        cause = f" that can be read ({warnings[0]})" if warnings else ""
        raise KeyFileError(
            f"{path} contains no erasure orders{cause}; specify the file that `replicad-cli erase` saved, unchanged"
        )
    for text in warnings:
        warn(text)
    return orders


def order_book_of(config: Config) -> OrderBook:
    """Return an order book that has only the config's keys."""
    return OrderBook(ErasureKeys(config.cluster, config.erasure_keys))


def _read(path: Path, warn: Warn) -> list[Order]:
    _, content = read_file(
        path, "order file", at_most=MAX_FILE_BYTES, if_missing="check the path", if_denied="chgrp {user} {path}"
    )
    return parse_order_file(content.removeprefix(BOM_UTF8), lambda text: warn(f"{path}: {text}"))
