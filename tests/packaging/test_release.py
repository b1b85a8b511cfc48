"""Tests for the release artifacts, which are rebuilt here with signing enabled."""

from __future__ import annotations

import json
import os
import subprocess
from hashlib import sha256
from pathlib import Path

import pytest

from replicad.gateway.verifier import verifier_page
from tests.packaging.lab import run
from tests.packaging.repository import signing_key
from tests.packaging.user import ROOT, clone_in

pytestmark = [pytest.mark.packaging, pytest.mark.timeout(1800)]  # a build beside other tests can take ten minutes


def test_a_second_build_is_equal_and_signed(tmp_path: Path) -> None:
    clone = clone_in(tmp_path)
    (clone / "build").mkdir()
    (clone / "build/roots").symlink_to(ROOT / "build/roots")  # the base of the images
    with signing_key() as key:
        env = os.environ | {"PATH": f"{ROOT}/.venv-release/bin:{os.environ['PATH']}", "KEY": key}
        subprocess.run([clone / "packaging/build-release.sh"], env=env, check=True, capture_output=True)
        run("gpg", "--verify", f"{clone}/dist/SHA256SUMS.asc", f"{clone}/dist/SHA256SUMS")
        run("gpg", "--verify", f"{clone}/dist/apt/dists/stable/InRelease")

    first, second = ((root / "dist/SHA256SUMS").read_text().splitlines() for root in (ROOT, clone))
    assert [line.split()[1] for line in second if line not in first] == ["apt/replicad.asc"]  # the key
    assert len(second) == len(first) + 1


def test_checksums_and_bills_of_materials_describe_the_files() -> None:
    subprocess.run(["sha256sum", "--check", "--quiet", "SHA256SUMS"], cwd=ROOT / "dist", check=True)
    expected = {
        "*.whl": {"grpcio", "aiohttp"},
        "*-image.tar.gz": {"replicad-runtime", "libc6"},
        "replicad-runtime_*_amd64.deb": {"grpcio", "python", "openssl"},
        "replicad-archive_*_arm64.deb": {"pyarrow", "boto3"},
    }
    for pattern, names in expected.items():
        [sbom] = (ROOT / "dist").glob(f"{pattern}.cdx.json")
        assert names <= {component["name"] for component in json.loads(sbom.read_text())["components"]}


@pytest.mark.parametrize("architecture", ["amd64", "arm64"])
def test_lintian_reports_nothing(architecture: str) -> None:
    run(str(ROOT / "scripts/apt_install.sh"), "lintian")
    [changes] = (ROOT / "build/deb").glob(f"*_{architecture}.changes")
    subprocess.run(["lintian", "--allow-root", "--fail-on", "error,warning", changes], check=True)


def test_the_checksums_cover_the_verifier_that_the_gateway_serves() -> None:
    checksum = sha256(verifier_page().content).hexdigest()
    assert f"{checksum}  verify.html" in (ROOT / "dist/SHA256SUMS").read_text().splitlines()
