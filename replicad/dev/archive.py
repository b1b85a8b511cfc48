"""Run the archiver for ``replicad dev --archive`` as a child process that exits with its parent."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

from replicad.config.file import load_config
from replicad.dev import process
from replicad.dev.cluster import READY_TIMEOUT_S
from replicad.dev.gateway import stop_child
from replicad.dev.layout import DevNode, Layout
from replicad.errors import ExitCode, OperatorError

EVERY = "10s"


@contextlib.contextmanager
def running_archiver(layout: Layout, target: Path, *, say: Callable[[str], None]) -> Iterator[None]:
    """Run an archiver that writes to ``target`` until the ``with`` block exits.

    The ``archive`` consumer is created if necessary. Raises OperatorError.
    """
    directory = layout.directory / "archiver"
    directory.mkdir(exist_ok=True)
    archiver = DevNode("the archiver", role="", address="", directory=directory)  # not a node, but launched like one
    _add_consumer(layout, target)
    command = [
        *process.node_command("replicad.cli.archive"),
        "run",
        "--every",
        EVERY,
        str(target),
        *layout.client_options(),
    ]
    config = load_config(layout.nodes[0].config_file, env={})
    command += [f"--erasure-key={key}" for key in config.erasure_keys]
    starting = process.launch(archiver, command, token=layout.token, ends_with_parent=True)
    try:
        with starting.notifications:
            process.wait_ready([starting], timeout_s=READY_TIMEOUT_S, say=say)
        say(f"new records are archived to {target} after {EVERY}; the archiver logs to {archiver.log_file}")
        yield
    finally:
        stop_child(starting.child)


def _add_consumer(layout: Layout, target: Path) -> None:
    """Create the archiver's consumer unless it exists from an earlier run. Raises OperatorError."""

    def consumers(*arguments: str) -> subprocess.CompletedProcess[str]:
        command = [*process.node_command("replicad.cli"), "consumers", *arguments, *layout.client_options()]
        env = process.node_env(token=layout.token)
        return subprocess.run(command, env=env, capture_output=True, text=True, check=False)

    result = consumers("add", "archive", "--from", "start")
    if result.returncode == ExitCode.CONFLICT and not any(target.glob("log=*")):
        # The consumer exists but the target contains no archive, so the earlier run used a different target.
        result = consumers("reset", "archive", "--to", "start")
    if result.returncode not in (ExitCode.OK, ExitCode.CONFLICT):
        raise OperatorError(f"cannot add the `archive` consumer: {result.stderr.strip()}")
