"""Run `replicad --check-config` with the rights of the systemd unit if root asks for it.

Root can read files that the daemon cannot. A transient service with the unit's own settings (user, credentials,
sandbox, drop-ins) sees the files as the daemon does.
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

_NEEDED = ("/run/systemd/system", "/run/dbus/system_bus_socket")  # systemd runs here and answers
_SETUP_FAILED = range(200, 256)  # systemd's own exit codes if it cannot run the program: systemd.exec(5)

#: Directives that start, watch and stop the daemon. The others define its rights, and are kept for the check.
_LIFECYCLE = re.compile(r"Type|NotifyAccess|Exec\w+|Restart\w*|WatchdogSec|Timeout\w+|RuntimeDirectory\w*")


def check(config: str) -> int | None:
    """Check the config as its unit's daemon reads it. Return the exit code.

    Return None if the caller must check it itself: not run by root, no unit runs this config, the unit runs as root, or
    there is no systemd.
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
    if not users or users[-1] in ("User=", "User=root", "User=0"):  # the last one counts
        return None
    this_command = [*sys.orig_argv, "--config", str(path)]  # the service has another working directory
    status = subprocess.run(transient(directives, this_command), check=False).returncode
    if status == ExitCode.FAILED:  # systemd-run itself failed, and has printed the reason
        streams.print_error(f"{unit}: cannot check with the settings of this unit; checking as root instead")
        return None
    if status in _SETUP_FAILED:
        remedy = f'find status={status} in /usr/share/doc/replicad/README.Debian.gz, "Run in a container"'
        streams.print_error(f"{unit}: systemd cannot set up its sandbox on this host (status={status}); {remedy}")
        return ExitCode.CONFIG
    return status


def directives_of(text: str, *, instance: str) -> list[str]:
    """Return the directives (``NAME=VALUE``) that define the rights of a unit's program.

    ``text`` is the output of ``systemctl cat``; ``instance`` replaces ``%i``.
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
    """Return the command line that runs ``command`` as a service with these directives, on our standard streams."""
    options = [f"--property={setting}" for setting in directives]
    return ["systemd-run", "--quiet", "--wait", "--pipe", "--collect", *options, "--", *command]
