"""Order erasures on a cluster of real processes."""

from __future__ import annotations

import signal
from collections.abc import Iterable, Sequence
from dataclasses import replace
from hashlib import sha256
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from replicad.client import Client
from replicad.client.orders import submit_to
from replicad.client.sync import run_with_nodes
from replicad.dev import DevCluster, DevNode
from replicad.dev.status import status_of
from replicad.log.erasure import Order, make_order
from replicad.log.order_book import KEY_NAME, sign_order
from replicad.log.record import ERASED_SALT, SALT_BYTES, erased_headers
from replicad.security.signing_key import Signer
from replicad.wire.records import Record
from tests.support.nodes import edit_config, reload_count
from tests.support.stored_blocks import stored_block, write_block
from tests.support.waiting import PATIENCE_S, eventually_true


class ErasureKey:
    """An erasure key that is derived from a word."""

    def __init__(self, seed: str) -> None:
        self._private = Ed25519PrivateKey.from_private_bytes(sha256(seed.encode()).digest())
        self._signer = Signer(KEY_NAME, self._private)
        self.public = self._signer.verifier.line

    def sign(self, order: Order, cluster: str) -> Order:
        return sign_order(order, cluster=cluster, key_id=self._signer.key_id, sign=self._signer.sign)

    def write(self, path: Path) -> Path:
        path.touch(0o600)
        path.write_bytes(self._private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        return path


KEY = ErasureKey("first")
OTHER_KEY = ErasureKey("second")


def order_for(records: Iterable[Record], *, reason: str = "case 17") -> Order:
    """Return an unsigned order."""
    return make_order([(record.offset, record.time_ms) for record in records], by="test", reason=reason)


def reconfigure(cluster: DevCluster, nodes: Sequence[DevNode] = (), **settings: object) -> None:
    """Change the config of the given nodes (default: all), and reload those that are running."""
    for node in nodes or cluster.nodes:
        edit_config(node, **settings)
        if cluster.pid(node.name):
            _reload(cluster, node)


def _reload(cluster: DevCluster, node: DevNode) -> None:
    count_before = reload_count(node)
    cluster.send_signal(node.name, signal.SIGHUP)
    eventually_true(lambda: reload_count(node) > count_before, what=f"{node.name} has reloaded")


def submit(cluster: DevCluster, node: DevNode, order: Order) -> int:
    """Send a signed order to one node, and return its number there, or 0 if it is pending."""
    layout = cluster.layout
    with Client(node.address, token=layout.token, ca=layout.ca_file or "", timeout_s=PATIENCE_S) as client:
        [number] = run_with_nodes(client, lambda nodes: submit_to(nodes, [order]))
    return number


def wait_finished(cluster: DevCluster, count: int | None = None) -> None:
    """Wait until every running node has finished ``count`` orders. The default is all that any node has committed."""
    running = [node for node in cluster.nodes if cluster.pid(node.name)]

    def is_finished() -> bool:
        statuses = [status_of(cluster.layout, node) for node in running]
        expected = count or max(status.erasures for status in statuses)
        return all(status.erasures_finished == expected for status in statuses)

    eventually_true(is_finished, what=f"all nodes have finished {count or 'their'} erasures")


def erase_records(cluster: DevCluster, records: Iterable[Record], *, reason: str = "case 17") -> Order:
    """Erase records with KEY, trusting it first if necessary. Wait for the running nodes, and return the order."""
    running = [node for node in cluster.nodes if cluster.pid(node.name)]
    status = status_of(cluster.layout, running[0])
    if KEY.public not in status.erasure_keys:
        reconfigure(cluster, erasure_keys=[*status.erasure_keys, KEY.public])
    order = KEY.sign(order_for(records, reason=reason), status.cluster)
    eventually_true(lambda: all([submit(cluster, node, order) for node in running]), what="the order is committed")  # noqa: C419 - every node
    wait_finished(cluster)
    return order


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
