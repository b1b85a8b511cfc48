#!/usr/bin/python
"""Write the policy and settings of replicad-checkpoint.service."""

from __future__ import annotations

import difflib
import os
import re
from hashlib import sha256

from ..module_utils.host import Host, run_module
from ..module_utils.shapes import Json

DOCUMENTATION = r"""
module: auditor
short_description: Write an auditor host's policy and settings
description:
  - O(policy), O(keep) and O(erased) determine what the check tolerates. Once the host has a policy or a saved
    checkpoint, they change only if they are listed in O(accept).
  - Keeps a copy of each replaced policy, and never changes the saved checkpoint.
options:
  addresses: {description: The HOST:PORT of all nodes., type: list, elements: str, required: true}
  policy: {description: The cluster's current policy., type: str, required: true}
  keep: {description: REPLICAD_KEEP. Empty leaves the host's value., type: str, default: ""}
  erased: {description: REPLICAD_ERASED. Empty leaves the host's value., type: str, default: ""}
  accept: {description: What may change., type: list, elements: str, choices: [policy, keep, erased], default: []}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Replace the policy after a key rotation
  replicad.cluster.auditor:
    addresses: ["node-1:50052", "node-2:50052", "node-3:50052"]
    policy: "{{ lookup('ansible.builtin.file', 'log.policy', rstrip=false) }}"
    accept: [policy]
"""
RETURN = r"""
notes: {description: "Each difference from the host's values, and whether it was applied.", type: list}
"""
OPTIONS = {
    "addresses": {"type": "list", "elements": "str", "required": True},
    "policy": {"type": "str", "required": True},
    "keep": {"type": "str", "default": ""},
    "erased": {"type": "str", "default": ""},
    "accept": {"type": "list", "elements": "str", "choices": ["policy", "keep", "erased"], "default": []},
}
SETTINGS = "/etc/default/replicad-checkpoint"
CA = "/etc/replicad-checkpoint/ca.crt"
POLICY = "/etc/replicad-checkpoint/policy"
STATE = "/var/lib/replicad-checkpoint/checkpoint"


def auditor(host: Host, *, addresses: list[str], policy: str, keep: str, erased: str, accept: list[str]) -> Json:
    old_policy = host.text(POLICY)
    is_new = not old_policy and not host.path(STATE).exists()
    notes = []

    def may_change(name: str, old: str, new: str) -> bool:
        if new in ("", old):
            return False
        if is_new:
            return True
        lines = "\n".join(line for line in difflib.ndiff(old.splitlines(), new.splitlines()) if line[0] in "+-")
        if name in accept:
            notes.append(f"Accepted this change to `{name}`:\n{lines}")
        else:
            remedy = f"If you expected it, run again with -e replicad_auditor_accept={name}"
            notes.append(f"WARNING - this change to `{name}` was not applied. {remedy}\n{lines}")
        return name in accept

    settings = _with_value(host.text(SETTINGS), "REPLICAD_ADDRESS", ",".join(addresses))
    settings = _with_value(settings, "REPLICAD_CA", CA)
    for name, value in (("keep", keep), ("erased", erased)):
        variable = f"REPLICAD_{name.upper()}"
        if may_change(name, _value_of(settings, variable), value):
            settings = _with_value(settings, variable, value)
    changed = _write(host, SETTINGS, settings)
    if may_change("policy", old_policy, policy):
        if old_policy:  # older checkpoints and receipts need it
            _write(host, f"{POLICY}.{sha256(old_policy.encode()).hexdigest()[:16]}", old_policy)
        changed |= _write(host, POLICY, policy)
    return {"changed": changed, "notes": notes}


def _assignment(variable: str) -> re.Pattern[str]:
    return re.compile(rf"(?m)^[ \t]*{variable}[ \t]*=(.*)$")


def _value_of(settings: str, variable: str) -> str:
    """Return the value that systemd would use, or ""."""
    values: list[str] = _assignment(variable).findall(settings)
    return values[-1].strip(" \t\"'") if values else ""


def _with_value(settings: str, variable: str, value: str) -> str:
    """Set one variable, preserving the other lines because the auditor may have edited them."""
    line = f"{variable}={value}"
    replaced, count = _assignment(variable).subn(lambda _: line, settings)
    return replaced if count else f"{settings.rstrip()}\n{line}\n"


def _write(host: Host, name: str, text: str) -> bool:
    """Replace a file atomically, because the timer may fire at any time. Return whether it changed."""
    changed = host.text(name) != text
    if changed and not host.check_mode:
        new = host.path(f"{name}.new")
        with new.open("w", encoding="utf-8") as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        new.replace(host.path(name))
    return changed


if __name__ == "__main__":
    run_module(OPTIONS, auditor)
