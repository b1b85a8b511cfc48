"""Manage long-running test hosts for the Molecule scenarios.

    python -m tests.packaging.labctl create|destroy|boot|power-off|reboot DIRECTORY [HOST...]

``create`` reads a specification from standard input and saves it as DIRECTORY/lab.json for the other commands:

    {"number": 20, "hosts": {NAME: {"address": ..., "release": ...}}}

packaging/make-test-images.sh builds the host images. This tool requires root but no third-party Python packages.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from tests.packaging.lab import Host, Lab

ROOTS = Path(__file__).parents[2] / "build" / "roots"
SPECIFICATION = "lab.json"


def root_of(release: str) -> Path:
    """Return the root file system of a release."""
    roots = list(ROOTS.glob(f"host-{release}-*"))
    if len(roots) != 1:
        raise SystemExit(f"no root of Debian {release} in {ROOTS}: run packaging/make-test-images.sh {release}")
    return roots[0]


def existing(directory: Path) -> tuple[Lab, dict[str, str]] | None:
    """Load the lab in ``directory`` along with each host's Debian release, or return None if there is no lab."""
    if not (directory / SPECIFICATION).exists():
        return None
    made = json.loads((directory / SPECIFICATION).read_text())
    lab = Lab(made["number"], directory)
    for name, host in made["hosts"].items():
        lab.add(name, host["address"])
    return lab, {name: host["release"] for name, host in made["hosts"].items()}


def create(directory: Path, specification: str) -> None:
    """Create the lab and boot all its hosts."""
    destroy(directory)
    directory.mkdir(parents=True)
    (directory / SPECIFICATION).write_text(specification)
    found = existing(directory)
    assert found is not None
    lab, releases = found
    lab.make_key()
    lab.connect()
    for name, host in lab.hosts.items():
        lab.lay_out(host, root_of(releases[name]))
        host.start(lab.bridge)
    for host in lab.hosts.values():
        host.wait()


def destroy(directory: Path) -> None:
    """Remove the lab, even if it is incomplete."""
    if found := existing(directory):
        found[0].remove()
    elif directory.exists():
        if any(directory.iterdir()) and directory.parent != (ROOTS.parent / "molecule").resolve():
            raise SystemExit(
                f"{directory} is not a lab, because it has no {SPECIFICATION}; check it and delete it yourself"
            )
        shutil.rmtree(directory)  # creation was interrupted before any host existed


def reboot(lab: Lab, host: Host) -> None:
    host.shut_down()
    host.boot(lab.bridge)


DEEDS: dict[str, Callable[[Lab, Host], None]] = {
    "boot": lambda lab, host: host.boot(lab.bridge),
    "power-off": lambda _, host: host.die(),
    "reboot": reboot,
}


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the command, exiting with a message on error."""
    try:
        _run(arguments)
    except (AssertionError, subprocess.TimeoutExpired) as exc:
        raise SystemExit(str(exc)) from exc
    except subprocess.CalledProcessError as exc:
        raise SystemExit(f"{exc}\n{exc.stderr}") from exc


def _run(arguments: Sequence[str] | None) -> None:
    parser = argparse.ArgumentParser(prog="labctl", description="Manage a lab of test hosts.")
    parser.add_argument("command", choices=("create", "destroy", *DEEDS))
    parser.add_argument("directory", type=lambda text: Path(text).resolve(), help="the lab's state directory")
    parser.add_argument("hosts", nargs="*", help="hosts to boot, power off or reboot")
    given = parser.parse_args(arguments)
    if os.geteuid() != 0:
        raise SystemExit("test hosts are machines of systemd-nspawn, which only root may start")
    if given.command == "create":
        return create(given.directory, sys.stdin.read())
    if given.command == "destroy":
        return destroy(given.directory)
    found = existing(given.directory)
    if found is None:
        raise SystemExit(f"no lab in {given.directory}: run molecule create")
    lab = found[0]
    for name in given.hosts:
        if name not in lab.hosts:
            raise SystemExit(f"no host {name} in {given.directory}; it has {', '.join(lab.hosts)}")
        DEEDS[given.command](lab, lab.hosts[name])
    return None


if __name__ == "__main__":
    main()
