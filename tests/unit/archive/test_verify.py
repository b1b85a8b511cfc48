"""Tests for ``verify`` and ``restore`` on modified archives."""

from __future__ import annotations

import hashlib
import json
import os
import random
import shutil
import sys
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any, NamedTuple

import pytest

pytest.importorskip("pyarrow", reason="only with the extra archive")

import pyarrow.parquet as pq

from replicad.archive.layout import directory_of
from replicad.archive.manifest import ManifestEntry
from replicad.archive.reading import ArchiveReader, verify
from replicad.archive.restore import history_to_restore
from replicad.archive.target import Directory
from replicad.archive.verify import ArchiveVerification, VerifyOptions
from replicad.cli.archive import command
from replicad.errors import CommandRejected, TargetError, VerificationError
from replicad.log.base import RetentionRecord
from replicad.log.batch import Append
from replicad.log.body import decode_records
from replicad.log.checkpoint import origin_of
from replicad.log.tree import leaf_hashes
from replicad.storage.trust_anchors import TrustAnchors
from replicad.storage.verify import verify_directory
from tests.support.archives import (
    ORIGIN,
    WatchedDirectory,
    add_position,
    checkpoint_of,
    copy_to_origin,
    policy_for,
    restore,
    rewrite,
    trusting,
    write_file,
)
from tests.support.builders import CLUSTER, LogBuilder, keyring, messages
from tests.support.programs import ROOT

Rows = list[dict[str, Any]]
RESTORED = origin_of(CLUSTER, 2, "b" * 16)


class Archive(NamedTuple):
    """Three files, of which the last has no hash in the log."""

    root: Path
    log: LogBuilder
    notes: list[ManifestEntry]

    def path(self, index: int) -> Path:
        return self.root / self.notes[index].name.path

    def report(self, **wanted: Any) -> ArchiveVerification:
        return verify(Directory(self.root), VerifyOptions(**{"policies": trusting(), **wanted}))

    def problems(self, **wanted: Any) -> list[tuple[str, int | str]]:
        """Return the check of each problem, and the index of its file or else its path."""
        paths = {each.name.path: index for index, each in enumerate(self.notes)}
        return [(each.check, paths.get(each.path, each.path)) for each in self.report(**wanted).problems]

    def restored_size(self, *, log: str | None = None, unproved: bool = False, **wanted: Any) -> int:
        (out := self.root.with_name("log.backup")).unlink(missing_ok=True)
        restore(self.root, out, VerifyOptions(**{"policies": trusting(), **wanted}), log=log, unproved=unproved)
        trust_anchors = TrustAnchors(wanted.get("policies", trusting()))
        report = verify_directory(out, cluster=CLUSTER, keyring=keyring(), trust_anchors=trust_anchors)
        assert report.ok
        assert unproved or report.proof.size == report.records
        return report.records


@pytest.fixture
def archive(tmp_path: Path) -> Archive:
    log, notes = LogBuilder(), list[ManifestEntry]()
    for number in range(3):
        first = log.size
        if notes:
            add_position(log, notes[-1])
        ids, headers = [f"{number}-{each}" for each in "abc"], [{"a": "1", "b": "2"}] * 3
        log.add_messages(messages(*ids, payloads=[b"text", b"\xff", b""], headers=headers), author="writer-m")
        log.add_messages(messages(f"{number}-d", payloads=[b"last"], headers=[{"a": "1", "b": "2"}]), author="writer-m")
        notes.append(write_file(tmp_path / "archive", log, first))
    return Archive(tmp_path / "archive", log, notes)


def test_intact_archive_is_verified(archive: Archive) -> None:
    report = archive.report(keyring=keyring(), kept={"kept": checkpoint_of(archive.log)})
    model = report.archives[CLUSTER]
    assert report.problems == []
    assert [model.proofs.has_verified_bytes(file) for file in model.files] == [True, True, False]
    assert model.proofs.last_point(model.files[-1]) == (archive.log.size, archive.log.tree.root())


def last(**values: object) -> Callable[[Rows], object]:
    return lambda rows: rows[-1].update(values)


def shift_salt(rows: Rows) -> None:
    rows[-3]["salt"], rows[-2]["salt"] = rows[-3]["salt"][:-1], rows[-3]["salt"][-1:] + rows[-2]["salt"]


