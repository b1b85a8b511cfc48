"""Tests for file existence and permission checks, and the errors for unreadable files."""

import errno
import os
import re
import struct
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from replicad.files import access_of_others, exists, is_dir, is_file, our_user, take_lock, unreadable
from tests.support.programs import ROOT

DENIED = PermissionError(errno.EACCES, os.strerror(errno.EACCES))
DAEMON, NOGROUP = 1, 65534  # groups of Debian with one user, and with several


def test_a_wrong_owner_or_mode_is_reported_with_the_command_to_fix_it(tmp_path: Path) -> None:
    key = tmp_path / "tls.key"
    told = unreadable(key, DENIED, remedy="chown {user} {path}")
    assert told == f"cannot be read by user {our_user()}; chown {our_user()} {key}"


def test_a_directory_that_may_not_be_entered_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Root can enter any directory, so the test simulates the error."""
    shut = tmp_path / "shut"
    monkeypatch.setattr("os.access", lambda path, *_, **__: Path(path) not in (shut, shut / "inner"))
    told = unreadable(shut / "inner" / "tls.crt", DENIED, remedy="chmod a+r {path}")
    assert f"which has no access to the directory {shut}; " in told


def test_other_errors_are_reported_unchanged() -> None:
    told = unreadable(Path("/etc"), IsADirectoryError(errno.EISDIR, "Is a directory"), remedy="chmod a+r {path}")
    assert told == "cannot be read (Is a directory); check the path"


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize(
    ("uid", "groups", "gid", "mode", "expected"),
    [
        (61000, [], 61000, 0o440, 0),
        (61000, [61001], 61001, 0o2770, 0),  # fsGroup is a supplementary group
        (61000, [], 61000, 0o444, 0o004),
        (61000, [], 61001, 0o440, 0o040),
        (61000, [NOGROUP], NOGROUP, 0o440, 0o040),
        (0, [], 61001, 0o440, 0o040),
        (0, [], DAEMON, 0o440, 0),  # root checks the files of a service
    ],
)
def test_only_a_group_without_other_users_is_private(
    tmp_path: Path, *, uid: int, groups: list[int], gid: int, mode: int, expected: int
) -> None:
    (file := tmp_path / "key").touch()
    os.chown(file, 0, gid)
    file.chmod(mode)
    found = file.stat()
    with ExitStack() as stack:
        stack.callback(os.setgroups, os.getgroups())
        os.setgroups(groups)
        for change in os.setegid, os.seteuid:
            stack.callback(change, 0)
            change(uid)
        assert access_of_others(file, found) == expected


def test_an_access_control_list_is_not_taken_for_the_own_group(tmp_path: Path) -> None:
    (file := tmp_path / "key").touch(0o600)
    # As `setfacl -m u:61000:r` writes it: the owner, that user, the group, the mask and others; see acl(5).
    entries = ((0x01, 6, -1), (0x02, 4, 61000), (0x04, 0, -1), (0x10, 4, -1), (0x20, 0, -1))
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *each) for each in entries)
    try:
        os.setxattr(file, "system.posix_acl_access", acl)
    except OSError:
        pytest.skip("the file system has no access control lists")
    assert access_of_others(file, file.stat()) == 0o040


@pytest.mark.parametrize("check", [exists, is_dir, is_file])
def test_a_file_that_cannot_be_reached_does_not_count_as_missing(check: Callable[[Path], bool], tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.touch()
    assert check(file) == (check is not is_dir)
    assert check(tmp_path) == (check is not is_file)
    assert not check(tmp_path / "missing")
    assert not check(file / "below")
    with pytest.raises(OSError, match="File name too long"):
        check(tmp_path / ("a" * 300))


def test_no_module_uses_the_methods_of_path_that_hide_errors() -> None:
    call = re.compile(r"\.(exists|is_dir|is_file)\(\)")
    modules = [path for path in ROOT.glob("replicad/**/*.py") if call.search(path.read_text())]
    assert modules == [], "use exists, is_dir and is_file of replicad.files"


def test_a_lock_that_cannot_be_created_is_reported_as_the_file_that_it_protects(tmp_path: Path) -> None:
    orders = tmp_path / "missing" / "orders"
    with pytest.raises(FileNotFoundError) as raised:
        take_lock(orders.with_name(".orders.lock"), protects=orders)
    assert raised.value.filename == str(orders)
