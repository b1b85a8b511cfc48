"""Upgrade a node from the previous release with apt."""

from __future__ import annotations

import shutil

import pytest

from tests.packaging.cluster import ALLOW_ANONYMOUS, start_one_node, wait_for_index
from tests.packaging.conftest import BUILD
from tests.packaging.lab import ReleaseLab, properties
from tests.packaging.repository import Repository
from tests.packaging.user import readme_block

pytestmark = [pytest.mark.packaging, pytest.mark.timeout(300)]


def test_an_upgrade_from_the_previous_release_keeps_the_log_and_the_configuration(
    lab: ReleaseLab, repository: Repository
) -> None:
    previous = BUILD / "deb-previous"
    if not previous.exists():
        pytest.skip("build/deb-previous does not exist; run: packaging/build-previous.sh")
    repository.publish(previous, is_older=True)
    host = lab.boot("old")
    repository.add_to(host)
    host.ssh("DEBIAN_FRONTEND=noninteractive apt-get install --yes replicad")
    text = start_one_node(host, is_previous_release=True)
    host.ssh("seq 1000 | replicad-cli post --lines")
    wait_for_index(host)
    before = host.output("replicad-cli list | grep -v replicad:"), host.output("replicad --version")

    repository.publish_release()
    pid = properties(host, "replicad")["MainPID"]
    refusal = host.output("apt-get update && ! apt-get upgrade --with-new-pkgs --yes </dev/null 2>&1")
    assert "allow_anonymous: true" in refusal
    assert (properties(host, "replicad")["MainPID"], host.output("replicad --version")) == (pid, before[1])
    host.write("/etc/replicad.yaml", text + ALLOW_ANONYMOUS)
    # As `apt upgrade` does, install new dependencies. There must be no question about the changed configuration.
    host.ssh("apt-get update && apt-get upgrade --with-new-pkgs --yes </dev/null")

    assert properties(host, "replicad")["ActiveState"] == "active"
    assert host.output("replicad --version") != before[1]
    assert host.output("replicad-cli list").startswith(before[0])
    assert host.ssh("cat /etc/replicad.yaml").stdout == text + ALLOW_ANONYMOUS
    host.ssh("replicad-cli post 'after the upgrade'")
    wait_for_index(host)
    assert host.output("replicad-cli count 777") == "1"

    host.write("/etc/replicad.yaml", text)
    shutil.copytree(previous, host.root / "root/old")
    go_back = readme_block("apt install --allow-downgrades", page="docs/operate/upgrade.md")
    host.ssh(f"set -e; cd old; {go_back.replace('apt install', 'apt install --yes')}")
    assert host.output("replicad --version") == before[1]
    host.ssh(f"test /proc/{properties(host, 'replicad')['MainPID']}/exe -ef /usr/lib/replicad/bin/python3")  # restarted
    assert "after the upgrade" in host.output("replicad-cli list")
    wait_for_index(host)
    assert host.output("replicad-cli count 777") == "1"
    host.ssh("replicad-cli post 'after going back' && systemctl stop replicad")
    host.ssh("replicad-cli verify --config /etc/replicad.yaml")
