#!/usr/bin/python
"""Report the state of replicad on a host."""

from __future__ import annotations

import re
import shutil

from ..module_utils import credentials, tls
from ..module_utils.data_dir import data_dir_of, log_end_of, log_id_of, recovering_size
from ..module_utils.erasures import OLD_ARCHIVER_FILE, OLD_NODE_FILE, erasure_keys_in
from ..module_utils.host import CA, CONFIG, TOKENS, Host, run_module
from ..module_utils.id_key import GATEWAY_ID_KEY, id_key_fingerprint
from ..module_utils.imports import installed_imports
from ..module_utils.paths import data_dir_problem, directory_problem
from ..module_utils.shapes import Survey
from ..module_utils.system import system_problem

DOCUMENTATION = r"""
module: host_info
short_description: Report a host's replicad packages, configuration and unit state
description: This module is read-only and works even if replicad is not installed.
options:
  data_dir: {description: The data directory., type: str, required: true}
  archive_dir: {description: The archiver's directory., type: str, default: ""}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Inspect the host
  replicad.cluster.host_info:
    data_dir: /var/lib/replicad
  register: replicad_host
"""
RETURN = r"""
versions: {description: The version of each installed replicad package., type: dict}
unpacked: {description: "The packages that have files on the host, even if incompletely installed.", type: list}
held: {description: The packages that are on hold., type: list}
architecture: {description: "The Debian architecture, such as amd64.", type: str}
system_problem: {description: Why the operating system is not supported; empty if it is., type: str}
config: {description: The contents of the node's configuration file; empty if it is missing., type: str}
ca: {description: The contents of the node's CA bundle; empty if it is missing., type: str}
certificates: {description: "The C(node) and C(gateway) certificates on disk, and the one C(served).", type: dict}
network_mounts: {description: The mount points of network file systems., type: list}
gateway_id_key: {description: The fingerprint of the gateway's ID key; empty if there is no key., type: str}
archiver_erasure_keys: {description: The erasure keys that the archiver trusts., type: list}
order_files: {description: "Whether each erasure order file from release 0.6 contains orders, by path.", type: dict}
unit: {description: The ActiveState of the node's unit., type: str}
has_unit: {description: Whether that unit is installed., type: bool}
status_text: {description: The unit's status line., type: str}
has_firewall: {description: Whether replicad-firewall.service is installed., type: bool}
has_heartbeat: {description: Whether the playbooks have set up heartbeats on the host., type: bool}
has_rules: {description: Whether the playbooks have set up rules on the host., type: bool}
has_key: {description: Whether the node has a signing key., type: bool}
has_log: {description: Whether the data directory contains a log., type: bool}
recovering_size: {description: "The log's size if the node is empty or recovering, and otherwise null.", type: int}
log_id: {description: "The log ID; empty if no log has started, and C(unknown) if it is unreadable.", type: str}
log_end: {description: The log's size and last epoch; empty if it has no readable records., type: dict}
restore_marker: {description: The backup's checksum and the new log ID during a restore., type: list}
principals: {description: "The name of each installed token, by fingerprint.", type: dict}
revoked: {description: "The fingerprints of revoked tokens, CAs and erasure keys.", type: list}
clients: {description: "Credential fingerprints for the gateway, archiver, auditor and journal uploader.", type: dict}
client_addresses: {description: The node addresses that the gateway and the archiver use., type: dict}
imports: {description: "The scheduled imports that the playbooks have set up, by name.", type: dict}
data_dir_problem: {description: Why the node cannot use O(data_dir); empty if it can., type: str}
archive_dir_problem: {description: Why the archiver cannot use O(archive_dir); returned only if it is set., type: str}
free: {description: The percentage of free space on the data disk; returned only if O(data_dir) exists., type: int}
"""
OPTIONS = {"data_dir": {"type": "str", "required": True}, "archive_dir": {"type": "str", "default": ""}}
ARCHIVER_SETTINGS = "/etc/replicad-archive/environment"
NETWORK_FILE_SYSTEMS = "nfs4?|cifs|smb3|ceph|fuse.glusterfs|fuse.sshfs"
NO_UNIT = {"ActiveState": "inactive", "LoadState": "not-found", "StatusText": ""}


