"""Test that records are quarantined in full before truncation and can be read back unchanged."""

from __future__ import annotations

import errno
import json
import os
import stat
from base64 import b64encode
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path

import pytest

from replicad.core.messages import AppendBatch
from replicad.errors import CorruptionError, DataDirectoryError, InvariantError, StorageError
from replicad.log.batch import Batch
from replicad.log.keyring import TrustedKey
from replicad.storage.quarantine import (
    DIRECTORY_NAME,
    Manifest,
    QuarantineEntry,
    entries,
    quarantined_records,
    read_quarantine,
    signed_bytes,
    write_quarantine,
)
from replicad.wire.frames import decode_master_frame, encode_master_frame
from tests.support.storage_log import CLUSTER, NODE, KeyPair, LogMaker

KEYS = {NODE: [TrustedKey("0c0ffee0", KeyPair())]}
TIME_MS = 1_700_000_000_123


def encode(batch: Batch) -> bytes:
    return encode_master_frame(AppendBatch(batch, 0))


def decode(encoded: bytes) -> Batch:
    frame = decode_master_frame(encoded)
    assert isinstance(frame, AppendBatch)
    return frame.batch


def put(data_dir: Path, batches: list[Batch], encode: Callable[[Batch], bytes] = encode) -> Manifest | None:
    return write_quarantine(
        data_dir,
        batches,
        cluster=CLUSTER,
        node=NODE,
        reason="fork at 7",
        encode=encode,
        signer=KeyPair(),
        time_ms=TIME_MS,
    )


def found(data_dir: Path) -> list[QuarantineEntry]:
    return entries(data_dir, cluster=CLUSTER, keys=KEYS)


@pytest.fixture
def batches() -> list[Batch]:
    log = LogMaker()
    log.append(7)
    log.epoch = 3
    return [append.batch for append in log.appends(2, 300, 1)]


def test_records_in_quarantine_are_counted_until_their_manifest_is_gone(tmp_path: Path, batches: list[Batch]) -> None:
    assert quarantined_records(tmp_path) == 0
    put(tmp_path, batches)
    put(tmp_path, batches[:1])
    assert quarantined_records(tmp_path) == 303 + 2
    (tmp_path / DIRECTORY_NAME / "3-7-310-0.json").unlink()
    assert quarantined_records(tmp_path) == 2


def test_quarantined_records_round_trip_and_the_manifest_describes_them(tmp_path: Path, batches: list[Batch]) -> None:
    manifest = put(tmp_path, batches)
    assert manifest is not None
    path = tmp_path / DIRECTORY_NAME / "3-7-310-0.batches"
    assert manifest == Manifest(
        cluster=CLUSTER,
        node=NODE,
        reason="fork at 7",
        epoch=3,
        first_offset=7,
        end=310,
        batches=3,
        sha256=sha256(path.read_bytes()).hexdigest(),
        file=path.name,
        time_ms=TIME_MS,
        key_id="0c0ffee0",
        signature=b64encode(KeyPair().sign(signed_bytes(manifest))).decode(),
    )
    assert found(tmp_path) == [QuarantineEntry("3-7-310-0", manifest, "proven")]
    assert list(read_quarantine(tmp_path, manifest, decode=decode)) == batches


def test_an_entry_has_two_files_that_only_the_daemon_can_read(tmp_path: Path, batches: list[Batch]) -> None:
    put(tmp_path, batches)
    directory = tmp_path / DIRECTORY_NAME
    assert stat.S_IMODE(directory.stat().st_mode) == 0o700
    assert {path.name: stat.S_IMODE(path.stat().st_mode) for path in directory.iterdir()} == {
        "3-7-310-0.batches": 0o600,
        "3-7-310-0.json": 0o600,
    }
    assert json.loads((directory / "3-7-310-0.json").read_text())["reason"] == "fork at 7"


def test_a_repeated_range_never_overwrites_an_entry(tmp_path: Path, batches: list[Batch]) -> None:
    for number in range(3):
        manifest = put(tmp_path, batches)
        assert manifest is not None
        assert manifest.file == f"3-7-310-{number}.batches"
    assert [entry.name for entry in found(tmp_path)] == ["3-7-310-0", "3-7-310-1", "3-7-310-2"]


def test_a_manifest_whose_batches_were_removed_is_not_overwritten(tmp_path: Path, batches: list[Batch]) -> None:
    put(tmp_path, batches)
    (tmp_path / DIRECTORY_NAME / "3-7-310-0.batches").unlink()
    put(tmp_path, batches)
    assert {entry.name: entry.state for entry in found(tmp_path)} == {"3-7-310-0": "damaged", "3-7-310-1": "proven"}


def test_a_failed_sync_after_the_manifest_has_its_name_leaves_nothing(
    tmp_path: Path, batches: list[Batch], monkeypatch: pytest.MonkeyPatch
) -> None:
    directory = tmp_path / DIRECTORY_NAME

    def fail_once_there_is_a_manifest(descriptor: int) -> None:
        if any(directory.glob("*.json")):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "fsync", fail_once_there_is_a_manifest)
    with pytest.raises(StorageError):
        put(tmp_path, batches)
    assert list(directory.iterdir()) == []


def test_an_empty_range_creates_no_entry(tmp_path: Path) -> None:
    assert put(tmp_path, []) is None
    assert list(tmp_path.iterdir()) == []
    assert found(tmp_path) == []


def test_batches_with_a_gap_are_rejected_and_leave_nothing(tmp_path: Path, batches: list[Batch]) -> None:
    with pytest.raises(InvariantError):
        put(tmp_path, [batches[0], batches[2]])
    assert list((tmp_path / DIRECTORY_NAME).iterdir()) == []