CHANGES: dict[str, Callable[[Rows], object]] = {
    "payload": last(text="last "),
    "id": last(id="other"),
    "author": last(author="writer-n"),
    "header": last(headers=[("a", "1"), ("b", "3")]),
    "order of headers": last(headers=[("b", "2"), ("a", "1")]),
    "repeated header": last(headers=[("a", "0"), ("a", "1"), ("b", "2")]),
    "epoch": last(epoch=2),
    "negative epoch": last(epoch=-1),
    "epoch within a batch": lambda rows: rows[-3].update(epoch=2),
    "offset": last(log_offset=99),
    "salt": last(salt=bytes(16)),
    "boundary of salts": shift_salt,
    "leaf version": last(leaf_version=1),
    "cluster": last(cluster="other"),
    "microseconds": lambda rows: rows[-1].update(time=rows[-1]["time"] + timedelta(microseconds=1)),
    "text as data": last(text=None, data=b"last"),
    "text and data": last(data=b"\xff"),
    "no signature": last(batch_records=None, signer=None, signature=None),
    "signer in another row": lambda rows: rows[-3].update(signer="n1"),
    "missing row": lambda rows: rows.pop(-3),
    "missing batch": lambda rows: rows.pop(),
    "repeated row": lambda rows: rows.append(rows[-1]),
    "no rows": lambda rows: rows.clear(),
}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.extended
def test_a_changed_file_is_named(archive: Archive, change: str) -> None:
    rewrite(archive.path(2), CHANGES[change])  # no hash protects the newest one
    assert [index for _, index in archive.problems()] == [2]


def test_forged_statistics_are_found_without_a_hash(archive: Archive) -> None:
    content = archive.path(2).read_bytes()
    footer = len(content) - 8 - int.from_bytes(content[-8:-4], "little")
    archive.path(2).write_bytes(content[:footer] + content[footer:].replace(b"writer-m", b"writer-a"))
    assert archive.problems() == [("statistics", 2)]


@pytest.mark.parametrize(
    "options",
    [
        {"sorting_columns": [pq.SortingColumn(1, descending=True)]},
        {"data_page_version": "2.0"},
        {"compression": "gzip"},
    ],
    ids=lambda options: next(iter(options)),
)
@pytest.mark.extended
def test_metadata_that_our_writer_does_not_set_is_rejected(archive: Archive, options: dict[str, Any]) -> None:
    rewrite(archive.path(2), **options)
    assert archive.problems() == [("structure", 2)]
    assert archive.restored_size() == archive.log.size


def test_bytes_that_pyarrow_skips_are_rejected(archive: Archive) -> None:
    """A dictionary's offset can point DuckDB to forged pages there."""
    content = archive.path(2).read_bytes()
    footer = len(content) - 8 - int.from_bytes(content[-8:-4], "little")
    archive.path(2).write_bytes(content[:footer] + bytes(100) + content[footer:])
    assert archive.problems() == [("structure", 2)]


def test_merged_files_have_a_wrong_hash(archive: Archive) -> None:
    archive.path(2).unlink()
    write_file(archive.root, archive.log, archive.notes[1].name.first)
    assert archive.problems() == [("hash", 1)]


def test_page_index_is_rejected(archive: Archive) -> None:
    rewrite(archive.path(2), write_page_index=True)
    assert archive.problems() == [("statistics", 2)]


def test_another_encoding_of_the_same_rows_has_a_wrong_hash(archive: Archive) -> None:
    rewrite(archive.path(1), compression="gzip")
    assert archive.problems() == [("hash", 1)]
    assert archive.restored_size() == archive.log.size


def test_a_wrong_signature_is_found_with_the_keys_of_a_config(archive: Archive) -> None:
    rewrite(archive.path(2), last(signature=bytes(64)))
    assert archive.problems(keyring=keyring()) == [("signature", 2)]


