#!/usr/bin/python3
"""The documentation of plugins/action/fleet_token.py."""

DOCUMENTATION = r"""
module: fleet_token
short_description: Create a file with a random token or id key on the controller
description: An existing file is never replaced. The token is not returned.
options:
  path: {description: The file., type: path, required: true}
  kind: {description: What to create., type: str, choices: [token, id_key], default: token}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Create the operator's token
  replicad.cluster.fleet_token:
    path: "{{ replicad_fleet_dir }}/operator.token"
"""
