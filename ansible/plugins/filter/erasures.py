"""Filters for the erase playbook. ``rows`` is the output of `replicad-cli status --output json`."""

from __future__ import annotations

from collections.abc import Callable

from ..module_utils.erasures import order_digests
from ..module_utils.host import version_numbers
from ..module_utils.shapes import StatusRow


def erasure_obstacles(rows: list[StatusRow], orders: list[str], is_canceling: bool) -> list[str]:
    """Return the reasons why these orders must not be distributed. Canceling does not require all nodes."""
    obstacles = [] if rows else ["no node responds"]
    for row in rows:
        if not row["reachable"]:
            if not is_canceling:
                obstacles.append(f"{row['node']} does not respond; start it, or remove it from the cluster")
        elif version_numbers(row["version"]) < [0, 6]:
            obstacles.append(f"{row['node']} runs {row['version']}; run replicad.cluster.upgrade")
        elif row.get("erasures_digest", "") not in order_digests(orders):
            obstacles.append(f"{row['node']} has committed an order that is not in the file and cannot be canceled")
    return obstacles


class FilterModule:
    """Registers the filters with Ansible."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"erasure_obstacles": erasure_obstacles}
