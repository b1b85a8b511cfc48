#!/usr/bin/python
"""Find out whether a service still runs with its previous settings."""

from __future__ import annotations

from ..module_utils.host import Host, run_module
from ..module_utils.shapes import Json

DOCUMENTATION = r"""
module: service_info
short_description: Report whether a service has started before its settings were written
description: This finds the restart that an interrupted playbook still owes.
options:
  name: {description: The unit., type: str, required: true}
  files: {description: The files that the unit reads only when it starts., type: list, elements: str, required: true}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Check whether the gateway uses its current settings
  replicad.cluster.service_info:
    name: replicad-gateway.service
    files: [/etc/default/replicad-gateway]
"""
RETURN = r"""
outdated: {description: Whether one of the files is newer than the process., type: bool}
"""
OPTIONS = {"name": {"type": "str", "required": True}, "files": {"type": "list", "elements": "str", "required": True}}


def service_info(host: Host, *, name: str, files: list[str]) -> Json:
    unit = host.unit(name)
    return {"outdated": any(host.has_changed(file, since_s=unit["started_s"]) for file in files)}


if __name__ == "__main__":
    run_module(OPTIONS, service_info)
