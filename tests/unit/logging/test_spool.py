"""Tests for the logging handler's spool files."""

from __future__ import annotations

import os
import resource
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from replicad.errors import SpoolError
from replicad.logging.spool import READ_BYTES, LogMessage, Spool, SpoolFile, decode_entry, encode_entry

MESSAGE = LogMessage("two\nlines\r\u2028 and ü", "id-1", {"level": "INFO"})
ENTRY = encode_entry(MESSAGE)


@pytest.fixture
def spool(tmp_path: Path) -> Iterator[Spool]:
    with closing(Spool(tmp_path, 8 * len(ENTRY))) as made:
        yield made


def test_an_entry_is_one_line_and_each_changed_byte_is_noticed() -> None:
    assert (decode_entry(ENTRY), ENTRY.count(b"\n")) == (MESSAGE, 1)
    for at in range(len(ENTRY)):
        assert decode_entry(ENTRY[:at] + bytes([ENTRY[at] ^ 1]) + ENTRY[at + 1 :]) is None
    assert decode_entry(b"00000000 \n") is None


def test_a_file_truncated_at_any_byte_yields_its_complete_entries(tmp_path: Path) -> None:
    path = tmp_path / "left.spool"
    for size in range(2 * len(ENTRY) + 1):
        path.write_bytes((2 * ENTRY)[:size])
        with closing(SpoolFile(path, 0)) as file:
            assert file.next_lines() == size // len(ENTRY) * [ENTRY]


def test_an_entry_may_be_larger_than_one_read(tmp_path: Path) -> None:
    large = LogMessage("x" * 3 * READ_BYTES, "id-2", {})
    with closing(Spool(tmp_path, 4 * READ_BYTES)) as spool:
        spool.append(large)
        assert list(map(decode_entry, spool.next_lines())) == [large]


def test_a_file_is_private_and_is_taken_over_only_after_its_owner_has_closed_it(spool: Spool) -> None:
    spool.append(MESSAGE)
    (path,) = spool.directory.iterdir()
    assert path.stat().st_mode & 0o777 == 0o600
    assert SpoolFile.take_over(path) is None
    spool.close()
    taken = SpoolFile.take_over(path)
    assert taken is not None
    assert (taken.next_lines(), SpoolFile.take_over(path)) == ([ENTRY], None)
    taken.delete()
    assert SpoolFile.take_over(path) is None


def test_links_and_files_of_other_users_are_not_taken_over(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "file").write_bytes(ENTRY)
    (tmp_path / "link").symlink_to("file")
    assert SpoolFile.take_over(tmp_path / "link") is None
    another = os.geteuid() + 1
    monkeypatch.setattr(os, "geteuid", lambda: another)
    assert SpoolFile.take_over(tmp_path / "file") is None


def test_a_full_file_shrinks_while_it_is_sent(spool: Spool) -> None:
    def sizes() -> list[int]:
        return [path.stat().st_size // len(ENTRY) for path in spool.directory.iterdir()]

    for _ in range(8):
        spool.append(MESSAGE)
    with pytest.raises(SpoolError, match="raise max_bytes"):
        spool.append(MESSAGE)
    spool.mark_sent(5 * len(ENTRY))
    assert (sizes(), spool.next_lines()) == ([3], 3 * [ENTRY])
    spool.append(MESSAGE)
    spool.mark_sent(4 * len(ENTRY))
    assert (sizes(), spool.next_lines()) == ([0], [])
    spool.close()
    assert sizes() == []


def test_a_full_disk_leaves_no_partial_entry_and_does_not_stop_sending(spool: Spool) -> None:
    for _ in range(4):
        spool.append(MESSAGE)
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    try:
        resource.setrlimit(resource.RLIMIT_FSIZE, (4 * len(ENTRY) + 10, limits[1]))
        with pytest.raises(OSError, match="too large"):
            spool.append(MESSAGE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (10, limits[1]))
        spool.mark_sent(3 * len(ENTRY))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    spool.append(MESSAGE)
    assert (spool.next_lines(), len(list(spool.directory.iterdir()))) == (2 * [ENTRY], 1)
