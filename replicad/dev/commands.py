"""``replicad dev`` and ``replicad dev start``: the command line of :class:`replicad.dev.cluster.DevCluster`.

``replicad dev`` finds its nodes by their pid files, so it also stops nodes that ``replicad dev start`` has started.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import shlex
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from replicad.config.model import MAX_NODES
from replicad.dev import layout, process
from replicad.dev.cluster import DevCluster
from replicad.dev.gateway import running_gateway
from replicad.errors import ExitCode, OperatorError, ReplicadError
from replicad.files import has_dev_cluster

DEFAULT_DIR = Path("replicad-dev")
DEFAULT_NODES = 3
DEFAULT_BASE_PORT = 50052
DEFAULT_METRICS_PORT = 9469
MAX_PORT = 65535
POLL_S = 1.0  # how often to check which nodes run

_DESCRIPTION = """\
Run a cluster on this machine for development and tests: node-1, node-2, ...
on consecutive ports of 127.0.0.1, and the HTTP gateway with its status page
on port 8080 or a free one. Ctrl-C stops all nodes.

The first run creates keys, certificates, configurations and a token in DIR.
Later runs continue with the data in DIR."""
_EPILOG = """\
To use the cluster from another terminal:
  . DIR/env
  replicad-cli status

To simulate a failure, kill a node and start it again:
  kill -9 $(cat DIR/node-3/pid)
  replicad dev start node-3

