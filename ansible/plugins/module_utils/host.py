"""Access to the managed host's commands, packages and replicad unit, using only the standard library."""

from __future__ import annotations

import calendar
import os
import re
import subprocess
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

from .shapes import Json

CONFIG = "/etc/replicad.yaml"
TOKENS = "/etc/replicad/tokens.yaml"
CA = "/etc/replicad/ca.crt"
UNIT = "replicad.service"
RUNTIME = "replicad-runtime"
PACKAGES = (RUNTIME, "replicad", "replicad-cli", "replicad-gateway", "replicad-archive")
BUNDLED_PYTHON = "/usr/lib/replicad/bin/python3"
USAGES = {"serverAuth": "1.3.6.1.5.5.7.3.1", "clientAuth": "1.3.6.1.5.5.7.3.2"}  # RFC 5280, section 4.2.1.12
OLDEST_RELEASE = "0.6"  # the oldest release that can be upgraded with all nodes stopped
PREVIOUS_RELEASE = "0.9"  # the oldest release that can run alongside this one
RUNNING = ("active", "reloading")
_PROPERTIES = (
    "LoadState,ActiveState,SubState,InvocationID,UnitFileState,NeedDaemonReload,StatusText,ExecMainStartTimestamp"
)


class ModuleError(Exception):
    """Fails the task with this message. ``result`` is added to the task's result."""

    def __init__(self, message: str, **result: object) -> None:
        super().__init__(message)
        self.result = result


class StillWaiting(Exception):
    """Ends the module with a progress message, so that its action plugin resumes it with ``state``."""

    def __init__(self, message: str, state: Json) -> None:
        super().__init__(message)
        self.state = state


class Host:
    """Runs commands on the managed host. In check mode, callers must run only read-only commands."""

    def __init__(self, *, check_mode: bool = False, root: str | Path = "/") -> None:
        self.check_mode, self._root = check_mode, Path(root)

    def path(self, name: str) -> Path:
        """Resolve an absolute path against the host's root directory."""
        return self._root / name.lstrip("/")

    def text(self, name: str) -> str:
        """Return the contents of a file, or "" if it does not exist."""
        return self.path(name).read_text(encoding="utf-8", errors="replace") if self.path(name).exists() else ""

    def has_changed(self, name: str, *, since_s: int) -> bool:
        """Return whether a file exists and was modified after this Unix time."""
        return self.path(name).exists() and int(self.path(name).stat().st_mtime) > since_s

    def run(self, *argv: str, env: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
        """Run a command and return its CompletedProcess. The exit code is 127 if the program is missing."""
        environment = {**os.environ, "LC_ALL": "C.UTF-8", **(env or {})}
        try:
            return subprocess.run(
                argv, env=environment, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", check=False
            )
        except FileNotFoundError:
            return subprocess.CompletedProcess(
                argv, 127, "", f"{argv[0]} is not installed; run replicad.cluster.deploy"
            )

    def output(self, *argv: str, env: Mapping[str, str] | None = None) -> str:
        """Run a command and return its standard output. Raises ModuleError if it fails."""
        done = self.run(*argv, env=env)
        if done.returncode:
            raise ModuleError(done.stderr.strip() or f"{argv[0]} exited with code {done.returncode}")
        return done.stdout

    @property
    def has_node(self) -> bool:
        """Whether the replicad package is installed."""
        return self.path("/usr/bin/replicad").exists()

    @property
    def has_systemd(self) -> bool:
        """Whether the host was booted with systemd, as in sd_booted(3)."""
        return self.path("/run/systemd/system").exists()

    @property
    def is_dpkg_interrupted(self) -> bool:
        """Whether dpkg has left entries in its journal."""
        return any(self.path("/var/lib/dpkg/updates").glob("*"))

    def packages(self, names: Iterable[str] = PACKAGES) -> dict[str, tuple[str, str]]:
        """Map each package to its dpkg status and version, omitting packages without a version."""
        shown = self.run("dpkg-query", "--show", "--showformat=${Package} ${db:Status-Status} ${Version}\n", *names)
        return {row[0]: (row[1], row[2]) for row in map(str.split, shown.stdout.splitlines()) if len(row) == 3}

    def unit(self, name: str = UNIT) -> Json:
        """Return a unit's properties and ``started_s``, its process start time (0 if never started)."""
        # --timestamp=unix would need systemd 251.
        lines = self.output("systemctl", "show", f"--property={_PROPERTIES}", name, env={"TZ": "UTC"}).splitlines()
        shown = dict(line.split("=", 1) for line in lines if "=" in line)
        started = re.search(r"[-0-9]{10} [:0-9]{8}", shown.get("ExecMainStartTimestamp", ""))
        return {**shown, "started_s": calendar.timegm(time.strptime(started[0], "%Y-%m-%d %H:%M:%S")) if started else 0}


def version_numbers(version: str) -> list[int]:
    """Return the numbers in a version string, for comparisons."""
    return [int(number) for number in re.findall("[0-9]+", version)]


def is_supported(version: str, *, since: str = PREVIOUS_RELEASE) -> bool:
    """Return whether a package version belongs to the release ``since`` or a later one."""
    return version_numbers(version) >= version_numbers(since)


def run_module(options: Json, work: Callable[..., Mapping[str, object]], *, needs_cryptography: bool = False) -> None:
    """Run an Ansible module with these options. ``work(host, **params)`` returns its result, or raises ModuleError."""
    from ansible.module_utils.basic import AnsibleModule  # noqa: PLC0415 - the unit tests run without Ansible
    from ansible.module_utils.common.respawn import has_respawned, respawn_module  # noqa: PLC0415

    class UnloggedModule(AnsibleModule):  # type: ignore[misc,unused-ignore]
        def log(self, *_args: object, **_kwargs: object) -> None:
            """Keep the arguments out of the host's journal, which may be uploaded to the log.

            Ansible masks a nested ``no_log`` value by searching for it in the ``repr`` of the whole argument, and so
            misses any secret that contains a newline.
            """

    module = UnloggedModule(options, supports_check_mode=True)
    # A task-level ansible_python_interpreter would be overridden by --extra-vars, so respawn instead.
    if needs_cryptography and Path(BUNDLED_PYTHON).exists() and not has_respawned():
        respawn_module(BUNDLED_PYTHON)
    os.umask(0o022)  # with a hardened umask, the service could not enter the directories that we create
    result: Json = {}
    try:
        result.update(work(Host(check_mode=module.check_mode), **module.params))
    except StillWaiting as waiting:
        result = {"progress": str(waiting), "resume": waiting.state}
    except ModuleError as error:
        module.fail_json(msg=str(error), **error.result)
    if not module._diff:
        result.pop("diff", None)
    # Without "failed", Ansible treats any nonzero "rc" as a failure.
    module.exit_json(**{"changed": False, "failed": False, **result})
