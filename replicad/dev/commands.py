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
from dataclasses import replace
from itertools import chain
from pathlib import Path
from typing import Any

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


def main(argv: list[str], *, command: Sequence[str] | None = None) -> int:
    """Run ``replicad dev`` with these arguments and return the exit code. ``command``: see :class:`DevCluster`."""
    try:
        is_start = argv[:1] == ["start"]
        exit_code: int = invoke(start if is_start else dev, argv[is_start:], obj=command)
        return exit_code
    except ReplicadError as error:
        print(f"replicad dev: {error}", file=sys.stderr)
        return error.exit_code
    except OSError as error:
        what = f"{error.filename or 'the working directory'}: {error.strerror}"
        print(f"replicad dev: {what}; choose a --dir that you can write to", file=sys.stderr)
        return ExitCode.CONFIG
    except KeyboardInterrupt:
        return 128 + signal.SIGINT


def _directory(text: str | Path) -> Path:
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
def dev(command: Sequence[str] | None, /, *, no_gateway: bool, **options: Any) -> int:
    """Run a cluster on this machine for development and tests.

    It has node-1, node-2, ... on consecutive ports of 127.0.0.1, and the HTTP gateway with its status page on port 8080
    or a free one. Ctrl-C stops all nodes.

    The first run creates keys, certificates, configurations and a token in DIR. Later runs continue with the data in
    DIR.
    """
    return run(**options, gateway=not no_gateway, command=command)


@click.command("replicad dev start")
@click.argument("name", metavar="NODE")
@_dir_option
@click.pass_obj
def start(command: Sequence[str] | None, *, name: str, directory: Path) -> int:
    """Start one node of a cluster that `replicad dev` created, and return when it is ready.

    NODE is node-1, node-2, ... A node is ready when it leads or follows a master, or after 3 seconds without one.
    """
    cluster = DevCluster(layout.load(directory), command=command)
    node = cluster.node(name)

    def say(text: str) -> None:
        _say(text)
        down = [each.name for each in cluster.nodes if cluster.pid(each.name) is None]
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
    command: Sequence[str] | None = None,
    then: Callable[[DevCluster], bool] | None = None,
) -> int:
    """Run a cluster in ``directory`` until a stop signal arrives, and return the exit code.

    ``then`` is called when all nodes are ready. If it returns False, the cluster stops.
    """
    with _stop_signals() as stop_fd:
        cluster = _open_or_create(directory, nodes=nodes, base_port=base_port, tls=tls, command=command)
        with process.locked(cluster.layout.directory, wait=False):
            if running := cluster.running():
                names = ", ".join(f"{name} (pid {pid})" for name, pid in running.items())
                pids = " ".join(map(str, running.values()))
                raise OperatorError(f"still running in {cluster.layout.directory}: {names}; to stop them: kill {pids}")
            cluster.layout.env_file.unlink(missing_ok=True)  # written again when all nodes are ready
            try:
                _say(f"starting {len(cluster.nodes)} nodes in {cluster.layout.directory} ...")
                with contextlib.ExitStack() as helpers:
                    url = helpers.enter_context(running_gateway(cluster.layout, say=_say)) if gateway else ""
                    cluster.layout = replace(cluster.layout, http=url)
                    if cluster.start(interrupt_fd=stop_fd, say=_say):
                        if archive:
                            helpers.enter_context(running_archiver(cluster.layout, archive, say=_say))
                        cluster.layout.publish_env()
                        if then is None or then(cluster):
                            running = cluster.running()
                            _say(_welcome(cluster, running))
                            _watch(cluster, running, stop_fd)
                    _say("stopping all nodes ...")
            finally:
                cluster.stop(say=_say)
            _say(f"stopped; to continue with the same data: replicad dev --dir {_shell_path(cluster)}")
    return ExitCode.OK


def _open_or_create(
    directory: Path, *, nodes: int | None, base_port: int | None, tls: bool | None, command: Sequence[str] | None
) -> DevCluster:
    if not has_dev_cluster(directory):
        ports, mutual_ports, metrics_ports = _choose_ports(base_port, nodes or DEFAULT_NODES, tls=tls is not False)
        made = layout.create(directory, ports=ports, mutual_ports=mutual_ports, metrics_ports=metrics_ports)
        return DevCluster(made, command=command)
    cluster = DevCluster(layout.load(directory), command=command)
    if cluster.layout.tls:
        layout.renew_certificates(cluster.layout.directory, [node.name for node in cluster.nodes])
    port = int(cluster.nodes[0].address.rpartition(":")[2])
    for option, asked, there in (
        ("--nodes", nodes, len(cluster.nodes)),
        ("--base-port", base_port, port),
        ("--tls", tls, cluster.layout.tls),
    ):
        if asked not in (None, there):
            raise OperatorError(
                f"{directory} already contains a cluster with other settings; leave out {option} to use it, or create a"
                " new cluster in another --dir"
            )
    return cluster


