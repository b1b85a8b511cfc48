"""``replicad dev`` and ``replicad dev start``: the command line of :class:`replicad.dev.cluster.DevCluster`.

``replicad dev`` finds its nodes by their pid files, so it also stops nodes that ``replicad dev start`` has started.
"""

from __future__ import annotations

import contextlib
import errno
import os
import shlex
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, NamedTuple

import click

from replicad.config.model import MAX_NODES
from replicad.dev import layout, process
from replicad.dev.archive import running_archiver
from replicad.dev.cluster import DevCluster
from replicad.dev.gateway import running_gateway
from replicad.errors import ExitCode, OperatorError, ReplicadError
from replicad.files import has_dev_cluster
from replicad.net.listening import bind_error
from replicad.process.command import invoke

DEFAULT_DIR = Path("replicad-dev")
DEFAULT_NODES = 3
DEFAULT_BASE_PORT = 50052
DEFAULT_METRICS_PORT = 9469
MAX_PORT = 65535
POLL_S = 1.0  # how often to check which nodes run

_EPILOG = """\
\b
To use the cluster from another terminal:
  . DIR/env
  replicad-cli status

\b
To simulate a failure, kill a node and start it again:
  kill -9 $(cat DIR/node-3/pid)
  replicad dev start node-3

The log of each node is in DIR/NODE/log."""


@dataclass(frozen=True)
class Launch:
    """How nodes are started, apart from the user's options. Tests change these values."""

    command: Sequence[str] | None = None  # the node's program; see DevCluster
    report_s: float = process.REPORT_S  # a slow start is first reported after this time
    base_port: int = DEFAULT_BASE_PORT  # without --base-port
    metrics_port: int = DEFAULT_METRICS_PORT  # the first one of a cluster that has this base port

    def cluster(self, files: layout.Layout) -> DevCluster:
        return DevCluster(files, command=self.command, report_s=self.report_s)


_DEFAULT_LAUNCH = Launch()


class _Ports(NamedTuple):
    """The ports of a new cluster. Each range has one for each node."""

    clients: range
    mutual: range  # for the other nodes; empty without TLS
    metrics: range

    def all(self) -> list[int]:
        return [*self.clients, *self.mutual, *self.metrics]


def main(argv: list[str], *, launch: Launch = _DEFAULT_LAUNCH) -> int:
    """Run ``replicad dev`` with these arguments and return the exit code."""
    program = dev
    if argv and argv[0] == "start":
        program = start
        argv = argv[1:]
    try:
        exit_code: int = invoke(program, argv, obj=launch)
        return exit_code
    except ReplicadError as error:
        print(f"replicad dev: {error}", file=sys.stderr)
        return error.exit_code
    except OSError as error:
        what = f"{error.filename or 'the working directory'}: {error.strerror}"
        print(f"replicad dev: {what}; choose a --dir that you can write to", file=sys.stderr)
        return ExitCode.CONFIG
    except KeyboardInterrupt:
        return 128 + signal.SIGINT  # as a shell reports Ctrl-C


def _directory(text: str | Path) -> Path:
    """Return the value of an option as an absolute path without links. The directory need not exist."""
    if not text:  # probably an unset shell variable
        raise click.BadParameter("the path is empty")
    try:
        Path(text).stat()
    except OSError as exc:
        if exc.errno == errno.ELOOP:  # resolve() reports a loop of links only before Python 3.13
            raise click.BadParameter(f"{text}: {exc.strerror}") from exc
    return Path(os.path.realpath(text))


_dir_option = click.option(
    "--dir",
    "directory",
    type=_directory,
    default=DEFAULT_DIR,
    show_default=True,
    metavar="DIR",
    help="Directory of the cluster.",
)


@click.command("replicad dev", epilog=_EPILOG)
@click.option(
    "--nodes", type=click.IntRange(1, MAX_NODES), metavar="N", help=f"Number of nodes, by default {DEFAULT_NODES}."
)
@_dir_option
@click.option(
    "--base-port",
    type=click.IntRange(1, MAX_PORT),
    metavar="PORT",
    help=f"Port of node-1; the other ports follow, up to three for each node. By default {DEFAULT_BASE_PORT}, and "
    f"metrics from {DEFAULT_METRICS_PORT} on; free ports if one of these is in use.",
)
@click.option(
    "--tls/--no-tls",
    default=None,
    help="Whether a new cluster uses TLS, with its own CA in DIR/pki.  [default: --tls]",
)
@click.option("--no-gateway", is_flag=True, help="Do not start the HTTP gateway.")
@click.option(
    "--archive", type=_directory, metavar="DIR", help="Archive the log to this directory; needs replicad[archive]."
)
@click.pass_obj
def dev(launch: Launch, /, *, no_gateway: bool, **options: Any) -> int:
    """Run a cluster on this machine for development and tests.

    It has node-1, node-2, ... on consecutive ports of 127.0.0.1, and the HTTP gateway with its status page on port 8080
    or a free one. Ctrl-C stops all nodes.

    The first run creates keys, certificates, configurations and a token in DIR. Later runs continue with the data in
    DIR.
    """
    return run(**options, gateway=not no_gateway, launch=launch)


