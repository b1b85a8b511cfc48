"""Deploy a cluster with the README's commands, from the Ansible collection and the apt repository in dist/."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from replicad import __version__
from tests.packaging.lab import Lab, ssh_options
from tests.packaging.labctl import root_of
from tests.packaging.repository import README_URL, serve
from tests.packaging.user import DIST, readme_command, run
from tests.support.programs import ROOT

pytestmark = [pytest.mark.packaging, pytest.mark.timeout(1800)]

LAB_NUMBER = 15  # of the network, among those of all labs on this machine
RELEASES = {"log-1": "bookworm", "log-2": "trixie", "log-3": "trixie"}
INSTALLED = "home/collections/ansible_collections/replicad/cluster"
EXAMPLE = f"{INSTALLED}/inventories/example/hosts.yml"


@pytest.fixture
def bare(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    """The hosts of the collection's example inventory, without replicad."""
    lab = Lab(LAB_NUMBER, tmp_path_factory.mktemp("lab"))
    lab.make_key()
    try:
        lab.connect()
        for name, release in RELEASES.items():
            lab.lay_out(lab.add(name), root_of(release)).boot(lab.bridge)
        yield lab
    finally:
        lab.remove()


def test_the_collection_deploys_a_cluster_without_the_checkout(bare: Lab, tmp_path: Path) -> None:
    shutil.copy(DIST / f"replicad-cluster-{__version__}.tar.gz", tmp_path)
    ssh = " ".join(ssh_options(bare.folder / "id"))
    (tmp_path / "ansible.cfg").write_text(
        f"[defaults]\nhome = {tmp_path}/home\ninternal_poll_interval = 0.01\n"
        f"[ssh_connection]\npipelining = true\nssh_args = {ssh}\n"
    )
    run("python3 -m venv venv", tmp_path)
    for beginning in ("pip install ansible", "ansible-galaxy collection install"):
        run(f". venv/bin/activate; {readme_command(beginning)}", tmp_path)
    for file in (ROOT / "packaging/monitoring").iterdir():
        assert (tmp_path / INSTALLED / "roles/replicad_prometheus/files" / file.name).read_text() == file.read_text()

    with serve(tmp_path / "apt", f"{bare.subnet}.1") as repository:
        repository.publish_release()
        shutil.copy(repository.folder / "replicad.asc", tmp_path)
        inventory = (tmp_path / EXAMPLE).read_text().replace(README_URL, repository.url)
        for name, host in bare.hosts.items():
            inventory = inventory.replace(f"{name}.example.org", host.address)
        (tmp_path / "hosts.yml").write_text(inventory)
        run(f". venv/bin/activate; {readme_command('ansible-playbook -i hosts.yml')}", tmp_path)

    token = (tmp_path / "fleet/operator.token").read_text().strip()
    cli = f"AUTH_TOKEN={token} replicad-cli --ca /root/ca.crt --address"
    desk = bare.hosts["log-3"]
    desk.write("/root/ca.crt", (tmp_path / "fleet/ca.crt").read_text())
    desk.ssh(f"{cli} {desk.address}:50052 post --write-concern all --timeout 60s 'on all hosts'")
    for host in bare.hosts.values():
        assert "on all hosts" in desk.says(f"{cli} {host.address}:50052 list --level local")
