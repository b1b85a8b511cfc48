#!/usr/bin/python
"""Report which version of replicad is installed and whether the node runs it."""

from __future__ import annotations

import re

from ..module_utils.host import CONFIG, PREVIOUS_RELEASE, RUNNING, RUNTIME, Host, ModuleError, is_supported, run_module
from ..module_utils.shapes import Json

DOCUMENTATION = r"""
module: installed
short_description: Check whether a host needs to be upgraded or restarted
description:
  - Detects an interrupted installation, a pending restart or a stopped node. This module is read-only.
  - Fails if replicad is not installed, or if the target version is older, unsupported or would not start the node.
options:
  packages: {description: "The packages, which must have the same version.", type: list, elements: str, required: true}
  wanted: {description: The target version. Defaults to the newest version in apt., type: str, default: ""}
  downgrade: {description: Whether the target version may be older., type: bool, default: false}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Read the state of the packages
  replicad.cluster.installed:
    packages: [replicad, replicad-cli]
    wanted: 0.10.0-1
  register: here
"""
RETURN = r"""
version: {description: The installed version; a space-separated list if the packages differ., type: str}
wanted: {description: The target version., type: str}
stale: {description: Whether the node's process is older than the installed files., type: bool}
up_to_date: {description: Whether the target version is fully installed and running., type: bool}
"""
OPTIONS = {
    "packages": {"type": "list", "elements": "str", "required": True},
    "wanted": {"type": "str", "default": ""},
    "downgrade": {"type": "bool", "default": False},
}
LISTS = "/var/lib/dpkg/info"  # dpkg writes a package's file list after unpacking it
ENVIRONMENT = "/etc/replicad/node.env"
# The same test as in the packages' preinst script. A target host may have no YAML parser.
_ACCESS_SETTING = re.compile(
    r"(?m)^[^#\n]*(\bAUTH_TOKEN *=|\b(tls|tokens_file)\W*:|\ballow_anonymous\W*: *(true|True|yes|on)\b)"
)


def installed(host: Host, *, packages: list[str], wanted: str, downgrade: bool) -> Json:
    found = {name: state for name, state in host.packages().items() if name in packages and state[0] != "config-files"}
    versions, wanted = sorted({version for _, version in found.values()}), wanted or _candidate(host)
    if not versions:
        raise ModuleError("replicad is not installed on this host. Run replicad.cluster.deploy first")
    for version in versions if wanted and not downgrade else ():
        if not host.run("dpkg", "--compare-versions", version, "gt", wanted).returncode:
            raise ModuleError(
                f"This host has replicad {version}, and {wanted} is older. An older version may be unable to read the"
                " data. If CHANGELOG.md says that it can, add -e replicad_downgrade=true"
            )
    if wanted and not is_supported(wanted):
        raise ModuleError(f"replicad {wanted} is not supported. Provide the packages of {PREVIOUS_RELEASE} or later")
    config = host.text(CONFIG)
    if (
        config
        and wanted
        and is_supported(wanted, since="0.10")
        and not _ACCESS_SETTING.search(f"{config}\n{host.text(ENVIRONMENT)}")
    ):
        raise ModuleError(
            f"replicad {wanted} would not start, because this node has no TLS, tokens file or AUTH_TOKEN. Run"
            f" replicad.cluster.deploy first, or add `allow_anonymous: true` to {CONFIG} to run without authentication"
        )
    configured = [name for name, (status, _) in found.items() if status == "installed"]
    complete = len(versions) == 1 and len(configured) == len(packages) and not host.is_dpkg_interrupted
    unit = host.unit()
    lists = [host.path(f"{LISTS}/{name}.list") for name in ("replicad", RUNTIME)]
    runs = unit["ActiveState"] in RUNNING
    stale = runs and any(unit["started_s"] < int(path.stat().st_mtime) for path in lists if path.exists())
    up_to_date = complete and runs and not stale and versions == [wanted]
    return {
        "version": " ".join(versions),
        "wanted": wanted,
        "stale": stale,
        "up_to_date": up_to_date,
    }


def _candidate(host: Host) -> str:
    """Return the version that apt would install, or "" if there is no candidate."""
    rows = map(str.split, host.run("apt-cache", "policy", "replicad").stdout.splitlines())
    return next((row[1] for row in rows if row[:1] == ["Candidate:"] and row[1] != "(none)"), "")


if __name__ == "__main__":
    run_module(OPTIONS, installed)
