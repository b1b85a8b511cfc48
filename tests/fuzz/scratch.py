"""A per-process temporary directory for fuzzing parsers that read files."""

from __future__ import annotations

import tempfile
from functools import cache
from pathlib import Path

_held: list[tempfile.TemporaryDirectory[str]] = []


@cache
def scratch() -> Path:
    """Return the directory, creating it on first use."""
    _held.append(tempfile.TemporaryDirectory(prefix="replicad-fuzz-"))
    return Path(_held[0].name)
