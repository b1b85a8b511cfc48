"""A model-based test of a log's lifecycle, driven by random operator and attacker actions.

These rules are checked after each step:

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

The nodes work on orders only when a step gives them a turn (nodes.py), so an order can stay at any stage for several
steps. At most one node at a time is down or lacks an erasure key.
"""

from __future__ import annotations

import os
import re
import shutil
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from replicad.admin.status import retention
from replicad.archive.layout import directory_of
from replicad.archive.target import Directory
from replicad.client import Checkpoint, NewMessage, ServiceError, VerificationError, verify_receipt
from replicad.dev import DevNode
from replicad.dev.layout import CLUSTER
from replicad.errors import BadRequest, ExitCode
from replicad.log.order_book import ErasureKeys
from replicad.security import signing_key
from replicad.security.order_files import read_orders
from tests.integration.retention.lifecycle.auditor import HOUR_S, Auditor
from tests.integration.retention.lifecycle.erasures import Erasures, check_files
from tests.integration.retention.lifecycle.model import Erasure, History, Violation, canary, require
from tests.integration.retention.lifecycle.nodes import INDEX, Cluster, Machine, archive, cli, copy_data
from tests.support.archives import blank, copy_to_origin, rewrite
from tests.support.commandline import CommandResult
from tests.support.erasure import KEY, ErasureKey
from tests.support.results import all_posted

MADE_UP = "replicad/dev/7fffffffffffffff-ffffffffffffffff"
STEPS = {  # step names and their relative weights
    "post": 2,
    "archive": 5,
    "two_archivers": 1,
    "killed_archiver": 1.5,
    "time_passes": 5,
    "move_consumer": 1,
    "give_up": 0.2,
    "destroy_file": 1.5,
    "add_file": 0.5,
    "rotate_key": 0.5,
    "change_voters": 0.4,
    "back_up": 1.5,
    "drill": 0.5,
    "restore_from_archive": 1.2,
    "restore_from_backup": 1.2,
    "drop_early": 0.6,
    "erase": 1.5,
    "finish_erasures": 3,
    "submit_again": 1,
    "put_back_old_file": 0.8,
    "blank_record": 0.6,
    "kill_node": 1.5,
    "fail_over": 1.5,
    "stop_node": 1,
    "long_outage": 1,
    "wipe_node": 1.2,
    "roll_back_node": 1.2,
    "rotate_erasure_key": 0.7,
    "steal_erasure_key": 0.8,
    "node_lacks_key": 0.8,
    "reload_late": 0.6,
    "archiver_lacks_key": 0.7,
}


class Killed(BaseException):
    """Aborts an archiver, bypassing its error handling."""


class Backup(NamedTuple):
    file: Path
    history: History
    size: int


