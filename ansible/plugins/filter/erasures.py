"""Filters for the erasure settings."""

from __future__ import annotations

import re
from collections.abc import Callable, Container

from ..module_utils.erasures import OLD_NODE_FILE


def with_erasure_settings(config: str, keys: list[str], order_files: Container[str]) -> str:
    """Set ``erasure_keys`` in a node's configuration, and set ``erasures_file`` only if the host still has the file."""
    lines = [re.sub(r"(?m)^(erasure_keys|erasures_file):.*\n([ -].*\n)*", "", config).rstrip()]
    if keys:
        lines += ["erasure_keys:", *(f"- {key}" for key in keys)]
    if OLD_NODE_FILE in order_files:
        lines.append(f"erasures_file: {OLD_NODE_FILE}")
    return "\n".join(lines) + "\n"


class FilterModule:
    """Registers the filters with Ansible."""

    def filters(self) -> dict[str, Callable[..., object]]:
        return {"with_erasure_settings": with_erasure_settings}
