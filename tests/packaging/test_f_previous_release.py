"""Upgrade a node from the previous release with apt."""

from __future__ import annotations

import pytest

from tests.packaging.cluster import MASTER, config
from tests.packaging.conftest import BUILD
from tests.packaging.lab import ReleaseLab, properties
from tests.packaging.repository import Repository

pytestmark = [pytest.mark.packaging, pytest.mark.timeout(300)]

ADDRESS = "127.0.0.1:50052"
KEY = "/etc/replicad/node.key"


def test_an_upgrade_from_the_previous_release_keeps_the_log_and_the_configuration(
    lab: ReleaseLab, repository: Repository
) -> None:
    previous = BUILD / "deb-previous"
    if not previous.exists():
        pytest.skip("build/deb-previous does not exist; run: packaging/build-deb.sh --previous")
    repository.publish(previous, is_older=True)
    host = lab.boot("old")
    host.ssh(f"set -e; export DEBIAN_FRONTEND=noninteractive; {repository.install_commands()}")
    public_key = host.says(f"replicad-cli keys generate {MASTER} --out {KEY}")
    node = {"name": MASTER, "address": ADDRESS, "public_key": public_key}
    text = config(MASTER, [node], listen=ADDRESS, data_dir="/var/lib/replicad", key=KEY)
    host.write("/etc/replicad.yaml", text)
    host.ssh("replicad-cli init --config /etc/replicad.yaml")
    host.ssh("systemctl enable --now replicad && seq 1000 | replicad-cli post --lines")
    before = host.says("replicad-cli list"), host.says("replicad --version")

    repository.publish_release()
    host.ssh("apt-get update && apt-get upgrade --yes </dev/null")  # no question about the changed configuration

    assert properties(host, "replicad")["ActiveState"] == "active"
    assert host.says("replicad --version") != before[1]
    assert host.says("replicad-cli list").startswith(before[0])
    assert host.ssh("cat /etc/replicad.yaml").stdout == text
    host.ssh("replicad-cli post 'after the upgrade' && systemctl stop replicad")
    host.ssh("replicad-cli verify --config /etc/replicad.yaml")
