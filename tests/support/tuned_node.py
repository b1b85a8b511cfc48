"""Run the daemon with adjusted intervals and limits to speed up tests. Accepts the same arguments as ``replicad``.

Overrides for :class:`Tuning` are read from ``tuning.json``, next to the configuration file, at startup and on every
reload.
"""

from __future__ import annotations

import json
import os
import select
import sys
import time
from collections.abc import Mapping
from dataclasses import asdict
from importlib import import_module
from pathlib import Path

from replicad import __main__ as program
from replicad.config.model import Config
from replicad.config.tuning import Tuning
from replicad.net import grpc_tuning

NODE_PROGRAM = (sys.executable, "-m", "tests.support.tuned_node")
QUICK = {"reconnect_max_s": 0.3}  # applied in every test
READY_IMMEDIATELY = {"ready_s": 0.0}  # for a node that starts without a master


def set_tuning(config_file: Path, fields: Mapping[str, float]) -> bool:
    """Write the node's tuning overrides, merged with QUICK, and return whether they changed."""
    file = config_file.with_name("tuning.json")
    text = json.dumps(QUICK | dict(fields))
    if file.exists() and file.read_text() == text:
        return False
    file.write_text(text)
    return True


def _read_tuning(config_file: Path) -> Tuning:
    file = config_file.with_name("tuning.json")
    fields = json.loads(file.read_text()) if file.exists() else {}
    fields.setdefault("reports_low_disk", False)  # not in QUICK, which the previous release also reads
    return Tuning(**fields)


def main() -> int:
    """Run the daemon."""
    grpc_tuning.tune(os.environ)  # before gRPC is imported
    if "FAKETIME_DONT_FAKE_MONOTONIC" in os.environ:
        # Under libfaketime, time.sleep() fails with EINVAL. The node calls it when it waits for a child process.
        time.sleep = lambda seconds: select.select([], [], [], float(seconds))  # type: ignore[assignment]
    tuning = _read_tuning(Path(sys.argv[-1]))
    reload = import_module("replicad.server.daemon.reload")
    load_config = reload.load_config

    def load_with_tuning(path: str) -> Config:
        # Update the object in place, because the running daemon holds references to it.
        for name, value in asdict(_read_tuning(Path(path))).items():
            setattr(tuning, name, value)
        config: Config = load_config(path)
        return config

    reload.load_config = load_with_tuning  # type: ignore[attr-defined]
    return program.main(tuning)


if __name__ == "__main__":
    sys.exit(main())
