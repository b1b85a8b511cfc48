"""Tests for the documented Ansible deployments: from a clone, and from the collection and packages in dist/."""

from __future__ import annotations

import re
import shutil
import ssl
import urllib.request
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
import yaml

from replicad import __version__
from tests.packaging import tampering
from tests.packaging.lab import Lab, ssh_options
from tests.packaging.labctl import root_of
from tests.packaging.repository import EXAMPLE_URL, serve
from tests.packaging.user import DIST, clone_in, readme_block, readme_command, run
from tests.support.authority import Authority, running_authority
from tests.support.programs import ROOT
from tests.support.waiting import eventually_true

pytestmark = [pytest.mark.packaging, pytest.mark.timeout(1800)]

LAB_NUMBER = 15  # network number, unique among the labs on this machine
TUTORIAL = "docs/tutorial.md"
COLLECTION = "ansible/README.md"
WARNING = re.compile(r"WARNING|\wWarning:")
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


@pytest.fixture
def authority(lab: Lab, tmp_path: Path) -> Iterator[Authority]:
    with running_authority(tmp_path / "authority", host=f"{lab.subnet}.1") as running:
        yield running


def with_addresses(lab: Lab, text: str) -> str:
    """Replace the names of the hosts in the documentation with their addresses."""
    for name, host in lab.hosts.items():
        text = text.replace(f"{name}.example.org", host.address)
    return text


def prepare(lab: Lab, authority: Authority, controller: Path, inventory: str, *, releases: Sequence[str]) -> str:
    """Boot the inventory's hosts without replicad, write hosts.yml, and return a command that sets up SSH access."""
    names = re.findall(r"^ +([\w-]+): \{ansible_host", inventory, re.MULTILINE)
    for name, release in zip(names, releases, strict=True):
        lab.lay_out(lab.add(name), root_of(release)).boot(lab.bridge)
    inventory = inventory.replace("http://tsa.example.org", authority.url)
    shutil.copy(authority.root_file, controller / "tsa.pem")
    (controller / "hosts.yml").write_text(with_addresses(lab, inventory))
    ssh = " ".join(ssh_options(lab.directory / "id"))
    return f"export ANSIBLE_HOME={lab.directory}/ansible ANSIBLE_SSH_ARGS='{ssh}'"


def check_that_all_hosts_store_a_post(lab: Lab, controller: Path) -> None:
    token = (controller / "fleet/operator.token").read_text().strip()
    cli = f"AUTH_TOKEN={token} replicad-cli --ca /root/ca.crt --address"
    nodes = [host for name, host in lab.hosts.items() if name.startswith("node-")]
    desk = nodes[-1]
    desk.write("/root/ca.crt", (controller / "fleet/ca.crt").read_text())
    desk.ssh(f"{cli} {desk.address}:50052 post --write-concern all --timeout 60s 'on all hosts'")
    for host in nodes:
        assert "on all hosts" in desk.output(f"{cli} {host.address}:50052 list --level local")


def tutorial_as_a_script() -> str:
    """Return all commands of the tutorial. A reader repeats a command until the entry or timestamp has arrived."""
    blocks = re.findall(r"^```sh\n(.*?)^```$", (ROOT / TUTORIAL).read_text(), re.DOTALL | re.MULTILINE)
    repeated = r"for _ in $(seq 120); do \g<0> | grep . && break; sleep 1; done"
    script = re.sub(r"^replicad-cli list .*$", repeated, "".join(blocks), flags=re.MULTILINE)
    retried = r"for _ in $(seq 33); do \g<0> && break; sleep 10; done; \g<0>"
    return re.sub(r"^replicad-cli verify-period .*$", retried, script, flags=re.MULTILINE)


@pytest.mark.timeout(3600)
def test_tutorial_from_bare_hosts_to_detected_rewrite(lab: Lab, authority: Authority, tmp_path: Path) -> None:
    clone = clone_in(tmp_path)
    (clone / "build/roots").mkdir(parents=True)
    for root in (ROOT / "build/roots").glob("build-bookworm-*"):  # saves a minute
        shutil.copy(root, clone / "build/roots")
    inventory = readme_block("ansible_host", page=TUTORIAL)
    access = prepare(lab, authority, clone, inventory, releases=("bookworm", "bookworm", "trixie", "trixie"))

    said = run(f"cd clone; {access}\n{with_addresses(lab, tutorial_as_a_script())}", tmp_path)

    print(said)
    assert re.search(r"^\d+\t.*\tjournal-node-2\t.*anna refunded order 4711", said, re.MULTILINE)
    assert "\npayload: verified\n" in said
    assert "anna refunded order 4711" in (clone / "entry.json").read_text()
    assert re.search(r"^\d+\t.*\tjournal-node-3\t.*bo cancelled order 4712", said, re.MULTILINE)
    [url] = re.findall(r"`(https://\S+)`", with_addresses(lab, (ROOT / TUTORIAL).read_text()))
    https = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=clone / "fleet/ca.crt"))
    with urllib.request.build_opener(urllib.request.ProxyHandler({}), https).open(url, timeout=60) as page:
        assert b"Sign in" in page.read()
    check_that_all_hosts_store_a_post(lab, clone)
    assert "A copy outside the nodes" not in said
    assert ".parquet" in lab.hosts["audit-1"].output("find /var/lib/replicad-archive")
    assert run("git -C clone status --porcelain", tmp_path) == ""

    exports = with_addresses(lab, readme_block("export ", page=TUTORIAL)).removesuffix("replicad-cli status\n")
    site = tampering.Deployment(lab, clone, f"{access}\n. .venv-ansible/bin/activate\n{exports}")
    jobs = tampering.redeploy_with_monitoring_and_proxy(site, authority.url)
    tampering.check_key_rotation(site)
    with tampering.monitoring(tmp_path / "prometheus", jobs) as prometheus:
        tampering.check_silence_alert(site, prometheus)
        tampering.check_rewrite_is_caught(site, prometheus)


