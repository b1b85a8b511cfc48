"""Fixtures shared by the unit tests."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.support import directories


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    """Like pytest's tmp_path, but in memory if there is space, and removed after each test."""
    with TemporaryDirectory(prefix="replicad-test-", dir=directories.memory(), ignore_cleanup_errors=True) as directory:
        yield Path(directory)
