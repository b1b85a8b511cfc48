"""Run the arm64 runtime under QEMU's user-mode emulator."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from tests.packaging.cluster import MASTER, config
from tests.packaging.lab import run
from tests.packaging.user import ROOT
from tests.support.ports import free_ports

pytestmark = [pytest.mark.packaging, pytest.mark.timeout(900)]


def test_arm64_node_posts_lists_and_archives(tmp_path: Path) -> None:
    run(str(ROOT / "scripts/apt_install.sh"), "qemu-user-static", "libstdc++6-arm64-cross")
    for deb in (ROOT / "build/deb").glob("*_arm64.deb"):
        run("dpkg-deb", "--extract", str(deb), str(tmp_path))
    programs = tmp_path / "usr/lib/replicad/bin"
    python = ["qemu-aarch64-static", "-L", "/usr/aarch64-linux-gnu", str(programs / "python3"), "-I"]
    address = f"127.0.0.1:{free_ports(1)[0]}"
    env = {"PATH": os.environ["PATH"], "REPLICAD_ADDRESS": address}

    def emulate(command: str) -> str:
        program, *arguments = command.split()
        return subprocess.check_output([*python, programs / program, *arguments], cwd=tmp_path, env=env, text=True)

    public_key = emulate(f"replicad-cli keys generate {MASTER} --out node.key").strip()
    nodes = [{"name": MASTER, "address": address, "public_key": public_key}]
    config_file = tmp_path / "replicad.yaml"
    config_file.write_text(
        config(
            MASTER, nodes, listen=address, data_dir=f"{tmp_path}/data", key=f"{tmp_path}/node.key", allow_anonymous=True
        )
    )
    emulate("replicad-cli init --config replicad.yaml")
    with subprocess.Popen([*python, programs / "replicad", "--config", config_file], env=env) as node:
        try:
            emulate("replicad-cli post --timeout 3m emulated")
            assert "emulated" in emulate("replicad-cli list --timeout 1m")
            emulate("replicad-cli consumers add archive --from start --timeout 1m")
            emulate("replicad-archive run --once archive")
            assert list(tmp_path.glob("archive/**/*.parquet"))
        finally:
            node.kill()
