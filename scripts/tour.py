"""``make run``: start a cluster of three nodes and take the README's steps, with the commands to type.

On a terminal the cluster runs until Ctrl-C, otherwise it stops after the tour. Exits with 0 if all commands succeed.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import shlex
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path

from replicad.dev.cluster import DevCluster
from replicad.dev.commands import DEFAULT_DIR, run
from replicad.errors import ExitCode, ReplicadError

BOLD, DIM, PLAIN = ("\033[1m", "\033[2m", "\033[0m") if sys.stdout.isatty() else ("", "", "")
EVENTS = 2000
REFUND = 1312  # the number of the event that the tour finds and proves


class TourError(Exception):
    """A command of the tour failed."""


class Shell:
    """Runs commands as a client of the cluster."""

    def __init__(self, cluster: DevCluster) -> None:
        path = f"{sysconfig.get_path('scripts')}{os.pathsep}{os.environ.get('PATH', os.defpath)}"
        self._env = os.environ | cluster.client_env() | {"PATH": path}

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        """Run a command without showing it."""
        script = ["sh", "-c", f"exec 2>&1; {command}"]
        return subprocess.run(script, env=self._env, stdout=subprocess.PIPE, text=True, check=False)

    def show(self, command: str, *, exit_code: int = ExitCode.OK) -> str:
        """Print and run a command, and print and return its output. Raises TourError for another exit code."""
        print(f"{DIM}${PLAIN} {command}", flush=True)
        ran = self.run(command)
        if output := ran.stdout.rstrip():
            print(output, flush=True)
        if ran.returncode != exit_code:
            raise TourError(f"exit code {ran.returncode} of: {command}")
        return output


def sample_events() -> Iterator[str]:
    """Yield the audit events of an invented shop as lines of JSON. They are the same in each run."""
    choose = random.Random(0)  # noqa: S311 - sample data
    for number in range(1, EVENTS + 1):
        actor = choose.choice(("anna", "bo", "chen", "dara", "emil"))
        [action] = choose.choices(("view", "update", "ship", "cancel", "refund"), weights=(60, 20, 15, 3, 2))
        event = {"id": number, "actor": actor, "action": action, "object": f"order/{choose.randrange(4000, 4700)}"}
        if number == REFUND:
            event |= {"actor": "anna", "action": "refund", "object": "order/4711", "eur": 900}
        yield json.dumps(event) + "\n"


def tour(cluster: DevCluster) -> None:
    """Show and run each command. Raises TourError if one fails."""
    from replicad.dev.status import status_of  # noqa: PLC0415 - the cluster's start configures gRPC first

    shell, directory = Shell(cluster), _short(cluster.layout.directory)
    files, shown = cluster.layout.directory / "tour", f"{directory}/tour"
    if files.exists():  # of an earlier run, which may have been interrupted
        shell.run("replicad-cli consumers remove tour")
        shutil.rmtree(files)
    files.mkdir()
    (files / "events").write_text("".join(sample_events()))

    _explain(f"1. Send {EVENTS:,} audit events of a shop. They are acknowledged when a majority has them on disk.")
    shell.show(f"head -n 2 {shown}/events")
    send = f"replicad-cli post --lines --unique <{shown}/events"
    if cluster.layout.http and shutil.which("curl"):
        url = f"{cluster.layout.http}/v1/batch?id=/id&header=actor:/actor"
        send = f'curl -fsS --noproxy "*" -u ":$AUTH_TOKEN" --data-binary @{shown}/events "{url}"'
    shell.show(send)
    _explain("   Send them again, as a shipper does after a timeout. None is stored twice.")
    shell.show(send)

    _explain("2. Find one: who refunded order 4711?")
    record = shell.show("replicad-cli list --text refund --text order/4711 --level linearizable -n 1")
    offset = record.split()[0]
    header = " --header actor=anna" if "actor=anna" in record else ""  # only events sent with curl have it

    _explain("3. Prove it. With the nodes' public keys, anyone can check its receipt offline.")
    shell.show(f"replicad-cli policy >{shown}/policy")
    shell.show(f"replicad-cli receipt --offset {offset} --payload-out {shown}/event >{shown}/receipt")
    verify = f"replicad-cli verify-receipt {shown}/receipt --policy {shown}/policy{header} --payload"
    shell.show(f"{verify} {shown}/event")
    _explain("   Change the amount, and the check must fail.")
    shell.show(f"sed s/900/100/ {shown}/event | {verify} /dev/stdin", exit_code=ExitCode.VERIFY_FAILED)

    master, *_ = sorted(cluster.nodes, key=lambda node: status_of(cluster.layout, node).role != "master")
    _explain(f"4. Lose a node: kill the master, {master.name}. The other two elect a new one, which accepts events.")
    shell.show(f"kill -9 $(cat {directory}/{master.name}/pid)")
    shell.show(f'replicad-cli post "{master.name} is down"')
    _explain("   Start it again. It catches up automatically; -w all waits until every node has the event.")
    shell.show(f"replicad dev start {master.name} --dir {directory}")
    shell.show(f'replicad-cli post -w all "{master.name} is back"')

    _explain("5. Archive the log as Parquet files. The same public keys prove them, without the cluster.")
    shell.show("replicad-cli consumers add tour --from start")
    shell.show(f"replicad-archive run --consumer tour --once {shown}/archive")
    shell.show(f"replicad-archive verify --consumer tour --policy {shown}/policy {shown}/archive")
    shell.run("replicad-cli consumers remove tour")  # the status would warn of it after three hours
    _explain("   With retention, the nodes drop old records once the archive has them: docs/operate/retention.md\n")


def _explain(text: str) -> None:
    print(f"\n{BOLD}{text}{PLAIN}", flush=True)


def _short(directory: Path) -> str:
    """Return the directory as a shell argument, relative if possible."""
    return shlex.quote(os.path.relpath(directory) if directory.is_relative_to(Path.cwd()) else str(directory))


def main() -> int:
    parser = argparse.ArgumentParser(description="Start three nodes, and take the steps of the README.")
    parser.add_argument(
        "--dir", type=Path, default=DEFAULT_DIR, help="directory of the cluster (default: ./%(default)s)"
    )
    parser.add_argument("--base-port", type=int, help="port of node-1")
    options = parser.parse_args()
    failed: list[TourError] = []

    def then(cluster: DevCluster) -> bool:
        try:
            tour(cluster)
        except TourError as error:
            failed.append(error)
            print(f"tour: {error}", file=sys.stderr)
            return False
        if not (is_watched := sys.stdin.isatty()):
            print("Standard input is no terminal, so the nodes stop now. To start them again: .venv/bin/replicad dev")
        return is_watched

    try:
        status = run(options.dir, base_port=options.base_port, then=then)
    except ReplicadError as error:
        print(f"tour: {error}", file=sys.stderr)
        return error.exit_code
    return 1 if failed else status


if __name__ == "__main__":
    sys.exit(main())