class Life:
    """A cluster with its archive and auditor. Each key in STEPS names a method of this class."""

    _history: History  # the running cluster's history

    def __init__(self, machine: Machine, directory: Path, seed: int) -> None:
        self.rng = Random(seed)
        self.steps = list[str]()
        self.interleavings = Counter[tuple[str, str]]()  # by event and by the stage of the order that it met
        self._machine = machine
        self._directory = directory
        self._root = directory / "archive"
        self._cluster = Cluster(machine, directory / "cluster", [KEY.public])
        self._erasures = Erasures(self._cluster, directory, self.rng)
        self._auditor = Auditor(directory / "auditor")
        self._histories: dict[str, History] = {}
        self._backups = list[Backup]()
        self._excused = set[str]()  # IDs that rule A allows to be lost
        self._is_touched = False
        self._is_rewritten = False
        self._largest_size = 0
        self._names = 0
        self._inputs: dict[str, object] = {}  # see _has_changed
        self._archived = set[str]()  # IDs found in the archive files
        self._stamps: dict[str, tuple[int, int]] = {}  # offset and time of every record in any history, by ID
        self._old_files = list[tuple[Path, bytes]]()  # copies taken before an erasure
        self._non_voter: DevNode | None = None
        self._was_key_stolen = False

    def run(self, steps: list[str]) -> None:
        """Run the steps, checking the rules after each one. Raises Violation."""
        self._cluster.start()
        try:
            self._cluster.wait_in_sync()
            self._begin_history([], [])
            self._auditor.begin(self._history.policies[-1])
            self._cluster.client.add_consumer("archive", "start")
            self._check()
            for step in steps:
                self.steps.append(step)
                getattr(self, step)()
                self._check()
        finally:
            self._cluster.stop()

    # --- routine work -------------------------------------------------------------------------------------------------

    def post(self) -> None:
        ids = [self._new_name("event") for _ in range(self.rng.randint(1, 4))]
        messages = [NewMessage(canary(record_id), record_id) for record_id in ids]
        try:
            posts = all_posted(self._cluster.client.post_many(messages, write_concern=self._write_concern()))
        except (ServiceError, AssertionError) as error:
            raise Violation(f"H: a post has failed: {error}") from error
        self._history.records += [(posted.offset, posted.id) for posted in posts]
        for record in self._cluster.client.list(posts[0].offset, level="linearizable"):
            self._stamps[record.id] = (record.offset, record.time_ms)
        self._history.checkpoints.append(self._cluster.client.checkpoint())

    def archive(self) -> None:
        command = ("run", "--once", *self._key_options(), self._root)
        ran = archive(*command)
        if remedy := re.search(r"replicad-cli (consumers reset archive --to \w+)", ran.err):
            cli(*remedy[1].split())
            ran = archive(*command)
        if self._is_touched and (blanked := re.search(r"(/\S+\.parquet): [^;]*; supply the key", ran.err)):
            Path(blanked[1]).unlink(missing_ok=True)  # as the error advises
            self.archive()
            return
        # A corrupt file that the log cannot replace may contain the content, so it leaves the order pending.
        is_pending = self._is_touched and ran.code and re.search(r"erasure \d+ is pending", ran.err.splitlines()[-1])
        require(ran.code == 0 or is_pending, "A", f"the archiver has failed: {ran}")
        if ran.code == 0:
            require(not self._status_warns(), "I", "the archiver has not finished its erasures")
            for record_id in self._archived_orders():  # it submits those that the master lacks
                self._history.holders.setdefault(record_id, set()).add(self._cluster.master.name)
        self._note_archived()
        if len(self._histories) == 1 and not self._excused:
            self._is_touched = False  # the archiver was able to repair everything

    def two_archivers(self) -> None:
        self.post()
        with self._interrupted_by(self.archive):
            self.archive()

    def killed_archiver(self) -> None:
        def kill() -> None:
            raise Killed

        self.post()
        self._start_erasure("killed archiver")
        with self._interrupted_by(kill), suppress(Killed):
            self.archive()
        self._note_archived()

    def time_passes(self) -> None:
        self._machine.passed_s += 14 * HOUR_S

    def rotate_key(self) -> None:
        index = self.rng.randrange(3)
        node = self._cluster.nodes[index]

        def replace_key(entries: list[dict[str, Any]]) -> None:
            entry = entries[index]
            former = {"public_key": entry["public_key"], "until": self._largest_size}
            entry |= {"public_key": public_key, "former_keys": [former, *entry.get("former_keys", ())]}

        with self._stopped():
            (node.directory / "key").unlink()
            public_key = signing_key.generate(node.name, node.directory / "key")
            self._cluster.edit_nodes(replace_key)
        self._save_policy()

    def change_voters(self) -> None:
        """Turn a worker into a non-voter, or back."""
        cluster = self._cluster
        node = self._non_voter or next(node for node in cluster.nodes[1:] if node != cluster.master)
        self._non_voter = None if self._non_voter else node
        with self._stopped():
            cluster.edit_nodes(lambda entries: entries[cluster.nodes.index(node)].update(voter=not self._non_voter))
        self._save_policy()

    def back_up(self) -> None:
        file = self._directory / self._new_name("backup")
        ran = cli("backup", "--config", self._cluster.master.config_file, "--out", file)
        assert ran.code == 0, ran
        self._backups.append(Backup(file, self._history, ran.objects[0]["size"]))

    # --- erasure ------------------------------------------------------------------------------------------------------

    def erase(self) -> None:
        """Order the erasure of any record, even an expired or abandoned one, and let the nodes do part of the work."""
        record_id = self._unordered_record()
        for file in self._files():
            if any(row["id"] == record_id for row in _rows_of(file)):
                self._old_files.append((file, file.read_bytes()))
        self._cluster.turn(self._cluster.running, [INDEX])
        self._erasures.order(self._history, record_id, self._stamps[record_id])
        self._erasures.advance(self._history)

    def finish_erasures(self) -> None:
        self._erasures.finish(self._history)

    def conclude(self) -> None:
        """Finish all erasures everywhere, so that rules G and I apply to every order."""
        self.repair_node()
        self.finish_erasures()
        self.archive()
        if self._erasures.stage(self._history):  # the archiver has submitted orders that a restore had lost
            self.finish_erasures()
            self.archive()

    def submit_again(self) -> None:
        if self._cluster.stalled:
            self.repair_node()
        self._erasures.submit_saved(self._history, signs=False)
        self._erasures.advance(self._history)

    def rotate_erasure_key(self) -> None:
        self._start_erasure("key rotation")
        self._add_erasure_key(self._cluster.nodes)

    def steal_erasure_key(self) -> None:
        """Sign the orders again and remove the old keys, just after a thief has submitted an order."""
        self._start_erasure("key theft")
        stolen = self._erasures.keys[-1]
        self._add_erasure_key(self._cluster.nodes)
        self._erasures.submit_saved(self._history, signs=True)
        record_id = self._unordered_record()
        forge = partial(self._erasures.submit, self._cluster.master, stolen, record_id, self._stamps[record_id])
        forge()
        del self._erasures.keys[:-1]
        for node in self._cluster.nodes:
            self._cluster.set_erasure_keys(node, self._erasures.public_keys)
        with suppress(BadRequest):
            forge()
            raise Violation("F: a node accepts an order with a removed key")
        self._was_key_stolen = True

    def node_lacks_key(self) -> None:
        """Add a key while a node is down, use it, and start the node with its old config."""
        node = self._take_down()
        self._add_erasure_key(self._cluster.running)
        self.erase()
        self._count("node lacks the key")
        self._cluster.stalled = node
        self._bring_back(node)

    def reload_late(self) -> None:
        """Use a new key before a running node has it. That node must still acknowledge posts."""
        cluster = self._cluster
        self.repair_node()
        node = self.rng.choice(cluster.nodes)
        self._add_erasure_key([other for other in cluster.nodes if other != node])
        cluster.stalled = node
        self.erase()
        self._count("running node lacks the key")
        cluster.stalled = None
        self.post()
        cluster.set_erasure_keys(node, self._erasures.public_keys)

    def archiver_lacks_key(self) -> None:
        self._start_erasure("archiver lacks the key")
        archive("run", "--once", self._root)
        self._note_archived()

    def _add_erasure_key(self, nodes: Sequence[DevNode]) -> None:
        self._erasures.keys.append(ErasureKey(self._new_name("key")))
        for node in nodes:
            self._cluster.set_erasure_keys(node, self._erasures.public_keys)
        self._cluster.stalled = None

    def _unordered_record(self) -> str:
        if len(self._stamps) == len(self._erasures.ordered):
            self.post()
        return self.rng.choice([record_id for record_id in self._stamps if record_id not in self._erasures.ordered])

    def _start_erasure(self, event: str) -> None:
        """Ensure that ``event``, which is about to happen, usually meets an unfinished order."""
        if not self._erasures.stage(self._history) or self.rng.random() < 0.3:
            self.erase()
        self._count(event)

    def _count(self, event: str) -> None:
        self.interleavings[event, self._erasures.stage(self._history) or "finished"] += 1

    # --- node failures ------------------------------------------------------------------------------------------------

    def kill_node(self) -> None:
        self.repair_node()
        self._start_erasure("kill")
        node = self.rng.choice(self._cluster.nodes)
        self._cluster.kill(node, after_s=self.rng.uniform(0, 0.02))
        self._bring_back(node)

    def fail_over(self) -> None:
        self._take_down("failover", of_master=True)

    def stop_node(self) -> None:
        """Take a node down until a later step needs it."""
        self._take_down("stopped node")

    def long_outage(self) -> None:
        """Keep a node down until retention has deleted an erasure record that it never received."""
        node = self._take_down("stopped node")
        self.erase()
        self.finish_erasures()
        self.post()
        self._machine.passed_s += 2 * HOUR_S
        self._check()
        self._machine.passed_s += 26 * HOUR_S
        self._cluster.run_retention()
        self.archive()
        self._check()
        if self._cluster.client.status().begin > self._history.erasures[-1].offset:
            self._count("return after the erasure record's expiry")
        self._bring_back(node)

    def wipe_node(self) -> None:
        node = self._take_down("new node")
        shutil.rmtree(node.data_dir)
        self._lose_orders(node)
        self._bring_back(node)

    def roll_back_node(self) -> None:
        """Return a node to a snapshot from before an order."""
        self.post()
        node = self._take_down()
        copy_data(node, "data", "snapshot")
        self._bring_back(node)
        self.erase()
        if self.rng.random() < 0.5:
            self.finish_erasures()
        self._count("snapshot rollback")
        self._cluster.kill(node, after_s=0)
        copy_data(node, "snapshot", "data")
        self._lose_orders(node)
        self._bring_back(node)

    def repair_node(self) -> None:
        """Start the node that is down, or add the key that a node lacks."""
        cluster = self._cluster
        if cluster.stalled:
            cluster.set_erasure_keys(cluster.stalled, self._erasures.public_keys)
            cluster.stalled = None
            cluster.wait_in_sync()
        for node in set(cluster.nodes) - set(cluster.running):
            self._bring_back(node)

    def _take_down(self, event: str = "", *, of_master: bool = False) -> DevNode:
        """Kill a node. If it was the master, promote another one."""
        cluster = self._cluster
        self.repair_node()
        if self._non_voter:
            self.change_voters()
        if event:
            self._start_erasure(event)
        node = cluster.master if of_master else self.rng.choice(cluster.nodes)
        cluster.kill(node, after_s=self.rng.uniform(0, 0.02))
        if node == cluster.master:
            successor = self.rng.choice(cluster.running)
            ran = cli("promote", successor.name, "--address", successor.address)
            assert ran.code == 0, ran
        cluster.wait_in_sync()
        self.post()
        return node

    def _bring_back(self, node: DevNode) -> None:
        self._cluster.start(node)
        self._erasures.check_node(self._history, node)
        self._cluster.wait_in_sync()
        self.post()

    def _lose_orders(self, node: DevNode) -> None:
        for holders in self._history.holders.values():
            holders.discard(node.name)

    # --- mistakes and attacks -----------------------------------------------------------------------------------------

    def move_consumer(self) -> None:
        self.post()
        commands = [
            "consume archive --once --exec cat>/dev/null",
            "consumers reset archive --to end",
            "consumers reset archive --to start",
            "consumers remove archive; consumers add archive --from end",
        ]
        for command in self.rng.choice(commands).split(";"):
            assert cli(*command.split()).code == 0

    def give_up(self) -> None:
        offset = self.rng.randint(0, self._cluster.client.status().commit_size)
        assert cli("consumers", "reset", "archive", "--give-up-below", offset).code == 0
        self._excused |= {"given up", *(each for at, each in self._history.records if at < offset)}
        self._is_touched = True

    def destroy_file(self) -> None:
        if not (files := [file for file in self._files() if _rows_of(file)]):
            return
        file = self.rng.choice(files)
        self._excuse(file)
        before = file.stat()
        how = self.rng.choice(["delete", "empty", "forge", "rot"])
        if how == "forge":
            rewrite(file, lambda rows: [row.update(id="forged") for row in rows])
            return
        file.unlink()
        if how == "empty":
            file.touch()
        elif how == "rot":  # detected only by `verify` or by the check before a deletion approval
            file.write_bytes(bytes(before.st_size))
            os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
            self._excused.add("rotten")

    def blank_record(self) -> None:
        rows = [(file, row) for file in self._files() for row in _rows_of(file) if row["text"] == canary(row["id"])]
        if rows:
            file, row = self.rng.choice(rows)
            self._excuse(file)
            blank(self._root, file, row["log_offset"])

    def put_back_old_file(self) -> None:
        if copies := [(file, content) for file, content in self._old_files if file.exists()]:
            file, content = self.rng.choice(copies)
            self._excuse(file)  # the copy may have been tampered with
            file.unlink()
            file.write_bytes(content)

    def add_file(self) -> None:
        """Copy an archive file to another name, run the archiver and a restore, and then remove the copy."""
        if not (files := self._files()):
            return
        file = self.rng.choice(files)
        stray = file.with_name("copy.parquet")
        with suppress(VerificationError):
            if self.rng.random() < 0.8:
                copy_to_origin(self._root, file, MADE_UP)
            else:
                shutil.copy(file, stray)
            require(self._verify().code == ExitCode.VERIFY_FAILED, "B", f"a copy of {file.name} is accepted")
            self.archive()
            self._backup_from_archive()
        stray.unlink(missing_ok=True)
        shutil.rmtree(self._root / directory_of(MADE_UP), ignore_errors=True)

    def drill(self) -> None:
        """Rehearse a restore on a second cluster whose archiver writes to the same TARGET."""
        self.repair_node()
        production = self._history
        master = self._cluster.master
        backup = self._backups[-1] if self._backups and self.rng.random() < 0.5 else self._backup_from_archive()
        if backup:
            self._restore(backup, "drill")
            self.post()
            self.archive()
            with self._stopped():
                self._cluster.copy_data("former", "data")
                self._cluster.master = master
            self._history = production

    def restore_from_archive(self) -> None:
        if not self._policy_options():
            self.post()
            self.archive()
        self.erase()
        if self.rng.random() < 0.5:
            self.archive()
        if backup := self._backup_from_archive():
            self._restore(backup, "restore from the archive")
            self._is_rewritten = True

    def restore_from_backup(self) -> None:
        if not self._backups:
            self.post()
            self.back_up()
        self.erase()
        self._restore(self.rng.choice(self._backups), "restore from a backup")
        self._is_rewritten = True

    def drop_early(self) -> None:
        """Force early deletion by advancing all node clocks. Real time catches up after the next auditor run."""
        for hours in (2, 26):
            self._machine.nodes_ahead_s += hours * HOUR_S
            self._cluster.run_retention()
        self.archive()

    def rewrite_log(self) -> None:
        """Replace the last records of the log without changing its origin."""
        with self._stopped():
            self._cluster.copy_data("data", "former")
        self._cluster.client.post("evidence")
        self._inputs.clear()
        self._check()
        with self._stopped():
            self._cluster.copy_data("former", "data")
        self.post()
        self._is_rewritten = True

    # --- the rules ----------------------------------------------------------------------------------------------------

    def _check(self) -> None:
        client = self._cluster.client
        now = self._machine.passed_s, self._machine.nodes_ahead_s
        if self._has_changed("retention", now, client.consumer("archive").version):
            self._cluster.run_retention()
        files = [(file, file.stat().st_ctime_ns) for file in self._files()]
        is_archive_changed = self._has_changed("archive", files, self._is_touched, self._finished_in_archive())
        if is_archive_changed:
            rows = [row for file in self._files() for row in _rows_of(file)]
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
        self._excused |= {row["id"] for row in _rows_of(file)} - kept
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

    def _write_concern(self) -> int:
        return sum(node != self._non_voter for node in self._cluster.healthy)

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
            for row in _rows_of(file):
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

    def _restore(self, backup: Backup, event: str) -> None:
        log_id = f"{self.rng.getrandbits(62) + 1:016x}"
        # After a theft, the backup's own orders may lack a trusted signature.
        has_orders = self._was_key_stolen or self.rng.random() < 0.5
        options = ["--yes", "--log-id", log_id, *(["--orders", self._erasures.file] if has_orders else [])]
        self._count(f"{event} {'with' if has_orders else 'without'} orders")
        records = [(at, each) for at, each in backup.history.records if at < backup.size]
        erasures = [erasure for erasure in backup.history.erasures if erasure.offset < backup.size]
        with self._stopped():
            self._cluster.copy_data("data", "former")
            for node in self._cluster.nodes:
                shutil.rmtree(node.data_dir)
                command = ("restore", backup.file, "--config", node.config_file, *options)
                for policy in reversed(backup.history.policies):
                    ran = cli(*command, "--policy", policy)
                    if ran.code == 0:
                        break
                require(ran.code == 0, "E", f"no policy restores {backup.file.name}: {ran.err}")
                if has_orders:
                    check_files(node, self._erasures.ordered)
            self._cluster.master = self._cluster.nodes[0]
        self._begin_history(records, erasures)
        for record_id in self._erasures.ordered if has_orders else ():
            self._history.holders[record_id] = {node.name for node in self._cluster.nodes}

    @contextmanager
    def _stopped(self) -> Iterator[None]:
        self.repair_node()
        self._largest_size = max(self._largest_size, self._cluster.client.status().size) + 1
        self._cluster.stop()
        yield
        self._cluster.start()
        self._cluster.wait_in_sync()

    @contextmanager
    def _interrupted_by(self, action: Callable[[], None]) -> Iterator[None]:
        """Run ``action`` once, just before a randomly chosen operation on the archive directory."""
        name = self.rng.choice(["list", "open", "create", "protect", "replace"])
        method = getattr(Directory, name)
        calls_left = self.rng.randint(1, 5 if name == "list" else 2)

        def interrupted(*arguments: Any) -> Any:
            nonlocal calls_left
            calls_left -= 1
            if calls_left == 0:
                action()
            return method(*arguments)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Directory, name, interrupted)
            yield


def _rows_of(file: Path) -> list[dict[str, Any]]:
    """Return each row's offset, ID, time (in µs) and text, or an empty list if the file is corrupt."""
    try:
        table = pq.ParquetFile(file).read(["log_offset", "id", "time", "text"], use_threads=False)
    except pa.ArrowException:
        return []
    return list(table.set_column(2, "time", table["time"].cast(pa.int64())).to_pylist())