@click.command("replicad dev start")
@click.argument("name", metavar="NODE")
@_dir_option
@click.pass_obj
def start(launch: Launch, *, name: str, directory: Path) -> int:
    """Start one node of a cluster that `replicad dev` created, and return when it is ready.

    NODE is node-1, node-2, ... A node is ready when it leads or follows a master, or after 3 seconds without one.
    """
    cluster = launch.cluster(layout.load(directory))
    node = cluster.node(name)

    def say(text: str) -> None:
        """Report a slow start, and the stopped nodes that this one may be waiting for."""
        _say(text)
        down = [other.name for other in cluster.nodes if cluster.pid(other.name) is None]
        if down:
            _say(f"not running: {', '.join(down)}; to start it: {_start_command(cluster, down[0])}")

    cluster.start(node.name, say=say)
    print(f"{node.name} is ready on {node.address} (pid {cluster.pid(node.name)})")
    return ExitCode.OK


def run(
    directory: Path,
    *,
    nodes: int | None = None,
    base_port: int | None = None,
    tls: bool | None = None,
    gateway: bool = True,
    archive: Path | None = None,
    launch: Launch = _DEFAULT_LAUNCH,
    then: Callable[[DevCluster], bool] | None = None,
) -> int:
    """Run a cluster in ``directory`` until a stop signal arrives, and return the exit code.

    ``then`` is called when all nodes are ready. If it returns False, the cluster stops.
    """
    with _stop_signals() as stop_fd:
        if has_dev_cluster(directory):
            files = _reopen(directory, nodes=nodes, base_port=base_port, tls=tls)
        else:
            ports = _choose_ports(base_port, nodes or DEFAULT_NODES, launch, tls=True if tls is None else tls)
            files = layout.create(
                directory, ports=ports.clients, mutual_ports=ports.mutual, metrics_ports=ports.metrics
            )
        cluster = launch.cluster(files)
        with process.locked(files.directory, wait=False):
            _require_stopped(cluster)
            files.env_file.unlink(missing_ok=True)  # written again when all nodes are ready
            try:
                _serve(cluster, stop_fd, gateway=gateway, archive=archive, then=then)
            finally:
                cluster.stop(say=_say)
            _say(f"stopped; to continue with the same data: replicad dev --dir {_shell_path(cluster)}")
    return ExitCode.OK


def _require_stopped(cluster: DevCluster) -> None:
    """Raise OperatorError if nodes are left from an earlier run, or from ``replicad dev start``."""
    if running := cluster.running():
        names = ", ".join(f"{name} (pid {pid})" for name, pid in running.items())
        pids = " ".join(map(str, running.values()))
        raise OperatorError(f"still running in {cluster.layout.directory}: {names}; to stop them: kill {pids}")


def _serve(
    cluster: DevCluster, stop_fd: int, *, gateway: bool, archive: Path | None, then: Callable[[DevCluster], bool] | None
) -> None:
    """Start all programs, and wait for a stop signal. Stop gateway and archiver then; the caller stops the nodes."""
    _say(f"starting {len(cluster.nodes)} nodes in {cluster.layout.directory} ...")
    with contextlib.ExitStack() as helpers:
        if gateway:  # first, because its start forks, and waiting for the nodes starts gRPC's threads
            url = helpers.enter_context(running_gateway(cluster.layout, say=_say))
            cluster.layout = replace(cluster.layout, http=url)
        is_ready = cluster.start(interrupt_fd=stop_fd, say=_say)
        if is_ready:
            if archive:
                helpers.enter_context(running_archiver(cluster.layout, archive, say=_say))
            cluster.layout.publish_env()
            if then is None or then(cluster):
                running = cluster.running()
                _say(_welcome(cluster, running))
                _watch(cluster, running, stop_fd)
        _say("stopping all nodes ...")


