"""Reload a running node. The daemon reloads after systemctl returns, so the outcome is read from the journal."""

from __future__ import annotations

import json
import re
import time

from .host import CONFIG, TOKENS, UNIT, Host, ModuleError
from .shapes import Json

TIMEOUT_S = 30
POLL_S = 0.05
SILENT_S = 2.0  # how long to wait if log.level suppresses the `reloaded` event


def reload(host: Host, unit: Json) -> tuple[bool, list[str]]:
    """Reload the node. Return whether it applied a change, and any reasons for a restart. Raises ModuleError.

    Call this even if no file has changed, because an earlier run may have been interrupted after writing a file but
    before reloading.
    """
    if unit["ActiveState"] == "activating":
        files = [name for name in (CONFIG, TOKENS) if host.path(name).exists()]
        newer = [name for name in files if host.path(name).stat().st_mtime >= unit["started_s"]]
        return False, [f"{name} changed while the node was starting" for name in newer]
    events = _reload_events(host)
    faults = [each["MESSAGE"] for each in events if each["EVENT"] == "reload_refused"]
    if faults and host.run("replicad", "--config", CONFIG, "--check-config").returncode:
        raise ModuleError(f"the node kept its old configuration because the new one is invalid: {'; '.join(faults)}")
    keys = dict.fromkeys(each.get("KEY", "") for each in events if each["EVENT"] == "needs_restart")
    applied = any(int(each.get("TAKEN", 0)) for each in events if each["EVENT"] == "reloaded")
    return applied, [*(f"{key} needs a restart" for key in keys), *faults]


def _reload_events(host: Host) -> list[dict[str, str]]:
    """Reload the unit and return the events that the daemon logs in response."""
    last = host.output("journalctl", "--lines=1", "--output=json", "--quiet").splitlines()
    after = f"--after-cursor={json.loads(last[-1])['__CURSOR']}" if last else "--boot"

    def events() -> list[dict[str, str]]:
        lines = host.output("journalctl", f"--unit={UNIT}", after, "--output=json", "--quiet").splitlines()
        return [entry for entry in map(json.loads, lines) if "EVENT" in entry]

    is_silent = re.search("level: (warning|error)", host.text(CONFIG))
    host.output("systemctl", "reload", UNIT)
    deadline = time.monotonic() + (SILENT_S if is_silent else TIMEOUT_S)
    while not any(each["EVENT"] in ("reloaded", "reload_refused") for each in events()):
        if time.monotonic() > deadline and is_silent:
            break
        if time.monotonic() > deadline:
            raise ModuleError(f"{UNIT} did not finish the reload within {TIMEOUT_S} s; check journalctl -u {UNIT}")
        time.sleep(POLL_S)
    host.output("journalctl", "--sync")
    return events()
