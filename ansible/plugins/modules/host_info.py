#!/usr/bin/python3
"""Report what a host has of replicad."""

from __future__ import annotations

import shutil

from ..module_utils.host import CA, CONFIG, run_module
from ..module_utils.id_key import GATEWAY_ID_KEY, id_key_fingerprint

DOCUMENTATION = r"""
module: host_info
short_description: Report the packages, the configuration and the unit of a host
description: Changes nothing. The host needs no package of replicad.
options:
  data_dir: {description: The data directory., type: str, required: true}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Read the state of the host
  replicad.cluster.host_info:
    data_dir: /var/lib/replicad
  register: replicad_host
"""
RETURN = r"""
versions: {description: The version of each installed package of replicad., type: dict}
config: {description: The text of the node's configuration; empty without one., type: str}
ca: {description: The text of the node's CA bundle; empty without one., type: str}
gateway_id_key: {description: The fingerprint of the gateway's id key; empty without one., type: str}
unit: {description: The ActiveState of the node's unit., type: str}
has_unit: {description: Whether that unit is installed., type: bool}
status_text: {description: The unit's status line., type: str}
has_firewall: {description: Whether replicad-firewall.service is installed., type: bool}
has_log: {description: Whether the data directory has a log., type: bool}
free: {description: The free space of its disk in percent; missing without the directory., type: int}
"""


def host_info(host, *, data_dir):
    unit, directory = host.unit(), host.path(data_dir)
    info = {
        "versions": {name: version for name, (status, version) in host.packages().items() if status == "installed"},
        "config": host.text(CONFIG),
        "ca": host.text(CA),
        "gateway_id_key": id_key_fingerprint(host.text(GATEWAY_ID_KEY)),
        "unit": unit["ActiveState"],
        "has_unit": unit["LoadState"] == "loaded",
        "status_text": unit["StatusText"],
        "has_firewall": host.path("/etc/systemd/system/replicad-firewall.service").exists(),
        "has_log": (directory / "log.db").exists(),
    }
    if directory.exists():
        disk = shutil.disk_usage(directory)
        info["free"] = 100 * disk.free // (disk.used + disk.free)  # without root's reserve, as df counts
    return info


if __name__ == "__main__":
    run_module({"data_dir": {"type": "str", "required": True}}, host_info)