def _reopen(directory: Path, *, nodes: int | None, base_port: int | None, tls: bool | None) -> layout.Layout:
    """Return an existing cluster, with valid certificates. Raises OperatorError if an option contradicts it."""
    files = layout.load(directory)
    if files.tls:
        layout.renew_certificates(files.directory, [node.name for node in files.nodes])
    _, _, first_port = files.nodes[0].address.rpartition(":")
    for option, requested, actual in (
        ("--nodes", nodes, len(files.nodes)),
        ("--base-port", base_port, int(first_port)),
        ("--tls", tls, files.tls),
    ):
        if requested is not None and requested != actual:
            raise OperatorError(
                f"{directory} already contains a cluster with other settings; leave out {option} to use it, or create a"
                " new cluster in another --dir"
            )
    return files


def _choose_ports(base_port: int | None, nodes: int, launch: Launch, *, tls: bool) -> _Ports:
    """Return the ports from the user's ``base_port`` on; without it, the default ones, or free ones if need be."""
    if base_port:
        return _ports_from(base_port, nodes, launch, tls=tls)
    ports = _ports_from(launch.base_port, nodes, launch, tls=tls)
    taken = [port for port in ports.all() if bind_error("127.0.0.1", port)]
    if not taken:
        return ports
    first = layout.free_base_port(len(ports.all()))
    _say(f"port {taken[0]} is in use, so the nodes have the ports from {first} on")
    return _ports_from(first, nodes, launch, tls=tls)


def _ports_from(first: int, nodes: int, launch: Launch, *, tls: bool) -> _Ports:
    """Return the ports from ``first`` on. Raises OperatorError if there are not enough above it."""
    clients = range(first, first + nodes)
    mutual_count = nodes if tls else 0
    mutual = range(clients.stop, clients.stop + mutual_count)
    # A second cluster on this machine has another base port, and needs other metrics ports, too.
    first_metrics = launch.metrics_port if first == launch.base_port else mutual.stop
    ports = _Ports(clients, mutual, metrics=range(first_metrics, first_metrics + nodes))
    needed = len(ports.all())
    if first + needed - 1 > MAX_PORT:
        raise OperatorError(
            f"{needed} ports from {first} on exceed the highest port, {MAX_PORT}; choose a lower --base-port"
        )
    return ports


def _welcome(cluster: DevCluster, running: dict[str, int]) -> str:
    """Return the list of the nodes, and what to try first. ``running`` has the pids by name."""
    width = max(len(node.name) for node in cluster.nodes)
    directory = _shell_path(cluster)
    lines = ["all nodes are ready:"]
    for node in cluster.nodes:
        lines.append(f"  {node.name:{width}}  {node.address}  pid {running.get(node.name, '-')}")
    lines.append(f"To use them from another terminal: . {directory}/env && replicad-cli status")
    if cluster.layout.http:
        last = cluster.nodes[-1].name
        lines += [
            f"Open the status page of the HTTP gateway: {cluster.layout.http}/",
            f"  to get its token:        cat {directory}/token",
            f"  to see a node turn red:  kill -9 $(cat {directory}/{last}/pid)",
            f"  to see it come back:     . {directory}/env && {_start_command(cluster, last)}",
        ]
    lines.append("Ctrl-C stops all nodes.")
    return "\n".join(lines)


def _watch(cluster: DevCluster, known: dict[str, int], stop_fd: int) -> None:
    """Report nodes that end or start, until a stop signal arrives. ``known`` are the pids by name at the beginning."""
    while stop_fd not in process.readable([stop_fd], timeout_s=POLL_S):
        running = cluster.running()
        for name, pid in known.items():
            if running.get(name) != pid:
                how = cluster.describe_exit(pid)
                _say(f"{name} (pid {pid}) {how}; to start it again: {_start_command(cluster, name)}")
        for name, pid in running.items():
            if known.get(name) != pid:
                _say(f"{name} is running again (pid {pid})")
        known = running


@contextlib.contextmanager
def _stop_signals() -> Iterator[int]:
    """Return a descriptor that becomes readable at SIGINT, SIGTERM or SIGHUP. The signals have no other effect.

    So a signal never interrupts a start before the node's pid is stored, and a second one never interrupts the stop.
    """
    receiver, sender = os.pipe()
    signals = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # nohup ignores it, and it must stay ignored
        signals.append(signal.SIGHUP)
    previous_handlers = {}
    for number in signals:
        previous_handlers[number] = signal.signal(number, lambda *_: os.write(sender, b"x"))
    try:
        yield receiver
    finally:
        for number, handler in previous_handlers.items():
            signal.signal(number, handler)
        os.close(receiver)
        os.close(sender)


def _start_command(cluster: DevCluster, name: str) -> str:
    return f"replicad dev start {name} --dir {_shell_path(cluster)}"


def _shell_path(cluster: DevCluster) -> str:
    return shlex.quote(str(cluster.layout.directory))


def _say(text: str) -> None:
    print(text, flush=True)  # tests read these lines from a pipe
