"""``make run``: start a three-node cluster and walk through the README's steps, showing each command.

On a terminal, the cluster keeps running until Ctrl-C; otherwise it stops after the tour. The exit code is 0 if every
command succeeds.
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
RULES = """\
rules:
  guessing: {query: 'outcome:failure', by: [ip, user], above: 300, within: 1h}
  payment-alerts-off: {query: 'target:setting/payment-alerts detail:off', show: [user, ip], severity: critical}
"""


class TourError(Exception):
    """A command in the tour failed."""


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
        """Run a command with its output on a pseudo-terminal. Standard error is included only if it fails."""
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

    def query(self, arguments: str) -> str:
        """Run a `replicad-cli` query, then print and return its table. Column headings require a terminal."""
        # All three nodes are still indexing them, so a busy machine can exceed the default timeout.
        return self.show(f"replicad-cli {arguments} --timeout 60s", on_terminal=True)

    def show(self, command: str, *, exit_code: int = ExitCode.OK, on_terminal: bool = False) -> str:
        """Echo and run a command, then print and return its output. Raises TourError on an unexpected exit code."""
        print(f"{DIM}${PLAIN} {command}", flush=True)
        ran = self._run_on_terminal(command) if on_terminal else self.run(command)
        if output := ran.stdout.rstrip():
            print(output, flush=True)
        if ran.returncode != exit_code:
            raise TourError(f"unexpected exit code {ran.returncode} from: {command}")
        return output


def tour(cluster: DevCluster) -> None:
    """Show and run each command. Raises TourError if one fails."""
    shell = Shell(cluster)
    results = cluster.layout.directory / "tour"
    if results.exists():  # left over from an earlier, possibly interrupted, run
        shell.run("replicad-cli consumers remove tour")
        shutil.rmtree(results)
    results.mkdir()

    _send(shell, cluster.layout.directory / EVENTS_FILE)
    _alert(shell, results)
    _investigate(shell)
    _prove(shell, _short(results))
    _lose_the_master(shell, cluster)
    _archive(shell, _short(results))
    if cluster.layout.http:
        _heading("6. Explore the break-in in the web UI. Open a record to verify its receipt in your browser.")
        search = urlencode({"q": f"ip:{FIRST_IP} OR user:{SECOND_ACCOUNT}", "clock": "event"}, safe=":")
        print(f"{cluster.layout.http}/#{search}")
    print(flush=True)


def _send(shell: Shell, events: Path) -> None:
    """Post the sample events. Later runs reuse the file, because a different date would add a second break-in."""
    if not events.exists():
        unfinished = events.with_suffix(".tmp")
        unfinished.write_text(sample_lines(datetime.now(UTC).date()))
        unfinished.rename(events)
    _heading(
        f"1. Post {EVENTS:,} audit events from a month at a fictional company. A majority of nodes stores each one."
    )
    shell.show(f"head -n 1 {_short(events)}")
    shell.show(f"replicad-cli post --lines --unique <{_short(events)}")
    _explain("Resend some of them, as a log shipper would after a timeout. They are deduplicated.")
    shell.show(f"head -n 1000 {_short(events)} | replicad-cli post --lines --unique")


def _alert(shell: Shell, results: Path) -> None:
    _heading("2. Run two alerting rules. A timer would do this every minute, and notify you.")
    (results / "rules.yaml").write_text(RULES)
    if shell.run("replicad-cli consumers add rules --from start --owner token").returncode == ExitCode.OK:
        shell.show(f"replicad-cli rules run {_short(results)}/rules.yaml --timeout 60s >/dev/null")
        shell.run("replicad-cli consumers remove rules")  # an idle consumer causes a warning after three hours
    shell.query("alerts")


def _investigate(shell: Shell) -> None:
    _explain("Was there a break-in? Count the failed logins.")
    shell.query("count outcome:failure --by ip --by user --top 3")
    _explain(f"Someone at {FIRST_IP} was guessing passwords. Did they get in?")
    shell.query(f"list 'ip:{FIRST_IP} outcome:success' --fields time,user,action,target,detail")
    _explain("Yes, and they created an admin account. What did that account do?")
    shell.query(f"list user:{SECOND_ACCOUNT} --fields time,ip,action,target,detail")


def _prove(shell: Shell, results: str) -> None:
    _heading("3. It changed a supplier's bank account. Export evidence, which anyone can verify with the public keys.")
    evidence = f"{results}/break-in.evidence"
    shell.show(f"replicad-cli policy >{results}/policy")
    shell.show(f"replicad-cli list user:{SECOND_ACCOUNT} --output evidence >{evidence}")
    verify = f"replicad-cli verify-receipt --policy {results}/policy"
    shell.show(f"{verify} {evidence}", on_terminal=True)
    _explain("If you alter the events to blame another account, verification fails.")
    forge = f"sed s/{SECOND_ACCOUNT}/svc-shop/ {evidence}"
    shell.show(f"{forge} | {verify} /dev/stdin", exit_code=ExitCode.VERIFY_FAILED)


def _lose_the_master(shell: Shell, cluster: DevCluster) -> None:
    from replicad.dev.status import status_of  # noqa: PLC0415 - import after startup has configured gRPC

    directory = _short(cluster.layout.directory)
    master, *_ = sorted(cluster.nodes, key=lambda node: status_of(cluster.layout, node).role != "master")
    _heading(f"4. Kill the master, {master.name}. The other two nodes elect a new one and keep accepting events.")
    shell.show(f"kill -9 $(cat {directory}/{master.name}/pid)")
    shell.show(f'replicad-cli post "{master.name} is down"')
    _explain("Restart the node. It catches up automatically, and -w all waits until every node has the event.")
    shell.show(f"replicad dev start {master.name} --dir {directory}")
    shell.show(f'replicad-cli post -w all "{master.name} is back"')


def _archive(shell: Shell, results: str) -> None:
    _heading("5. Archive the log as Parquet files, and verify them offline with the same public keys.")
    shell.show("replicad-cli consumers add tour --from start")
    shell.show(f"replicad-archive run --consumer tour --once {results}/archive")
    shell.show(f"replicad-archive verify --consumer tour --policy {results}/policy {results}/archive")
    shell.run("replicad-cli consumers remove tour")  # an idle consumer causes a warning after three hours


def _heading(step: str) -> None:
    print(f"\n{BOLD}{step}{PLAIN}", flush=True)


def _explain(text: str) -> None:
    print(f"   {BOLD}{text}{PLAIN}", flush=True)


def _short(directory: Path) -> str:
    """Return the directory as a shell argument, relative if possible."""
    return shlex.quote(os.path.relpath(directory) if directory.is_relative_to(Path.cwd()) else str(directory))


def main() -> int:
    parser = argparse.ArgumentParser(description="Start a three-node cluster and walk through the README's steps.")
    parser.add_argument("--dir", type=Path, default=DEFAULT_DIR, help="cluster directory (default: ./%(default)s)")
    parser.add_argument("--base-port", type=int, help="port for node-1")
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
            print("Stopping the nodes because standard input is not a terminal. To restart: .venv/bin/replicad dev")
        return is_watched

    try:
        status = run(options.dir, base_port=options.base_port, then=then)
    except ReplicadError as error:
        print(f"tour: {error}", file=sys.stderr)
        return error.exit_code
    return 1 if failed else status


if __name__ == "__main__":
    sys.exit(main())