def test_the_guides_continue_where_the_readme_ends(lab: Lab, authority: Authority, tmp_path: Path) -> None:
    clone = clone_in(tmp_path)
    shutil.copytree(ROOT / "build/deb", clone / "build/deb")
    access = prepare(lab, authority, clone, readme_block("ansible_host", page="README.md"), releases=["bookworm"] * 3)
    deployed = run(f"cd clone; {access}\n{readme_block('ansible-playbook', page='README.md')}", tmp_path)
    assert not WARNING.search(deployed.partition("Run the preflight check")[2]), deployed
    check_that_all_hosts_store_a_post(lab, clone)
    setup = "\n".join(["cd clone", access, ". .venv-ansible/bin/activate", *re.findall("export .*", deployed)])

    def follow(commands: str) -> str:
        said = run(f"{setup}\n{commands}", tmp_path)
        assert not WARNING.search(said), said
        return said

    created = follow(readme_block("--expires 90d\n", page="docs/operate/access.md"))
    [token] = re.findall(r"rpcd_\S+", created)
    inventory = yaml.safe_load((clone / "hosts.yml").read_text())
    inventory["replicad"]["vars"] |= yaml.safe_load(re.findall(r"replicad_tokens:\n(?:  .*\n)+", created)[0])
    (clone / "hosts.yml").write_text(yaml.safe_dump(inventory))
    follow(readme_block("replicad.cluster.tokens", page="docs/operate/access.md"))
    follow(f"AUTH_TOKEN={token} replicad-cli post anna@example.org")

    inventory["replicad"]["vars"]["replicad_erasure"] = True
    (clone / "hosts.yml").write_text(yaml.safe_dump(inventory))
    follow(readme_command("    ansible-playbook replicad.cluster.deploy", page=COLLECTION))
    follow('replicad-cli erase anna@example.org --reason "request 17" --signing-key fleet/erasure.key --yes')
    assert "anna@example.org" not in follow("replicad-cli list")

    inventory |= {group: {"hosts": {"node-1": None}} for group in ("replicad_gateways", "replicad_journals")}
    (clone / "hosts.yml").write_text(yaml.safe_dump(inventory))
    follow(readme_command("    ansible-playbook replicad.cluster.deploy", page=COLLECTION))
    eventually_true(lambda: follow("replicad-cli list --author journal-node-1 --limit 1"), what="a journal entry")

    assert "verified up to offset" in follow(readme_block("replicad.cluster.backup", page="docs/operate/backup.md"))
    assert follow("git status --porcelain") == ""


def test_the_collection_deploys_a_cluster_without_the_checkout(lab: Lab, authority: Authority, tmp_path: Path) -> None:
    shutil.copy(DIST / f"replicad-cluster-{__version__}.tar.gz", tmp_path)
    shutil.copy(DIST / f"replicad-{__version__}-py3-none-any.whl", tmp_path)
    section = (ROOT / COLLECTION).read_text().partition("\n## Work outside the clone\n")[2].partition("\n## ")[0]
    home = f"export ANSIBLE_HOME={tmp_path}/home"
    run("\n".join([home, *re.findall("^    .*", section, re.MULTILINE)]), tmp_path)
    for file in (ROOT / "packaging/monitoring").iterdir():
        assert (tmp_path / INSTALLED / "roles/replicad_prometheus/files" / file.name).read_text() == file.read_text()

    with serve(tmp_path / "apt", f"{lab.subnet}.1") as repository:
        repository.publish_release()
        shutil.copy(repository.directory / "replicad.asc", tmp_path)
        inventory = (tmp_path / EXAMPLE).read_text().replace(EXAMPLE_URL, repository.url)
        access = prepare(lab, authority, tmp_path, inventory, releases=("bookworm", "trixie", "trixie"))
        deploy = readme_command("    ansible-playbook replicad.cluster.deploy", page=COLLECTION)
        run(f"{access}; {home}; . .venv-ansible/bin/activate; {deploy}", tmp_path)
    check_that_all_hosts_store_a_post(lab, tmp_path)