def test_a_failing_encoder_leaves_nothing(tmp_path: Path, batches: list[Batch]) -> None:
    def fail(batch: Batch) -> bytes:
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        put(tmp_path, batches, fail)
    assert list((tmp_path / DIRECTORY_NAME).iterdir()) == []


@pytest.mark.parametrize("at", [0, 30, 1000, -1])
def test_a_changed_byte_is_detected_before_anything_is_returned(tmp_path: Path, batches: list[Batch], at: int) -> None:
    manifest = put(tmp_path, batches)
    assert manifest is not None
    path = tmp_path / DIRECTORY_NAME / manifest.file
    content = bytearray(path.read_bytes())
    content[at] ^= 1
    path.write_bytes(content)
    with pytest.raises(CorruptionError, match="SHA-256"):
        next(read_quarantine(tmp_path, manifest, decode=decode))


@pytest.mark.parametrize("text", ["", "{}", "[]", '{"cluster": "test"}', "\x00"])
def test_a_broken_manifest_is_named(tmp_path: Path, batches: list[Batch], text: str) -> None:
    put(tmp_path, batches)
    (tmp_path / DIRECTORY_NAME / "3-7-310-0.json").write_text(text)
    (entry,) = found(tmp_path)
    assert entry.state == "damaged"
    assert "3-7-310-0.json" in entry.fault


def test_a_node_that_never_dropped_anything_has_no_entries(tmp_path: Path) -> None:
    assert found(tmp_path) == []


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("reason", "another"),
        ("epoch", 4),
        ("first_offset", 6),
        ("end", 311),
        ("time_ms", TIME_MS + 1),
        ("key_id", "00000000"),
        ("node", "n9"),
        ("cluster", "other"),
        ("signature", "AAAA"),
        ("signature", "not base64"),
    ],
)
def test_a_modified_manifest_fails_verification(
    tmp_path: Path, batches: list[Batch], field: str, value: str | int
) -> None:
    put(tmp_path, batches)
    path = tmp_path / DIRECTORY_NAME / "3-7-310-0.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | {field: value}))
    assert [entry.state for entry in found(tmp_path)] == ["damaged"]


def test_a_manifest_signed_by_a_foreign_key_fails_verification(tmp_path: Path, batches: list[Batch]) -> None:
    put(tmp_path, batches)
    (entry,) = entries(tmp_path, cluster=CLUSTER, keys={NODE: [TrustedKey("0", KeyPair(2))], "n2": KEYS[NODE]})
    assert entry.state == "damaged"
    former = [
        TrustedKey("0", KeyPair(2)),
        TrustedKey("0c0ffee0", KeyPair(), until=1),  # it signed this before it was retired
    ]
    assert [each.state for each in entries(tmp_path, cluster=CLUSTER, keys={NODE: former})] == ["proven"]


def test_manifest_without_a_signature_is_corrupt_but_readable(tmp_path: Path, batches: list[Batch]) -> None:
    put(tmp_path, batches)
    path = tmp_path / DIRECTORY_NAME / "3-7-310-0.json"
    old = {k: v for k, v in json.loads(path.read_text()).items() if k not in ("time_ms", "key_id", "signature")}
    path.write_text(json.dumps(old))
    (entry,) = found(tmp_path)
    assert (entry.state, "no valid signature" in entry.fault) == ("damaged", True)
    assert entry.manifest is not None
    assert list(read_quarantine(tmp_path, entry.manifest, decode=decode)) == batches


def test_a_missing_or_changed_file_is_reported_and_other_entries_are_listed(
    tmp_path: Path, batches: list[Batch]
) -> None:
    for _ in range(3):
        put(tmp_path, batches)
    directory = tmp_path / DIRECTORY_NAME
    (directory / "3-7-310-0.batches").unlink()
    with (directory / "3-7-310-1.batches").open("ab") as file:
        file.write(b"x")
    assert [(entry.name, entry.state) for entry in found(tmp_path)] == [
        ("3-7-310-0", "damaged"),
        ("3-7-310-1", "damaged"),
        ("3-7-310-2", "proven"),
    ]


def test_leftovers_of_a_crash_are_reported_as_such(tmp_path: Path, batches: list[Batch]) -> None:
    put(tmp_path, batches)
    (tmp_path / DIRECTORY_NAME / "3-7-310-0.json").unlink()
    (entry,) = found(tmp_path)
    assert (entry.name, entry.state, entry.manifest) == ("3-7-310-0", "unfinished", None)


def test_a_permission_error_names_the_user_with_access(tmp_path: Path, batches: list[Batch]) -> None:
    put(tmp_path, batches)
    (tmp_path / DIRECTORY_NAME).chmod(0)
    was = os.geteuid()
    try:
        if was == 0:
            os.seteuid(65534)  # root can open every directory
        with pytest.raises(DataDirectoryError, match="as root or as the daemon's user"):
            found(tmp_path)
    finally:
        os.seteuid(was)
        (tmp_path / DIRECTORY_NAME).chmod(0o700)


def test_an_unreadable_directory_is_not_treated_as_empty(tmp_path: Path, batches: list[Batch]) -> None:
    put(tmp_path, batches)
    directory = tmp_path / DIRECTORY_NAME
    moved = directory.rename(tmp_path / "moved")
    directory.symlink_to(directory)  # a link loop, which even root cannot read
    with pytest.raises(StorageError):
        found(tmp_path)
    assert moved.exists()
