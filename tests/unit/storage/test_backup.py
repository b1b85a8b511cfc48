"""Tests for backup and restore of real logs that are open for writing. No incomplete file may be left behind."""

from __future__ import annotations

import os
import shutil
import signal
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from replicad.errors import CorruptionError, DataDirectoryError, DiskFullError
from replicad.log.checkpoint import Checkpoint, Consistency, origin_of
from replicad.log.limits import EPOCHS_SKIPPED
from replicad.log.policy import Cosigned
from replicad.log.state import NO_STAMPS, Membership
from replicad.progress import Progress
from replicad.storage import backup, restore
from replicad.storage.backup import Backup, back_up
from replicad.storage.lock import DirectoryLock
from replicad.storage.restore import NewLog
from replicad.storage.sqlite import SqliteStore, row_copy
from replicad.storage.sqlite.offline import OfflineLog
from replicad.storage.trust_anchors import TrustAnchors
from replicad.storage.verify import VerificationReport, verify_directory
from tests.support.builders import CLUSTER, LogBuilder, keyring
from tests.support.small_disk import fill_with_index
from tests.support.stored_blocks import corrupt_block, edit_record

COMMITTED = 40


class Node:
    """A node's data directory, log and writer, as in a daemon."""

    def __init__(self, directory: Path) -> None:
        self.data_dir = directory / "data"
        self.log = LogBuilder("n1")
        self.log.add_epoch(1)
        for _ in range(60):
            self.log.add(5)
        self.log.add_epoch(3)
        self.log.add(2)
        self.store = open_store(self.data_dir, "n2")
        self.store.set_promise(4, "n1")
        self.store.append(self.log.appends, commit_size=COMMITTED)


def open_store(data_dir: Path, node: str) -> SqliteStore:
    return SqliteStore(data_dir, cluster=CLUSTER, node=node)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    made = Node(tmp_path)
    yield made
    made.store.close()


@pytest.fixture
def outside(tmp_path: Path) -> Path:
    """The target directory for backups."""
    directory = tmp_path / "backups"
    directory.mkdir()
    return directory


@pytest.fixture
def small_disk(tmp_path: Path, full_wal: None) -> Iterator[Path]:
    """A file system of 48 MiB."""
    disk = tmp_path / "disk"
    disk.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", "size=48m", "tmpfs", str(disk)]
    mounted = subprocess.run(mount, check=False, capture_output=True, text=True)
    if mounted.returncode:
        pytest.skip(f"a small tmpfs, to be a full disk, cannot be mounted (are you root?): {mounted.stderr.strip()}")
    yield disk
    subprocess.run(["umount", "--lazy", str(disk)], check=True)


def backup_of(node: Node, target: Path, *, cluster: str = CLUSTER, **options: Any) -> Backup:
    return back_up(node.data_dir, target, cluster=cluster, keyring=keyring(), **options)


def checkpoint_of(log: LogBuilder) -> Checkpoint:
    """Return an unsigned checkpoint of the entire log. Verifying it is up to the caller of ``back_up``."""
    return Checkpoint(origin_of(CLUSTER, 0, "0" * 16), log.size, log.tree.root(), ())


def verify_report(path: Path) -> VerificationReport:
    return verify_directory(path, cluster=CLUSTER, keyring=keyring())


def restored(file: Path, data_dir: Path, *, node: str = "n3", cluster: str = CLUSTER) -> VerificationReport:
    return restore.restore(
        file,
        data_dir,
        unproved=True,
        cluster=cluster,
        node=node,
        new_log=NewLog(7, leads=False),
        keyring=keyring(),
    )


def names(directory: Path) -> list[str]:
    return sorted(each.name for each in directory.iterdir())


def test_a_live_backup_holds_the_whole_log_in_one_private_file(node: Node, outside: Path) -> None:
    made = backup_of(node, outside / "one")
    assert (made.size, made.commit_size, made.last_epoch) == (node.log.size, COMMITTED, 3)
    assert (made.root, made.node, made.cluster) == (node.log.tree.root(), "n2", CLUSTER)
    assert names(outside) == ["one"]
    assert (outside / "one").stat().st_mode & 0o777 == 0o600
    assert (outside / "one").stat().st_size == made.file_bytes
    report = verify_report(outside / "one")
    assert (report.ok, report.root, report.commit_size, report.node) == (True, made.root, COMMITTED, "n2")
    node.store.append([node.log.add()], commit_size=COMMITTED)  # the node goes on


