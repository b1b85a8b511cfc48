"""Rerun `replicad --check-config` with the systemd unit's permissions when it is invoked as root.

A check run as root could wrongly pass, because root can read files that the daemon cannot. The check therefore runs as
a transient service with the unit's settings (user, credentials, sandbox and drop-ins).
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from replicad.errors import ExitCode
from replicad.files import unit_of
from replicad.process import streams

_NEEDED = ("/run/systemd/system", "/run/dbus/system_bus_socket")  # present if systemd is running and reachable
_SETUP_FAILED = range(200, 256)  # systemd's exit codes for failing to launch a program; see systemd.exec(5)

#: Directives that start, supervise and stop the daemon. All others define its permissions and are kept for the check.
_LIFECYCLE = re.compile(r"Type|NotifyAccess|Exec\w+|Restart\w*|WatchdogSec|Timeout\w+|RuntimeDirectory\w*")


def check(config: str) -> int | None:
    """Check the config with the permissions of the systemd unit that uses it, and return the exit code.

    Return None if the current user is not root, no unit uses this config, the unit runs as root, or systemd is
    unavailable. The caller must then run the check itself.
    """
    path = Path(config).absolute()
    name = unit_of(path)
    if os.geteuid() != 0 or not name or not all(map(os.path.exists, _NEEDED)):
        return None
    unit = f"{name}.service"
    shown = subprocess.run(["systemctl", "cat", unit], capture_output=True, text=True, check=False)
    _, _, instance = name.partition("@")
    directives = directives_of(shown.stdout, instance=instance)
    users = [setting for setting in directives if setting.startswith("User=")]
    if not users or users[-1] in ("User=", "User=root", "User=0"):  # the last directive wins
        return None
    this_command = [*sys.orig_argv, "--config", str(path)]  # the service has a different working directory
    status = subprocess.run(transient(directives, this_command), check=False).returncode
    if status == ExitCode.FAILED:  # systemd-run itself failed and has printed the reason
        streams.print_error(f"{unit}: cannot check the config with this unit's permissions; checking as root instead")
        return None
    if status in _SETUP_FAILED:
        remedy = f'look up status={status} in /usr/share/doc/replicad/README.Debian.gz, "Run in a container"'
        streams.print_error(f"{unit}: systemd cannot set up its sandbox on this host (status={status}); {remedy}")
        return ExitCode.CONFIG
    return status


def directives_of(text: str, *, instance: str) -> list[str]:
    """Return the ``NAME=VALUE`` directives that define a unit's permissions.

    ``text`` is the output of ``systemctl cat``, and ``instance`` is substituted for ``%i``.
    """
    section = ""
    directives = []
    for line in text.replace("\\\n", " ").splitlines():  # a backslash continues a line
        if line.startswith("["):
            section = line.strip()
        elif section == "[Service]" and "=" in line and not line.startswith(("#", ";")):
            name, _, value = line.partition("=")
            if not _LIFECYCLE.fullmatch(name.strip()):
                directives.append(f"{name.strip()}={value.strip().replace('%i', instance)}")
    return directives


def transient(directives: Sequence[str], command: Sequence[str]) -> list[str]:
    """Return a command line that runs ``command`` as a transient service attached to our standard streams."""
    options = [f"--property={setting}" for setting in directives]
    return ["systemd-run", "--quiet", "--wait", "--pipe", "--collect", *options, "--", *command]
