"""The filter of replicad.cluster.status: a table of all nodes and a list of problems."""

from __future__ import annotations

import datetime

DAY_MS = 86_400_000
COLUMNS = (
    "node",
    "role",
    "state",
    "version",
    "size",
    "lag",
    "health",
    "unit",
    "disk free",
    "certificate until",
    "note",
)


def account(peers, hosts, rows, now_ms, *, renew_days, disk_free_percent, silence=""):
    """Return ``lines``, a table with a row for each node, and ``faults``, the problems with their remedies.

    ``hosts`` has for each reachable host ``unit`` (ActiveState), ``told`` (StatusText) and ``free`` (free space on the
    data disk in percent). ``rows`` are the output of `replicad-cli status`, and ``silence`` is its error if there are
    none.
    """
    by_node = {row["node"]: row for row in rows}
    table, faults = [COLUMNS], []
    for peer in peers:
        name, host, row = peer["name"], hosts.get(peer["host"], {}), by_node.get(peer["name"], {})
        table.append(_cells(name, host, row))
        if not host and row and not row["reachable"]:
            found = ["SSH does not reach its host and the node does not answer; start the host"]
        else:
            found = [*_host_faults(host, disk_free_percent)]
            if rows:
                found += _node_faults(peer, row, now_ms, renew_days)
        faults += [f"{name}: {fault}" for fault in found]
    return {"lines": _columns(table), "faults": [*faults, *_fleet_faults(rows, silence)]}


def _cells(name, host, row):
    return (
        name,
        row.get("role") or "",
        row.get("state") or "does not answer",
        row.get("version") or "",
        _text(row.get("size")),
        _text(row.get("lag")),
        row.get("health") or "",
        host.get("unit", "not reached"),
        f"{host['free']} %" if "free" in host else "",
        _day(row["certificate_expires_ms"]) if row.get("certificate_expires_ms") else "",
        _note(row),
    )


def _note(row):
    notes = ["has no vote"] if row.get("voter") is False else []
    if row.get("quarantined"):
        notes.append(f"{row['quarantined']} records in quarantine; on its host, run replicad-cli quarantine list")
    return "; ".join(notes)


def _host_faults(host, disk_free_percent):
    if not host:
        yield "SSH does not reach its host"
    elif host["unit"] != "active":
        told = f" ({host['told']})" if host.get("told") else ""
        yield f"replicad.service is {host['unit']}{told}; on its host, check journalctl -u replicad and start it"
    if host.get("free", 100) < disk_free_percent:
        yield f"{host['free']} % of its data disk is free; delete other files or enlarge the disk"


def _node_faults(peer, row, now_ms, renew_days):
    if not row:
        yield "it is not in the cluster's configuration; run replicad.cluster.add_worker"
    elif not row["reachable"]:
        yield f"it does not answer at {peer['address']}: {row.get('error') or 'unknown reason'}"
    elif row["role"] == "master" and row["state"] != "open":
        yield f"the master takes no posts: it is {row['state']}; {row.get('detail') or 'read its log'}"
    elif row["health"] not in ("HEALTHY", "unknown"):  # unknown: there is no master, which is reported below
        yield f"the master reports it as {row['health']}; {row.get('note') or row.get('detail') or 'read its log'}"
    elif row.get("partial"):
        yield "it began with an empty data directory and counts for no majority yet; wait until it has caught up"
    ends_ms = row.get("certificate_expires_ms")
    if ends_ms and ends_ms - now_ms < renew_days * DAY_MS:
        yield f"its certificate expires on {_day(ends_ms)}; replicad.cluster.deploy renews it"


def _fleet_faults(rows, silence):
    if not rows:
        yield f"cluster: {silence or 'no node answers'}"
    elif not any(row["role"] == "master" and row["reachable"] for row in rows):
        reason = next((row["detail"] for row in rows if row.get("detail")), "run replicad-cli status for the reason")
        yield f"cluster: no master takes posts; {reason}"
    versions = sorted({row["version"] for row in rows if row.get("version")})
    if len(versions) > 1:
        yield f"cluster: the nodes run the versions {', '.join(versions)}; run replicad.cluster.upgrade"


def _text(value):
    return "" if value is None else str(value)


def _day(time_ms):
    return datetime.datetime.fromtimestamp(time_ms / 1000, datetime.UTC).strftime("%Y-%m-%d")


def _columns(table):
    widths = [max(len(cell) for cell in column) for column in zip(*table, strict=True)]
    return ["  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in table]


class FilterModule:
    """Loaded by Ansible."""

    def filters(self):
        return {"account": account}