The log of each node is in DIR/NODE/log."""
_START_DESCRIPTION = """\
Start one node of a cluster that `replicad dev` created, and return when it is ready. A node is ready when it
leads or follows a master, or after 3 seconds without one."""


def main(argv: list[str], *, command: Sequence[str] | None = None) -> int:
    """Run ``replicad dev`` with these arguments and return the exit code. ``command``: see :class:`DevCluster`."""
    try:
        if argv[:1] == ["start"]:
            return _start(_start_parser().parse_args(argv[1:]), command)
        options = _parser().parse_args(argv)
        return run(
            options.dir,
            nodes=options.nodes,
            base_port=options.base_port,
            tls=options.tls,
            gateway=options.gateway,
            command=command,
        )
    except ReplicadError as error:
        print(f"replicad dev: {error}", file=sys.stderr)
        return error.exit_code
    except OSError as error:
        what = f"{error.filename or 'the working directory'}: {error.strerror}"
        print(f"replicad dev: {what}; choose a --dir that you can write to", file=sys.stderr)
        return ExitCode.CONFIG
    except KeyboardInterrupt:
        return 128 + signal.SIGINT


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="replicad dev",
        description=_DESCRIPTION,
        epilog=_EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--nodes", type=_number(1, MAX_NODES), metavar="N", help=f"number of nodes (default: {DEFAULT_NODES})"
    )
    _add_dir(parser)
    parser.add_argument(
        "--base-port",
        type=_number(1, MAX_PORT),
        metavar="PORT",
        help="port of node-1; the other ports follow, up to three for each node"
        f" (default: {DEFAULT_BASE_PORT}, and metrics from {DEFAULT_METRICS_PORT} on)",
    )
    parser.add_argument(
        "--tls",
        action=argparse.BooleanOptionalAction,
        default=None,
        help="whether a new cluster uses TLS, with its own CA in DIR/pki (default: --tls)",
    )
    parser.add_argument("--no-gateway", dest="gateway", action="store_false", help="do not start the HTTP gateway")
    return parser


def _start_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="replicad dev start", description=_START_DESCRIPTION)
    parser.add_argument("node", metavar="NODE", help="node-1, node-2, ...")
    _add_dir(parser)
    return parser


def _add_dir(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--dir",
        type=_folder,
        default=DEFAULT_DIR,
        metavar="DIR",
        help="directory of the cluster (default: ./%(default)s)",
    )


def _folder(text: str) -> Path:
    if not text:  # probably an unset shell variable
        raise argparse.ArgumentTypeError("the path is empty")
    try:
        return Path(text).resolve()
    except RuntimeError as exc:
        raise argparse.ArgumentTypeError(f"{text}: {exc}") from exc


def _number(lowest: int, highest: int) -> Callable[[str], int]:
    def number(text: str) -> int:
        value = int(text)
        if not lowest <= value <= highest:
            raise argparse.ArgumentTypeError(f"{value} is not between {lowest} and {highest}")
        return value

    return number


def _start(options: argparse.Namespace, command: Sequence[str] | None) -> int:
    cluster = DevCluster(layout.load(options.dir), command=command)
    node = cluster.node(options.node)

    def say(text: str) -> None:
        _say(text)
        down = [each.name for each in cluster.nodes if cluster.pid(each.name) is None]
        if down:
            _say(f"not running: {', '.join(down)}; to start it: {_start_command(cluster, down[0])}")

    cluster.start(node.name, say=say)
    print(f"{node.name} is ready on {node.address} (pid {cluster.pid(node.name)})")
    return ExitCode.OK


def run(
    folder: Path,
    *,
    nodes: int | None = None,
    base_port: int | None = None,
    tls: bool | None = None,
    gateway: bool = True,
    command: Sequence[str] | None = None,
    then: Callable[[DevCluster], bool] | None = None,
) -> int:
    """Run a cluster in ``folder`` until a stop signal arrives, and return the exit code.

    ``then`` is called when all nodes are ready. If it returns False, the cluster stops.
    """
    with _stop_signals() as stop_fd:
        cluster = _open_or_create(folder, nodes=nodes, base_port=base_port, tls=tls, command=command)
        with process.locked(cluster.layout.folder, wait=False):
            if running := cluster.running():
                names = ", ".join(f"{name} (pid {pid})" for name, pid in running.items())
                pids = " ".join(map(str, running.values()))
                raise OperatorError(f"still running in {cluster.layout.folder}: {names}; to stop them: kill {pids}")
            cluster.layout.env_file.unlink(missing_ok=True)  # written again when all nodes are ready
            try:
                _say(f"starting {len(cluster.nodes)} nodes in {cluster.layout.folder} ...")
                with running_gateway(cluster.layout, say=_say) if gateway else contextlib.nullcontext("") as url:
                    cluster.layout = replace(cluster.layout, http=url)
                    if cluster.start(interrupt_fd=stop_fd, say=_say):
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
    folder: Path, *, nodes: int | None, base_port: int | None, tls: bool | None, command: Sequence[str] | None
) -> DevCluster:
    if not has_dev_cluster(folder):
        first, count = base_port or DEFAULT_BASE_PORT, nodes or DEFAULT_NODES
        ports = range(first, first + count)
        mutual_ports = range(ports.stop, ports.stop + (0 if tls is False else count))
        # A second cluster on this machine has another base port, and needs other metrics ports, too.
        first_metrics = DEFAULT_METRICS_PORT if first == DEFAULT_BASE_PORT else mutual_ports.stop
        metrics_ports = range(first_metrics, first_metrics + count)
        needed = len(ports) + len(mutual_ports) + len(metrics_ports)
        if first + needed - 1 > MAX_PORT:
            raise OperatorError(
                f"{needed} ports from {first} on exceed the highest port, {MAX_PORT}; choose a lower --base-port"
            )
        made = layout.create(folder, ports=ports, mutual_ports=mutual_ports, metrics_ports=metrics_ports)
        return DevCluster(made, command=command)
    cluster = DevCluster(layout.load(folder), command=command)
    if cluster.layout.tls:
        layout.renew_certificates(cluster.layout.folder, [node.name for node in cluster.nodes])
    port = int(cluster.nodes[0].address.rpartition(":")[2])
    for option, asked, there in (
        ("--nodes", nodes, len(cluster.nodes)),
        ("--base-port", base_port, port),
        ("--tls", tls, cluster.layout.tls),
    ):
        if asked not in (None, there):
            raise OperatorError(
                f"{folder} already contains a cluster with other settings; leave out {option} to use it, or create a"
                " new cluster in another --dir"
            )
    return cluster


def _welcome(cluster: DevCluster, running: dict[str, int]) -> str:
    width = max(len(node.name) for node in cluster.nodes)
    folder, last = _shell_path(cluster), cluster.nodes[-1].name
    page = (
        f"Open the status page of the HTTP gateway: {cluster.layout.http}/",
        f"  to get its token:        cat {folder}/token",
        f"  to see a node turn red:  kill -9 $(cat {folder}/{last}/pid)",
        f"  to see it come back:     . {folder}/env && {_start_command(cluster, last)}",
    )
    return "\n".join(
        (
            "all nodes are ready:",
            *(f"  {node.name:{width}}  {node.address}  pid {running.get(node.name, '-')}" for node in cluster.nodes),
            f"To use them from another terminal: . {folder}/env && replicad-cli status",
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
                how = cluster.how_it_ended(pid)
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
    return shlex.quote(str(cluster.layout.folder))


def _say(text: str) -> None:
    print(text, flush=True)  # tests read these lines from a pipe
