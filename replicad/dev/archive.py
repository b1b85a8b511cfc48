"""Run the archiver of ``replicad dev --archive``. Like the gateway, it ends with this process."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from replicad.dev import process
from replicad.dev.cluster import READY_TIMEOUT_S
from replicad.dev.gateway import stop_child
from replicad.dev.layout import DevNode, Layout
from replicad.errors import ExitCode, OperatorError

EVERY = "10s"


@contextlib.contextmanager
def running_archiver(layout: Layout, target: Path, *, say: Callable[[str], None]) -> Iterator[None]:
    """Add the consumer ``archive`` to the running cluster, and archive to ``target``. Raises OperatorError."""
    (directory := layout.directory / "archiver").mkdir(exist_ok=True)
    archiver = DevNode("the archiver", "", "", directory)
    nodes = ("--address", layout.client_env()["REPLICAD_ADDRESS"], "--ca", layout.ca_file or "")
    cli, env = [*process.node_command("replicad.cli"), "consumers"], process.node_env(token=layout.token)
    run = partial(subprocess.run, env=env, capture_output=True, text=True, check=False)
    added = run([*cli, "add", "archive", "--from", "start", *nodes])
    if added.returncode == ExitCode.CONFLICT and not any(target.glob("log=*")):  # it has archived elsewhere
        added = run([*cli, "reset", "archive", "--to", "start", *nodes])
    if added.returncode not in (ExitCode.OK, ExitCode.CONFLICT):
        raise OperatorError(f"the consumer archive cannot be added: {added.stderr.strip()}")
    command = [*process.node_command("replicad.archive"), "run", "--every", EVERY, str(target), *nodes]
    starting = process.launch(archiver, command, token=layout.token, ends_with_parent=True)
    try:
        with starting.notifications:
            process.wait_ready([starting], timeout_s=READY_TIMEOUT_S, say=say)
        say(f"new records are archived to {target} after {EVERY}; the log of that is {archiver.log_file}")
        yield
    finally:
        stop_child(starting.child)
