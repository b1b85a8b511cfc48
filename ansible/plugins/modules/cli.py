#!/usr/bin/python3
"""Run replicad-cli on the host without showing the token in a command line, log or file."""

from __future__ import annotations

import json
import os

from ansible.module_utils.basic import AnsibleModule

DOCUMENTATION = r"""
module: cli
short_description: Run replicad-cli
description:
  - Runs the command with C(--output json). The token is passed in the environment, which only root can read.
  - Check mode runs only O(read_only) commands.
options:
  arguments:
    description: The command and its options.
    type: list
    elements: str
    required: true
  addresses:
    description: Nodes to connect to, as HOST:PORT. Leave it empty for a command that needs no node.
    type: list
    elements: str
    default: []
  ca:
    description: CA bundle on the host.
    type: str
    default: ""
  token:
    description: Token of the caller.
    type: str
    default: ""
  read_only:
    description: Whether the command changes nothing.
    type: bool
    default: false
  success_codes:
    description:
      - Exit codes that count as success.
      - C(status) exits with 12 if the nodes answer but posts cannot commit; RV(objects) has their status.
    type: list
    elements: int
    default: [0, 12]
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Read the status of the cluster
  replicad.cluster.cli:
    arguments: [status]
    addresses: ["log-1.example.org:50052"]
    ca: /etc/replicad/ca.crt
    token: "{{ replicad_operator_token }}"
    read_only: true
  register: answer
"""
RETURN = r"""
rc:
  description: Exit code.
  type: int
objects:
  description: The JSON objects that the command printed.
  type: list
error:
  description: The error object with code, name, message and remedy; empty on success.
  type: dict
"""

OPTIONS = {
    "arguments": {"type": "list", "elements": "str", "required": True},
    "addresses": {"type": "list", "elements": "str", "default": []},
    "ca": {"type": "str", "default": ""},
    "token": {"type": "str", "default": "", "no_log": True},
    "read_only": {"type": "bool", "default": False},
    "success_codes": {"type": "list", "elements": "int", "default": [0, 12]},
}


def objects(text):
    """Return the JSON objects among the lines."""
    found = []
    for line in text.splitlines():
        try:
            value = json.loads(line)
        except ValueError:
            continue
        if isinstance(value, dict):
            found.append(value)
    return found


def main():
    module = AnsibleModule(OPTIONS, supports_check_mode=True)
    params = module.params
    if module.check_mode and not params["read_only"]:
        module.exit_json(changed=True, rc=0, objects=[], error={}, skipped=True, msg="not run in check mode")
    program = module.get_bin_path("replicad-cli", required=True)
    given = {
        "AUTH_TOKEN": params["token"],
        "REPLICAD_CA": params["ca"],
        "REPLICAD_ADDRESS": ",".join(params["addresses"]),
    }
    # The command inherits this process's environment. An empty value would count as a token.
    os.environ.update({name: value for name, value in given.items() if value})
    rc, out, err = module.run_command([program, *params["arguments"], "--output", "json"])
    found, errors = objects(out), objects(err)
    error = errors[-1] if errors else {}
    result = {"changed": not params["read_only"], "rc": rc, "objects": found, "error": error}
    if rc not in params["success_codes"]:
        reason = error.get("message") or err.strip() or f"exit code {rc}"
        remedy = error.get("remedy")
        module.fail_json(
            msg=f"replicad-cli {params['arguments'][0]}: {reason}{f'; {remedy}' if remedy else ''}", **result
        )
    # Without failed=False, Ansible treats any exit code except 0 as a failure.
    module.exit_json(failed=False, **result)


if __name__ == "__main__":
    main()