def _choose_ports(base_port: int | None, nodes: int, *, tls: bool) -> tuple[range, range, range]:
    """Return the ports of a new cluster: for clients, for the other nodes, and for metrics. Raises OperatorError."""
    ports = _ports_from(base_port or DEFAULT_BASE_PORT, nodes, tls=tls)
    taken = [port for port in chain(*ports) if bind_error("127.0.0.1", port)]
    if base_port or not taken:
        return ports
    first = layout.free_base_port(sum(map(len, ports)))
    _say(f"port {taken[0]} is in use, so the nodes have the ports from {first} on")
    return _ports_from(first, nodes, tls=tls)


def _ports_from(first: int, nodes: int, *, tls: bool) -> tuple[range, range, range]:
    ports = range(first, first + nodes)
    mutual_ports = range(ports.stop, ports.stop + (nodes if tls else 0))
    # A second cluster on this machine has another base port, and needs other metrics ports, too.
    first_metrics = DEFAULT_METRICS_PORT if first == DEFAULT_BASE_PORT else mutual_ports.stop
    metrics_ports = range(first_metrics, first_metrics + nodes)
    needed = len(ports) + len(mutual_ports) + len(metrics_ports)
    if first + needed - 1 > MAX_PORT:
        raise OperatorError(
            f"{needed} ports from {first} on exceed the highest port, {MAX_PORT}; choose a lower --base-port"
        )
    return ports, mutual_ports, metrics_ports


def _welcome(cluster: DevCluster, running: dict[str, int]) -> str:
    width = max(len(node.name) for node in cluster.nodes)
    directory, last = _shell_path(cluster), cluster.nodes[-1].name
    page = (
        f"Open the status page of the HTTP gateway: {cluster.layout.http}/",
        f"  to get its token:        cat {directory}/token",
        f"  to see a node turn red:  kill -9 $(cat {directory}/{last}/pid)",
        f"  to see it come back:     . {directory}/env && {_start_command(cluster, last)}",
    )
    return "\n".join(
        (
            "all nodes are ready:",
            *(f"  {node.name:{width}}  {node.address}  pid {running.get(node.name, '-')}" for node in cluster.nodes),
            f"To use them from another terminal: . {directory}/env && replicad-cli status",
            *(page if cluster.layout.http else ()),
            "Ctrl-C stops all nodes.",
        )
    )


def _watch(cluster: DevCluster, known: dict[str, int], stop_fd: int) -> None:
    """Report nodes that end or start, until a stop signal arrives. ``known`` are the pids by name at the beginning."""
    while stop_fd not in process.readable([stop_fd], timeout_s=POLL_S):
        now = cluster.running()
        for name, pid in known.items():
            if now.get(name) != pid:
                how = cluster.describe_exit(pid)
                _say(f"{name} (pid {pid}) {how}; to start it again: {_start_command(cluster, name)}")
        for name, pid in now.items():
            if known.get(name) != pid:
                _say(f"{name} is running again (pid {pid})")
        known = now


@contextlib.contextmanager
def _stop_signals() -> Iterator[int]:
    """Return a descriptor that becomes readable at SIGINT, SIGTERM or SIGHUP. The signals have no other effect.

    So a signal never interrupts a start before the node's pid is stored, and a second one never interrupts the stop.
    """
    receiver, sender = os.pipe()
    signals = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # as under nohup
        signals.append(signal.SIGHUP)
    before = {number: signal.signal(number, lambda *_: os.write(sender, b"x")) for number in signals}
    try:
        yield receiver
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
        os.close(receiver)
        os.close(sender)


def _start_command(cluster: DevCluster, name: str) -> str:
    return f"replicad dev start {name} --dir {_shell_path(cluster)}"


def _shell_path(cluster: DevCluster) -> str:
    return shlex.quote(str(cluster.layout.directory))


def _say(text: str) -> None:
    print(text, flush=True)  # tests read these lines from a pipe
