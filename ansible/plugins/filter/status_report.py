"""Filter for the status playbook, which combines host state with the output of `replicad-cli status`."""

from __future__ import annotations

import datetime
from collections.abc import Callable, Iterator, Mapping

from ..module_utils.shapes import Peer, StatusRow, Survey

NODE_COLUMNS = ("role", "state", "version", "size", "lag", "health")
TIMESTAMP_PROBLEMS = ("timestamp_overdue", "timestamp_skew")


def status_report(
    peers: list[Peer], hosts: Mapping[str, Survey], nodes: list[StatusRow], *, error: str = ""
) -> dict[str, list[str]]:
    """Return ``lines``, a table with one row per node and any warning, and ``problems``, with their remedies.

    ``hosts`` maps each reachable host to its ``unit`` (ActiveState), ``status_text`` and ``free`` (percentage of free
    space on the data disk). ``nodes`` is the output of `replicad-cli status`, and ``error`` is that command's error
    message if it produced no output.
    """
    by_name = {node["node"]: node for node in nodes}
    table: list[tuple[str, ...]] = [("node", *NODE_COLUMNS, "unit", "disk free", "cert expires", "note")]
    problems = []
    warnings = []
    for peer in peers:
        name, host, node = peer["name"], hosts.get(peer["host"], {}), by_name.get(peer["name"], {})
        table.append((name, *_cells(host, node)))
        problems += [f"{name}: {problem}" for problem in _host_problems(host, node)]
        if nodes and not node:
            remedy = "set replicad_node to the old name if you renamed the host, or run replicad.cluster.deploy"
            problems.append(f"{name}: missing from the cluster configuration; {remedy}")
    if not nodes:
        problems.append(f"cluster: {error or 'no node responded'}")
    elif (verdict := nodes[0]["verdict"]).get("reason") in TIMESTAMP_PROBLEMS:
        # A third party must not be able to fail a playbook. This verdict ranks last, so it hides no other.
        warnings.append(f"WARNING - {verdict['summary']}; {verdict['remedy']}")
    elif verdict["condition"] != "ok":
        problems.append(f"cluster: {verdict['summary']}; {verdict['remedy']}")
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    lines = ["  ".join(map(str.ljust, row, widths)).rstrip() for row in table]
    return {"lines": lines + warnings, "problems": problems}


def _cells(host: Survey, node: StatusRow) -> tuple[str, ...]:
    node = {**node, "state": node.get("state") or "no response"}
    expires_s = (node.get("certificate_expires_ms") or 0) / 1000
    return (
        *("" if value is None else str(value) for value in map(node.get, NODE_COLUMNS)),
        host.get("unit", "unreachable"),
        f"{host['free']} %" if "free" in host else "",
        f"{datetime.datetime.fromtimestamp(expires_s, datetime.UTC):%Y-%m-%d}" if expires_s else "",
        node.get("note", ""),
    )


def _host_problems(host: Survey, node: StatusRow) -> Iterator[str]:
    if not host:
        also = "" if node.get("reachable", True) else " and the node is not responding; start the host"
        yield f"the host is unreachable over SSH{also}"
    elif host["unit"] != "active":
        text = f" ({host['status_text']})" if host.get("status_text") else ""
        yield f"replicad.service is {host['unit']}{text}; on its host, check journalctl -u replicad and start it"


class FilterModule:
    """Registers the filters with Ansible."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"status_report": status_report}
