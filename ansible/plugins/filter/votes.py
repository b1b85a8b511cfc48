"""Filters that check whether a majority remains, from the output of `replicad-cli status --output json`."""

from __future__ import annotations


def votes(rows, since=0):
    """Return ``quorum``, the names of ``voters``, of the ``good`` ones and of those that are ``down``, a text on those
    that are not good in ``bad``, the current ``master`` ("" if none answers), the ``size`` of its log, and whether it
    is good in ``led``.

    A node is good if it answers, the master reports it as healthy, it is not partial, and it has the first ``since``
    records. The lag is no criterion: under load it is hardly ever 0.
    """
    # A deposed master may not know it yet.
    masters = [row for row in rows if row["role"] == "master" and row["reachable"]]
    master = max(masters, key=lambda row: row["epoch"], default={"node": "", "size": 0})
    # "?" is an address that no answering node knows.
    voting = [row for row in rows if row.get("voter") is not False and row["node"] != "?"]
    good = [row["node"] for row in voting if _is_good(row, since)]
    return {
        "quorum": len(voting) // 2 + 1,
        "voters": [row["node"] for row in voting],
        "good": good,
        "bad": ", ".join(_why(row, since) for row in voting if row["node"] not in good) or "all nodes are healthy",
        "down": [row["node"] for row in rows if not row["reachable"]],
        "master": master["node"],
        "size": master["size"],
        "led": master["node"] in good,
    }


def is_new(rows, peers):
    """Return whether all nodes of the inventory answer, and none of them has a record or has taken part in an epoch."""
    empty = {row["node"] for row in rows if row["reachable"] and not row["size"] and not row["epoch"]}
    return empty == {row["node"] for row in rows} == {peer["name"] for peer in peers}


def is_level(rows, node, since):
    """Return whether ``node`` is good, as in `votes`. It needs no vote."""
    return any(row["node"] == node and _is_good(row, since) for row in rows)


def successor(counted, peers):
    """Return the good voter that should replace the master: by priority, then in the inventory's order; "" if none."""
    others = set(counted["good"]) - {counted["master"]}
    able = [peer for peer in peers if peer["name"] in others and peer["voter"] and peer["priority"] > 0]
    return max(able, key=lambda peer: peer["priority"])["name"] if able else ""


def can_spare(counted, node, anyway=False):
    """Return whether a quorum remains while ``node`` restarts; for the master, whether one is there when it is back.

    A node that is down can always restart, and one without a vote while there is a master. With ``anyway``, posts may
    wait, so it is enough that all nodes are healthy.
    """
    if anyway and counted["led"] and set(counted["good"]) == set(counted["voters"]):
        return True
    if node == counted["master"]:
        return node not in counted["good"] or len(counted["good"]) >= counted["quorum"]
    if not counted["led"]:
        return node in counted["down"]
    return node not in counted["good"] or len(counted["good"]) - 1 >= counted["quorum"]


def can_leave(counted, node):
    """Return whether there is a quorum both of the current voters and of the voters without ``node``."""
    voters = [name for name in counted["voters"] if name != node]
    good = [name for name in counted["good"] if name != node]
    return counted["led"] and len(counted["good"]) >= counted["quorum"] and len(good) >= len(voters) // 2 + 1


def can_begin(counted, turns):
    """Return whether a quorum remains while the nodes in ``turns`` restart one at a time.

    A node in ``turns`` that is down is expected to run after its restart.
    """
    if not turns:
        return True
    if not counted["led"]:
        return set(turns) <= {counted["master"], *counted["down"]}
    broken = [node for node in turns if node in counted["voters"] and node not in counted["good"]]
    workers = [node for node in turns if node in counted["good"] and node != counted["master"]]
    return len(counted["good"]) + len(broken) - bool(workers) >= counted["quorum"]


def why(rows, node, since=0):
    """Return why ``node`` does not have the first ``since`` records."""
    row = next((row for row in rows if row["node"] == node), None)
    if row is None:
        return f"{node} is unknown to the nodes that answer" if rows else "no node answers"
    return _why(row, since) + (f" ({row['note']})" if row.get("note") else "")


def _is_good(row, since):
    return row["reachable"] and row["health"] == "HEALTHY" and not row.get("partial") and (row["size"] or 0) >= since


def _why(row, since):
    if not row["reachable"]:
        return f"{row['node']} does not answer"
    if row["role"] == "master" and row["health"] != "HEALTHY":
        return f"the master {row['node']} takes no posts"
    if row["health"] == "unknown":
        return f"{row['node']} has no master ({row['detail']})"
    if row["health"] != "HEALTHY":
        return f"the master reports {row['node']} as {row['health']}"
    if row.get("partial"):
        return f"{row['node']} began with an empty data directory and has not caught up yet"
    return f"{row['node']} has {row['size']} records, but the master had {since}"


class FilterModule:
    """Loaded by Ansible."""

    def filters(self):
        return {
            "votes": votes,
            "is_new": is_new,
            "is_level": is_level,
            "successor": successor,
            "can_spare": can_spare,
            "can_begin": can_begin,
            "can_leave": can_leave,
            "why": why,
        }
