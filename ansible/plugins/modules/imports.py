#!/usr/bin/python
"""Set up, check and remove the scheduled imports of a host."""

from __future__ import annotations

import shutil

from ..module_utils.files import Files
from ..module_utils.host import Host, ModuleError, run_module
from ..module_utils.imports import IMPORT_CA, SETTINGS_DIR, service_of, timer_of
from ..module_utils.shapes import Json

DOCUMENTATION = r"""
module: imports
short_description: Set up, check and remove scheduled imports
description: An import that fails does not fail the task or hold up the others, but is reported in RV(failures).
options:
  entries:
    description: The imports to set up.
    type: list
    elements: dict
    default: []
    suboptions:
      name: {description: The import's name., type: str, required: true}
      settings: {description: The text of its file in /etc/replicad-import., type: str, required: true}
      groups: {description: The supplementary groups of its user., type: list, elements: str, default: []}
  remove: {description: The names of the imports to remove with their state., type: list, elements: str, default: []}
  ca: {description: The cluster's CA bundle., type: str, default: ""}
  check: {description: Whether to check each import's access to its source and the gateway., type: bool, default: false}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Remove an import
  replicad.cluster.imports:
    remove: [cloudtrail]
"""
RETURN = r"""
failures: {description: The error message of each import that does not work., type: dict}
empty: {description: The imports whose check has found no files., type: list}
"""
OPTIONS = {
    "entries": {
        "type": "list",
        "elements": "dict",
        "default": [],
        "options": {
            "name": {"type": "str", "required": True},
            "settings": {"type": "str", "required": True, "no_log": True},
            "groups": {"type": "list", "elements": "str", "default": []},
        },
    },
    "remove": {"type": "list", "elements": "str", "default": []},
    "ca": {"type": "str", "default": ""},
    "check": {"type": "bool", "default": False},
}
COMMAND = "/usr/sbin/replicad-import"
STATE_DIRS = ("/var/lib/replicad-import", "/var/lib/private/replicad-import")  # the first holds links to the second
CHECK_TIMEOUT_S = 300  # a source that does not respond must not hold up the playbook
TIMED_OUT = 124  # the exit code of timeout(1)


def imports(host: Host, *, entries: list[Json], remove: list[str], ca: str, check: bool) -> Json:
    if not host.check_mode:
        for name in remove:
            _remove(host, name)
        if not entries:
            _remove_unused_ca(host)
        elif not host.path(COMMAND).exists():
            raise ModuleError("replicad-import is not installed. Run replicad.cluster.upgrade, and then deploy")

    files = Files(host)
    if entries:
        files.write(IMPORT_CA, ca)
    for entry in entries:
        groups = " ".join(entry["groups"])
        files.write(_drop_in(entry["name"]), f"# Written by Ansible.\n[Service]\nSupplementaryGroups={groups}\n")
        files.write(f"{SETTINGS_DIR}/{entry['name']}", entry["settings"], mode=0o600, is_secret=True)
    are_scheduled = all(_is_scheduled(host, entry["name"]) for entry in entries)
    result: Json = {"changed": bool(remove or files.diff or not are_scheduled), "diff": files.diff, "failures": {}}
    result["empty"] = []
    if host.check_mode:
        return result

    if result["changed"] or any(host.unit(service_of(entry["name"]))["NeedDaemonReload"] == "yes" for entry in entries):
        host.output("systemctl", "daemon-reload")
    for entry in entries:
        name = entry["name"]
        try:
            # Even if the check will fail, so that the import begins as soon as its source is readable.
            if not _is_scheduled(host, name):
                host.output("systemctl", "enable", "--now", timer_of(name))
            if check and not _has_files(host, name):
                result["empty"].append(name)
        except ModuleError as error:
            result["failures"][name] = str(error)
    return result


def _drop_in(name: str) -> str:
    return f"/etc/systemd/system/{service_of(name)}.d/00-ansible.conf"


def _is_scheduled(host: Host, name: str) -> bool:
    timer = host.unit(timer_of(name))
    return (timer.get("UnitFileState"), timer["ActiveState"]) == ("enabled", "active")


def _has_files(host: Host, name: str) -> bool:
    """Return whether the import's source has files. Raises ModuleError unless it can be read and posted."""
    result = host.run("timeout", str(CHECK_TIMEOUT_S), COMMAND, name, "--check")
    if result.returncode == TIMED_OUT:
        raise ModuleError(f"`replicad-import {name} --check` did not finish within {CHECK_TIMEOUT_S} seconds")
    if result.returncode:
        # systemd reports a missing group only in the journal.
        raise ModuleError(
            result.stderr.strip()
            or f"it cannot start. Check its groups, and see journalctl -u 'replicad-import-{name}-*'"
        )
    return "has no files yet" not in result.stdout


def _remove(host: Host, name: str) -> None:
    # These fail if the package is already gone.
    host.run("systemctl", "disable", "--now", timer_of(name))
    host.run("systemctl", "stop", service_of(name))
    host.run("systemctl", "reset-failed", service_of(name))
    drop_ins = host.path(_drop_in(name)).parent
    for path in (drop_ins, *(host.path(directory) / name for directory in STATE_DIRS)):
        if path.is_symlink():
            path.unlink()
        elif path.exists():
            shutil.rmtree(path)
    # Last, so that the next run finishes an interrupted removal.
    host.path(f"{SETTINGS_DIR}/{name}").unlink(missing_ok=True)


def _remove_unused_ca(host: Host) -> None:
    """Keep the CA for any import that was set up by hand."""
    if list(host.path(SETTINGS_DIR).glob("*")) == [host.path(IMPORT_CA)]:
        host.path(IMPORT_CA).unlink()


if __name__ == "__main__":
    run_module(OPTIONS, imports)
