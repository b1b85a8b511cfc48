"""Run a long command that outlives the module and its SSH session."""

from __future__ import annotations

import fcntl
import math
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from .host import Host, ModuleError
from .waiting import Pending, Waiter

KEEP_RESULT_S = 3600  # the SSH connection may drop before a result is delivered


def run_in_background(
    host: Host, waiter: Waiter, argv: Sequence[str], env: Mapping[str, str]
) -> subprocess.CompletedProcess[str]:
    """Start the command unless resuming, and return its CompletedProcess. Raises StillWaiting or ModuleError.

    There is no timeout, because some phases, such as SQLite's integrity check, cannot report progress.
    """
    if "job" not in waiter.state:
        waiter.state["job"] = _start(host, argv, env)
    job = Path(waiter.state["job"])
    if not job.exists():
        raise ModuleError(
            f"the result of {argv[0]} is lost, probably because the host rebooted; run the playbook again"
        )

    def text(name: str) -> str:
        return (job / name).read_text(encoding="utf-8", errors="replace")

    def poll() -> Pending | None:
        with (job / "stdout").open() as stdout:
            try:
                fcntl.flock(stdout, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                lines = [line for line in text("stderr").splitlines() if not line.startswith("{")]
                return Pending(lines[-1] if lines else f"{argv[0]} is running", {})
        return None

    waiter.wait("command", poll, math.inf)
    if not (job / "exit_code").exists():
        raise ModuleError(f"{argv[0]} was killed; run the playbook again")
    return subprocess.CompletedProcess(argv, int(text("exit_code")), text("stdout"), text("stderr"))


def _start(host: Host, argv: Sequence[str], env: Mapping[str, str]) -> str:
    """Start the command and return the directory that receives its output."""
    for file in list(host.path("/run").glob("replicad-ansible-*/exit_code")):
        if file.stat().st_mtime < time.time() - KEEP_RESULT_S:
            shutil.rmtree(file.parent, ignore_errors=True)
    job = Path(tempfile.mkdtemp(prefix="replicad-ansible-", dir=host.path("/run")))  # writable even if a disk is full
    with (job / "stdout").open("w") as stdout, (job / "stderr").open("w") as stderr:
        fcntl.flock(stdout, fcntl.LOCK_EX)  # the command inherits the lock and holds it until it exits
        subprocess.run(
            ["/bin/sh", "-c", '{ "$@"; echo $? >"$0"; } &', job / "exit_code", *argv],
            env={**os.environ, "LC_ALL": "C.UTF-8", **env},
            stdin=subprocess.DEVNULL,
            stdout=stdout,
            stderr=stderr,
            start_new_session=True,
            check=True,
        )
    return str(job)
