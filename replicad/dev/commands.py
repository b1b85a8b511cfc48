"""The ``replicad dev`` and ``replicad dev start`` commands, built on :class:`replicad.dev.cluster.DevCluster`.

``replicad dev`` locates nodes through their PID files, so it also stops nodes launched by ``replicad dev start``.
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
from replicad.dev.gateway import DEFAULT_GATEWAY_PORT, running_gateway
from replicad.errors import ExitCode, OperatorError, ReplicadError
from replicad.files import has_dev_cluster
from replicad.net.listening import bind_error
from replicad.process.command import invoke

DEFAULT_DIR = Path("replicad-dev")
DEFAULT_NODES = 3
DEFAULT_BASE_PORT = 50052
DEFAULT_METRICS_PORT = 9469
MAX_PORT = 65535
POLL_S = 1.0  # how often to check which nodes are running

_EPILOG = """\
\b
To use the cluster from another terminal:
  . DIR/env
  replicad-cli status

\b
To simulate a failure, kill a node and restart it:
  kill -9 $(cat DIR/node-3/pid)
  replicad dev start node-3

Each node writes its diagnostic output to DIR/NODE/log."""


@dataclass(frozen=True)
class Launch:
    """Launch settings that are not exposed as options but can be overridden by tests."""

    command: Sequence[str] | None = None  # the command that runs a node; see DevCluster
    report_s: float = process.REPORT_S  # delay before a slow start is first reported
    base_port: int = DEFAULT_BASE_PORT  # default for --base-port
    metrics_port: int = DEFAULT_METRICS_PORT  # first metrics port when the default base port is used

    def cluster(self, files: layout.Layout) -> DevCluster:
        return DevCluster(files, command=self.command, report_s=self.report_s)


_DEFAULT_LAUNCH = Launch()


class _Ports(NamedTuple):
    """Port ranges for a new cluster, each with one port per node."""

    clients: range
    mutual: range  # for peer connections; empty without TLS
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
        return 128 + signal.SIGINT  # shell convention for Ctrl-C


def _directory(text: str | Path) -> Path:
    """Convert an option value to an absolute path with symlinks resolved. The directory need not exist."""
    if not text:  # probably an unset shell variable
        raise click.BadParameter("the path is empty")
    try:
        Path(text).stat()
    except OSError as exc:
        if exc.errno == errno.ELOOP:  # resolve() no longer reports symlink loops as of Python 3.13
            raise click.BadParameter(f"{text}: {exc.strerror}") from exc
    return Path(os.path.realpath(text))


_dir_option = click.option(
    "--dir",
    "directory",
    type=_directory,
    default=DEFAULT_DIR,
    show_default=True,
    metavar="DIR",
    help="Cluster directory.",
)


@click.command("replicad dev", epilog=_EPILOG)
@click.option(
    "--nodes", type=click.IntRange(1, MAX_NODES), metavar="N", help=f"Number of nodes.  [default: {DEFAULT_NODES}]"
)
@_dir_option
@click.option(
    "--base-port",
    type=click.IntRange(1, MAX_PORT),
    metavar="PORT",
    help="Port for node-1. Further ports are assigned consecutively: up to three per node, then the gateway's.  "
    f"[default: {DEFAULT_BASE_PORT}, with metrics starting at {DEFAULT_METRICS_PORT} and the gateway on "
    f"{DEFAULT_GATEWAY_PORT}, or free ports if any of these is in use]",
)
@click.option(
    "--tls/--no-tls",
    default=None,
    help="Whether a new cluster uses TLS, with its own CA in DIR/pki.  [default: --tls]",
)
@click.option("--no-gateway", is_flag=True, help="Do not start the HTTP gateway.")
@click.option(
    "--archive", type=_directory, metavar="DIR", help="Archive the log to this directory; requires the archive extra."
)
@click.pass_obj
def dev(launch: Launch, /, *, no_gateway: bool, **options: Any) -> int:
    """Run a local cluster for development and testing.

    The nodes (node-1, node-2, ...) listen on consecutive ports on 127.0.0.1. The HTTP gateway and web UI use port 8080
    unless you pass --base-port. Press Ctrl-C to stop all nodes.

    The first run creates keys, certificates, configs and a token in DIR. If DIR/tokens.yaml exists at that point, it
    becomes the nodes' tokens file. Later runs reuse the data in DIR.
    """
    return run(**options, gateway=not no_gateway, launch=launch)


@click.command("replicad dev start")
@click.argument("name", metavar="NODE")
@_dir_option
@click.pass_obj
def start(launch: Launch, *, name: str, directory: Path) -> int:
    """Start one node of a `replicad dev` cluster and wait until it is ready.

    NODE is a node name such as node-1. The node is ready once it becomes the master or starts following one. If there
    is no master, the node is considered ready after 3 seconds.
    """
    cluster = launch.cluster(layout.load(directory))
    node = cluster.node(name)

    def say(text: str) -> None:
        """Report a slow start and list any stopped nodes that may be causing it."""
        _say(text)
        down = [other.name for other in cluster.nodes if cluster.pid(other.name) is None]
        if down:
            _say(f"not running: {', '.join(down)}; to start {down[0]}: {_start_command(cluster, down[0])}")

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
                directory,
                ports=ports.clients,
                mutual_ports=ports.mutual,
                metrics_ports=ports.metrics,
                settings=layout.tokens_settings(directory),
                with_erasures=True,
            )
        cluster = launch.cluster(files)
        with process.locked(files.directory, wait=False):
            _require_stopped(cluster)
            files.env_file.unlink(missing_ok=True)  # recreated once all nodes are ready
            try:
                gateway_port = _gateway_port(files, launch) if gateway else None
                _serve(cluster, stop_fd, gateway_port=gateway_port, archive=archive, then=then)
            finally:
                cluster.stop(say=_say)
            _say(f"stopped; to continue with the same data: replicad dev --dir {_shell_path(cluster)}")
    return ExitCode.OK


def _gateway_port(files: layout.Layout, launch: Launch) -> int:
    """Return the default port, or the one after the nodes' ports if those have been moved."""
    _, _, first_port = files.nodes[0].address.rpartition(":")
    _, _, last_port = files.nodes[-1].metrics_address.rpartition(":")
    if not last_port or int(first_port) == launch.base_port:
        return DEFAULT_GATEWAY_PORT
    return int(last_port) + 1


