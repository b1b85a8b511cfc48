#!/usr/bin/python3
"""Documentation stub. The module is implemented in plugins/action/preflight.py."""

DOCUMENTATION = r"""
module: preflight
short_description: Check that the inventory, the fleet directory and the hosts describe the same cluster
description:
  - Runs on the controller. Use it through the preflight tasks of the replicad role.
  - If the check passes, records the cluster in the fleet directory and creates the secrets that the playbook needs.
options:
  playbook: {description: The name of the playbook., type: str, required: true}
  hosts: {description: The result of M(replicad.cluster.survey) for each host., type: dict, required: true}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Run the preflight check
  ansible.builtin.import_role:
    name: replicad.cluster.replicad
    tasks_from: preflight
"""
RETURN = r"""
new_log: {description: Whether this run may start a new log., type: bool}
erasure_keys: {description: The public erasure keys for the nodes and archivers., type: list}
revoked_tls_keys: {description: The fingerprints of all revoked TLS keys., type: list}
unused_tls_keys: {description: The revoked TLS keys that no node still uses., type: list}
unlisted_nodes: {description: The cluster's nodes that are missing from the inventory., type: list}
revoked: {description: Fingerprints of the credentials that the cluster no longer uses after this run., type: list}
"""
