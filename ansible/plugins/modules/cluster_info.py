#!/usr/bin/python
"""Report the status of the cluster."""

from __future__ import annotations

from ..module_utils.cluster import ACCESS, Cluster
from ..module_utils.host import Host, run_module
from ..module_utils.shapes import Json

DOCUMENTATION = r"""
module: cluster_info
short_description: Read the cluster status
description: This module is read-only. Unless it is waiting for a master, it succeeds even if no node responds.
options:
  addresses: {description: The HOST:PORT of the nodes., type: list, elements: str, required: true}
  token: {description: A token that may read the status., type: str, required: true}
  wait_for:
    description:
      - V(master) waits for an active master or fails. V(health) first allows time for any warnings to clear.
      - V(voters) allows running voters time to catch up.
    type: str
    choices: [master, health, voters]
  timeout: {description: Seconds to wait., type: int, default: 120}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Wait for a master
  replicad.cluster.cluster_info:
    addresses: ["node-1:50052", "node-2:50052", "node-3:50052"]
    token: "{{ replicad_operator_token }}"
    wait_for: master
"""
RETURN = r"""
nodes: {description: The output of `replicad-cli status --output json`., type: list}
master: {description: The master's status; empty if there is no master., type: dict}
error: {description: The error message if no node responded., type: str}
"""
OPTIONS = {
    **ACCESS,
    "wait_for": {"type": "str", "choices": ["master", "health", "voters"]},
    "timeout": {"type": "int", "default": 120},
}


def cluster_info(host: Host, *, addresses: list[str], token: str, wait_for: str | None, timeout: int) -> Json:
    cluster = Cluster(host, addresses, token)
    if wait_for == "master":
        status = cluster.wait_for_master(timeout)
    elif wait_for == "health":
        status = cluster.wait(
            "health", lambda status: status.has_master and status.master["verdict"]["condition"] == "ok", timeout
        )
        status = cluster.wait_for_master(timeout, status)
    else:
        # This only checks a precondition, and the voter that is catching up may be the one to remove.
        status = cluster.wait(
            "the voters",
            lambda status: not (wait_for and any(n["reachable"] for n in status.behind)),
            timeout,
            follow=lambda _: [],
        )
    return {"nodes": status.nodes, "master": status.master, "error": status.error}


if __name__ == "__main__":
    run_module(OPTIONS, cluster_info)
