#!/usr/bin/python3
"""Wait for erasure orders to finish."""

from __future__ import annotations

import re

from ..module_utils.cluster import ACCESS, Cluster
from ..module_utils.host import Host, ModuleError, run_module
from ..module_utils.shapes import Json
from ..module_utils.waiting import RESUME, Pending, Waiter, progress_text

DOCUMENTATION = r"""
module: wait_erased
short_description: Wait for erasure orders to finish
description: Shows the progress, and fails only if the erasure stops advancing.
options:
  addresses: {description: The HOST:PORT of the nodes., type: list, elements: str, required: true}
  token: {description: A token that may read the status., type: str, required: true}
  orders: {description: The number of orders., type: int, required: true}
  scope:
    description:
      - V(nodes) waits for the nodes. V(all) also waits until every archiver has reported completion to the cluster.
      - V(archiver) follows this host's replicad-archive.service, whose progress the cluster cannot see.
    type: str
    choices: [nodes, archiver, all]
    default: all
  timeout: {description: Seconds to wait without progress., type: int, default: 600}
  resume: {description: Set by the action plugin., type: dict}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Wait for the first two orders
  replicad.cluster.wait_erased:
    addresses: ["node-1:50052", "node-2:50052", "node-3:50052"]
    token: "{{ replicad_operator_token }}"
    orders: 2
"""
OPTIONS = {
    **ACCESS,
    "orders": {"type": "int", "required": True},
    "scope": {"type": "str", "choices": ["nodes", "archiver", "all"], "default": "all"},
    "timeout": {"type": "int", "default": 600},
    **RESUME,
}


def wait_erased(
    host: Host, *, addresses: list[str], token: str, orders: int, scope: str, timeout: int, resume: Json | None
) -> Json:
    waiter = Waiter(resume)
    cluster = Cluster(host, addresses, token, waiter=waiter)

    def poll() -> Pending | None:
        if scope == "archiver":
            line = host.output("systemctl", "show", "--property=StatusText", "--value", "replicad-archive.service")
            return pending_on_archiver(line.strip(), orders)
        return _pending_in_cluster(cluster, orders, includes_archives=scope == "all")

    if pending := waiter.wait("erasure", poll, timeout):
        raise ModuleError(
            f"The erasure has made no progress for {timeout} s, and is not finished on: {pending.text}. It continues in"
            " the background; run this playbook again to keep waiting"
        )
    return {}


def pending_on_archiver(line: str, orders: int) -> Pending | None:
    """Interpret the archiver's systemd status line. Return None if it has finished the orders."""
    finished = re.search(r"erasures finished: (\d+)$", line)
    if orders <= (int(finished[1]) if finished else 0):
        return None
    progress = re.match(r"([a-z ]+): ([\d,]+) of ", line)
    counters = {progress[1]: int(progress[2].replace(",", ""))} if progress else {}
    return Pending(f"the archive ({line or 'see journalctl -u replicad-archive'})", counters)


def _pending_in_cluster(cluster: Cluster, orders: int, *, includes_archives: bool) -> Pending | None:
    status = cluster.status()
    unfinished = [] if status.master else ["there is no master"]
    rows = [row for row in status.nodes if row["erasures_finished"] != orders]
    counters = cluster.catch_up_counters(rows)  # a node cannot apply an order before it has received it
    for row in rows:
        name = row["node"]
        # After a restart, a node verifies its search index before it deletes the affected parts.
        running = [each for each in row["progress"] or [] if each["work"].startswith(("erasure", "catch_up", "search"))]
        unfinished.append(f"{name} ({'; '.join([row['note'], *map(progress_text, running)])})")
        counters[f"{name} committed"] = row["erasures"] or 0
        counters.update({f"{name} {each['work']}": each["done"] for each in running if each["work"] != "catch_up"})
    if includes_archives:
        for consumer in status.master.get("consumers") or []:
            is_archiver = consumer["released"] is not None or consumer["owner"] == "archiver"
            if is_archiver and consumer["erasures_finished"] < orders:
                unfinished.append(f"the archive of consumer {consumer['name']} (see journalctl -u replicad-archive)")
    return Pending(", ".join(unfinished), counters) if unfinished else None


if __name__ == "__main__":
    run_module(OPTIONS, wait_erased)
