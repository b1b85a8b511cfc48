"""Tests for the ID key file and its fingerprint."""

from pathlib import Path

import pytest

from replicad.config.values import BadValue, Fingerprint
from replicad.errors import KeyFileError
from replicad.security.id_key import IdKey, load_id_key


def test_the_fingerprint_never_changes() -> None:
    assert IdKey(bytes(32)).fingerprint == "sha256:60e05bd1b195af2f"


@pytest.mark.parametrize(
    ("content", "mode", "complaint"),
    [("", 0o600, "is not an ID key"), ("ab" * 31, 0o600, "is not an ID key"), ("ab" * 32, 0o644, "chmod 600")],
)
def test_weak_or_exposed_key_is_rejected(tmp_path: Path, content: str, mode: int, complaint: str) -> None:
    path = tmp_path / "id.key"
    path.write_text(content)
    path.chmod(mode)
    with pytest.raises(KeyFileError, match=complaint):
        load_id_key(path)


def test_a_key_in_place_of_its_fingerprint_is_not_shown() -> None:
    with pytest.raises(BadValue) as caught:
        Fingerprint("").read("ab" * 32)
    assert "abab" not in str(caught.value)
