"""``make run``: start a cluster of three nodes and show its main features, with the commands to type.

On a terminal the cluster runs until Ctrl-C, otherwise it stops after the tour. Exits with 0 if all commands succeed.
"""

from __future__ import annotations

import argparse
import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

from replicad.dev.cluster import DevCluster
from replicad.dev.commands import DEFAULT_DIR, run
from replicad.errors import ReplicadError

BOLD, DIM, PLAIN = ("\033[1m", "\033[2m", "\033[0m") if sys.stdout.isatty() else ("", "", "")


class TourError(Exception):
    """A command of the tour failed."""


def tour(cluster: DevCluster) -> None:
    """Show and run each command. Raises TourError if one fails."""
    directory = _short(cluster.layout.directory)
    from replicad.dev.status import status_of  # noqa: PLC0415 - the cluster's start configures gRPC first

    master, worker, *_ = sorted(cluster.nodes, key=lambda node: status_of(cluster.layout, node).role != "master")
    verify = f"replicad-cli verify-receipt {directory}/receipt --policy {directory}/policy --payload /dev/stdin"
    steps = {
        "Post a message. It is acknowledged when a majority of the nodes has it on disk.": [
            'replicad-cli post "hello, log"',
        ],
        "Get a receipt. With the public keys, anyone can check it offline. One changed byte, and it is refused.": [
            f"replicad-cli policy > {directory}/policy",
            f'replicad-cli post --receipt {directory}/receipt "pay 100 EUR"',
            f"cat {directory}/receipt",
            f'printf "pay 100 EUR" | {verify}',
            f'printf "pay 900 EUR" | {verify} 2>&1; [ $? = 10 ]',
        ],
        f"Read the first message from {worker.name}. All nodes have the same log.": [
            f"replicad-cli list --address {worker.address} --from 1 --min-offset 1 --limit 1",
        ],
        f"Kill the master, {master.name}. The other two nodes elect a new master, which accepts messages.": [
            f"kill -9 $(cat {directory}/{master.name}/pid)",
            f'replicad-cli post "{master.name} is down"',
        ],
        f"Verify the signed log on the disk of {master.name}. This needs no running node.": [
            f"replicad-cli verify --config {directory}/{master.name}/replicad.yaml",
        ],
        f"Start {master.name} again. It catches up by itself; -w all waits until every node has the message.": [
            f"replicad dev start {master.name} --dir {directory}",
            f'replicad-cli post -w all "{master.name} is back"',
        ],
    }
    if cluster.layout.http and shutil.which("curl"):
        steps["Any program can post over HTTP, through the gateway."] = [
            f'curl -fsS --noproxy "*" -u ":$(cat {directory}/token)" -d "hello, HTTP" '
            f"{cluster.layout.http}/v1/messages",
        ]
    path = f"{sysconfig.get_path('scripts')}{os.pathsep}{os.environ.get('PATH', os.defpath)}"
    env = os.environ | cluster.client_env() | {"PATH": path}
    for number, (explanation, commands) in enumerate(steps.items(), 1):
        print(f"{BOLD}{number}. {explanation}{PLAIN}", flush=True)
        for command in commands:
            print(f"{DIM}${PLAIN} {command}", flush=True)
            if status := subprocess.run(["sh", "-c", command], env=env, check=False).returncode:
                raise TourError(f"exit code {status} of: {command}")


def _short(directory: Path) -> str:
    """Return the directory as a shell argument, relative if possible."""
    return shlex.quote(os.path.relpath(directory) if directory.is_relative_to(Path.cwd()) else str(directory))


def main() -> int:
    parser = argparse.ArgumentParser(description="Start a cluster of three nodes and show its main features.")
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
        return sys.stdin.isatty()

    try:
        status = run(options.dir, base_port=options.base_port, then=then)
    except ReplicadError as error:
        print(f"tour: {error}", file=sys.stderr)
        return error.exit_code
    return 1 if failed else status


if __name__ == "__main__":
    sys.exit(main())
