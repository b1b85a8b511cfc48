#!/usr/bin/python
"""Run replicad-cli on the host without exposing the token in a command line, log or file."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from ..module_utils.cluster import Cluster
from ..module_utils.host import CA, Host, ModuleError, StillWaiting, run_module
from ..module_utils.shapes import Json
from ..module_utils.waiting import RESUME, Waiter

DOCUMENTATION = r"""
module: cli
short_description: Run replicad-cli
description:
  - Runs the command with C(--output json). The token is passed in the environment, which only root can read.
  - Check mode runs only O(read_only) commands.
options:
  arguments: {description: The command and its options., type: list, elements: str, required: true}
  addresses:
    description: Nodes to connect to, as HOST:PORT. Leave empty for commands that run offline.
    type: list
    elements: str
    default: []
  ca: {description: CA bundle on the host., type: str, default: /etc/replicad/ca.crt}
  token: {description: The token to authenticate with., type: str, default: ""}
  read_only: {description: Whether the command is read-only., type: bool, default: false}
  success_codes:
    description:
      - Exit codes that count as success.
      - C(status) exits with 12 if posts cannot commit or the log has forked; RV(objects) still lists the nodes.
    type: list
    elements: int
    default: [0, 12]
  background:
    description: Detach a long command from the SSH session, and show its progress until it ends. Requires root.
    type: bool
    default: false
  wait:
    description: With O(background), V(false) returns RV(job) at once. A later task passes that as O(resume) to wait.
    type: bool
    default: true
  resume: {description: The state of a wait in progress. Normally set by the action plugin., type: dict}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Read the consumers
  replicad.cluster.cli:
    arguments: [consumers]
    addresses: ["node-1.example.org:50052"]
    token: "{{ replicad_operator_token }}"
    read_only: true
  register: result
"""
RETURN = r"""
rc: {description: Exit code., type: int}
objects: {description: The JSON objects that the command printed., type: list}
error: {description: "The error object with code, name, message and remedy; empty on success.", type: dict}
job: {description: Identifies the command if O(wait) is false., type: dict}
notes: {description: The notes and warnings that the command printed., type: list}
"""
OPTIONS = {
    "arguments": {"type": "list", "elements": "str", "required": True},
    "addresses": {"type": "list", "elements": "str", "default": []},
    "ca": {"type": "str", "default": CA},
    "token": {"type": "str", "default": "", "no_log": True},
    "read_only": {"type": "bool", "default": False},
    "success_codes": {"type": "list", "elements": "int", "default": [0, 12]},
    "background": {"type": "bool", "default": False},
    "wait": {"type": "bool", "default": True},
    **RESUME,
}


def cli(
    host: Host,
    *,
    arguments: list[str],
    read_only: bool,
    success_codes: list[int],
    background: bool = False,
    wait: bool = True,
    resume: Json | None = None,
    **access: Any,
) -> Json:
    if host.check_mode and not read_only:
        return {"changed": True, "rc": 0, "objects": [], "error": {}, "skipped": True, "msg": "not run in check mode"}
    if background and not wait:
        waiter = Waiter(slice_s=0)
        with suppress(StillWaiting, ModuleError):  # the task that waits reports any error
            Cluster(host, **access, waiter=waiter).call(*arguments, background=True)
        return {"changed": not read_only, "job": waiter.state}
    cluster = Cluster(host, **access, waiter=Waiter(resume))
    return {"changed": not read_only, **cluster.call(*arguments, success_codes=success_codes, background=background)}


if __name__ == "__main__":
    run_module(OPTIONS, cli)
