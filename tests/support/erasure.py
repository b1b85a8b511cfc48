"""Order erasures on a cluster of real processes."""

from __future__ import annotations

import signal
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path

from replicad.dev import DevCluster, DevNode
from replicad.dev.status import status_of
from replicad.log.erasure import make_order
from replicad.log.record import ERASED_SALT, SALT_BYTES, erased_headers
from replicad.wire.records import Record
from tests.support.nodes import edit_config, reload_count
from tests.support.stored_blocks import stored_block, write_block
from tests.support.waiting import eventually_true


def order_file(node: DevNode) -> Path:
    return node.directory / "erasures.jsonl"


def order_line(records: Iterable[Record]) -> bytes:
    return make_order([(record.offset, record.time_ms) for record in records], by="test", reason="case 17").line + b"\n"


def distribute(cluster: DevCluster, content: bytes, nodes: Sequence[DevNode] = ()) -> None:
    """Install an order file on the given nodes (default: all), and reload those that are running."""
    for node in nodes or cluster.nodes:
        order_file(node).touch(0o600)
        order_file(node).write_bytes(content)
        edit_config(node, erasures_file=order_file(node).name)
        if cluster.pid(node.name):
            _reload(cluster, node)


def _reload(cluster: DevCluster, node: DevNode) -> None:
    count_before = reload_count(node)
    cluster.send_signal(node.name, signal.SIGHUP)
    eventually_true(lambda: reload_count(node) > count_before, what=f"{node.name} has reloaded")


def current_orders(cluster: DevCluster) -> bytes:
    file = order_file(cluster.nodes[0])
    return file.read_bytes() if file.exists() else b""


def wait_finished(cluster: DevCluster) -> None:
    """Wait until every node has finished all orders."""
    count = len(current_orders(cluster).splitlines())
    eventually_true(
        lambda: all(status_of(cluster.layout, node).erasures_finished == count for node in cluster.nodes),
        what=f"all nodes have finished {count} erasures",
    )


def erase_records(cluster: DevCluster, records: Iterable[Record]) -> None:
    """Add an order on all nodes and wait until it is finished."""
    distribute(cluster, current_orders(cluster) + order_line(records))
    wait_finished(cluster)


def blank_record(file: Path, offset: int) -> None:
    """Erase a record in a database without an order, as an attacker would."""
    block = stored_block(file, offset)
    index = offset - block.first_offset
    salts = block.salts[: SALT_BYTES * index] + ERASED_SALT + block.salts[SALT_BYTES * (index + 1) :]
    headers = list(block.headers)
    payloads = list(block.payloads)
    headers[index] = erased_headers(block.records().leaves[index])
    payloads[index] = b""
    write_block(file, replace(block, salts=salts, headers=headers, payloads=payloads))
