"""A model-based test of a log's lifecycle, driven by random operator and attacker actions. rules.py has the checks.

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
from typing import Any

import pytest

from replicad.archive.layout import directory_of
from replicad.archive.target import Directory
from replicad.client import NewMessage, ServiceError, VerificationError
from replicad.dev import DevNode
from replicad.errors import BadRequest, ExitCode
from replicad.security import signing_key
from tests.integration.retention.lifecycle.auditor import HOUR_S
from tests.integration.retention.lifecycle.erasures import check_files
from tests.integration.retention.lifecycle.model import Violation, canary, require
from tests.integration.retention.lifecycle.nodes import INDEX, Machine, archive, cli, copy_data
from tests.integration.retention.lifecycle.rules import Backup, Rules, rows_of
from tests.support.archives import blank, copy_to_origin, rewrite
from tests.support.erasure import ErasureKey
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
    "seed_node": 1.5,
    "roll_back_node": 1.2,
    "rotate_erasure_key": 0.7,
    "steal_erasure_key": 0.8,
    "node_lacks_key": 0.8,
    "reload_late": 0.6,
    "archiver_lacks_key": 0.7,
}


class Killed(BaseException):
    """Aborts an archiver, bypassing its error handling."""


class Life(Rules):
    """Each key in STEPS names a method of this class."""

    def __init__(self, machine: Machine, directory: Path, seed: int) -> None:
        super().__init__(machine, directory, seed)
        self.steps = list[str]()
        self.interleavings = Counter[tuple[str, str]]()  # by event and by the stage of the order that it met
        self._backups = list[Backup]()
        self._largest_size = 0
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
            if any(row["id"] == record_id for row in rows_of(file)):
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
        """Remove the old keys just after a thief has submitted an order. Sign the orders again before or after that."""
        self._start_erasure("key theft")
        stolen = self._erasures.keys[-1]
        archived = self._archived_orders()
        self._add_erasure_key(self._cluster.nodes)
        record_id = self._unordered_record()
        signs_first = self.rng.random() < 0.5
        if signs_first:
            self._erasures.submit_saved(self._history, signs=True)
        forge = partial(self._erasures.submit, self._cluster.master, stolen, record_id, self._stamps[record_id])
        forge()
        del self._erasures.keys[:-1]
        for node in self._cluster.nodes:
            self._cluster.set_erasure_keys(node, self._erasures.public_keys)
        with suppress(BadRequest):
            forge()
            raise Violation("F: a node accepts an order with a removed key")
        if not signs_first:
            self._erasures.submit_saved(self._history, signs=True)
        if archived - {erasure.record_id for erasure in self._history.erasures}:
            self.archive()  # until then, only the old signatures justify the archive's erased rows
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
        if self._cluster.stalled:
            self.repair_node()
        self._erasures.keys.append(ErasureKey(self._new_name("key")))
        for node in nodes:
            self._cluster.set_erasure_keys(node, self._erasures.public_keys)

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

    def seed_node(self) -> None:
        """Replace a node's disk with any backup, which may be expired, of another history, or older than an order."""
        if not self._backups:
            self.back_up()
        node = self._take_down("new node")
        shutil.rmtree(node.data_dir)
        self._lose_orders(node)
        backup = self.rng.choice(self._backups)
        ran = cli("restore", backup.file, "--join", "--config", node.config_file)
        is_usable = backup.history is self._history and backup.size >= self._cluster.client.status().begin
        require(ran.code == 0 or not is_usable or "was erased" in ran.err, "H", f"a backup was rejected: {ran}")
        require(ran.code == 0 or not node.data_dir.exists(), "H", "a rejected backup has left a data directory")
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
        if stalled := cluster.stalled:
            cluster.stalled = None
            # Retention has overtaken it. It dates records by when it saw their commit, so it may keep them for a day.
            if cluster.status(stalled).commit_size < cluster.client.status().begin:
                cluster.kill(stalled, after_s=0)
                shutil.rmtree(stalled.data_dir)
                self._lose_orders(stalled)
            cluster.set_erasure_keys(stalled, self._erasures.public_keys)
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
        if not (files := [file for file in self._files() if rows_of(file)]):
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
        rows = [(file, row) for file in self._files() for row in rows_of(file) if row["text"] == canary(row["id"])]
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

    # --- helpers ------------------------------------------------------------------------------------------------------

    def _write_concern(self) -> int:
        return sum(node != self._non_voter for node in self._cluster.healthy)

    def _restore(self, backup: Backup, event: str) -> None:
        log_id = f"{self.rng.getrandbits(62) + 1:016x}"
        # After a theft, the backup's own orders may lack a trusted signature.
        has_orders = self._was_key_stolen or self.rng.random() < 0.5
        options = ["--yes", "--log-id", log_id, *(["--orders", self._erasures.file] if has_orders else ["--no-orders"])]
        options += ["--skip-untrusted-orders"] if self._was_key_stolen else []
        self._count(f"{event} {'with' if has_orders else 'without'} orders")
        records = [(at, each) for at, each in backup.history.records if at < backup.size]
        erasures = [erasure for erasure in backup.history.erasures if erasure.offset < backup.size]
        with self._stopped():
            self._cluster.copy_data("data", "former")
            for node in self._cluster.nodes:
                shutil.rmtree(node.data_dir)
                command = ("restore", backup.file, "--config", node.config_file, *options)
                results = (cli(*command, "--policy", policy) for policy in reversed(backup.history.policies))
                require(any(ran.code == 0 for ran in results), "E", f"no policy restores {backup.file.name}")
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
