"""The rules that the lifecycle test (life.py) checks after each step.

A. Every acknowledged record is in the log or the archive, unless an operator abandoned it, all nodes were lost before
   it was archived, or its archive file was destroyed after deletion was approved.
B. If ``verify`` succeeds, DuckDB query results match the model. ``verify`` must succeed if the archive is unmodified or
   the archiver was able to repair it. ``restore`` never chooses a history that omits the cluster's archived records.
C. The auditor's check fails after every rewrite, restore and early deletion.
D. The auditor's check never reports a routine operation as a rewrite.
E. An unmodified archive and the policies are sufficient to restore the log and to issue a receipt for any archived
   record.
F. Every erasure alarms the auditor, and no record is erased without an order that the operator has signed. In the
   archive, such a record counts as lost under rules A and B.
G. Once a node's status reports an order as finished, the record's canary is absent from that node's query results, data
   files and index. The same holds for the current archive files, unless someone has modified them and ``verify`` fails.
   ``restore --orders`` erases the content before the node starts, and ``receipt`` omits it once the order is archived.
H. Erasure never blocks a post or a read.
I. An order that survives on a node, in the archive or in ``restore --orders`` is committed exactly once per history,
   and then finishes.
J. If ``list`` succeeds, it prints exactly the chosen history's records in the range that it states, without the content
   that archived orders cover. It must succeed if ``verify`` does.
"""

from __future__ import annotations

import json
from collections import Counter
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq

from replicad.admin.status import retention
from replicad.archive.layout import directory_of
from replicad.client import Checkpoint, VerificationError, verify_receipt
from replicad.dev.layout import CLUSTER
from replicad.errors import ExitCode
from replicad.log.order_book import ErasureKeys
from replicad.security.order_files import read_orders
from tests.integration.retention.lifecycle.auditor import Auditor
from tests.integration.retention.lifecycle.erasures import Erasures
from tests.integration.retention.lifecycle.model import Erasure, History, canary, require
from tests.integration.retention.lifecycle.nodes import Cluster, Machine, archive
from tests.support.commandline import CommandResult
from tests.support.erasure import KEY


class Backup(NamedTuple):
    file: Path
    history: History
    size: int


