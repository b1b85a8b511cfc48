#!/usr/bin/python3
"""Report which version of replicad is installed and whether the node runs it."""

from __future__ import annotations

from pathlib import Path

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = r"""
module: installed
short_description: Report the state of the replicad packages
description:
  - Detects an interrupted installation, a missing restart and a stopped node. Changes nothing.
options:
  packages:
    description: The packages, which must have the same version.
    type: list
    elements: str
    required: true
  wanted:
    description: The wanted version. Default is the newest version in apt.
    type: str
    default: ""
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Read the state of the packages
  replicad.cluster.installed:
    packages: [python3-replicad, replicad, replicad-cli]
    wanted: 0.4.0
  register: here
"""
RETURN = r"""
version:
  description: The installed version; empty if there is none, several if the packages differ.
  type: str
wanted:
  description: The wanted version.
  type: str
newer:
  description: Whether the installed version is newer than the wanted one.
  type: bool
complete:
  description: Whether all packages are completely installed in one version.
  type: bool
stale:
  description: Whether the node's process is older than the installed files.
  type: bool
active:
  description: Whether the node runs.
  type: bool
up_to_date:
  description: Whether nothing needs to be changed.
  type: bool
"""

LISTS = Path("/var/lib/dpkg/info")  # dpkg writes a package's file list after unpacking it
JOURNAL = Path("/var/lib/dpkg/updates")  # not empty after an interrupted dpkg run


def statuses(module):
    """Return the status and version of each package."""
    shown = "--showformat=${Package} ${db:Status-Status} ${Version}\n"
    _, out, _ = module.run_command(["dpkg-query", "--show", shown, *module.params["packages"]])
    rows = [line.split() for line in out.splitlines()]
    return {row[0]: (row[1], row[2]) for row in rows if len(row) == 3}  # a package without a version is not installed


def candidate(module):
    """Return the version that apt would install; "" for none."""
    _, out, _ = module.run_command(["apt-cache", "policy", "replicad"], environ_update={"LC_ALL": "C"})
    found = [line.split()[1] for line in out.splitlines() if line.split()[:1] == ["Candidate:"]]
    return found[0] if found and found[0] != "(none)" else ""


def is_newer(module, version, wanted):
    rc, _, _ = module.run_command(["dpkg", "--compare-versions", version, "gt", wanted])
    return bool(version and wanted) and rc == 0


def unit(module):
    """Return whether the unit is active and its start time in seconds, 0 if it never started."""
    names = "--property=ActiveState,ExecMainStartTimestamp"
    _, out, _ = module.run_command(["systemctl", "show", "--timestamp=unix", names, "replicad.service"])
    shown = dict(line.split("=", 1) for line in out.splitlines() if "=" in line)
    began = shown.get("ExecMainStartTimestamp", "").lstrip("@")
    return shown.get("ActiveState") in ("active", "reloading"), int(began) if began.isdigit() else 0


def unpacked(packages):
    """Return when the newest of the packages was unpacked, in seconds."""
    lists = [LISTS / f"{name}.list" for name in packages]
    return max((int(path.stat().st_mtime) for path in lists if path.exists()), default=0)


def main():
    options = {
        "packages": {"type": "list", "elements": "str", "required": True},
        "wanted": {"type": "str", "default": ""},
    }
    module = AnsibleModule(options, supports_check_mode=True)
    found = statuses(module)
    version = " ".join(sorted({each for _, each in found.values()}))
    wanted = module.params["wanted"] or candidate(module)
    installed = [name for name, (status, _) in found.items() if status == "installed"]
    interrupted = any(JOURNAL.iterdir()) or len(installed) < len(module.params["packages"])
    complete = not interrupted and " " not in version
    active, began = unit(module)
    stale = active and began < unpacked(installed)
    module.exit_json(
        changed=False,
        version=version,
        wanted=wanted,
        newer=is_newer(module, version, wanted),
        complete=complete,
        stale=stale,
        active=active,
        up_to_date=complete and active and not stale and version == wanted,
    )


if __name__ == "__main__":
    main()
