"""Filters for the erasure settings, and for the orders of release 0.6."""

from __future__ import annotations

import re
from collections.abc import Callable, Container, Mapping

from ..module_utils.erasures import OLD_NODE_FILE, order_digests, order_lines
from ..module_utils.host import version_numbers
from ..module_utils.shapes import StatusRow


def with_erasure_settings(config: str, keys: list[str], order_files: Container[str]) -> str:
    """Set ``erasure_keys`` in a node's configuration, and set ``erasures_file`` only if the host still has the file."""
    lines = [re.sub(r"(?m)^(erasure_keys|erasures_file):.*\n([ -].*\n)*", "", config).rstrip()]
    if keys:
        lines += ["erasure_keys:", *(f"- {key}" for key in keys)]
    if OLD_NODE_FILE in order_files:
        lines.append(f"erasures_file: {OLD_NODE_FILE}")
    return "\n".join(lines) + "\n"


def old_order_obstacles(rows: list[StatusRow], orders: str, order_files: Mapping[str, Mapping[str, str]]) -> list[str]:
    """Return the reasons why the orders of release 0.6 cannot be carried over yet.

    Args:
        rows: The output of `replicad-cli status --output json`.
        orders: The content of erasures.jsonl in the fleet directory.
        order_files: For each host, the result of that name from the host_info module.
    """
    count = len(order_lines(orders))
    obstacles = [
        f"{path} on {host} differs from erasures.jsonl in the fleet directory"
        for host, files in order_files.items()
        for path, digest in files.items()
        if digest != order_digests(orders)[-1]
    ]
    for row in rows:
        if not row["reachable"]:
            continue
        if version_numbers(row["version"]) >= [0, 7]:
            if any(order_files.values()) and row["erasures"] < count:
                obstacles.append(f"{row['node']} has committed {row['erasures']} of {count} orders")
        elif row["erasures_finished"] < count:
            obstacles.append(f"{row['node']} has finished {row['erasures_finished']} of {count} orders")
        elif row["role"] == "master":
            for consumer in row["consumers"] or []:
                is_archiver = consumer["released"] is not None or consumer["owner"] == "archiver"
                if is_archiver and consumer["erasures_finished"] < count:
                    obstacles.append(f"the archive of consumer {consumer['name']} has not finished all orders")
    return obstacles


class FilterModule:
    """Registers the filters with Ansible."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"with_erasure_settings": with_erasure_settings, "old_order_obstacles": old_order_obstacles}
