"""Test that every Debian package rejects upgrades from releases before 0.5."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

DEBIAN = Path(__file__).parents[3] / "packaging/debian"
PACKAGES = re.findall(r"^Package: (.+)", (DEBIAN / "control").read_text(), re.MULTILINE)
LIBRARY_STATUS = "Package: python3-replicad\nStatus: install ok installed\nArchitecture: all\nVersion: {}\n"


@pytest.mark.skipif(not shutil.which("dpkg"), reason="needs dpkg")
@pytest.mark.parametrize(
    ("arguments", "library", "is_rejected"),
    [
        ("install", None, False),
        ("upgrade 0.5.0 0.6.0", "0.5.0", False),
        ("upgrade 0.10.0 0.6.0", "0.10.0", False),
        ("abort-upgrade 0.4.0", "0.6.0", False),
        ("upgrade 0.4.0 0.6.0", "0.4.0", True),
        ("install 0.4.0 0.6.0", None, True),  # removed, but not purged
        ("install", "0.4.0", True),
    ],
)
def test_preinst(tmp_path: Path, arguments: str, library: str | None, is_rejected: bool) -> None:
    (tmp_path / "status").write_text(LIBRARY_STATUS.format(library) if library else "")
    env = os.environ | {"DPKG_ADMINDIR": str(tmp_path)}
    for package in PACKAGES:
        command = ["sh", str(DEBIAN / f"{package}.preinst"), *arguments.split()]
        result = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
        assert result.returncode == int(is_rejected), package
        assert ("start every node with 0.5" in result.stderr) == is_rejected
