#!/usr/bin/python3
"""Reload a running node and report whether it needs a restart."""

from __future__ import annotations

import json
import time
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = r"""
module: reload
short_description: Reload the configuration of a replicad node
description:
  - Reloads the unit and reads the result from the journal, because the daemon reloads after systemctl has returned.
  - Always reloads, so that a change is applied even if an earlier run ended between writing a file and this step.
options:
  files:
    description: The configuration file and other files that the daemon reads at its start.
    type: list
    elements: str
    required: true
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Reload the configuration
  replicad.cluster.reload:
    files: [/etc/replicad.yaml, /etc/replicad/tokens.yaml]
  register: reload
"""
RETURN = r"""
restart:
  description: Whether the node must be restarted to apply a change.
  type: bool
reasons:
  description: Why a restart is needed.
  type: list
applied:
  description: Number of changes that the reload applied.
  type: int
"""

ENDS = ("reloaded", "reload_refused")
TIMEOUT_S = 30
POLL_INTERVAL_S = 0.1
SILENT_S = 2.0  # how long to wait if log.level hides the event of a successful reload


class Unit:
    """The unit's state in systemd and its events in the journal."""

    def __init__(self, module):
        self.module, self.name = module, "replicad.service"

    def run(self, *command):
        return self.module.run_command(list(command), check_rc=True)[1]

    def show(self):
        names = ("ActiveState", "MainPID", "ExecMainStartTimestamp", "NeedDaemonReload", "StatusText")
        lines = self.run("systemctl", "show", "--timestamp=unix", f"--property={','.join(names)}", self.name)
        return dict(line.split("=", 1) for line in lines.splitlines() if "=" in line)

    def cursor(self):
        lines = self.run("journalctl", "--lines=1", "--output=json", "--quiet").splitlines()
        return json.loads(lines[-1])["__CURSOR"] if lines else ""

    def events(self, cursor):
        """Return the daemon's events after the cursor, oldest first."""
        after = [f"--after-cursor={cursor}"] if cursor else ["--boot"]
        lines = self.run("journalctl", f"--unit={self.name}", *after, "--output=json", "--quiet").splitlines()
        return [entry for entry in map(json.loads, lines) if "EVENT" in entry]


def newer_files(files, started):
    """Return the files that changed after the process started (in whole seconds, as systemd reports it)."""
    return [name for name in files if Path(name).exists() and Path(name).stat().st_mtime >= started]


def reload(module, unit):
    """Reload the unit. Return the number of applied changes, the reasons for a restart, and the errors."""
    cursor, deadline = unit.cursor(), time.monotonic() + TIMEOUT_S
    unit.run("systemctl", "reload", unit.name)
    silent = time.monotonic() + SILENT_S
    while True:
        events = unit.events(cursor)
        ends = [entry for entry in events if entry["EVENT"] in ENDS]
        if ends:
            break
        if time.monotonic() > min(deadline, silent) and hides_info(module):
            break
        if time.monotonic() > deadline:
            module.fail_json(
                msg=f"{unit.name} did not finish the reload within {TIMEOUT_S} s;"
                f" check journalctl -u {unit.name} on this host"
            )
        time.sleep(POLL_INTERVAL_S)
    unit.run("journalctl", "--sync")
    events = unit.events(cursor)
    faults = [entry["MESSAGE"] for entry in events if entry["EVENT"] == "reload_refused"]
    keys = [entry.get("KEY", "") for entry in events if entry["EVENT"] == "needs_restart"]
    applied = sum(int(entry.get("TAKEN", 0)) for entry in events if entry["EVENT"] == "reloaded")
    return applied, [f"{key} needs a restart" for key in dict.fromkeys(keys)], faults


def hides_info(module):
    """Return whether log.level hides the event of a successful reload."""
    text = Path(module.params["files"][0]).read_text(encoding="utf-8")
    return any(f"level: {level}" in text for level in ("warning", "error"))


def main():
    options = {"files": {"type": "list", "elements": "str", "required": True}}
    module = AnsibleModule(options, supports_check_mode=True)
    unit = Unit(module)
    shown = unit.show()
    result = {"changed": False, "restart": False, "reasons": [], "applied": 0}
    if module.check_mode or shown["ActiveState"] not in ("active", "reloading", "activating"):
        module.exit_json(**result)
    reasons = ["the systemd unit has changed"] if shown["NeedDaemonReload"] == "yes" else []
    if shown["ActiveState"] == "activating":
        stamp = shown["ExecMainStartTimestamp"].lstrip("@")
        started = int(stamp) if stamp.isdigit() else 0
        reasons += [
            f"{name} changed while the node was starting" for name in newer_files(module.params["files"], started)
        ]
    else:
        result["applied"], more, faults = reload(module, unit)
        reasons += more
        if faults:
            config = module.params["files"][0]
            rc, _, _ = module.run_command(["replicad", "--config", config, "--check-config"])
            if rc != 0:
                module.fail_json(
                    msg=f"the node keeps its old configuration, because the new one has errors: {'; '.join(faults)}",
                    faults=faults,
                    **result,
                )
            reasons += faults
    result.update(changed=bool(reasons or result["applied"]), restart=bool(reasons), reasons=reasons)
    module.exit_json(**result)


if __name__ == "__main__":
    main()