def host_info(host: Host, *, data_dir: str, archive_dir: str) -> Survey:
    unit = host.unit() if host.has_systemd else NO_UNIT
    packages = host.packages()
    architecture = host.run("dpkg", "--print-architecture").stdout.strip()
    directory = host.path(data_dir)
    configured_dir = host.path(data_dir_of(host.text(CONFIG)) or data_dir)
    order_files = [name for name in (OLD_NODE_FILE, OLD_ARCHIVER_FILE) if host.path(name).exists()]
    info: Survey = {
        "versions": {name: version for name, (status, version) in packages.items() if status == "installed"},
        "unpacked": [name for name, (status, _) in packages.items() if status != "config-files"],
        "held": re.findall(r"(?m)^(\S+)\s+hold$", host.run("dpkg", "--get-selections", "replicad*").stdout),
        "architecture": architecture,
        "system_problem": system_problem(host, architecture),
        "config": host.text(CONFIG),
        "ca": host.text(CA),
        "certificates": {
            "node": "\n".join(tls.certificates_in(host.text("/etc/replicad/tls.crt"))),
            "gateway": "\n".join(tls.certificates_in(host.text("/etc/replicad-gateway/tls.crt"))),
            "served": tls.served_certificate(host.text(CONFIG)),
        },
        "network_mounts": re.findall(rf"(?m)^\S+ (\S+) (?:{NETWORK_FILE_SYSTEMS}) ", host.text("/proc/mounts")),
        "gateway_id_key": id_key_fingerprint(host.text(GATEWAY_ID_KEY)),
        "archiver_erasure_keys": erasure_keys_in(host.text(ARCHIVER_SETTINGS)),
        "order_files": {name: bool(host.text(name).strip()) for name in order_files},
        "unit": unit["ActiveState"],
        "has_unit": unit["LoadState"] == "loaded",
        "status_text": unit["StatusText"],
        "has_firewall": host.path("/etc/systemd/system/replicad-firewall.service").exists(),
        "has_heartbeat": "Written by Ansible" in host.text("/etc/replicad-heartbeat/environment"),
        "has_rules": "Written by Ansible" in host.text("/etc/replicad-rules/environment"),
        "has_key": host.path("/etc/replicad/node.key").exists(),
        "has_log": (directory / "log.db").exists(),
        "recovering_size": recovering_size(directory / "log.db"),
        "log_id": log_id_of(configured_dir / "log.db") or log_id_of(directory / "log.db"),
        "log_end": log_end_of(directory / "log.db"),
        "restore_marker": host.text("/etc/replicad/restore.sha256").split(),
        "principals": credentials.principals_of(host.text(TOKENS)),
        "revoked": sorted(credentials.revoked_credentials(host)),
        "clients": _clients(host),
        "client_addresses": _client_addresses(host),
        "imports": installed_imports(host),
        "data_dir_problem": data_dir_problem(host, data_dir),
    }
    if archive_dir:
        problem = directory_problem(host, archive_dir, variable="replicad_archive_target", user="replicad-archive")
        info["archive_dir_problem"] = problem
    if directory.exists():
        disk = shutil.disk_usage(directory)
        info["free"] = 100 * disk.free // (disk.used + disk.free)  # like df, excludes blocks reserved for root
    return info


def _clients(host: Host) -> dict[str, str]:
    """Return a fingerprint that identifies the cluster of each client service on the host, by inventory group."""
    clients = {
        "gateways": credentials.bundle_fingerprint(host.text("/etc/replicad-gateway/ca.crt")),
        "archivers": credentials.bundle_fingerprint(host.text("/etc/replicad-archive/ca.crt")),
        "auditors": credentials.bundle_fingerprint(host.text("/etc/replicad-checkpoint/ca.crt")),
    }
    if match := re.search(
        "URL=https://journal:([^@]+)@", host.text("/etc/systemd/journal-upload.conf.d/replicad.conf")
    ):
        clients["journals"] = credentials.principal_fingerprint({"token": match[1]})
    return {group: fingerprint for group, fingerprint in clients.items() if fingerprint}


def _client_addresses(host: Host) -> dict[str, list[str]]:
    files = {"gateways": "/etc/default/replicad-gateway", "archivers": ARCHIVER_SETTINGS}
    addresses = {}
    for group, file in files.items():
        if match := re.search(r"Written by Ansible.*\nREPLICAD_ADDRESS=(.+)", host.text(file)):
            addresses[group] = match[1].split(",")
    return addresses


if __name__ == "__main__":
    run_module(OPTIONS, host_info)
