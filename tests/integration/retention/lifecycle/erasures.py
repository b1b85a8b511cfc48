"""Order erasures, and check the nodes against rules F to I of rules.py."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import count
from pathlib import Path
from random import Random

import tantivy

from replicad.client import ServiceError, Status
from replicad.client.orders import submit_to
from replicad.client.sync import run_with_nodes
from replicad.dev import DevNode
from replicad.errors import ExitCode
from replicad.log.erasure import ERASURE_PREFIX, Order, make_order, parse_order
from replicad.search.index.documents import WORDS
from replicad.security.order_files import save_orders
from tests.integration.retention.lifecycle.model import Erasure, History, Violation, canary, require
from tests.integration.retention.lifecycle.nodes import APPLY, COMMIT, INDEX, POLL, Cluster, cli
from tests.support.erasure import KEY, ErasureKey

#: The turns that take an order from one node's book to its completion on all nodes.
ROUND = (POLL, COMMIT, COMMIT, APPLY, INDEX, APPLY)
MAX_ROUNDS = 10


class Erasures:
    """The operator's erasure keys and saved orders.

    Attributes:
        keys: The keys that the nodes should trust. The last one signs new orders.
        ordered: The IDs of the records that the operator has ordered to be erased, in any history.
    """

    def __init__(self, cluster: Cluster, directory: Path, rng: Random) -> None:
        self._cluster = cluster
        self._directory = directory
        self._rng = rng
        self.keys = [KEY]
        self.ordered = list[str]()
        self.file = directory / "erasure.orders"
        self.file.touch()

    @property
    def public_keys(self) -> list[str]:
        return [key.public for key in self.keys]

    def order(self, history: History, record_id: str, stamp: tuple[int, int]) -> None:
        """Submit an order for the record with this offset and time, without waiting for its commit."""
        self.ordered.append(record_id)
        if self._cluster.stalled or self._rng.random() < 0.5:  # as if the command had been interrupted
            node = self._rng.choice(self._cluster.healthy)
            save_orders(self.file, [self.submit(node, self.keys[-1], record_id, stamp)])
            history.holders[record_id] = {node.name}
            return
        records = self._directory / "records.csv"
        records.write_text(f"{stamp[0]},{stamp[1]}\n")
        self._erase(history, [record_id], "--records", records, "--reason", record_id, *self._signing_options())

    def submit(self, node: DevNode, key: ErasureKey, record_id: str, stamp: tuple[int, int]) -> Order:
        order = key.sign(make_order([stamp], by="test", reason=record_id), self._cluster.status(node).cluster)
        run_with_nodes(self._cluster.client_of(node), lambda nodes: submit_to(nodes, [order]))
        return order

    def submit_saved(self, history: History, *, signs: bool) -> None:
        if self.ordered:
            options = [*self._signing_options(), "--sign-new"] if signs else []  # a restore may have lost some orders
            self._erase(history, self.ordered, "--orders", self.file, *options)

    def _signing_options(self) -> list[object]:
        return ["--signing-key", self.keys[-1].write(self._directory / "erasure.key")]

    def _erase(self, history: History, record_ids: list[str], *options: object) -> None:
        ran = cli("erase", *options, "--yes", "--wait=1ms")
        accepted = (ExitCode.OK, ExitCode.CONCERN_TIMEOUT, ExitCode.UNKNOWN_OUTCOME)
        require(ran.code in accepted, "I", f"the order is rejected: {ran}")
        for record_id in record_ids:
            history.holders[record_id] = {node.name for node in self._cluster.running}
        if ran.code == ExitCode.OK:
            for node in self._cluster.running:
                self._check_content(node, record_ids)

    def advance(self, history: History) -> None:
        """Run a random part of a round, in which some nodes miss their turns."""
        for loop in ROUND[: self._rng.randint(0, len(ROUND))]:
            self._cluster.turn([node for node in self._cluster.running if self._rng.random() < 0.85], [loop])
        self.note_committed(history)

    def finish(self, history: History) -> None:
        """Run the nodes until the healthy ones have finished every order that any of them certainly stores."""
        cluster = self._cluster
        names = {node.name for node in cluster.healthy}
        stored = {record_id for record_id, holders in history.holders.items() if holders & names}
        for rounds in count(1):
            for loop in ROUND:
                cluster.turn(cluster.running, [loop])
                if loop is APPLY:
                    self.note_committed(history)
                    self.check_node(history, self._rng.choice(cluster.running))
            # The master holds back new orders while a responding node lacks their key.
            missing = set() if cluster.stalled else stored - {erasure.record_id for erasure in history.erasures}
            statuses = [cluster.status(node) for node in cluster.healthy]
            if not missing and all(status.erasures_finished == len(history.erasures) for status in statuses):
                return
            problems = {status.node: [problem.text for problem in status.problems] for status in statuses}
            require(rounds < MAX_ROUNDS, "I", f"erasures do not finish; not committed: {sorted(missing)}; {problems}")
            cluster.wait_in_sync()

    def stage(self, history: History) -> str:
        """Return the stage of the least advanced order, or "" if the running nodes have finished all orders."""
        committed = {erasure.record_id for erasure in history.erasures}
        if any(holders and record_id not in committed for record_id, holders in history.holders.items()):
            return "submitted"
        finished = [self._cluster.status(node).erasures_finished == len(committed) for node in self._cluster.running]
        if all(finished):
            return ""
        return "partly finished" if any(finished) else "committed"

    def note_committed(self, history: History) -> set[str]:
        """Add the log's new erasure records to the model, and return the IDs of all records in the log."""
        records = list(self._cluster.client.list(level="linearizable", include_system=True))
        for record in records:
            if not record.id.startswith(ERASURE_PREFIX):
                continue
            number = int(record.id.removeprefix(ERASURE_PREFIX))
            erasure = Erasure(record.offset, parse_order(record.payload).reason)
            if number > len(history.erasures):
                require(erasure.record_id in self.ordered, "F", f"{erasure} was committed without a trusted key")
                require(erasure.record_id not in history.erased_by(number), "I", f"{erasure} was committed twice")
                history.erasures.append(erasure)
            require(history.erasures[number - 1 : number] == [erasure], "I", f"{erasure} has the number {number}")
        return {record.id for record in records}

    def check_node(self, history: History, node: DevNode) -> Status:
        """Check a running node, which need not be in sync, and return its status."""
        status = self._cluster.status(node)
        self._check_content(node, history.erased_by(status.erasures_finished))
        return status

    def _check_content(self, node: DevNode, finished: Collection[str]) -> None:
        client = self._cluster.client_of(node)
        try:
            records = list(client.list())
            matches = client.count(" OR ".join(map(canary, finished))).total if finished else 0
        except ServiceError as error:
            raise Violation(f"H: {node.name} rejects a read: {error}") from error
        for record in records:
            if record.payload:
                require(record.id not in finished, "G", f"{node.name} returns {record.id}")
            else:
                require(record.id in self.ordered, "F", f"{node.name} has erased {record.id} without an order")
        require(not matches, "G", f"a search on {node.name} finds one of {finished}")
        if finished:
            check_files(node, finished)


def check_files(node: DevNode, record_ids: Collection[str]) -> None:
    """Check that a node's data directory and index contain none of these records' canaries."""
    remnants = list(_remnants(node.data_dir, record_ids))
    require(not remnants, "G", f"{node.name} stores {remnants}")


def _remnants(data_dir: Path, record_ids: Collection[str]) -> Iterator[str]:
    for file in data_dir.rglob("*"):
        # Closing a file releases this process's locks on it, which matters only to other processes.
        content = file.read_bytes() if file.is_file() else b""
        found = [record_id for record_id in record_ids if canary(record_id).encode() in content]
        if file.name == "meta.json":  # the index compresses its terms
            searcher = tantivy.Index.open(str(file.parent)).searcher()
            found += [record_id for record_id in record_ids if searcher.doc_freq(WORDS, canary(record_id))]
        yield from (f"{record_id} in {file.relative_to(data_dir)}" for record_id in found)
