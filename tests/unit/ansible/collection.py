"""Import the Ansible collection's plugins without running Ansible."""

from __future__ import annotations

import importlib
import sys
from typing import Any

from tests.support.programs import ROOT


def plugin(name: str) -> Any:
    """Import a plugin by its dotted name under plugins/, such as filter.nodes."""
    path = str(ROOT / ".config")
    if path not in sys.path:
        sys.path.append(path)
    return importlib.import_module(f"ansible_collections.replicad.cluster.plugins.{name}")
