#!/usr/bin/python
"""Install or remove packages with apt-get."""

from __future__ import annotations

import re
import subprocess
import time

from ..module_utils.host import RUNTIME, Host, ModuleError, run_module
from ..module_utils.shapes import Json

DOCUMENTATION = r"""
module: packages
short_description: Install or remove packages in one transaction
description:
  - Unlike M(ansible.builtin.apt), this module needs no python3-apt, which an offline host could not install, and it
    installs several local files together. It updates the package lists only when installing from a repository.
  - Completes an interrupted installation, and waits for other package managers.
  - Removes replicad-runtime together with the last package that needs it.
options:
  names:
    description: Packages, as NAME, NAME=VERSION or the absolute path of a file on the host.
    type: list
    elements: str
    required: true
  state:
    description: V(present) leaves installed packages at their version. V(latest) installs the selected one.
    type: str
    choices: [present, latest, absent, purged]
    default: present
  downgrade: {description: Whether the selected version may be older., type: bool, default: false}
  remedy: {description: Advice to add to the error message., type: str, default: ""}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Install nftables
  replicad.cluster.packages:
    names: [nftables]
"""
OPTIONS = {
    "names": {"type": "list", "elements": "str", "required": True},
    "state": {"type": "str", "choices": ["present", "latest", "absent", "purged"], "default": "present"},
    "downgrade": {"type": "bool", "default": False},
    "remedy": {"type": "str", "default": ""},
}
LOCK_TIMEOUT_S = 600  # unattended-upgrades can run for minutes after a host's first boot
# Ubuntu's needrestart would restart unrelated services, or a node that has not been drained.
ENVIRONMENT = {"DEBIAN_FRONTEND": "noninteractive", "NEEDRESTART_SUSPEND": "1"}


def packages(host: Host, *, names: list[str], state: str, downgrade: bool, remedy: str) -> Json:
    if state in ("absent", "purged"):
        return {"changed": _remove(host, names, purge=state == "purged")}
    if state == "present":
        installed = {name for name, (status, _) in host.packages(names).items() if status == "installed"}
        names = [name for name in names if name not in installed]
    return {"changed": bool(names) and _install(host, names, downgrade=downgrade, remedy=remedy)}


def _install(host: Host, names: list[str], *, downgrade: bool, remedy: str) -> bool:
    command = ["apt-get", "install", "--yes", "--quiet", "--no-install-recommends", "--no-remove", "--fix-broken"]
    command.append("--option=Dpkg::Options::=--force-confold")
    if downgrade:
        command.append("--allow-downgrades")
    if host.check_mode:
        # This fails if the files or the repository are missing, because check mode has not added them.
        simulation = host.run(*command, "--simulate", *names)
        return simulation.returncode != 0 or "\nConf " in simulation.stdout
    _resume_dpkg(host)
    update_errors = ""
    if not all(name.startswith("/") for name in names):
        update_errors = _run(host, "apt-get", "update", "--quiet").stderr  # an unrelated repository may be broken
    result = _run(host, *command, *names)
    if result.returncode:
        # apt-get prints dpkg's errors, such as a full disk, on standard output.
        dpkg_errors = "".join(re.findall(r"(?m)^dpkg: .*\n(?: .*\n)*", result.stdout))
        message = f"Cannot install {', '.join(names)}. {remedy}".strip()
        raise ModuleError(message, stdout=result.stdout, stderr=update_errors + dpkg_errors + result.stderr)
    return "Setting up " in result.stdout


def _remove(host: Host, names: list[str], *, purge: bool) -> bool:
    known = host.packages()
    unpacked = {name for name, (status, _) in known.items() if status != "config-files"}
    removed = set(names)
    if unpacked <= {*names, RUNTIME}:
        removed.add(RUNTIME)
    removed &= set(known) if purge else unpacked
    if removed and not host.check_mode:
        _resume_dpkg(host)
        result = _run(host, "apt-get", "purge" if purge else "remove", "--yes", "--quiet", *sorted(removed))
        if result.returncode:
            raise ModuleError(f"Cannot remove {', '.join(sorted(removed))}", stdout=result.stdout, stderr=result.stderr)
    return bool(removed)


def _resume_dpkg(host: Host) -> None:
    """Resume an interrupted dpkg run, which would block apt-get. apt-get repairs or reports any remaining errors."""
    if host.is_dpkg_interrupted:
        _run(host, "dpkg", "--configure", "--pending", "--force-confold")


def _run(host: Host, *command: str) -> subprocess.CompletedProcess[str]:
    """Run apt-get or dpkg, retrying while it is locked. apt's own lock timeout covers only one of its three locks."""
    deadline = time.monotonic() + LOCK_TIMEOUT_S
    while True:
        result = host.run(*command, env=ENVIRONMENT)
        if not re.search("Could not get lock|locked by another process", result.stderr) or time.monotonic() > deadline:
            return result
        time.sleep(1)


if __name__ == "__main__":
    run_module(OPTIONS, packages)
