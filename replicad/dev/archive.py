"""Run the archiver of ``replicad dev --archive``. Like the gateway, it ends with this process."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Callable, Iterator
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
    directory = layout.directory / "archiver"
    directory.mkdir(exist_ok=True)
    archiver = DevNode("the archiver", role="", address="", directory=directory)  # no node, but started like one
    _add_consumer(layout, target)
    command = [
        *process.node_command("replicad.archive"),
        "run",
        "--every",
        EVERY,
        str(target),
        *layout.client_options(),
    ]
    starting = process.launch(archiver, command, token=layout.token, ends_with_parent=True)
    try:
        with starting.notifications:
            process.wait_ready([starting], timeout_s=READY_TIMEOUT_S, say=say)
        say(f"new records are archived to {target} after {EVERY}; the log of that is {archiver.log_file}")
        yield
    finally:
        stop_child(starting.child)


def _add_consumer(layout: Layout, target: Path) -> None:
    """Add the consumer in which the archiver keeps its position, unless an earlier run has. Raises OperatorError."""

    def consumers(*arguments: str) -> subprocess.CompletedProcess[str]:
        command = [*process.node_command("replicad.cli"), "consumers", *arguments, *layout.client_options()]
        env = process.node_env(token=layout.token)
        return subprocess.run(command, env=env, capture_output=True, text=True, check=False)

    result = consumers("add", "archive", "--from", "start")
    if result.returncode == ExitCode.CONFLICT and not any(target.glob("log=*")):
        # The consumer exists, but this target has no archive: the earlier run has archived elsewhere.
        result = consumers("reset", "archive", "--to", "start")
    if result.returncode not in (ExitCode.OK, ExitCode.CONFLICT):
        raise OperatorError(f"the consumer archive cannot be added: {result.stderr.strip()}")
