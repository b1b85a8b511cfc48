#!/usr/bin/python
"""Documentation stub. The module is implemented in plugins/action/fleet_node.py."""

DOCUMENTATION = r"""
module: fleet_node
short_description: Update a node's record in the fleet directory on the controller
description: Node records store the public keys that every configuration lists, and the state of any unfinished change.
options:
  directory: {description: The fleet directory., type: str, required: true}
  node: {description: Name of the node., type: str, required: true}
  event: {description: The event to record; see plugins/plugin_utils/fleet.py., type: str, required: true}
  value: {description: "The key, addresses or log size, depending on the event.", type: raw}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Record the node as a voter
  replicad.cluster.fleet_node:
    directory: "{{ replicad_fleet_dir }}"
    node: node-4
    event: voting
"""
