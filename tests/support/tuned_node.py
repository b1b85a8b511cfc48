"""The daemon with other values of constants, so that tests are quick. Takes the arguments of ``replicad``.

The values are in ``constants.json`` beside the config, by name: ``{"transport.peers.RECONNECT_MAX_S": 0.3}``. The node
reads them at its start and at each reload.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Mapping
from importlib import import_module
from pathlib import Path

from replicad import __main__ as program
from replicad.config.model import Config
from replicad.net import grpc_tuning

NODE_PROGRAM = (sys.executable, "-m", "tests.support.tuned_node")
QUICK = {"transport.peers.RECONNECT_MAX_S": 0.3}  # for every test
READY_AT_ONCE = {"daemon.node.READY_S": 0.0}  # for a node that starts without a master


def set_constants(config_file: Path, constants: Mapping[str, float]) -> bool:
    """Set these constants and QUICK for the node with this config. Returns whether anything has changed."""
    file, text = config_file.with_name("constants.json"), json.dumps(QUICK | dict(constants))
    if file.exists() and file.read_text() == text:
        return False
    file.write_text(text)
    return True


def _apply(config_file: Path) -> None:
    file = config_file.with_name("constants.json")
    for name, value in json.loads(file.read_text()).items() if file.exists() else ():
        module, _, constant = name.rpartition(".")
        found = import_module(f"replicad.{module}")
        assert hasattr(found, constant), name
        setattr(found, constant, value)


def main() -> int:
    """Run the daemon."""
    grpc_tuning.tune(os.environ)  # before gRPC is imported
    reload = import_module("replicad.daemon.reload")
    load_config = reload.load_config

    def load(path: str) -> Config:
        _apply(Path(path))
        config: Config = load_config(path)
        return config

    reload.load_config = load  # type: ignore[attr-defined]
    _apply(Path(sys.argv[-1]))
    return program.main()


if __name__ == "__main__":
    sys.exit(main())
