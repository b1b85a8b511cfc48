"""The list of missing safeguards that the deploy playbook ends with."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import PurePosixPath
from urllib.parse import urlsplit

from ..module_utils.shapes import Groups, HostVars, Variables
from ..plugin_utils.imports import imports_of
from .checks import listed
from .nodes import parse_config


def missing_safeguards(
    groups: Groups, hostvars: HostVars, *, timestamps: object, retention: object, heartbeat: object, auditor: object
) -> list[str]:
    """Return a line for each missing safeguard. The keyword arguments are true if that feature is configured."""
    lines = []
    archivers = groups.get("replicad_archivers", [])
    if not any(_is_outside(host, groups, hostvars) for host in archivers):
        reason = "the archive is on a node's own disk" if archivers else "there is no archive"
        lines.append(
            f"A copy outside the nodes: {reason}. Add another host to replicad_archivers, or use a bucket as"
            " replicad_archive_target."
        )
    if not timestamps:
        risk = "only the auditor host detects a rewrite" if auditor else "root can rewrite the log undetected"
        lines.append(f"Outside timestamps: {risk}. Set replicad_timestamp_urls.")
    if not retention:
        lines.append("Retention: the log grows until the disks are full. Set replicad_retention.")
    if not heartbeat and not groups.get("replicad_scrapers"):
        lines.append(
            "Alerting: nobody learns of a failure. Set replicad_heartbeat_url, or add a Prometheus host to"
            " replicad_scrapers."
        )
    if unwatched := [entry.name for entry in imports_of(groups, hostvars) if not entry.heartbeat_url]:
        lines.append(
            f"Import alerts: nobody learns of a failure of {listed(unwatched)}. Set heartbeat_url in replicad_imports."
        )
    return lines


def _is_outside(archiver: str, groups: Groups, hostvars: HostVars) -> bool:
    """Return whether the archiver's files would survive the loss of all nodes' hosts."""
    variables = hostvars[archiver]
    survey = variables.get("replicad_host", {})
    node_names = {name for node in groups["replicad"] for name in _names(node, hostvars[node])}
    # The configuration reveals a node that the inventory lists under a second name.
    config = survey.get("config", "")
    node_configs = [hostvars[node].get("replicad_host", {}).get("config") for node in groups["replicad"]]
    is_node = archiver in groups["replicad"] or bool(parse_config(config) and config in node_configs)

    target = variables.get("replicad_archive_target", "/var/lib/replicad-archive")
    if not target.startswith("s3://"):
        return not is_node or any(map(PurePosixPath(target).is_relative_to, survey.get("network_mounts", [])))
    environment = variables.get("replicad_archive_environment", {})
    server = urlsplit(environment.get("AWS_ENDPOINT_URL_S3") or environment.get("AWS_ENDPOINT_URL", "")).hostname
    if server in ("localhost", "127.0.0.1", "::1"):
        return not is_node
    return server not in node_names


def _names(host: str, variables: Variables) -> list[str]:
    return [host, variables.get("ansible_host", host), variables.get("replicad_address", host)]


class FilterModule:
    """Registers the filters with Ansible."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"missing_safeguards": missing_safeguards}
