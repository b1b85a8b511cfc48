"""The hosts for the package tests. `make test-hosts` creates their images.

For each release: `fresh`, a host after the installation of the packages; `single`, a host with a cluster of three
instances of the template unit; and `three`, a cluster of three hosts with TLS and a client. The last two are copies of
the first.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.packaging.cluster import Instances, ThreeHosts
from tests.packaging.lab import NETWORKS, Host, ReleaseLab, running_lab
from tests.packaging.repository import Repository, serve
from tests.packaging.user import native_debs, readme_command

BUILD = Path(__file__).parents[2] / "build"


@pytest.fixture(scope="session", params=sorted(NETWORKS))
def release(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="session")
def lab(release: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ReleaseLab]:
    bases = list((BUILD / "roots").glob(f"host-{release}-*"))
    assert len(bases) == 1, "no image to boot from: run make test-hosts"
    with running_lab(release, tmp_path_factory.mktemp(release), bases[0]) as made:
        yield made


@pytest.fixture(scope="session")
def repository(lab: ReleaseLab, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Repository]:
    """An apt repository. Each test publishes the packages that it needs."""
    with serve(tmp_path_factory.mktemp("apt"), f"{lab.subnet}.1") as made:
        yield made


@pytest.fixture(scope="session")
def fresh(lab: ReleaseLab) -> Host:
    """A host after the installation of the packages with the documented command."""
    host = lab.boot("fresh")
    (host.root / "root/build/deb").mkdir(parents=True)
    for deb in native_debs():
        shutil.copy(deb, host.root / "root/build/deb")
    install = readme_command("apt install", page="docs/operate/packages.md")
    said = host.output(f"DEBIAN_FRONTEND=noninteractive {install} --yes")
    (host.directory / "install.log").write_text(said)
    return host


@pytest.fixture(scope="session")
def used(fresh: Host) -> Host:
    """The stopped host `fresh`, to be copied. Modules that use it must come later in the alphabet."""
    fresh.ssh("systemctl reset-failed; sync")
    fresh.die()
    return fresh


@pytest.fixture(scope="session")
def single(lab: ReleaseLab, used: Host) -> Instances:
    """A running cluster of three nodes on one host."""
    made = Instances(lab.boot("single", on=used))
    made.configure()
    made.start()
    return made


@pytest.fixture(scope="session")
def three(lab: ReleaseLab, used: Host) -> ThreeHosts:
    """A running cluster of three hosts with TLS, and a fourth host as the client."""
    hosts = [lab.boot(name, on=used) for name in ("a", "b", "c")]
    made = ThreeHosts(lab.bridge, hosts, lab.boot("desk", on=used))
    made.configure()
    made.start()
    return made
