"""Deploy a cluster with the documented commands: from a clone, and from the collection and apt repository in dist/."""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from replicad import __version__
from tests.packaging.lab import Lab, ssh_options
from tests.packaging.labctl import root_of
from tests.packaging.repository import EXAMPLE_URL, serve
from tests.packaging.user import DIST, clone_in, readme_block, readme_command, run
from tests.support.programs import ROOT

pytestmark = [pytest.mark.packaging, pytest.mark.timeout(1800)]

LAB_NUMBER = 15  # of the network, among those of all labs on this machine
RELEASES = {"log-1": "bookworm", "log-2": "trixie", "log-3": "trixie"}
INSTALL = "docs/operate/install.md"
INSTALLED = "home/collections/ansible_collections/replicad/cluster"
EXAMPLE = f"{INSTALLED}/inventories/example/hosts.yml"


@pytest.fixture
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    made = Lab(LAB_NUMBER, tmp_path_factory.mktemp("lab"))
    made.make_key()
    try:
        made.connect()
        yield made
    finally:
        made.remove()


def prepare(lab: Lab, controller: Path, inventory: str, *, releases: Mapping[str, str]) -> None:
    """Boot the inventory's hosts without replicad, and write hosts.yml and ansible.cfg to ``controller``."""
    for name, release in releases.items():
        host = lab.lay_out(lab.add(name), root_of(release))
        host.boot(lab.bridge)
        inventory = inventory.replace(f"{name}.example.org", host.address)
    (controller / "hosts.yml").write_text(inventory)
    ssh = " ".join(ssh_options(lab.directory / "id"))
    (controller / "ansible.cfg").write_text(
        f"[defaults]\nhome = {controller}/home\ninternal_poll_interval = 0.01\n"
        f"[ssh_connection]\npipelining = true\nssh_args = {ssh}\n"
    )


def check_that_all_hosts_store_a_post(lab: Lab, controller: Path) -> None:
    token = (controller / "fleet/operator.token").read_text().strip()
    cli = f"AUTH_TOKEN={token} replicad-cli --ca /root/ca.crt --address"
    desk = lab.hosts["log-3"]
    desk.write("/root/ca.crt", (controller / "fleet/ca.crt").read_text())
    desk.ssh(f"{cli} {desk.address}:50052 post --write-concern all --timeout 60s 'on all hosts'")
    for host in lab.hosts.values():
        assert "on all hosts" in desk.output(f"{cli} {host.address}:50052 list --level local")


def test_the_readmes_commands_deploy_a_cluster_from_a_clone(lab: Lab, tmp_path: Path) -> None:
    commands = readme_block("ansible-playbook")
    assert all(line in readme_block("ansible-playbook", page=INSTALL) for line in commands.splitlines())
    clone = clone_in(tmp_path)
    (clone / "build/roots").mkdir(parents=True)
    for root in (ROOT / "build/roots").glob("build-bookworm-*"):  # saves a minute
        shutil.copy(root, clone / "build/roots")
    prepare(lab, clone, readme_block("ansible_host", page=INSTALL), releases=dict.fromkeys(RELEASES, "bookworm"))
    run(f"cd clone\n{commands}", tmp_path)
    check_that_all_hosts_store_a_post(lab, clone)


def test_the_collection_deploys_a_cluster_without_the_checkout(lab: Lab, tmp_path: Path) -> None:
    shutil.copy(DIST / f"replicad-cluster-{__version__}.tar.gz", tmp_path)
    run("python3 -m venv venv", tmp_path)
    environment = f". venv/bin/activate; export ANSIBLE_HOME={tmp_path}/home"
    for beginning in ("    pip install ansible", "    ansible-galaxy collection install"):
        run(f"{environment}; {readme_command(beginning, page='ansible/README.md')}", tmp_path)
    for file in (ROOT / "packaging/monitoring").iterdir():
        assert (tmp_path / INSTALLED / "roles/replicad_prometheus/files" / file.name).read_text() == file.read_text()

    with serve(tmp_path / "apt", f"{lab.subnet}.1") as repository:
        repository.publish_release()
        shutil.copy(repository.directory / "replicad.asc", tmp_path)
        prepare(lab, tmp_path, (tmp_path / EXAMPLE).read_text().replace(EXAMPLE_URL, repository.url), releases=RELEASES)
        run(f"{environment}; {readme_command('ansible-playbook -i hosts.yml')}", tmp_path)
    check_that_all_hosts_store_a_post(lab, tmp_path)
