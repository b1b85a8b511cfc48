"""Filters for the scheduled imports. Each takes Ansible's ``groups`` and ``hostvars``."""

from __future__ import annotations

import shlex
import time
from collections.abc import Callable
from datetime import UTC, datetime

from ..module_utils.imports import HEADING, IMPORT_CA, service_of
from ..module_utils.shapes import Groups, HostVars, Json
from ..plugin_utils.imports import Import, duration_s, imports_of
from .nodes import gateways


def import_principals(groups: Groups, hostvars: HostVars, fleet_dir: str) -> list[Json]:
    """Return a tokens file entry for each import with a token. The template reads ``file``, which may be encrypted."""
    files = [(entry, entry.token_file(fleet_dir)) for entry in imports_of(groups, hostvars)]
    return [
        {"name": entry.principal, "roles": ["writer"], "streams": [entry.stream], "file": str(file)}
        for entry, file in files
        if file.exists()
    ]


def host_imports(groups: Groups, hostvars: HostVars, host: str, fleet_dir: str) -> list[Json]:
    """Return a host's imports. Their ``settings`` are secret, and lack only the token, which is in ``token_file``."""
    return [
        {
            "name": entry.name,
            "groups": entry.groups,
            "is_bucket": entry.is_bucket,
            "needs_public_cas": entry.heartbeat_url.startswith("https") or "REPLICAD_HTTP" in entry.environment,
            "token_file": str(entry.token_file(fleet_dir)),
            "settings": _settings(entry, gateway_url(entry, groups, hostvars), fleet_dir),
        }
        for entry in imports_of(groups, hostvars)
        if entry.host == host
    ]


def gateway_url(entry: Import, groups: Groups, hostvars: HostVars) -> str:
    """Return the URL that an import posts to, preferably on its own host, or "" if no gateway's URL is known."""
    lost = groups.get("_replicad_lost", ())
    hosts = sorted(groups.get("replicad_gateways", ()), key=lambda host: (host in lost, host != entry.host))
    addresses = gateways({"replicad_gateways": hosts}, hostvars)
    return entry.environment.get("REPLICAD_HTTP", f"https://{addresses[0]}" if addresses else "")


def restore_time_files(groups: Groups, hostvars: HostVars, fleet_dir: str) -> list[str]:
    """Return the files in which to record the time of a loss of records."""
    entries = [entry for entry in imports_of(groups, hostvars) if entry.token_file(fleet_dir).exists()]
    return [str(entry.restore_time_file(fleet_dir)) for entry in entries]


def _settings(entry: Import, url: str, fleet_dir: str) -> str:
    restore_time = entry.restore_time_file(fleet_dir)
    # By default, the IDs of a directory's records would depend on the host's name.
    source = [] if entry.is_bucket else ["--source", entry.principal]
    options = ["--stream", entry.stream, *source, *entry.options]
    settings = {
        "REPLICAD_HTTP": url,
        "REPLICAD_CA": IMPORT_CA,
        "REPLICAD_IMPORT_FROM": entry.source,
        "REPLICAD_IMPORT_OPTIONS": " ".join(map(_systemd_word, options)),
        "REPLICAD_IMPORT_LOOK_BACK": entry.look_back,
        "REPLICAD_IMPORT_RESTORED_AT": restore_time.read_text().strip() if restore_time.exists() else "",
        "REPLICAD_HEARTBEAT_URL": entry.heartbeat_url,
        **dict(sorted(entry.environment.items())),
    }
    lines = [f"{name}={shlex.quote(value)}\n" for name, value in settings.items()]
    return f"{HEADING}{entry.host}\n# Changes are overwritten by the next run.\n{''.join(lines)}"


def _systemd_word(argument: str) -> str:
    """Quote an argument for a variable that systemd splits. Unlike a shell, it unescapes within any kind of quotes."""
    escaped = argument.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'


def import_problems(groups: Groups, hostvars: HostVars) -> list[str]:
    """Return a line for each import that does not work, according to the surveys of the hosts in this run."""
    problems = []
    for entry in imports_of(groups, hostvars):
        survey = hostvars[entry.host].get("replicad_host") if entry.host in hostvars else None
        if not survey:
            continue
        installed = survey.get("imports", {}).get(entry.name)
        if "error" in survey:
            problem = f"{entry.host} is unreachable over SSH"
        elif not installed or installed["timer"] != "active":
            problem = f"it is not scheduled on {entry.host}; run replicad.cluster.deploy"
        elif installed["service"] == "failed":
            problem = f"its last run failed; on {entry.host}, check journalctl -u {service_of(entry.name)}"
        else:
            continue
        problems.append(f"import {entry.name}: {problem}")
    return problems


def refetch_steps(groups: Groups, hostvars: HostVars, newest_ms: int) -> list[str]:
    """Return the commands that import what the cluster may have lost after its newest surviving record."""
    newest_s = newest_ms / 1000 or time.time()
    steps = []
    for entry in imports_of(groups, hostvars):
        # A later run may have been catching up, and then stored objects as old as the look-back period.
        since = datetime.fromtimestamp(newest_s - duration_s(entry.look_back), UTC)
        steps.append(
            f"The import {entry.name} does not fetch lost or skipped events by itself. This command does, but it also"
            f" brings back erased events that are no longer in the log. As root on {entry.host}:"
            f" replicad-import {entry.name} --modified-since {since:%Y-%m-%dT%H:%M:%SZ}"
        )
    return steps


class FilterModule:
    """Registers the filters with Ansible."""

    def filters(self) -> dict[str, Callable[..., object]]:
        filters = (import_principals, host_imports, import_problems, refetch_steps, restore_time_files)
        return {function.__name__: function for function in filters}
