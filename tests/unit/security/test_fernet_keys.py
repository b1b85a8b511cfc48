"""Tests for loading Fernet keys from files and variables. Errors state the location and remedy, but never the key."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from cryptography.fernet import Fernet

from replicad.errors import KeyFileError
from replicad.security import fernet_keys
from tests.support.directories import share_with_group

NEW, OLD = ("bmV3LW5ldy1uZXctbmV3LW5ldy1uZXctbmV3LW5ldy0=", "b2xkLW9sZC1vbGQtb2xkLW9sZC1vbGQtb2xkLW9sZC0=")
BAD = "c2VjcmV0LXNlY3JldC1zZWNyZXQtc2VjcmV0LXNlY3J="  # as long as a key, but no 32 bytes


def key_file(directory: Path, content: str, *, mode: int = 0o600) -> Path:
    path = directory / "fernet.key"
    path.write_text(content)
    path.chmod(mode)
    return path


def refusal(path: Path) -> str:
    with pytest.raises(KeyFileError) as caught:
        fernet_keys.from_file(path)
    assert caught.value.__cause__ is None or isinstance(caught.value.__cause__, OSError)
    return str(caught.value)


def test_a_key_file_has_one_key_per_line_with_comments_and_blank_lines(tmp_path: Path) -> None:
    path = key_file(tmp_path, f"# the team's\n{NEW}  # since May\n\n  {OLD}\r\n{NEW}\n")
    assert fernet_keys.from_file(path) == (NEW, OLD)


def test_a_generated_key_is_a_valid_fernet_key(tmp_path: Path) -> None:
    key = fernet_keys.generate()
    Fernet(key)
    fernet_keys.write_new_file(tmp_path / "new.key", key)
    assert fernet_keys.from_file(tmp_path / "new.key") == (key,)


def test_a_malformed_key_is_reported_by_line_with_a_remedy_and_not_shown(tmp_path: Path) -> None:
    text = refusal(key_file(tmp_path, f"# one\n{NEW}\n{BAD}\n"))
    assert "fernet.key: line 3 is not a Fernet key" in text
    assert "replicad-cli keys generate-fernet" in text
    assert BAD[:8] not in text
    assert NEW[:8] not in text


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o620, 0o601])
def test_file_accessible_to_others_is_rejected(tmp_path: Path, mode: int) -> None:
    share_with_group(path := key_file(tmp_path, NEW), mode)
    text = refusal(path)
    assert f"mode {mode:04o}" in text
    assert f"chmod 600 {tmp_path / 'fernet.key'}" in text


def test_invalid_key_file_is_rejected_with_a_remedy(tmp_path: Path) -> None:
    assert f"generate-fernet --out {tmp_path / 'none'}" in refusal(tmp_path / "none")
    assert "not a regular file" in refusal(tmp_path)
    assert "contains no key" in refusal(key_file(tmp_path, "# nothing\n\n"))
    assert "exceeds the maximum size of 16384 bytes" in refusal(key_file(tmp_path, "#" * 20_000))
    many = "\n".join(fernet_keys.generate() for _ in range(65))
    assert "too many Fernet keys (65, maximum 64)" in refusal(key_file(tmp_path, many))
    os.mkfifo(tmp_path / "fifo")
    assert "not a regular file" in refusal(tmp_path / "fifo")


def test_the_variable_may_hold_several_keys(tmp_path: Path) -> None:
    assert fernet_keys.from_environment({}) == ()
    assert fernet_keys.from_environment({"FERNET_KEY": NEW}) == (NEW,)
    assert fernet_keys.from_environment({"FERNET_KEY": f"{NEW}, {OLD}"}) == (NEW, OLD)
    path = key_file(tmp_path, OLD)
    assert fernet_keys.from_environment({"REPLICAD_FERNET_KEY_FILE": str(path)}) == (OLD,)


@pytest.mark.parametrize(
    ("value", "words"),
    [
        (BAD, "FERNET_KEY is not a Fernet key"),
        (f"{NEW},{BAD}", "FERNET_KEY: key 2 of 2 is not"),
        (f"{NEW},", "FERNET_KEY: key 2 of 2 is not"),
        (NEW.rstrip("="), "FERNET_KEY is not"),
    ],
)
def test_a_malformed_variable_is_reported_by_key_position_and_not_shown(value: str, words: str) -> None:
    with pytest.raises(KeyFileError, match=words) as caught:
        fernet_keys.from_environment({"FERNET_KEY": value})
    assert "generate-fernet" in str(caught.value)
    assert not any(part and part[:8] in str(caught.value) for part in value.split(","))


def test_setting_both_variables_is_rejected() -> None:
    with pytest.raises(KeyFileError, match="both set"):
        fernet_keys.from_environment({"FERNET_KEY": NEW, "REPLICAD_FERNET_KEY_FILE": "/x"})
