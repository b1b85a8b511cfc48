#!/usr/bin/python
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
  lost: {description: The hosts that the recover playbook replaces., type: list, elements: str, default: []}
  checks_only: {description: Whether to leave the fleet directory unchanged., type: bool, default: false}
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
installs_tokens: {description: Whether the playbook brings the tokens on all nodes up to date., type: bool}
reminders: {description: The warnings that the summary repeats., type: list}
lost_hosts: {description: The hosts whose credentials this run replaces., type: list}
recovery:
  description: The plan of the recover playbook.
  type: dict
  contains:
    survivors: {description: The hosts of the nodes that are not lost., type: list}
    best: {description: The survivor to promote., type: str}
    has_majority: {description: Whether the cluster can continue without accepting data loss., type: bool}
    data_loss: {description: Whether this run or an interrupted one lacked a majority., type: bool}
    unreplaced: {description: The lost hosts that still need new keys., type: list}
    newly_lost: {description: The names of the nodes that no earlier run has begun to replace., type: list}
additions: {description: "The hosts that deploy adds to the cluster, in order.", type: list}
stages: {description: "For each node that is not a voter yet, whether it is C(waiting) or C(joining).", type: dict}
imports: {description: "For each host that has or needs imports, the names of the installed ones.", type: dict}
unlisted_nodes: {description: The cluster's nodes that are missing from the inventory., type: list}
revoked: {description: Fingerprints of the credentials that the cluster no longer uses after this run., type: list}
"""
