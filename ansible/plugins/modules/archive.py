#!/usr/bin/python
"""Run `replicad-archive restore --newest` with the fleet's policies and keys."""

from __future__ import annotations

import json
import re
import shutil
import tempfile
from pathlib import Path
from typing import Any

from ..module_utils.background import run_in_background
from ..module_utils.cluster import command_result
from ..module_utils.host import Host, ModuleError, run_module
from ..module_utils.shapes import Json
from ..module_utils.waiting import RESUME, Waiter

DOCUMENTATION = r"""
module: archive
short_description: Inspect an archive, convert it to a backup, or rehearse its restore
description:
  - Uses the history of the newest policy that has one, and never omits newer records unless O(before) is set.
  - Requires root and the replicad-archive package, but not the archiver's settings. Never writes to the archive.
options:
  action:
    description:
      - V(inspect) reads only the newest files, also in check mode, and returns RV(problem) instead of failing.
      - V(convert) writes a backup to O(out). V(drill) restores the archive in O(temp_dir) and deletes the result.
    type: str
    choices: [inspect, convert, drill]
    required: true
  target: {description: "A directory, or s3://BUCKET/PREFIX.", type: str, required: true}
  consumer: {description: The consumer that writes the archive., type: str, default: archive}
  cluster: {description: The cluster's name., type: str, required: true}
  variables: {description: A dictionary of environment variables for S3. Never logged., type: json}
  erasure_keys: {description: The public keys whose erasure orders are applied., type: list, elements: str, default: []}
  policies: {description: "The texts of the trusted policies, oldest first.", type: list, elements: str, default: []}
  public_keys:
    description: All current and former node keys. If any are given, a batch that needs another key is an error.
    type: list
    elements: str
    default: []
  out: {description: The backup file that V(convert) creates., type: str, default: ""}
  temp_dir: {description: An existing directory to use instead of /var/tmp., type: str, default: ""}
  all_signatures: {description: Whether V(drill) checks every batch signature., type: bool, default: false}
  before: {description: Use only the files that start below this offset., type: int}
  resume: {description: The state of a wait in progress. Normally set by the action plugin., type: dict}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Find the end of the archive
  replicad.cluster.archive:
    action: inspect
    target: /var/lib/replicad-archive
    cluster: prod
    policies: ["{{ lookup('file', 'prod.policy') }}"]
  register: result
"""
RETURN = r"""
problem: {description: Why V(inspect) could not find the end of the archive; empty on success., type: str}
size: {description: The offset after the last record; 0 if there is no file yet or there is a problem., type: int}
last_epoch: {description: The epoch of the last record., type: int}
log_id: {description: The log ID as 16 hex digits., type: str}
newest_ms: {description: The time of the last record., type: int}
policy: {description: The policy that verifies the converted backup., type: str}
policy_index: {description: The element of O(policies) that RV(policy) comes from; null if RV(size) is 0., type: int}
retired_keys: {description: Whether only keys that the newest policy lacks verify the last record., type: bool}
age_ms: {description: "For V(drill), the age of the last record.", type: int}
took_s: {description: "For V(drill), the time taken.", type: float}
notes: {description: The notes and warnings that the command printed., type: list}
"""
OPTIONS = {
    "action": {"type": "str", "choices": ["inspect", "convert", "drill"], "required": True},
    "target": {"type": "str", "required": True},
    "consumer": {"type": "str", "default": "archive"},
    "cluster": {"type": "str", "required": True},
    "variables": {"type": "json", "no_log": True},  # see the action plugin
    "erasure_keys": {"type": "list", "elements": "str", "default": [], "no_log": False},
    "policies": {"type": "list", "elements": "str", "default": []},
    "public_keys": {"type": "list", "elements": "str", "default": []},
    "out": {"type": "str", "default": ""},
    "temp_dir": {"type": "str", "default": ""},
    "all_signatures": {"type": "bool", "default": False},
    "before": {"type": "int"},
    **RESUME,
}
_NOTHING: Json = {
    "problem": "",
    "size": 0,
    "last_epoch": 0,
    "log_id": "",
    "newest_ms": 0,
    "policy": "",
    "policy_index": None,
    "retired_keys": False,
    "notes": [],
}


