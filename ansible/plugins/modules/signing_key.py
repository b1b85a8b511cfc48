#!/usr/bin/python
"""Create a node's signing key if it does not exist."""

from __future__ import annotations

from ..module_utils.host import Host, run_module
from ..module_utils.shapes import Json

DOCUMENTATION = r"""
module: signing_key
short_description: Create a node's signing key and return its public key
description: An existing key is never replaced.
options:
  node: {description: Name of the node., type: str, required: true}
  path: {description: The key file., type: str, required: true}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Create the signing key
  replicad.cluster.signing_key:
    node: node-1
    path: /etc/replicad/node.key
"""
RETURN = r"""
public_key: {description: The public key; empty in check mode if the key or the packages are missing., type: str}
"""


def signing_key(host: Host, *, node: str, path: str) -> Json:
    is_new = not host.path(path).exists()
    if host.check_mode and (is_new or not host.has_node):
        return {"changed": is_new, "public_key": ""}
    if is_new:
        host.output("replicad-cli", "keys", "generate", node, "--out", path)
    return {"changed": is_new, "public_key": host.output("replicad-cli", "keys", "show", path, "--node", node).strip()}


if __name__ == "__main__":
    run_module({"node": {"type": "str", "required": True}, "path": {"type": "str", "required": True}}, signing_key)
