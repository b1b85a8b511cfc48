"""``make run``: start a cluster of three nodes and take the README's steps, with the commands to type.

On a terminal the cluster runs until Ctrl-C, otherwise it stops after the tour. Exits with 0 if all commands succeed.
"""

from __future__ import annotations

import argparse
import os
import pty
import shlex
import shutil
import subprocess
import sys
import sysconfig
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import urlencode

from replicad.dev.cluster import DevCluster
from replicad.dev.commands import DEFAULT_DIR, run
from replicad.errors import ExitCode, ReplicadError
from scripts.sample_events import EVENTS, FIRST_IP, SECOND_ACCOUNT, sample_lines

BOLD, DIM, PLAIN = ("\033[1m", "\033[2m", "\033[0m") if sys.stdout.isatty() else ("", "", "")
EVENTS_FILE = "events.jsonl"  # in the cluster's directory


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

    def _run_on_terminal(self, command: str) -> subprocess.CompletedProcess[str]:
        """Run a command with a pseudo-terminal as its output. Its standard error counts only if it fails."""
        ours, theirs = pty.openpty()
        script = ["sh", "-c", command]
        env = self._env | {"NO_COLOR": "1", "COLUMNS": "120"}
        output = b""
        with subprocess.Popen(script, env=env, stdout=theirs, stderr=subprocess.PIPE) as process:
            os.close(theirs)
            with suppress(OSError):  # Linux reports the end of a terminal's output as EIO
                while chunk := os.read(ours, 4096):
                    output += chunk
            os.close(ours)
            _, errors = process.communicate()
        if process.returncode != ExitCode.OK:
            output += errors
        return subprocess.CompletedProcess(script, process.returncode, output.decode().replace("\r\n", "\n"))

    def ask(self, question: str) -> str:
        """Show and return the table that `replicad-cli` prints on a terminal; in a pipe, it has no titles."""
        # At the default level, a worker could answer that does not have all events yet.
        return self.show(f"replicad-cli {question} --level linearizable", on_terminal=True)

    def show(self, command: str, *, exit_code: int = ExitCode.OK, on_terminal: bool = False) -> str:
        """Print and run a command, and print and return its output. Raises TourError for another exit code."""
        print(f"{DIM}${PLAIN} {command}", flush=True)
        ran = self._run_on_terminal(command) if on_terminal else self.run(command)
        if output := ran.stdout.rstrip():
            print(output, flush=True)
        if ran.returncode != exit_code:
            raise TourError(f"exit code {ran.returncode} of: {command}")
        return output


def tour(cluster: DevCluster) -> None:
    """Show and run each command. Raises TourError if one fails."""
    shell = Shell(cluster)
    results = cluster.layout.directory / "tour"
    if results.exists():  # of an earlier run, which may have been interrupted
        shell.run("replicad-cli consumers remove tour")
        shutil.rmtree(results)
    results.mkdir()

    _send(shell, cluster.layout.directory / EVENTS_FILE)
    offset = _investigate(shell)
    _prove(shell, offset, _short(results))
    _lose_the_master(shell, cluster)
    _archive(shell, _short(results))
    if cluster.layout.http:
        _begin("6. See the break-in in a browser. Open a record there to check its proof.")
        search = urlencode({"q": f"ip:{FIRST_IP} OR user:{SECOND_ACCOUNT}", "clock": "event"}, safe=":")
        print(f"{cluster.layout.http}/#{search}")
    print(flush=True)


def _send(shell: Shell, events: Path) -> None:
    """Post the sample events. A later run posts the same file, because another day's month has a second break-in."""
    if not events.exists():
        unfinished = events.with_suffix(".tmp")
        unfinished.write_text(sample_lines(datetime.now(UTC).date()))
        unfinished.rename(events)
    _begin(f"1. Send {EVENTS:,} audit events, a month of a made-up company. A majority of the nodes stores each one.")
    shell.show(f"head -n 1 {_short(events)}")
    shell.show(f"replicad-cli post --lines --unique <{_short(events)}")
    _explain("Send some again, as a shipper does after a timeout. None is stored twice.")
    shell.show(f"head -n 1000 {_short(events)} | replicad-cli post --lines --unique")


def _investigate(shell: Shell) -> int:
    """Follow the break-in, and return the offset of its last event."""
    _begin("2. Was there a break-in? Count the failed logins.")
    shell.ask("count outcome:failure --by ip --by user --top 3")
    _explain(f"Somebody at {FIRST_IP} was guessing a password. Did they get in?")
    shell.ask(f"list 'ip:{FIRST_IP} outcome:success' --fields time,user,action,target,detail")
    _explain("They did, and created an administrator. What did that account do?")
    table = shell.ask(f"list user:{SECOND_ACCOUNT} --fields time,ip,action,target,detail")
    return int(table.splitlines()[-1].split()[0])


def _prove(shell: Shell, offset: int, results: str) -> None:
    _begin("3. It changed a supplier's bank account. Prove that: anyone with the public keys can check it offline.")
    shell.show(f"replicad-cli policy >{results}/policy")
    shell.show(f"replicad-cli receipt --offset {offset} --payload-out {results}/event >{results}/receipt")
    verify = f"replicad-cli verify-receipt {results}/receipt --policy {results}/policy --payload"
    shell.show(f"{verify} {results}/event")
    _explain("Blame another account, and the check must fail.")
    forge = f"sed s/{SECOND_ACCOUNT}/svc-shop/ {results}/event"
    shell.show(f"{forge} | {verify} /dev/stdin", exit_code=ExitCode.VERIFY_FAILED)


def _lose_the_master(shell: Shell, cluster: DevCluster) -> None:
    from replicad.dev.status import status_of  # noqa: PLC0415 - the cluster's start configures gRPC first

    directory = _short(cluster.layout.directory)
    master, *_ = sorted(cluster.nodes, key=lambda node: status_of(cluster.layout, node).role != "master")
    _begin(f"4. Lose a node: kill the master, {master.name}. The other two elect a new one, which accepts events.")
    shell.show(f"kill -9 $(cat {directory}/{master.name}/pid)")
    shell.show(f'replicad-cli post "{master.name} is down"')
    _explain("Start it again. It catches up automatically; -w all waits until every node has the event.")
    shell.show(f"replicad dev start {master.name} --dir {directory}")
    shell.show(f'replicad-cli post -w all "{master.name} is back"')


def _archive(shell: Shell, results: str) -> None:
    _begin("5. Archive the log as Parquet files. The same public keys prove them, without the cluster.")
    shell.show("replicad-cli consumers add tour --from start")
    shell.show(f"replicad-archive run --consumer tour --once {results}/archive")
    shell.show(f"replicad-archive verify --consumer tour --policy {results}/policy {results}/archive")
    shell.run("replicad-cli consumers remove tour")  # the status would warn of it after three hours
    _explain("With retention, the nodes drop old records once the archive has them: docs/operate/retention.md")


def _begin(step: str) -> None:
    print(f"\n{BOLD}{step}{PLAIN}", flush=True)


def _explain(text: str) -> None:
    print(f"   {BOLD}{text}{PLAIN}", flush=True)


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