def _require_stopped(cluster: DevCluster) -> None:
    """Raise OperatorError if any nodes are still running from an earlier run or from ``replicad dev start``."""
    if running := cluster.running():
        names = ", ".join(f"{name} (pid {pid})" for name, pid in running.items())
        pids = " ".join(map(str, running.values()))
        raise OperatorError(
            f"nodes are still running in {cluster.layout.directory}: {names}; stop them with `kill {pids}`"
        )


def _serve(
    cluster: DevCluster,
    stop_fd: int,
    *,
    gateway_port: int | None,
    archive: Path | None,
    then: Callable[[DevCluster], bool] | None,
) -> None:
    """Run the nodes, gateway and archiver until a stop signal arrives.

    This function stops only the gateway and the archiver, so the caller must stop the nodes.
    """
    _say(f"starting {len(cluster.nodes)} nodes in {cluster.layout.directory} ...")
    with contextlib.ExitStack() as helpers:
        if gateway_port:  # first, because launching it forks, which is unsafe once gRPC has started its threads
            url = helpers.enter_context(running_gateway(cluster.layout, say=_say, port=gateway_port))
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
    """Load an existing cluster and renew any certificates that expire soon.

    Raises OperatorError if the command-line options conflict with the cluster's existing setup.
    """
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
                f"{directory} already contains a cluster with different settings; omit {option} to use the existing "
                "cluster, or create a new cluster in another --dir"
            )
    return files


def _choose_ports(base_port: int | None, nodes: int, launch: Launch, *, tls: bool) -> _Ports:
    """Allocate ports starting at ``base_port``.

    If ``base_port`` is None, use the default ports, falling back to a free range if any of them is in use.
    """
    if base_port:
        return _ports_from(base_port, nodes, launch, tls=tls)
    ports = _ports_from(launch.base_port, nodes, launch, tls=tls)
    taken = [port for port in ports.all() if bind_error("127.0.0.1", port)]
    if not taken:
        return ports
    first = layout.free_base_port(len(ports.all()) + 1)
    _say(f"port {taken[0]} is in use, so the nodes will use ports starting at {first}")
    return _ports_from(first, nodes, launch, tls=tls)


def _ports_from(first: int, nodes: int, launch: Launch, *, tls: bool) -> _Ports:
    """Allocate ports starting at ``first``. Raises OperatorError if they would exceed MAX_PORT."""
    clients = range(first, first + nodes)
    mutual_count = nodes if tls else 0
    mutual = range(clients.stop, clients.stop + mutual_count)
    # A non-default base port suggests a second cluster on this machine, which also needs its own metrics ports.
    first_metrics = launch.metrics_port if first == launch.base_port else mutual.stop
    ports = _Ports(clients, mutual, metrics=range(first_metrics, first_metrics + nodes))
    needed = len(ports.all()) + 1  # including the gateway's
    if first + needed - 1 > MAX_PORT:
        raise OperatorError(
            f"{needed} ports starting at {first} would exceed the highest port, {MAX_PORT}; choose a lower --base-port"
        )
    return ports


def _welcome(cluster: DevCluster, running: dict[str, int]) -> str:
    """Format the startup message with the node list and suggested commands. ``running`` maps names to PIDs."""
    width = max(len(node.name) for node in cluster.nodes)
    directory = _shell_path(cluster)
    lines = ["all nodes are ready:"]
    for node in cluster.nodes:
        lines.append(f"  {node.name:{width}}  {node.address}  pid {running.get(node.name, '-')}")
    lines.append(f"To use them from another terminal: . {directory}/env && replicad-cli status")
    if cluster.layout.http:
        last = cluster.nodes[-1].name
        lines += [
            f"Open the web UI: {cluster.layout.http}/",
            f"  to get the token:        cat {directory}/token",
            f"  to see a node turn red:  kill -9 $(cat {directory}/{last}/pid)",
            f"  to see it come back:     . {directory}/env && {_start_command(cluster, last)}",
        ]
    lines.append("Ctrl-C stops all nodes.")
    return "\n".join(lines)


def _watch(cluster: DevCluster, known: dict[str, int], stop_fd: int) -> None:
    """Report node exits and restarts until a stop signal arrives. ``known`` maps names to the initial PIDs."""
    while stop_fd not in process.readable([stop_fd], timeout_s=POLL_S):
        running = cluster.running()
        for name, pid in known.items():
            if running.get(name) != pid:
                how = cluster.describe_exit(pid)
                _say(f"{name} (pid {pid}) {how}; to restart it: {_start_command(cluster, name)}")
        for name, pid in running.items():
            if known.get(name) != pid:
                _say(f"{name} is running again (pid {pid})")
        known = running


@contextlib.contextmanager
def _stop_signals() -> Iterator[int]:
    """Yield a file descriptor that becomes readable on SIGINT, SIGTERM or SIGHUP.

    The usual handling of these signals is suppressed. Otherwise a signal could interrupt startup before a node's PID is
    saved, or a second signal could interrupt shutdown.
    """
    receiver, sender = os.pipe()
    signals = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # keep ignoring SIGHUP under nohup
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
