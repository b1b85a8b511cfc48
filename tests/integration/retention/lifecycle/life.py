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
F. Every erasure alarms the auditor. A record that was blanked without an order counts as lost under rules A and B.
G. Nodes never return erased content, even right after a restore. SQL does not return it while ``status`` and ``verify``
   pass, nor does ``receipt`` once the erasure record is archived.
"""

from __future__ import annotations

import os
import re
import shutil
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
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
from replicad.client import Checkpoint, Client, NewMessage, ServiceError, VerificationError, verify_receipt
from replicad.errors import ExitCode
from replicad.security import signing_key
from tests.integration.retention.lifecycle.nodes import Cluster, Machine, archive, cli
from tests.support.archives import blank, copy_to_origin, rewrite
from tests.support.commandline import CommandResult
from tests.support.results import all_posted

HOUR_S = 3600
MADE_UP = "replicad/dev/7fffffffffffffff-ffffffffffffffff"
STEPS = {  # step names and their relative weights
    "post": 4,
    "archive": 6,
    "two_archivers": 2,
    "killed_archiver": 2,
    "time_passes": 7,
    "move_consumer": 2,
    "give_up": 0.2,
    "destroy_file": 2,
    "add_file": 0.7,
    "rotate_key": 0.6,
    "change_voters": 0.5,
    "back_up": 1,
    "drill": 0.6,
    "restore_from_archive": 0.8,
    "restore_from_backup": 0.6,
    "drop_early": 0.7,
    "erase": 2.5,
    "erase_on_nodes": 0.7,
    "put_back_old_file": 1,
    "blank_record": 0.7,
}


class Violation(Exception):
    """A rule was violated. The message starts with the rule's letter."""


class Killed(BaseException):
    """Aborts an archiver, bypassing its error handling."""


def require(condition: object, rule: str, text: object) -> None:
    if not condition:
        raise Violation(f"{rule}: {text}")


@dataclass
class History:
    """The expected state of one history of the log."""

    directory: str
    records: list[tuple[int, str]]  # offset and ID of each acknowledged record; the payload equals the ID
    policies: list[Path] = field(default_factory=list)
    checkpoints: list[Checkpoint] = field(default_factory=list)
    archived_size: int = 0  # log size and timestamp as of the last record archived to this history's directory
    archived_us: int = 0


class Backup(NamedTuple):
    file: Path
    history: History
    size: int


