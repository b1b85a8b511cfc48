#!/usr/bin/python3
"""Check that a node has the disk space to convert its log of release 0.4."""

from __future__ import annotations

from ..module_utils.host import ModuleError, run_module
from ..module_utils.version4_space import is_version_4, lack_of_space

DOCUMENTATION = r"""
module: check_conversion
short_description: Check the free space for the conversion of a log of release 0.4
description: Uses the same estimate as the node at its first start. Changes nothing. The node may be running.
options:
  data_dir: {description: The data directory., type: str, required: true}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Check the free space for the conversion of the log
  replicad.cluster.check_conversion:
    data_dir: /var/lib/replicad
"""
RETURN = r"""
converts: {description: Whether the log is of release 0.4., type: bool}
"""


def check_conversion(host, *, data_dir):
    log = host.path(data_dir) / "log.db"
    if not is_version_4(log):
        return {"converts": False}
    if lack := lack_of_space(log, log.parent):
        raise ModuleError(
            f"Nothing was changed: this node must convert its log. {lack}. Free some space or enlarge the disk, and"
            " run the playbook again"
        )
    return {"converts": True}


if __name__ == "__main__":
    run_module({"data_dir": {"type": "str", "required": True}}, check_conversion)