def test_a_backup_ends_at_a_checkpoint_taken_after_the_bulk_of_the_copy(
    node: Node, outside: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The log grows at every step, which would restart SQLite's own backup, and no step holds back the node's WAL."""
    monkeypatch.setattr(row_copy, "STEP_BYTES", 1)
    node.store.set_commit_size(node.log.size)
    steps = []

    def post(progress: Progress) -> None:
        if progress.work == "backing up":
            steps.append(progress.done)
            node.store.append([node.log.add(9)], commit_size=node.log.size)
            assert node.store.empty_wal()

    def get_checkpoint() -> Checkpoint:
        checkpoints.append(checkpoint_of(node.log))
        node.store.append([node.log.add(200), node.log.add_epoch(4)], commit_size=node.log.size)
        return checkpoints[-1]

    checkpoints: list[Checkpoint] = []
    made = backup_of(node, outside / "one", get_checkpoint=get_checkpoint, progress=post)
    [checkpoint] = checkpoints
    assert steps == [64, 128, 192, 256, 320]
    assert (made.size, made.root, made.commit_size) == (checkpoint.size, checkpoint.root, checkpoint.size)
    assert (made.checkpoint, made.last_epoch) == (checkpoint, 3)
    assert verify_report(outside / "one").ok


def test_a_former_master_that_follows_its_successor_during_a_backup_yields_the_new_log(
    node: Node, outside: Path
) -> None:
    other = LogBuilder("n1")
    other.add_epoch(1)
    for _ in range(30):
        other.add(5)
    other.add_epoch(5)
    other.add(400)
    node.store.set_commit_size(151)

    def fail_over() -> Checkpoint:
        node.store.set_promise(5, "n1")
        node.store.truncate(151)
        node.store.append(other.appends[31:], commit_size=0)
        return checkpoint_of(other)

    made = backup_of(node, outside / "one", get_checkpoint=fail_over)
    assert (made.size, made.root, made.last_epoch) == (other.size, other.tree.root(), 5)


@pytest.mark.parametrize("records", [100, 302], ids=["within a batch", "at the end"])
def test_a_log_that_contradicts_the_checkpoint_is_not_backed_up(node: Node, outside: Path, records: int) -> None:
    node.store.set_commit_size(node.log.size)
    other = LogBuilder("n1")
    other.add_epoch(1)
    other.add(records + 1)
    with pytest.raises(CorruptionError, match="contradict the cluster's checkpoint"):
        backup_of(node, outside / "one", get_checkpoint=lambda: checkpoint_of(other))
    assert names(outside) == []


def test_a_backup_overwrites_nothing(node: Node, outside: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (outside / "one").write_text("precious")
    with pytest.raises(DataDirectoryError, match="already exists"):
        backup_of(node, outside / "one")
    monkeypatch.setattr(os.path, "lexists", lambda _: False)  # it appears after the check
    with pytest.raises(DataDirectoryError, match="was created by another process"):
        backup_of(node, outside / "one")
    assert names(outside) == ["one"]
    assert (outside / "one").read_text() == "precious"


def test_leftovers_of_a_killed_backup_are_removed_by_the_next(
    node: Node, outside: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    left = outside / f".replicad-backup-{CLUSTER}-n2.unfinished"
    left.mkdir()
    (left / "log.db").write_bytes(b"half")
    backup_of(node, outside / "one")
    assert names(outside) == ["one"]
    assert verify_report(outside / "one").ok


@pytest.mark.parametrize("kind", ["link", "file"])
def test_a_foreign_path_at_the_temporary_name_is_not_emptied(
    node: Node, outside: Path, tmp_path: Path, kind: str
) -> None:
    """A backup by root into a shared directory such as /tmp must not remove files elsewhere."""
    elsewhere, way = tmp_path / "elsewhere", outside / f".replicad-backup-{CLUSTER}-n2.unfinished"
    elsewhere.mkdir()
    (elsewhere / "one").write_text("precious")
    way.symlink_to(elsewhere) if kind == "link" else way.write_text("precious")
    with pytest.raises(
        DataDirectoryError, match=r"unfinished exists but is not a directory owned by this user; remove it"
    ):
        backup_of(node, outside / "one")
    assert names(elsewhere) == ["one"]
    assert names(outside) == [way.name]


def test_concurrent_backups_into_one_directory_are_rejected(node: Node, outside: Path) -> None:
    def start_another() -> None:
        with pytest.raises(DataDirectoryError, match="in use by process"):
            backup_of(node, outside / "two")

    backup_of(node, outside / "one", get_checkpoint=start_another)
    assert names(outside) == ["one"]


def test_backup_of_corrupt_log_fails(node: Node, outside: Path) -> None:
    node.store.close()
    with closing(sqlite3.connect(node.data_dir / "log.db")) as database, database:
        database.execute("UPDATE batches SET signature = zeroblob(64) WHERE first_offset = 101")
    with pytest.raises(CorruptionError, match=r"is not valid at offset 101 \(the batch at offset 101 is corrupt"):
        backup_of(node, outside / "one")
    assert names(outside) == []


def test_a_foreign_or_missing_log_is_reported(node: Node, outside: Path, tmp_path: Path) -> None:
    with pytest.raises(DataDirectoryError, match="belongs to cluster 'test', not 'other'"):
        backup_of(node, outside / "one", cluster="other")
    shutil.rmtree(node.data_dir)
    with pytest.raises(DataDirectoryError, match="contains no log"):
        backup_of(node, outside / "one")
    assert names(outside) == []


def test_a_missing_directory_is_reported(node: Node, tmp_path: Path) -> None:
    with pytest.raises(DataDirectoryError, match=r"nowhere does not exist"):
        backup_of(node, tmp_path / "nowhere" / "one")


def test_a_full_disk_is_reported_early_or_leaves_no_partial_backup(
    node: Node, small_disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (small_disk / "ballast").write_bytes(bytes(47 << 20))
    with pytest.raises(DiskFullError, match="has only 1 MiB free, but 3"):
        backup_of(node, small_disk / "one")
    assert names(small_disk) == ["ballast"]
    monkeypatch.setattr(backup, "check_free_space", lambda *_, **__: None)  # others fill it meanwhile
    with (small_disk / "more").open("wb", buffering=0) as file, suppress(OSError):  # ENOSPC
        while True:
            file.write(bytes(4096))
    with pytest.raises(DiskFullError):
        backup_of(node, small_disk / "one")
    assert names(small_disk) == ["ballast", "more"]


def test_a_restored_node_owns_the_log_and_skips_far_ahead_in_epochs(node: Node, outside: Path, tmp_path: Path) -> None:
    made = backup_of(node, outside / "one")
    report = restored(outside / "one", tmp_path / "new")
    assert (report.ok, report.records, report.root) == (True, made.size, made.root)
    assert names(tmp_path / "new") == ["lock", "log.db"]
    assert (tmp_path / "new" / "log.db").stat().st_mode & 0o777 == 0o600
    assert (tmp_path / "new").stat().st_mode & 0o777 == 0o700
    assert verify_report(tmp_path / "new").ok
    with closing(open_store(tmp_path / "new", "n3")) as store:
        state = store.load()
    assert (state.size, state.commit_size) == (made.size, COMMITTED)
    assert (state.promised_epoch, state.promised_to) == (4 + EPOCHS_SKIPPED, "")


def test_a_forged_promise_in_a_backup_does_not_use_up_the_epochs(node: Node, outside: Path, tmp_path: Path) -> None:
    node.store.set_promise(2**63 - 1, "n1")
    backup_of(node, outside / "one")
    assert restored(outside / "one", tmp_path / "new").ok
    with closing(open_store(tmp_path / "new", "n3")) as store:
        assert store.load().promised_epoch == 3 + 11 * EPOCHS_SKIPPED


def test_restore_accepts_only_an_empty_directory(node: Node, outside: Path, tmp_path: Path) -> None:
    backup_of(node, outside / "one")
    directory = tmp_path / "new"
    directory.mkdir(mode=0o700)
    DirectoryLock(directory).close()  # as a daemon leaves it
    (directory / "lost+found").mkdir()  # as a new disk has it
    (directory / "log.db.restoring").write_bytes(b"half, of a run that was killed")
    restored(outside / "one", directory)
    before = (directory / "log.db").read_bytes()
    with pytest.raises(DataDirectoryError, match=r"is not empty \(log.db\), and restore never overwrites files"):
        restored(outside / "one", directory)
    assert (directory / "log.db").read_bytes() == before
    assert names(directory) == ["lock", "log.db", "lost+found"]


@pytest.mark.extended
def test_leftovers_of_a_killed_restore_are_removed_by_the_next_or_by_the_node(
    node: Node, outside: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backup_of(node, outside / "one")
    directory = tmp_path / "new"
    child = os.fork()
    if not child:
        monkeypatch.setattr(OfflineLog, "state", lambda *_: os.kill(os.getpid(), signal.SIGKILL))
        with suppress(BaseException):
            restored(outside / "one", directory)
        os._exit(1)
    assert os.WTERMSIG(os.waitpid(child, 0)[1]) == signal.SIGKILL
    assert names(directory) == ["lock", "log.db.restoring", "log.db.restoring-shm", "log.db.restoring-wal"]
    shutil.copytree(directory, tmp_path / "started empty")
    restored(outside / "one", directory)
    assert names(directory) == ["lock", "log.db"]
    with closing(open_store(tmp_path / "started empty", "n3")) as store:
        assert (store.size(), store.load().membership.partial) == (0, True)
    assert names(tmp_path / "started empty") == ["lock", "log.db"]


def test_directory_that_a_daemon_holds_is_rejected(node: Node, outside: Path, tmp_path: Path) -> None:
    backup_of(node, outside / "one")
    with pytest.raises(DataDirectoryError, match="in use by process"):
        restored(outside / "one", node.data_dir)


@pytest.mark.parametrize("spoil", ["garbage", "cut", "flipped", "edited", "directory", "missing"])
def test_an_invalid_backup_restores_nothing(node: Node, outside: Path, tmp_path: Path, spoil: str) -> None:
    file = outside / "one"
    backup_of(node, file)
    whole = file.read_bytes()
    match spoil:
        case "garbage":
            file.write_bytes(os.urandom(50_000))
        case "cut":
            file.write_bytes(whole[: len(whole) // 2])
        case "flipped":
            corrupt_block(file, 100)
        case "edited":
            edit_record(file, 100, payloads=b"forged")
        case "directory":
            file = node.data_dir
        case "missing":
            file = outside / "none"
    assert not is_restored(file, tmp_path / "new")
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize("content", [b"", b"\x89PNG" + bytes(5000), b"SQLite format 3\0", None])
def test_a_file_with_a_wrong_header_is_reported_as_not_a_backup(
    outside: Path, tmp_path: Path, content: bytes | None
) -> None:
    file = outside / "one"
    if content is None:  # another program's database
        with closing(sqlite3.connect(file)) as other, other:
            other.execute("CREATE TABLE meta (key TEXT, value TEXT)")
    else:
        file.write_bytes(content)
    for attempt in (verify_report, lambda file: restored(file, tmp_path / "new")):
        with pytest.raises(DataDirectoryError, match="is not a replicad backup"):
            attempt(file)


@pytest.mark.parametrize("kept", [100, 5_000, 50_000])
def test_truncated_backup_is_reported_as_corrupt(node: Node, outside: Path, tmp_path: Path, kept: int) -> None:
    file = outside / "one"
    backup_of(node, file)
    os.truncate(file, kept)
    for attempt in (verify_report, lambda file: restored(file, tmp_path / "new")):
        with pytest.raises(CorruptionError):
            attempt(file)


def is_restored(file: Path, data_dir: Path) -> bool:
    try:
        return restored(file, data_dir).ok
    except (DataDirectoryError, CorruptionError):
        return False


def test_backup_of_another_cluster_is_rejected(node: Node, outside: Path, tmp_path: Path) -> None:
    backup_of(node, outside / "one")
    with pytest.raises(DataDirectoryError, match="belongs to cluster 'test', not 'other'"):
        restored(outside / "one", tmp_path / "new", cluster="other")
    assert not (tmp_path / "new").exists()


def test_a_live_database_is_not_accepted_as_a_backup(node: Node, tmp_path: Path) -> None:
    """Its newest records are in the WAL file."""
    with pytest.raises(DataDirectoryError, match="is part of a data directory"):
        restored(node.data_dir / "log.db", tmp_path / "new")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_files_restored_by_root_get_the_directory_owner(node: Node, outside: Path, tmp_path: Path) -> None:
    backup_of(node, outside / "one")
    for there in (True, False):
        parent = tmp_path / f"parent-{there}"
        parent.mkdir()
        owned = parent / "data" if there else parent
        owned.mkdir(mode=0o700, exist_ok=True)
        os.chown(owned, 4321, 1234)
        restored(outside / "one", parent / "data")
        for path in (parent / "data", parent / "data" / "log.db", parent / "data" / "lock"):
            assert (path.stat().st_uid, path.stat().st_gid) == (4321, 1234), path


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_rejected_restore_leaves_a_lock_that_the_daemon_can_open(node: Node, outside: Path, tmp_path: Path) -> None:
    backup_of(node, outside / "one")
    data_dir = tmp_path / "new"
    data_dir.mkdir(mode=0o700)
    (data_dir / "other").touch()
    os.chown(data_dir, 4321, 1234)
    with pytest.raises(DataDirectoryError, match="is not empty"):
        restored(outside / "one", data_dir)
    assert (data_dir / "lock").stat().st_uid == 4321


def test_restore_reclaims_space_from_a_leftover_search_index(
    node: Node, outside: Path, small_disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("replicad.storage.sqlite.database.WAL_BYTES", 1 << 16)
    backup_of(node, outside / "one")
    data_dir = small_disk / "data"
    data_dir.mkdir(mode=0o700)
    fill_with_index(data_dir)
    (data_dir / "search/notes.txt").touch()
    restored(outside / "one", data_dir)
    assert names(data_dir) == ["lock", "log.db", "search"]
    assert names(data_dir / "search") == ["notes.txt"]


def test_a_full_disk_during_a_restore_leaves_the_directory_unchanged(
    node: Node, outside: Path, small_disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backup_of(node, outside / "one")
    (small_disk / "ballast").write_bytes(bytes((48 << 20) - 65536))
    with pytest.raises(DiskFullError, match="may be needed; free some space"):
        restored(outside / "one", small_disk / "new")
    monkeypatch.setattr(restore, "check_free_space", lambda *_, **__: None)
    with pytest.raises(DiskFullError):
        restored(outside / "one", small_disk / "new")
    assert names(small_disk) == ["ballast"]


def test_restore_rejects_the_log_id_of_the_original_cluster(node: Node, outside: Path) -> None:
    node.store.set_promise(4, "n1", Membership(log_id=7))
    backup_of(node, outside / "one")
    with pytest.raises(DataDirectoryError, match="the backup's own log ID"):
        restored(outside / "one", outside / "data")
    assert names(outside) == ["one"]


def test_a_backup_has_a_vote_only_after_a_restore(node: Node, outside: Path, tmp_path: Path) -> None:
    node.store.set_promise(4, "n1", Membership(log_id=5))
    file = backup_of(node, outside / "log.db").file
    assert restored(file, tmp_path / "restored").ok
    with closing(open_store(tmp_path / "restored", "n3")) as store:
        assert (store.load().membership, store.stamps()) == (Membership(log_id=7), NO_STAMPS)
    outside.chmod(0o700)
    with closing(open_store(outside, "n2")) as store:
        assert store.load().membership == Membership(log_id=5, partial=True)
        assert "replaced by a backup" in store.stamps().rollback


def test_backup_and_restore_report_each_phase(node: Node, outside: Path) -> None:
    node.store.set_commit_size(node.log.size)
    reports: list[Progress] = []
    file = outside / "one"
    back_up(node.data_dir, file, cluster=CLUSTER, keyring=keyring(), progress=reports.append)
    restore.restore(
        file,
        outside / "data",
        cluster=CLUSTER,
        node="n3",
        new_log=NewLog(7, leads=False),
        keyring=keyring(),
        progress=reports.append,
    )
    size = node.log.size
    mib = file.stat().st_size >> 20
    assert list({report.work: report for report in reports}.values()) == [
        Progress("backing up", 256, size),
        Progress("verifying", size, size),
        Progress("checking the indexes", 64, 64, ""),
        Progress("checking the file structure"),
        Progress("copying", mib, mib, "MiB"),
    ]


def joined(node: Node, file: Path, data_dir: Path, *, name: str = "n3") -> VerificationReport:
    """Seed a node, with the proof that a cluster with the same log would supply."""
    checkpoint = checkpoint_of(node.log)
    current = Consistency(checkpoint.size, (), checkpoint)
    policy = Mock(verify=lambda checkpoint: Cosigned(checkpoint, {}, 0))
    trust_anchors = TrustAnchors([lambda _: policy], current=current)
    return restore.restore(
        file, data_dir, cluster=CLUSTER, node=name, new_log=None, keyring=keyring(), trust_anchors=trust_anchors
    )


@pytest.mark.parametrize(("name", "master"), [("n3", "n1"), ("n1", "")])
def test_a_seeded_node_is_recovering_and_inherits_no_promise(
    node: Node, outside: Path, tmp_path: Path, name: str, master: str
) -> None:
    node.store.set_promise(9, "n3", Membership(log_id=5))
    backup_of(node, outside / "one")
    assert joined(node, outside / "one", tmp_path / "new", name=name).ok
    with closing(open_store(tmp_path / "new", name)) as store:
        state = store.load()
        assert store.stamps() == NO_STAMPS
    assert (state.membership, state.promised_epoch, state.promised_to) == (Membership(5, partial=True), 3, master)
    assert state.commit_size == state.size == node.log.size


@pytest.mark.extended
@pytest.mark.parametrize(
    ("step", "is_installed"), [("seeded_promise", False), ("_apply_orders", False), ("sync_directory", True)]
)
def test_a_killed_join_leaves_an_empty_or_fully_seeded_node_without_a_vote(
    node: Node, outside: Path, monkeypatch: pytest.MonkeyPatch, *, step: str, is_installed: bool
) -> None:
    node.store.set_promise(9, "n3", Membership(log_id=5))
    file = backup_of(node, outside / "one").file
    directory = outside / "new"
    child = os.fork()
    if not child:
        monkeypatch.setattr(restore, step, lambda *_, **__: os.kill(os.getpid(), signal.SIGKILL))
        with suppress(BaseException):
            joined(node, file, directory)
        os._exit(1)
    assert os.WTERMSIG(os.waitpid(child, 0)[1]) == signal.SIGKILL
    with closing(open_store(directory, "n3")) as store:
        state = store.load()
    assert state.membership.partial
    assert (state.size, state.promised_epoch) == ((node.log.size, 3) if is_installed else (0, 0))
    assert names(directory) == ["lock", "log.db"]
    assert file.exists()


def test_a_disk_that_fills_during_a_join_leaves_no_log(
    node: Node, small_disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def verify_and_fill(draft: Path, **options: Any) -> VerificationReport:
        report = verify_directory(draft, **options)
        (small_disk / "ballast").write_bytes(bytes(shutil.disk_usage(small_disk).free))
        return report

    file = backup_of(node, small_disk / "one").file
    monkeypatch.setattr(restore, "verify_directory", verify_and_fill)
    with pytest.raises(DiskFullError):
        joined(node, file, small_disk / "new")
    assert names(small_disk) == ["ballast", "one"]


def test_sigterm_removes_the_draft(node: Node, outside: Path) -> None:
    with pytest.raises(SystemExit, match="143"):
        backup_of(node, outside / "one", get_checkpoint=lambda: signal.raise_signal(signal.SIGTERM))
    assert names(outside) == []


def test_backup_leaves_the_reserve_of_a_shared_disk_free(node: Node, outside: Path) -> None:
    with pytest.raises(DiskFullError):
        backup_of(node, outside / "one", reserve_bytes=1 << 60)


def test_verify_rejects_files_that_sqlite_would_accept(node: Node, outside: Path) -> None:
    content = backup_of(node, outside / "one").file.read_bytes()
    (outside / "draft.unfinished").mkdir()
    (outside / "paired-wal").write_bytes(b"frames")
    for name, changed, error in [
        ("truncated", content[:-1], CorruptionError),
        ("read-only", content[:18] + b"\3" + content[19:], CorruptionError),
        ("paired", content, DataDirectoryError),
        ("draft.unfinished/log.db", content, DataDirectoryError),
    ]:
        (outside / name).write_bytes(changed)
        with pytest.raises(error):
            verify_directory(outside / name, cluster=CLUSTER, keyring=keyring())
