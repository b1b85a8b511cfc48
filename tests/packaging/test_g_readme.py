"""Run the README's systemd commands. The default Molecule scenario runs its other deployment commands."""

from __future__ import annotations

import re

import pytest

from tests.packaging.lab import Host, ReleaseLab
from tests.packaging.user import readme_block

pytestmark = [pytest.mark.packaging, pytest.mark.timeout(300)]


def test_the_commands_of_the_readme_start_a_node_with_the_config_that_it_shows(lab: ReleaseLab, used: Host) -> None:
    host = lab.boot("readme", on=used)
    try:
        host.ssh("cat >>/etc/hosts", stdin=f"{host.address} node-1.example.org\n")
        host.ssh("set -e\n" + readme_block("systemctl start replicad", page="README.md"))
        assert host.output("systemctl is-active replicad") == "active"
        shown = re.sub(r" +#.*", "", readme_block("role: master", page="README.md"))
        assert shown in host.output("cat /etc/replicad.yaml")
    finally:
        host.die()
