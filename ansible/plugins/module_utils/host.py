"""The host on which a module runs: its commands, its packages and the node's unit. Needs only the standard library."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

CONFIG = "/etc/replicad.yaml"
TOKENS = "/etc/replicad/tokens.yaml"
CA = "/etc/replicad/ca.crt"
UNIT = "replicad.service"
PACKAGES = ("python3-replicad", "replicad", "replicad-cli", "replicad-gateway")
OLDEST_RELEASE = "0.5"  # that this release can upgrade from, and run next to
RUNNING = ("active", "reloading")
_PROPERTIES = "LoadState,ActiveState,UnitFileState,NeedDaemonReload,StatusText,ExecMainStartTimestamp"


class ModuleError(Exception):
    """Fails the task with this message. ``result`` is added to the task's result."""

    def __init__(self, message, **result):
        super().__init__(message)
        self.result = result


class Host:
    """Runs commands. In check mode, the callers run only those that change nothing."""

    def __init__(self, *, check_mode=False, root="/"):
        self.check_mode, self._root = check_mode, Path(root)

    def path(self, name):
        """Return the file with this absolute name."""
        return self._root / name.lstrip("/")

    def text(self, name):
        """Return the content of a file; "" if there is none."""
        return self.path(name).read_text(encoding="utf-8", errors="replace") if self.path(name).exists() else ""

    def run(self, *argv, env=None):
        """Return the command's CompletedProcess; its exit code is 127 if the program is missing."""
        environment = {**os.environ, "LC_ALL": "C.UTF-8", **(env or {})}
        try:
            return subprocess.run(
                argv, env=environment, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", check=False
            )
        except FileNotFoundError:
            return subprocess.CompletedProcess(
                argv, 127, "", f"{argv[0]} is not installed; run replicad.cluster.deploy"
            )

    def output(self, *argv):
        """Return what the command prints. Raises ModuleError if it fails."""
        done = self.run(*argv)
        if done.returncode:
            raise ModuleError(done.stderr.strip() or f"{argv[0]} ended with exit code {done.returncode}")
        return done.stdout

    @property
    def has_node(self):
        """Whether the node's package is installed."""
        return self.path("/usr/bin/replicad").exists()

    def packages(self):
        """Return the status and the version of each of replicad's packages that has a version in dpkg."""
        shown = self.run("dpkg-query", "--show", "--showformat=${Package} ${db:Status-Status} ${Version}\n", *PACKAGES)
        return {row[0]: (row[1], row[2]) for row in map(str.split, shown.stdout.splitlines()) if len(row) == 3}

    def unit(self):
        """Return properties of the node's unit, and as ``started_s`` when its process began; 0 if it never did."""
        lines = self.output("systemctl", "show", "--timestamp=unix", f"--property={_PROPERTIES}", UNIT).splitlines()
        shown = dict(line.split("=", 1) for line in lines if "=" in line)
        started = shown["ExecMainStartTimestamp"].lstrip("@")
        return {**shown, "started_s": int(started) if started.isdigit() else 0}


def is_supported(version):
    """Return whether a package version is OLDEST_RELEASE or later."""
    return [int(number) for number in re.findall("[0-9]+", version)] >= list(map(int, OLDEST_RELEASE.split(".")))


def run_module(options, work):
    """Run an Ansible module with these options. ``work(host, **params)`` returns its result, or raises ModuleError."""
    from ansible.module_utils.basic import AnsibleModule  # noqa: PLC0415 - the unit tests run without Ansible

    module = AnsibleModule(options, supports_check_mode=True)
    os.umask(0o022)  # with a hardened umask, the service could not enter the directories that we create
    try:
        result = work(Host(check_mode=module.check_mode), **module.params)
    except ModuleError as error:
        module.fail_json(msg=str(error), **error.result)
    if not module._diff:
        result.pop("diff", None)
    module.exit_json(**{"changed": False, "failed": False, **result})  # else each exit code but 0 in "rc" is a failure