@pytest.mark.extended
def test_corrupt_footer_never_causes_crash(archive: Archive) -> None:
    content, rng = archive.path(2).read_bytes(), random.Random(1)
    for at in rng.sample(range(len(content) // 2, len(content)), 30):
        archive.path(2).write_bytes(content[:at] + bytes([rng.randrange(256)]) + content[at + 1 :])
        assert {index for _, index in archive.problems()} <= {2}, at


@pytest.mark.extended
def test_every_corrupt_byte_is_detected(archive: Archive) -> None:
    content, rng = archive.path(0).read_bytes(), random.Random(1)
    for at in rng.sample(range(len(content)), 40):
        archive.path(0).write_bytes(content[:at] + bytes([content[at] ^ 1 << rng.randrange(8)]) + content[at + 1 :])
        assert {index for _, index in archive.problems()} == {0}, at


@pytest.mark.parametrize("index", [1, 2])
def test_a_file_that_was_moved_to_another_day_is_named(archive: Archive, index: int) -> None:
    (day := archive.path(0).parent.with_name("day=2001-01-01")).mkdir()
    moved = archive.path(index).rename(day / archive.path(index).name)
    assert ("path", str(moved.relative_to(archive.root))) in archive.problems()


def test_unknown_files_are_reported_unless_they_are_hidden(archive: Archive) -> None:
    (archive.root / "_keys").mkdir()
    (archive.root / "_keys/policy").touch()
    (archive.path(0).parents[1] / ".1234.draft").touch()
    assert archive.problems() == []
    shutil.copy(archive.path(0), copy := archive.path(0).with_name(".more.parquet"))
    os.mkfifo(fifo := archive.path(0).with_name(f"{99:020}.parquet"))
    assert {path for _, path in archive.problems()} == {str(each.relative_to(archive.root)) for each in (copy, fifo)}


@pytest.mark.parametrize("first", [1, 2**63 - 1, 10**20 - 1])
def test_no_offset_in_its_name_hides_an_added_file(archive: Archive, first: int) -> None:
    path = archive.notes[2].name._replace(first=first).path
    shutil.copy(archive.path(2), archive.root / path)
    assert archive.problems(from_offset=archive.notes[2].name.first) == [("format", path)]


def test_missing_files_are_reported(archive: Archive) -> None:
    first = archive.notes[1].name.first
    archive.path(0).unlink()
    assert archive.problems() == [("gap", 1)]
    assert archive.problems(from_offset=first) == []
    with pytest.raises(VerificationError, match="no retention record allows their deletion"):
        archive.restored_size()
    archive.path(2).unlink()
    assert archive.problems(from_offset=first) == []
    assert archive.problems(from_offset=first, kept={"kept": checkpoint_of(archive.log)}) == [("size", "")]


def test_overlapping_files_are_reported(archive: Archive) -> None:
    write_file(archive.root, archive.log, archive.log.size - 1)
    assert archive.problems() == [("overlap", 2)]


def test_file_signed_by_one_node_fails_verification(archive: Archive) -> None:
    size, forged = archive.log.size, archive.log.fork()
    forged.add(2)
    note = write_file(archive.root, forged, size, cosigners=["n1"])
    assert archive.problems() == [("unproved", note.name.path)]
    with pytest.raises(VerificationError, match=f"--before {size} to omit them"):
        archive.restored_size()
    assert archive.restored_size(before_offset=size) == size
    assert archive.restored_size(unproved=True) == size + 2


def test_unverified_file_that_overlaps_the_end_is_not_left_out_silently(archive: Archive) -> None:
    size = archive.log.size
    archive.log.add(2)
    note = write_file(archive.root, archive.log, size - 1, cosigners=["n1"])
    with pytest.raises(VerificationError, match=f"from offset {size} onward are not verified") as refusal:
        archive.restored_size()
    assert f"without {note.name.path}" in str(refusal.value)
    assert archive.restored_size(unproved=True) == size + 2


def test_a_consistent_forgery_of_the_first_file_is_named(archive: Archive) -> None:
    forged = LogBuilder(seed=5)
    forged.add(archive.notes[1].name.first)
    write_file(archive.root, forged, 0, cosigners=["n1"])
    assert archive.problems() == [("hash", 0), ("root", 0), ("unproved", 0)]


def test_another_consumer_cannot_deny_a_hash(archive: Archive) -> None:
    first = archive.log.size
    add_position(archive.log, archive.notes[0]._replace(sha256="0" * 64), name="archive-2")
    write_file(archive.root, archive.log, first)
    assert archive.problems() == []


def test_the_newest_policy_proves_files_with_former_keys(archive: Archive) -> None:
    first, archive.log.generation = archive.log.size, 2
    archive.log.add(1)
    write_file(archive.root, archive.log, first)
    assert archive.problems(policies=trusting(generation=2)) == []


def test_corrupt_last_file_is_not_left_out_silently(archive: Archive) -> None:
    archive.path(2).write_bytes(b"PAR1")
    with pytest.raises(VerificationError, match="pass --before"):
        archive.restored_size()


def test_backup_is_verified_by_a_checkpoint_of_a_longer_log(archive: Archive) -> None:
    size = archive.log.size
    archive.log.add(300)
    write_file(archive.root, archive.log, archive.notes[2].name.first, size)
    assert archive.restored_size() == size


def test_a_restored_log_continues_in_the_middle_of_a_former_file(archive: Archive) -> None:
    first, log = archive.log.size - 1, LogBuilder(seed=7)
    log.appends = archive.log.appends[:-1]
    log.tree.append([each for append in log.appends for each in _leaf_hashes(append)])
    log.time_ms = archive.log.time_ms
    log.add_epoch(1_000_001)
    log.add(2)
    write_file(archive.root, log, first, origin=RESTORED)
    assert archive.problems(policies=trusting(RESTORED)) == [("unproved", 2)]  # the record that the cluster has lost
    assert archive.problems(policies=trusting(RESTORED) + trusting()) == []
    both = trusting(RESTORED) + trusting()
    assert archive.problems(policies=both, kept={"new": checkpoint_of(log, RESTORED)}) == []
    [given_up] = archive.report(policies=both, kept={"old": checkpoint_of(archive.log)}).problems
    assert f"abandoned offsets {first} to {first} of checkpoint old" in given_up.text
    with pytest.raises(CommandRejected, match="1 unique to this history"):
        archive.restored_size(policies=both)
    assert archive.restored_size(policies=trusting(RESTORED), log=directory_of(RESTORED)) == first + 3
    assert archive.restored_size(log=archive.notes[0].name.directory) == first + 1


def _leaf_hashes(append: Append) -> list[bytes]:
    return leaf_hashes(decode_records(append.batch.body).leaves)


def test_two_logs_with_one_cluster_name_need_a_choice_and_two_policies(archive: Archive) -> None:
    (other := LogBuilder(seed=9)).add(2)
    note = write_file(archive.root, other, 0, origin=RESTORED)
    assert archive.problems() == [("unproved", note.name.path)]
    with pytest.raises(CommandRejected, match="these histories"):
        archive.restored_size()


@pytest.mark.parametrize("index", range(3))
@pytest.mark.extended
def test_authentic_rows_in_forged_folder_are_rejected_and_not_restored(archive: Archive, index: int) -> None:
    copy_to_origin(archive.root, archive.path(index), RESTORED)
    assert archive.problems() == [("overlap", index), ("origin", directory_of(RESTORED))]
    assert ("origin", directory_of(RESTORED)) in archive.problems(from_offset=archive.notes[2].name.first)
    assert archive.restored_size() == archive.log.size


def test_manifest_entry_does_not_authenticate_folder(archive: Archive) -> None:
    first = archive.log.size
    copy = copy_to_origin(archive.root, archive.path(2), RESTORED)
    archive.path(2).unlink()
    name = archive.notes[2].name._replace(directory=directory_of(RESTORED))
    add_position(archive.log, ManifestEntry(name, hashlib.sha256(copy.read_bytes()).hexdigest(), first))
    write_file(archive.root, archive.log, first)
    assert archive.problems() == [("origin", name.directory)]


def test_copy_in_another_true_folder_is_rejected(archive: Archive) -> None:
    first = archive.log.size
    archive.log.add_epoch(1_000_001)
    write_file(archive.root, archive.log, first, origin=RESTORED)
    assert archive.problems(policies=trusting(RESTORED)) == []
    copy_to_origin(archive.root, archive.path(1), RESTORED)
    assert archive.problems(policies=trusting(RESTORED)) == [("overlap", 1)]
    archive.path(1).unlink()
    assert [check for check, _ in archive.problems(policies=trusting(RESTORED))] == ["hash"]


def test_the_log_of_each_policy_must_be_there(archive: Archive) -> None:
    other = origin_of("other", 3, "c" * 16)
    assert archive.problems(origins=[ORIGIN, other]) == [("missing", directory_of(other))]
    assert archive.problems(origins=[ORIGIN, other], cluster=CLUSTER) == []


def test_a_former_log_is_not_missing_if_its_files_were_written_again_after_a_restore(archive: Archive) -> None:
    shutil.rmtree(archive.root)
    first = archive.log.size
    add_position(archive.log, write_file(archive.root, archive.log, 0, origin=RESTORED))
    write_file(archive.root, archive.log, first, origin=RESTORED)
    assert archive.problems(policies=trusting(RESTORED), origins=[ORIGIN, RESTORED]) == []


def test_a_gap_before_a_restored_log_names_only_the_missing_records(archive: Archive) -> None:
    first = archive.log.size
    add_position(archive.log, archive.notes[2])
    write_file(archive.root, archive.log, first, origin=RESTORED)
    archive.path(2).unlink()

    [gap] = archive.report(policies=[*trusting(), *trusting(RESTORED)]).problems

    assert f"from offset {archive.notes[2].name.first} to {first - 1} are missing" in gap.text


def test_after_a_drill_both_histories_are_shown_and_none_is_chosen(
    archive: Archive, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    first = archive.log.size
    drill = archive.log.fork()
    drill.add_epoch(1_000_001)
    write_file(archive.root, drill, first, origin=RESTORED)
    archive.log.add(200)
    write_file(archive.root, archive.log, first)
    arguments = [str(archive.root)]
    for name, origin in (("production", ORIGIN), ("drill", RESTORED)):
        (tmp_path / name).write_text(policy_for(origin))
        arguments += ["--policy", str(tmp_path / name)]

    assert command.main(["verify", *arguments]) == 0
    shown = capsys.readouterr().out
    assert f"unique to this history: offsets {first} to {first + 199} (200 records)" in shown
    assert f"unique to this history: offsets {first} to {first} (1 record)" in shown

    restore_command = ["restore", *arguments, "--out", str(tmp_path / "backup")]
    assert command.main(restore_command) == 2
    refusal = capsys.readouterr().err
    assert f"{directory_of(ORIGIN)}: {first + 200} records up to 2023-11-14T" in refusal
    assert f"{directory_of(RESTORED)}: {first + 1} records up to 2023-11-14T" in refusal
    assert command.main([*restore_command, "--log", directory_of(ORIGIN), "--output=json"]) == 0
    assert json.loads(capsys.readouterr().out)["size"] == first + 200


def test_files_with_only_deleted_records_are_not_needed_and_cold_ones_are_named(archive: Archive) -> None:
    first = archive.log.size
    begin = archive.notes[2].name.first
    archive.log.add_messages(RetentionRecord(begin, 1, 0, b"").message())
    write_file(archive.root, archive.log, first)
    target = WatchedDirectory(archive.root)
    target.cold = {note.name.path for note in archive.notes[:2]}

    def restored_size() -> int:
        reader = ArchiveReader(target, VerifyOptions(trusting(), cluster=CLUSTER))
        return history_to_restore(reader, log=None, unproved=False)[1].size

    assert restored_size() == archive.log.size
    assert target.cold.isdisjoint(target.opened)
    assert verify(target, VerifyOptions(trusting(), from_offset=begin)).problems == []
    assert {each[:2] for each in verify(target, VerifyOptions(trusting())).problems} == {
        ("cold", path) for path in target.cold
    }
    target.cold.add(archive.notes[2].name.path)
    with pytest.raises(TargetError, match=f"{archive.notes[2].name.path}: file is in cold storage"):
        restored_size()


def test_lock_of_minutes_is_rejected(capsys: pytest.CaptureFixture[str]) -> None:
    assert command.main(["run", "--lock", "18m", "s3://audit/archive"]) == 2
    assert "at least 1d, not 18m (m means minutes" in capsys.readouterr().err


def test_a_file_of_format_1_stays_readable(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (policy := tmp_path / "policy").write_text(policy_for())
    assert command.main(["verify", str(ROOT / "tests/vectors/archive"), "--policy", str(policy)]) == 0
    assert "verified up to offset 13 (2023-11-14T22:13:20.008Z), cosigned by 3 of 3 nodes" in capsys.readouterr().out


def test_without_the_extra_the_error_says_how_to_install_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    assert command.main(["run", "archive"]) == 3
    assert "(missing: pyarrow)\ntry: pip install '.[archive]'" in capsys.readouterr().err
