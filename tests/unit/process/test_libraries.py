"""Test that the checks for installed libraries agree with pyproject.toml."""

from __future__ import annotations

import tomllib
from importlib.metadata import distribution, packages_distributions

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from replicad.process.libraries import EXTRAS, untested_grpcio
from tests.support.programs import ROOT

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
SERVER = list(map(Requirement, PROJECT["optional-dependencies"]["server"]))


def test_node_accepts_exactly_the_grpcio_versions_of_the_server_extra() -> None:
    ranges = [requirement.specifier for requirement in SERVER if requirement.name == "grpcio"]
    for version in (f"{major}.{minor}.{patch}" for major in (1, 2) for minor in range(150) for patch in range(12)):
        assert (not untested_grpcio(version)) == any(version in allowed for allowed in ranges), version
    assert untested_grpcio("1.83.3rc1")


def test_every_library_of_the_server_extra_is_checked() -> None:
    distributions = packages_distributions()
    checked: set[str] = set()
    for module in EXTRAS["server"]:
        # The bundled runtime omits RECORD files, so a library without top_level.txt can be found only by name.
        names = distributions.get(module) or [distribution(module).name]
        checked.update(map(canonicalize_name, names))
    unchecked = {"click", "cryptography", "grpcio", "protobuf", "uvloop"}  # always installed, or optional
    assert checked == {canonicalize_name(requirement.name) for requirement in SERVER} - unchecked