class Auditor:
    """Runs ``replicad-cli checkpoint`` as an auditor would, and compares the result with the expected one."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._runs = list[tuple[float, int]]()  # time and log size of each run
        self._accepted_erasures = 0

    def begin(self, policy: Path) -> None:
        shutil.rmtree(self._directory, ignore_errors=True)
        self._directory.mkdir()
        shutil.copy(policy, self._directory / "policy")
        self._runs = []

    def check(self, policy: Path, *, begin: int, erasures: int, is_rewritten: bool) -> None:
        is_early = any(size < begin and time.time() - seen_s < 23 * HOUR_S for seen_s, size in self._runs)
        ran = self._run()
        if is_rewritten or is_early:
            require(ran.code == ExitCode.VERIFY_FAILED, "C", f"no alarm: {ran}")
            self.begin(policy)
            ran = self._run()
        elif ran.code == ExitCode.POLICY_OUTDATED:
            shutil.copy(policy, self._directory / "policy")
            ran = self._run()
        if erasures > self._accepted_erasures:
            require(ran.code == ExitCode.ERASED, "F", f"no alarm: {ran}")
            self._accepted_erasures = erasures
            ran = self._run()
        require(ran.code == 0, "D", f"false alarm: {ran}")
        self._runs.append((time.time(), ran.objects[0]["size"]))

    def _run(self) -> CommandResult:
        return cli(
            "checkpoint",
            "--policy",
            self._directory / "policy",
            "--state",
            self._directory / "state",
            "--keep=1d",
            f"--erased={self._accepted_erasures}",
        )


class Life:
    """A cluster with its archive and auditor. Each key in STEPS names a method of this class."""

    _history: History  # the running cluster's history

    def __init__(self, machine: Machine, directory: Path, seed: int) -> None:
        self.rng = Random(seed)
        self.steps = list[str]()
        self._machine = machine
        self._directory = directory
        self._root = directory / "archive"
        self._cluster = Cluster(machine, directory / "cluster")
        self._auditor = Auditor(directory / "auditor")
        self._histories: dict[str, History] = {}
        self._backups = list[Backup]()
        self._excused = set[str]()  # IDs that rule A allows to be lost
        self._is_touched = False
        self._is_rewritten = False
        self._largest_size = 0
        self._names = 0
        self._verified: object = None  # state of the archive files at the last verification
        self._archived = set[str]()  # IDs found in those files
        self._stamps: dict[str, tuple[int, int]] = {}  # offset and time of every record in any history, by ID
        self._erased = list[str]()  # the ID that each order covers
        self._old_files = list[tuple[Path, bytes]]()  # copies taken before an erasure
        self._archiver_orders = directory / "archiver-orders"
        self._archiver_orders.touch(0o600)

    def run(self, steps: list[str]) -> None:
        """Run the steps, checking the rules after each one. Raises Violation."""
        self._cluster.start()
        try:
            self._cluster.run_erasure()
            self._begin_history([])
            self._auditor.begin(self._history.policies[-1])
            self._check()
            self._cluster.client.add_consumer("archive", "start")
            for step in steps:
                self.steps.append(step)
                getattr(self, step)()
                self._check()
        finally:
            self._cluster.stop()

    # --- routine work -------------------------------------------------------------------------------------------------

    def post(self) -> None:
        ids = [self._new_name("event") for _ in range(self.rng.randint(1, 4))]
        posts = all_posted(
            self._cluster.client.post_many([NewMessage(each, each) for each in ids], write_concern="all")
        )
        self._history.records += [(posted.offset, posted.id) for posted in posts]
        for record in self._cluster.client.list(posts[0].offset, level="linearizable"):
            self._stamps[record.id] = (record.offset, record.time_ms)
        self._history.checkpoints.append(self._cluster.client.checkpoint())

    def archive(self) -> None:
        command = ("run", "--once", "--erasures", self._archiver_orders, self._root)
        ran = archive(*command)
        if remedy := re.search(r"replicad-cli (consumers reset archive --to \w+)", ran.err):
            cli(*remedy[1].split())
            ran = archive(*command)
        if self._is_touched and (blanked := re.search(r"(/\S+\.parquet): [^;]*; supply the order", ran.err)):
            Path(blanked[1]).unlink(missing_ok=True)  # as the error advises
            self.archive()
            return
        # A corrupt file that the log cannot replace may contain the content, so it leaves the order pending.
        is_pending = self._is_touched and ran.code and re.search(r"erasure \d+ is pending", ran.err.splitlines()[-1])
        require(ran.code == 0 or is_pending, "A", f"the archiver has failed: {ran}")
        if ran.code == 0 and self._archiver_orders.read_bytes() == self._cluster.order_file.read_bytes():
            require(not self._status_warns(), "G", "the archiver has not finished its erasures")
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
        with self._interrupted_by(kill), suppress(Killed):
            self.archive()
        self._note_archived()

    def time_passes(self) -> None:
        self._machine.passed_s += 14 * HOUR_S

    def rotate_key(self) -> None:
        index = self.rng.randrange(2)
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
        with self._stopped():
            self._cluster.edit_nodes(lambda entries: entries[1].update(voter=not entries[1].get("voter", True)))
        self._save_policy()

    def back_up(self) -> None:
        file = self._directory / self._new_name("backup")
        ran = cli("backup", "--config", self._cluster.nodes[0].config_file, "--out", file)
        assert ran.code == 0, ran
        self._backups.append(Backup(file, self._history, ran.objects[0]["size"]))

    def erase(self) -> None:
        self.erase_on_nodes()
        shutil.copy(self._cluster.order_file, self._archiver_orders)

    def erase_on_nodes(self) -> None:
        """Erase any record, even an expired or abandoned one, without giving the order to the archiver."""
        if len(self._stamps) == len(self._erased):
            self.post()
        record_id = self.rng.choice([record_id for record_id in self._stamps if record_id not in self._erased])
        for file in self._files():
            if any(row["id"] == record_id for row in _rows_of(file)):
                self._old_files.append((file, file.read_bytes()))
        offset, time_ms = self._stamps[record_id]
        records = self._directory / "records.csv"
        records.write_text(f"{offset},{time_ms}\n")
        ran = cli("erase", "--records", records, "--reason=request", "--yes", "--file", self._cluster.order_file)
        assert ran.code == 0, ran
        self._erased.append(record_id)
        self._cluster.reload()
        self._cluster.run_erasure()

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
        rows = [(file, row) for file in self._files() for row in _rows_of(file) if row["text"] == row["id"]]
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
        production = self._history
        backup = self._backups[-1] if self._backups and self.rng.random() < 0.5 else self._backup_from_archive()
        if backup:
            self._restore(backup)
            self.post()
            self.archive()
            with self._stopped():
                self._cluster.copy_data("former", "data")
            self._history = production

    def restore_from_archive(self) -> None:
        if backup := self._backup_from_archive():
            self._restore(backup)
            self._is_rewritten = True

    def restore_from_backup(self) -> None:
        if self._backups:
            self._restore(self.rng.choice(self._backups))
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
        self._check()
        with self._stopped():
            self._cluster.copy_data("former", "data")
        self.post()
        self._is_rewritten = True

    # --- the rules ----------------------------------------------------------------------------------------------------

    def _check(self) -> None:
        client = self._cluster.client
        self._cluster.run_retention()
        files = [(file, file.stat().st_ctime_ns) for file in self._files()]
        state = files, self._is_touched, len(self._erased), self._status_warns()
        if state != self._verified:
            rows = [row for file in self._files() for row in _rows_of(file)]
            self._archived = {row["id"] for row in rows if row["text"] or row["id"] in self._erased}
        if self._erased:
            self._check_nodes()
        kept = {record.id for record in client.list(level="linearizable", include_system=True)}
        lost = {each for _, each in self._history.records} - kept - self._archived - self._excused
        require(not lost, "A", f"lost: {sorted(lost)}")
        if state != self._verified:
            self._verified = state
            self._check_archive()

        begin = max(client.status(node.address).begin for node in self._cluster.nodes)
        self._auditor.check(
            self._history.policies[-1], begin=begin, erasures=len(self._erased), is_rewritten=self._is_rewritten
        )
        self._is_rewritten = False
        self._machine.passed_s += self._machine.nodes_ahead_s
        self._machine.nodes_ahead_s = 0

    def _check_nodes(self) -> None:
        for node in self._cluster.nodes:
            with Client(node.address) as client:
                for record in client.list():
                    if record.id in self._erased:
                        require(not record.payload, "G", f"{node.name} returns {record.id}")
                    else:
                        require(record.payload, "F", f"{node.name} has erased {record.id} without an order")

    def _check_restarted_node(self) -> None:
        """Check that a node does not return erased content before it has reapplied the orders."""
        if self._erased:
            with Client(self._cluster.nodes[0].address, timeout_s=0.1) as client, suppress(ServiceError):
                record = client.get(self._erased[-1])
                require(not (record and record.payload), "G", f"a restarted node returns {record}")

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
        remaining = [text for _, _, text in result if text in self._erased]
        if ran.code:
            require(remaining, "B", f"a finished erasure is reported as incomplete: {ran.err}")
        else:
            require(not remaining or self._status_warns(), "G", f"SQL returns {remaining}")
        rows = Counter((at, each, each if each in self._erased and not text else text) for at, each, text in result)
        committed = {(at, each, each) for history in self._histories.values() for at, each in history.records}
        newest, checkpoint = self._newest()
        wanted = {(at, each, each) for at, each in newest.records if checkpoint and at < checkpoint.size}
        require(wanted <= rows.keys() <= committed and rows.total() == len(rows), "B", f"proved: {rows}, not {wanted}")

    def _newest(self) -> tuple[History, Checkpoint | None]:
        """Return the most recent history in the archive and the last of its checkpoints that the archive covers."""
        newest = max(self._histories.values(), key=lambda history: history.archived_us)
        reached = [checkpoint for checkpoint in newest.checkpoints if checkpoint.size <= newest.archived_size]
        return newest, reached[-1] if reached else None

    def _verify(self) -> CommandResult:
        options = self._policy_options()
        if checkpoint := self._newest()[1]:
            (self._directory / "kept").write_text(checkpoint.note)
            options.append(f"--checkpoint={self._directory / 'kept'}")
        return archive("verify", self._root, *options)

    def _backup_from_archive(self) -> Backup | None:
        """Run ``restore``. If a history must be chosen, prefer the cluster's own and fall back to the newest."""
        if not self._policy_options():
            return None
        file = self._directory / self._new_name("backup")
        command = ("restore", self._root, "--out", file, *self._policy_options())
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
            self._check_receipt(*self.rng.choice(restored))
        return Backup(file, history, made["size"])

    def _check_receipt(self, offset: int, record_id: str) -> None:
        ran = archive("receipt", self._root, record_id, *self._policy_options())
        require(ran.code == 0, "E", f"no receipt: {ran.err}")
        is_bare = ran.objects[0]["erased"]
        if record_id not in self._erased:
            require(not is_bare, "F", f"the receipt of {record_id} is bare")
        elif f"replicad:erasure:{self._erased.index(record_id) + 1}" in self._archived:
            require(is_bare, "G", f"the receipt of {record_id} contains its salt")
        payload = None if is_bare else record_id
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
        master = client.status(self._cluster.nodes[0].address)._replace(consumers=consumers)
        return bool(retention.archive_erasure_pending(master, []) or retention.retention_waits(master, []))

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

    def _begin_history(self, records: list[tuple[int, str]]) -> None:
        self._history = History(directory_of(self._cluster.client.checkpoint().origin), records)
        self._histories[self._history.directory] = self._history
        self._save_policy()

    def _save_policy(self) -> None:
        file = self._directory / self._new_name("policy")
        file.write_text(self._cluster.client.policy())
        self._history.policies.append(file)

    def _restore(self, backup: Backup) -> None:
        log_id = f"{self.rng.getrandbits(62) + 1:016x}"
        with self._stopped():
            self._cluster.copy_data("data", "former")
            for node in self._cluster.nodes:
                shutil.rmtree(node.data_dir)
                command = ("restore", backup.file, "--config", node.config_file, "--yes", "--log-id", log_id)
                codes = (cli(*command, "--policy", policy).code for policy in reversed(backup.history.policies))
                require(0 in codes, "E", f"no policy restores {backup.file.name}")
        self._begin_history([(at, each) for at, each in backup.history.records if at < backup.size])

    @contextmanager
    def _stopped(self) -> Iterator[None]:
        self._largest_size = max(self._largest_size, self._cluster.client.status().size) + 1
        self._cluster.stop()
        yield
        self._cluster.start()
        self._check_restarted_node()
        self._cluster.run_erasure()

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
