#!/usr/bin/python
"""Documentation stub. The module is implemented in plugins/action/tls_keys.py."""

DOCUMENTATION = r"""
module: tls_keys
short_description: Record or revoke TLS keys in the fleet directory
description:
  - With O(certificate), records a node's new key, and fails if that key has been revoked.
  - Otherwise, revokes the keys of removed nodes, and those that the nodes in the play no longer use.
options:
  directory: {description: The fleet directory., type: str, required: true}
  node: {description: The node that O(certificate) is for., type: str}
  certificate: {description: A PEM certificate that is about to be installed., type: str}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Revoke the unused keys
  replicad.cluster.tls_keys:
    directory: "{{ replicad_fleet_dir }}"
"""
RETURN = r"""
revoked: {description: The fingerprints for the nodes' configurations; not returned with O(certificate)., type: list}
"""
