"""Follow the manual installation in docs/operate/install.md verbatim, then add a node as described in nodes.md."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from textwrap import dedent

import pytest

from replicad.errors import ExitCode
from tests.packaging.lab import Host, ReleaseLab
from tests.support.programs import ROOT
from tests.support.waiting import eventually_true

pytestmark = [pytest.mark.packaging, pytest.mark.timeout(600)]

MAX_COMMANDS = 12


def blocks(page: str, section: str) -> list[str]:
    """Return the blocks of code in a section of a page, as they are written."""
    text = (ROOT / "docs/operate" / page).read_text().partition(f"\n## {section}\n")[2].partition("\n## ")[0]
    return re.findall(r"^ *```\w+\n(.*?)^ *```$", text, re.DOTALL | re.MULTILINE)


_, CREATE, INSTALL, POST = blocks("install.md", "Install by hand")  # the first one installs the packages


@dataclass(frozen=True, slots=True)
class Site:
    """Three hosts, and the administration machine."""

    hosts: list[Host]
    desk: Host


@pytest.fixture(scope="module")
def site(lab: ReleaseLab, used: Host) -> Iterator[Site]:
    """Hosts with the packages, which know each other's names and let the administration machine log in."""
    machines = [lab.boot(f"node-{number}", on=used) for number in (1, 2, 3, 4)]
    *hosts, desk = machines
    names = "".join(f"{host.address} node-{number}.example.org\n" for number, host in enumerate(machines, 1))
    for host in machines:
        host.ssh("cat >>/etc/hosts", stdin=names)
    desk.write("/root/.ssh/lab", (lab.directory / "id").read_text(), mode=0o600)
    desk.write("/root/.ssh/config", "IdentityFile ~/.ssh/lab\nStrictHostKeyChecking accept-new\n")
    yield Site(hosts, desk)
    for host in machines:
        host.die()


@pytest.fixture(scope="module")
def installed(site: Site) -> Site:
    site.desk.ssh(CREATE)
    wrong = site.desk.ssh("ssh node-2.example.org replicad-cli bundle install - <example/node-1.bundle", check=False)
    assert wrong.returncode == ExitCode.CONFIG
    assert "is for host node-1.example.org" in wrong.stderr
    site.desk.ssh(f"set -e\n{INSTALL}{POST}")
    return site


def test_three_hosts_need_few_commands_and_keep_no_bundle(installed: Site) -> None:
    commands = CREATE + INSTALL + POST
    assert len(commands.splitlines()) + commands.count("&&") <= MAX_COMMANDS
    assert installed.desk.output("ls example").split() == ["env", "id.key", "pki", "tokens.yaml"]


def test_the_files_have_the_right_owners_and_doctor_finds_no_fault(installed: Site) -> None:
    expected = {
        "/etc/replicad.yaml": "root:root 644",
        "/etc/replicad/node.key": "root:root 600",
        "/etc/replicad/tls.key": "replicad:replicad 600",
        "/etc/replicad/tokens.yaml": "root:replicad 640",
        "/etc/replicad-gateway/tls.key": "replicad-gateway:replicad-gateway 600",
        "/etc/replicad-gateway/id.key": "replicad-gateway:replicad-gateway 600",
        "/var/lib/replicad": "replicad:replicad 700",
    }
    for host in installed.hosts:
        assert host.output(f"stat -c '%U:%G %a' {' '.join(expected)}").splitlines() == list(expected.values())
        host.ssh("replicad-cli doctor --timeout 30s")


def test_root_on_a_node_needs_no_settings_for_the_status(installed: Site) -> None:
    host = installed.hosts[1]
    eventually_true(lambda: "all is well" in host.output("replicad-cli status --timeout 30s"), what="a good verdict")
    for command in ("runuser -u nobody -- replicad-cli status", "replicad-cli list"):
        refused = host.ssh(command, check=False)
        assert (refused.returncode, "set AUTH_TOKEN" in refused.stderr) == (ExitCode.DENIED, True)


def test_each_gateway_serves_the_status_page_and_the_records(installed: Site) -> None:
    curl = '. example/env; curl --fail -sS --cacert "$REPLICAD_CA" -H "Authorization: Bearer $AUTH_TOKEN"'
    assert "hello, log" in installed.desk.output(f'{curl} "$REPLICAD_HTTP/v1/records"')
    for number in (1, 2, 3):
        assert "<html" in installed.desk.output(f"{curl} https://node-{number}.example.org:8443/")


def test_a_fourth_node_is_added_as_documented(installed: Site) -> None:
    generate, issue, install, entry, start = blocks("nodes.md", "Add a node")
    new = installed.desk
    entry = entry.replace("node-4+...", new.output(generate))
    entry = "".join(line[3:] for line in entry.splitlines(keepends=True))  # without the indentation of the page's list
    new.ssh(f"set -e; cd example; {issue} cp pki/node-4.* pki/ca.crt tokens.yaml ..; cd ..; {dedent(install)}")
    config = installed.hosts[1].ssh("cat /etc/replicad.yaml").stdout + entry
    new.write("/etc/replicad.yaml", config.replace("node: node-2", "node: node-4"))
    new.ssh(start)

    def report() -> str:
        text = new.output("replicad-cli status 2>&1; replicad-cli doctor; systemctl status replicad; true")
        return text if "node-1, node-2, node-3 do not list this node yet" in text else ""

    assert not re.search(r"\binit\b|certificate of a node", eventually_true(report, what="why the new node waits"))

    def healthy() -> int:
        rows = installed.desk.output(". example/env; replicad-cli status --output json; true").splitlines()
        return sum(json.loads(row)["in_sync"] for row in rows)

    for host in reversed(installed.hosts):
        host.ssh("cat >>/etc/replicad.yaml && replicad --check-config && systemctl restart replicad", stdin=entry)
        eventually_true(lambda: healthy() >= 3, what="three nodes in sync")
    eventually_true(lambda: healthy() == 4, what="four nodes in sync")
    new.ssh(". example/env; replicad-cli post -w 4 'on four nodes'")