class Rules:
    """A cluster with its archive and auditor, and the model that they are compared with."""

    _history: History  # the running cluster's history

    def __init__(self, machine: Machine, directory: Path, seed: int) -> None:
        self.rng = Random(seed)
        self._machine = machine
        self._directory = directory
        self._root = directory / "archive"
        self._cluster = Cluster(machine, directory / "cluster", [KEY.public])
        self._erasures = Erasures(self._cluster, directory, self.rng)
        self._auditor = Auditor(directory / "auditor")
        self._histories: dict[str, History] = {}
        self._excused = set[str]()  # IDs that rule A allows to be lost
        self._is_touched = False
        self._is_rewritten = False
        self._names = 0
        self._inputs: dict[str, object] = {}  # see _has_changed
        self._archived = set[str]()  # IDs found in the archive files

    def _check(self) -> None:
        client = self._cluster.client
        now = self._machine.passed_s, self._machine.nodes_ahead_s
        if self._has_changed("retention", now, client.consumer("archive").version):
            self._cluster.run_retention()
        files = [(file, file.stat().st_ctime_ns) for file in self._files()]
        is_archive_changed = self._has_changed("archive", files, self._is_touched, self._finished_in_archive())
        if is_archive_changed:
            rows = [row for file in self._files() for row in rows_of(file)]
            self._archived = {row["id"] for row in rows if row["text"] or row["id"] in self._erasures.ordered}
        kept = self._erasures.note_committed(self._history)
        statuses = [self._erasures.check_node(self._history, node) for node in self._cluster.running]
        lost = {each for _, each in self._history.records} - kept - self._archived - self._excused
        require(not lost, "A", f"lost: {sorted(lost)}")
        if is_archive_changed:
            self._check_archive()

        policy = self._history.policies[-1]
        begin = max(status.begin for status in statuses)
        erasures = max(status.erasures for status in statuses)  # by rule I, this catches up with the log
        if self._has_changed("auditor", now, policy, begin, erasures, self._cluster.master) or self._is_rewritten:
            self._auditor.check(policy, begin=begin, erasures=erasures, is_rewritten=self._is_rewritten)
        self._is_rewritten = False
        self._machine.passed_s += self._machine.nodes_ahead_s
        self._machine.nodes_ahead_s = 0

    def _has_changed(self, work: str, *inputs: object) -> bool:
        """Return whether expensive work is due, because its inputs differ from those of the previous call."""
        previous = self._inputs.get(work)
        self._inputs[work] = inputs
        return inputs != previous

    def _check_archive(self) -> None:
        if not any(history.archived_size for history in self._histories.values()):
            return
        ran = self._verify()
        is_authentic = ran.code in (ExitCode.OK, ExitCode.ERASED)
        require(is_authentic or self._is_touched, "B", f"an intact archive is refused: {ran.err}")
        self._check_search(must_succeed=is_authentic)
        if not is_authentic:
            return
        query = "select log_offset, id, text from read_parquet(?) where id not like 'replicad:%'"
        result = duckdb.execute(query, [f"{self._root}/log=*/*/*.parquet"]).fetchall()
        ordered = self._erasures.ordered
        if ran.code:
            remaining = [each for _, each, text in result if text and each in ordered]
            require(remaining, "B", f"a finished erasure is reported as incomplete: {ran.err}")
        if not (ran.code and self._is_touched):
            self._check_archive_files(self._finished_in_archive())
        rows = Counter((at, each, canary(each) if each in ordered and not text else text) for at, each, text in result)
        committed = {(at, each, canary(each)) for history in self._histories.values() for at, each in history.records}
        newest, checkpoint = self._newest()
        wanted = {(at, each, canary(each)) for at, each in newest.records if checkpoint and at < checkpoint.size}
        require(wanted <= rows.keys() <= committed and rows.total() == len(rows), "B", f"proved: {rows}, not {wanted}")

    def _check_search(self, *, must_succeed: bool) -> None:
        history, _ = self._newest()
        start = history.archived_size // 2 if history.archived_size % 2 else 0  # must not disturb the seeded steps
        options = [f"--log={history.directory}", f"--from={start}", *self._policy_options(), *self._key_options()]
        ran = archive("list", self._root, *options)
        has_files = any(self._root.glob(f"{history.directory}/*/*.parquet"))
        require(ran.code == 0 or not (must_succeed and has_files), "J", f"no search: {ran.err}")
        if ran.code:
            return
        [searched] = [note["searched"] for note in map(json.loads, ran.err.splitlines()) if "searched" in note]
        expected = [(at, each) for at, each in history.records if start <= at < searched["before_offset"]]
        listed = [(record["offset"], record["id"]) for record in ran.objects]
        require(listed == expected, "J", f"listed {listed}, not {expected}")
        revealed = self._archived_orders() & {record["id"] for record in ran.objects if not record["erased"]}
        require(not revealed, "J", f"the search reveals {revealed}")

    def _check_archive_files(self, record_ids: list[str]) -> None:
        for file in self._files() if record_ids else ():
            content = file.read_bytes() + repr(pq.ParquetFile(file).read(use_threads=False).to_pydict()).encode()
            remaining = [record_id for record_id in record_ids if canary(record_id).encode() in content]
            require(not remaining, "G", f"{file.relative_to(self._root)} contains {remaining}")

    def _newest(self) -> tuple[History, Checkpoint | None]:
        """Return the most recent history in the archive and the last of its checkpoints that the archive covers."""
        newest = max(self._histories.values(), key=lambda history: history.archived_us)
        reached = [checkpoint for checkpoint in newest.checkpoints if checkpoint.size <= newest.archived_size]
        return newest, reached[-1] if reached else None

    def _verify(self) -> CommandResult:
        options = [*self._policy_options(), *self._key_options()]
        if checkpoint := self._newest()[1]:
            (self._directory / "kept").write_text(checkpoint.note)
            options.append(f"--checkpoint={self._directory / 'kept'}")
        return archive("verify", self._root, *options)

    def _backup_from_archive(self) -> Backup | None:
        """Run ``restore``. If a history must be chosen, prefer the cluster's own and fall back to the newest."""
        if not self._policy_options():
            return None
        file = self._directory / self._new_name("backup")
        command = ("restore", self._root, "--out", file, *self._policy_options(), *self._key_options())
        ran = archive(*command)
        if is_chosen := ran.code == ExitCode.USAGE:
            ran = archive(
                *command, "--log", (self._history if self._history.archived_size else self._newest()[0]).directory
            )
        require(ran.code == 0 or self._is_touched, "E", f"no restore: {ran.err}")
        if ran.code:
            return None
        [made] = ran.objects
        require(made["log"] in self._histories, "B", f"a made-up log is restored: {made}")
        history = self._histories[made["log"]]
        restored = [(at, each) for at, each in history.records if at < made["size"]]
        archived = {(at, each) for at, each in self._history.records if each in self._archived and at >= made["begin"]}
        require(is_chosen or archived <= set(restored), "B", f"restore leaves out {archived - set(restored)}")
        if restored and not self._is_touched:
            ordered = [(at, each) for at, each in restored if each in self._erasures.ordered]
            self._check_receipt(*self.rng.choice(ordered if ordered and self.rng.random() < 0.5 else restored))
        return Backup(file, history, made["size"])

    def _check_receipt(self, offset: int, record_id: str) -> None:
        ran = archive("receipt", self._root, record_id, *self._policy_options(), *self._key_options())
        require(ran.code == 0, "E", f"no receipt: {ran.err}")
        is_bare = ran.objects[0]["erased"]
        if record_id not in self._erasures.ordered:
            require(not is_bare, "F", f"the receipt of {record_id} is bare")
        elif record_id in self._archived_orders():
            require(is_bare, "G", f"the receipt of {record_id} contains its salt")
        payload = None if is_bare else canary(record_id)
        offsets = set()
        for policy in self._directory.glob("policy-*"):
            with suppress(VerificationError):
                offsets.add(verify_receipt(ran.objects[0]["receipt"], policy.read_text(), payload=payload).offset)
        require(offsets == {offset}, "E", f"the receipt of {record_id} is invalid")

    # --- helpers ------------------------------------------------------------------------------------------------------

    def _new_name(self, kind: str) -> str:
        self._names += 1
        return f"{kind}-{self._names}"

    def _excuse(self, file: Path) -> None:
        """Note that a file is about to be modified, which may lose the records whose deletion is already approved."""
        client = self._cluster.client
        released = max(client.status().begin, client.consumer("archive").released or 0)
        kept = {record.id for record in client.list(released, include_system=True)}
        self._excused |= {row["id"] for row in rows_of(file)} - kept
        self._is_touched = True

    def _status_warns(self) -> bool:
        """Return whether ``status`` shows that the archive may contain erased content."""
        client = self._cluster.client
        consumers = tuple(client.list_consumers())  # the copy in the status is refreshed only once per second
        master = client.status()._replace(consumers=consumers)
        return bool(retention.archive_erasure_pending(master, []) or retention.retention_waits(master, []))

    def _finished_in_archive(self) -> list[str]:
        """Return the IDs of the records that, according to ``status``, have been erased from the archive."""
        if not self._history.erasures:
            return []
        client = self._cluster.client
        count = client.consumer("archive").erasures_finished if self._status_warns() else client.status().erasures
        return self._history.erased_by(count)

    def _archived_orders(self) -> set[str]:
        """Return the IDs of the records for which the archive has a trusted order."""
        orders = [order for file in self._root.glob("_erasures/*/*.orders") for order in read_orders(file, print)]
        return {
            order.reason for order in filter(ErasureKeys(CLUSTER, self._erasures.public_keys).valid_signatures, orders)
        }

    def _key_options(self) -> list[str]:
        return [f"--erasure-key={key}" for key in self._erasures.public_keys]

    def _files(self) -> list[Path]:
        files = [file for directory in self._histories for file in self._root.glob(f"{directory}/*/0*.parquet")]
        return sorted(files, key=lambda file: file.name)

    def _policy_options(self) -> list[str]:
        reached = [history for history in self._histories.values() if history.archived_size]
        return [f"--policy={policy}" for history in reached for policy in history.policies]

    def _note_archived(self) -> None:
        history = self._history
        for file in sorted(self._root.glob(f"{history.directory}/*/0*.parquet"))[-1:]:
            for row in rows_of(file):
                history.archived_size = max(history.archived_size, row["log_offset"] + 1)
                history.archived_us = max(history.archived_us, row["time"])

    def _begin_history(self, records: list[tuple[int, str]], erasures: list[Erasure]) -> None:
        self._history = History(directory_of(self._cluster.client.checkpoint().origin), records, erasures)
        self._histories[self._history.directory] = self._history
        self._save_policy()

    def _save_policy(self) -> None:
        file = self._directory / self._new_name("policy")
        file.write_text(self._cluster.client.policy())
        self._history.policies.append(file)


def rows_of(file: Path) -> list[dict[str, Any]]:
    """Return each row's offset, ID, time (in µs) and text, or an empty list if the file is corrupt."""
    try:
        table = pq.ParquetFile(file).read(["log_offset", "id", "time", "text"], use_threads=False)
    except pa.ArrowException:
        return []
    return list(table.set_column(2, "time", table["time"].cast(pa.int64())).to_pylist())
