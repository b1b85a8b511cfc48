"""The error for an unreadable file names the user and the command that fixes it."""

import errno
import os
from pathlib import Path

import pytest

from replicad.files import our_user, unreadable

DENIED = PermissionError(errno.EACCES, os.strerror(errno.EACCES))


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