def archive(host: Host, *, action: str, variables: str | None, temp_dir: str, **options: Any) -> Json:
    if host.check_mode and action != "inspect":
        return {**_NOTHING, "changed": action == "convert", "skipped": True, "msg": "not run in check mode"}
    env = {**json.loads(variables or "{}"), "REPLICAD_PROGRESS": "always"}
    if temp_dir:
        env["TMPDIR"] = temp_dir
    try:
        return {**_NOTHING, **_restore(host, action, env, **options), "changed": action == "convert"}
    except (ModuleError, OSError) as error:
        problem = _for_playbook(str(error), env)
        if action != "inspect":
            raise ModuleError(problem) from None
        return {**_NOTHING, "problem": problem}


def _restore(
    host: Host,
    action: str,
    env: dict[str, str],
    *,
    target: str,
    consumer: str,
    cluster: str,
    erasure_keys: list[str],
    policies: list[str],
    public_keys: list[str],
    out: str,
    all_signatures: bool,
    before: int | None,
    resume: Json | None,
) -> Json:
    if not any(f"replicad/{cluster}/" in policy for policy in policies):
        raise ModuleError(f"there is no policy of cluster {cluster} to verify the archive with; pass --policy FILE")
    mode = {"inspect": "--dry-run", "convert": f"--out={out}", "drill": "--drill"}[action]
    argv = ["replicad-archive", "restore", target, "--output=json", "--newest", mode, f"--consumer={consumer}"]
    argv += [f"--erasure-key={key}" for key in erasure_keys]
    argv += [f"--node-key={key}" for key in public_keys]
    if before is not None:
        argv.append(f"--before={before}")
    if all_signatures and action == "drill":
        argv.append("--all-signatures")
    result = _run(host, Waiter(resume), argv, env, policies)
    [fields] = result["objects"]
    missing = [key["public_key"] for key in fields.get("former_keys", []) if key["public_key"] not in public_keys]
    if public_keys and missing:
        if action == "convert":
            Path(out).unlink(missing_ok=True)
        raise ModuleError(
            f"the nodes would reject the restored log, because the fleet lacks these keys: {', '.join(missing)}; "
            "run `replicad-archive restore --out FILE`, add the former_keys that it lists, and restore that file"
        )
    return {**fields, "notes": result["notes"]}


def _run(host: Host, waiter: Waiter, argv: list[str], env: dict[str, str], policies: list[str]) -> Json:
    """Run the command with a file for each policy. The files must outlive the module, because the command does."""
    if "policies" not in waiter.state:
        waiter.state["policies"] = tempfile.mkdtemp(prefix="replicad-policies-", dir=host.path("/run"))
        for index, policy in enumerate(policies):
            file = Path(waiter.state["policies"], f"{index}.policy")
            file.write_text(policy, encoding="utf-8")
            argv = [*argv, f"--policy={file}"]
    done = run_in_background(host, waiter, argv, env)
    shutil.rmtree(waiter.state["policies"], ignore_errors=True)
    if done.returncode == 127:
        raise ModuleError("replicad-archive is not installed; install the package on this host")
    return command_result(done)


def _for_playbook(message: str, env: dict[str, str]) -> str:
    """Return the message as one line without secrets, and with the playbooks' variables in place of options."""
    for name, value in env.items():
        if value and re.search("SECRET|TOKEN|PASSWORD", name):
            message = message.replace(value, "********")
    return re.sub(r"--(before|policy) (?=[0-9]|FILE)", r"-e replicad_restore_\1=", " ".join(message.split()))


if __name__ == "__main__":
    run_module(OPTIONS, archive)
