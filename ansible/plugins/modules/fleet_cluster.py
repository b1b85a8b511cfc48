#!/usr/bin/python
"""Documentation stub. The module is implemented in plugins/action/fleet_cluster.py."""

DOCUMENTATION = r"""
module: fleet_cluster
short_description: Record the current CA bundle, the log ID and the policy in the fleet directory
description: Updates the cluster.yml that the preflight check has created.
options:
  directory: {description: The fleet directory., type: str, required: true}
  log_id: {description: The log ID. An empty string lets the next deployment start a new log., type: str}
  policy: {description: The output of `replicad-cli policy`. Earlier policies are kept., type: str}
  recovered: {description: Whether a recovery has just been completed., type: bool, default: false}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Record the log ID
  replicad.cluster.fleet_cluster:
    directory: "{{ replicad_fleet_dir }}"
    log_id: 1f2e3d4c5b6a7988
"""
