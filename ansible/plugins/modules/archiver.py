#!/usr/bin/python
"""Start or restart the archiver, and check that it works."""

from __future__ import annotations

import math

from ..module_utils.host import Host, ModuleError, run_module
from ..module_utils.shapes import Json
from ..module_utils.waiting import Pending, Waiter

DOCUMENTATION = r"""
module: archiver
short_description: Enable and start replicad-archive.service, and fail with its error unless it works
description: The service is also restarted if it is failing, or if its settings are newer than its process.
options:
  restart: {description: Whether to restart the service in any case., type: bool, default: false}
  timeout: {description: Seconds for which the archiver may keep retrying., type: int, default: 30}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Start the archiver
  replicad.cluster.archiver:
"""
RETURN = ""
OPTIONS = {"restart": {"type": "bool", "default": False}, "timeout": {"type": "int", "default": 30}}

UNIT = "replicad-archive.service"
SETTINGS = "/etc/replicad-archive/environment"
RETRYING = "; retrying in "  # in the status line of an archiver whose last attempt failed
START_S = 60  # in addition to the timeout


def archiver(host: Host, *, restart: bool, timeout: int) -> Json:
    unit = host.unit(UNIT)
    must_enable = unit["UnitFileState"] != "enabled"
    must_restart = restart or not _is_working(unit) or host.has_changed(SETTINGS, since_s=unit["started_s"])
    if not host.check_mode:
        if must_restart or unit["NeedDaemonReload"] == "yes":
            host.output("systemctl", "daemon-reload")
        if must_enable:
            host.output("systemctl", "enable", UNIT)
        if must_restart:
            _restart(host, previous_run=unit["InvocationID"], timeout_s=timeout)
    return {"changed": must_enable or must_restart}


def _is_working(unit: Json) -> bool:
    # systemd calls a crash loop "activating", and an archiver that retries by itself "active".
    return unit["ActiveState"] == "active" and RETRYING not in unit["StatusText"]


def _restart(host: Host, *, previous_run: str, timeout_s: int) -> None:
    """Restart the service, and wait until its first round ends or shows progress. Raises ModuleError."""
    host.output("systemctl", "restart", "--no-block", UNIT)

    def poll() -> Pending | None:
        unit = host.unit(UNIT)
        if unit["InvocationID"] in ("", previous_run):
            return Pending("it has not started", {})
        if unit["SubState"] in ("auto-restart", "failed"):
            raise _failure(_last_words(host, unit["InvocationID"]))
        if _is_working(unit) and unit["StatusText"]:
            return None
        return Pending(unit["StatusText"], {})

    waiter = Waiter(slice_s=math.inf)
    pending = waiter.wait("the archiver", poll, timeout_s)
    if pending and not pending.text:  # no error so far, so allow for a slow host or target
        pending = waiter.wait("the archiver", poll, START_S)
    if pending and not _is_working(host.unit(UNIT)):
        raise _failure(pending.text or "it has not become ready")


def _last_words(host: Host, run: str) -> str:
    """Return the end of what the service printed during this run."""
    host.run("journalctl", "--sync")
    lines = host.output("journalctl", "--quiet", "--output=cat", "--lines=4", f"_SYSTEMD_INVOCATION_ID={run}")
    return " ".join(lines.split()) or "it has exited without a message"


def _failure(error: str) -> ModuleError:
    return ModuleError(f"{UNIT} is failing: {error}. See journalctl -u replicad-archive", changed=True)


if __name__ == "__main__":
    run_module(OPTIONS, archiver)
