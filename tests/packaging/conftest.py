"""Fixtures that provide hosts for the packaging tests. `make test-hosts` builds their images.

For each Debian release, `fresh` is a host on which the packages have just been installed. Two setups are cloned from
it: `single` runs three instances of the template unit on one host, and `three` is a three-host TLS cluster with a
separate client host.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator

import pytest

from tests.packaging.cluster import Instances, ThreeHosts
from tests.packaging.lab import NETWORKS, Host, ReleaseLab, running_lab
from tests.packaging.repository import Repository, serve
from tests.packaging.user import native_debs, readme_command
from tests.support.programs import ROOT

BUILD = ROOT / "build"


@pytest.fixture(scope="session", params=sorted(NETWORKS))
def release(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="session")
def lab(release: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ReleaseLab]:
    images = list((BUILD / "roots").glob(f"host-{release}-*"))
    assert len(images) == 1, "no image to boot from: run make test-hosts"
    with running_lab(release, tmp_path_factory.mktemp(release), images[0]) as release_lab:
        yield release_lab


@pytest.fixture(scope="session")
def repository(lab: ReleaseLab, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Repository]:
    """An apt repository. Each test publishes the packages that it needs."""
    with serve(tmp_path_factory.mktemp("apt"), f"{lab.subnet}.1") as apt_repository:
        yield apt_repository


@pytest.fixture(scope="session")
def fresh(lab: ReleaseLab) -> Host:
    """A host on which the packages have been installed with the documented command."""
    host = lab.boot("fresh")
    (host.root / "root/build/deb").mkdir(parents=True)
    for deb in native_debs():
        shutil.copy(deb, host.root / "root/build/deb")
    install = readme_command("apt install", page="docs/operate/packages.md")
    output = host.output(f"DEBIAN_FRONTEND=noninteractive {install} --yes")
    (host.directory / "install.log").write_text(output)
    return host


@pytest.fixture(scope="session")
def used(fresh: Host) -> Host:
    """The `fresh` host, stopped for cloning. Modules that use this fixture must sort after those that use `fresh`."""
    fresh.ssh("systemctl reset-failed; sync")
    fresh.die()
    return fresh


@pytest.fixture(scope="session")
def single(lab: ReleaseLab, used: Host) -> Instances:
    """A running cluster of three nodes on one host."""
    cluster = Instances(lab.boot("single", on=used))
    cluster.configure()
    cluster.start()
    return cluster


@pytest.fixture(scope="session")
def three(lab: ReleaseLab, used: Host) -> ThreeHosts:
    """A running cluster of three hosts with TLS, and a fourth host as the client."""
    hosts = [lab.boot(name, on=used) for name in ("a", "b", "c")]
    cluster = ThreeHosts(lab.bridge, hosts, lab.boot("desk", on=used))
    cluster.configure()
    cluster.start()
    return cluster
