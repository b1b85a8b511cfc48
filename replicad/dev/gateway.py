"""Run the HTTP gateway for ``replicad dev``.

Unlike a node, the gateway needs no PID file, because it is stateless and exits with its parent process.
"""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Callable, Iterator

from replicad.config.file import load_config
from replicad.dev import process
from replicad.dev.cluster import READY_TIMEOUT_S, STOP_TIMEOUT_S
from replicad.dev.layout import DevNode, Layout, free_ports
from replicad.errors import ExitCode, OperatorError
from replicad.process.libraries import missing_extra

DEFAULT_GATEWAY_PORT = 8080


@contextlib.contextmanager
def running_gateway(
    layout: Layout, *, say: Callable[[str], None], port: int = DEFAULT_GATEWAY_PORT, ends_with_parent: bool = True
) -> Iterator[str]:
    """Run the gateway over plain HTTP on loopback and yield its URL, or "" if its dependencies are missing.

    If ``port`` is in use, a free port is chosen instead. Raises OperatorError if the gateway fails to start.

    Setting ``ends_with_parent`` requires a fork, so in that case call this function before gRPC starts its threads.
    """
    if missing := missing_extra("gateway"):
        say(f"no HTTP gateway: {missing}")
        yield ""
        return
    directory = layout.directory / "gateway"
    directory.mkdir(exist_ok=True)
    options = [*layout.client_options(), "--id-key", layout.id_key_file or ""]
    _report_missing_id_key(layout, say)
    [fallback_port] = free_ports(1)
    for candidate in (port, fallback_port):
        # The gateway is not a node, but is launched like one.
        gateway = DevNode("the gateway", role="", address=f"127.0.0.1:{candidate}", directory=directory)
        command = [*process.node_command("replicad.gateway"), "--listen", gateway.address, *options]
        starting = process.launch(gateway, command, ends_with_parent=ends_with_parent)
        try:
            if _is_listening(starting, may_be_taken=candidate == port, say=say):
                if candidate != port:
                    say(f"port {port} is in use, so the HTTP gateway will use port {candidate}")
                yield f"http://{gateway.address}"
                return
        finally:
            stop_child(starting.child)


def _report_missing_id_key(layout: Layout, say: Callable[[str], None]) -> None:
    """Warn if the ID key is missing. The gateway needs it to derive IDs for events from log shippers."""
    fingerprint = load_config(layout.nodes[0].config_file, env={}).id_key_fingerprint
    if not fingerprint:
        say('no ID key is configured for this cluster; see "The ID key" in docs/operate/gateway.md')
    elif not layout.id_key_file:
        say(f"{layout.directory}/id.key is missing, so events from sources are rejected; restore key {fingerprint}")


def _is_listening(starting: process.Starting, *, may_be_taken: bool, say: Callable[[str], None]) -> bool:
    """Wait until the gateway is ready and return True. Raises OperatorError if it fails to start.

    If it fails because its port is in use and ``may_be_taken`` is set, return False instead of raising.
    """
    try:
        with starting.notifications:
            return process.wait_ready([starting], timeout_s=READY_TIMEOUT_S, say=say)
    except OperatorError:
        if may_be_taken and starting.child.returncode == ExitCode.TRY_AGAIN:
            return False
        raise


def stop_child(child: subprocess.Popen[bytes]) -> None:
    """Stop a process with SIGTERM, escalating to SIGKILL after a timeout."""
    child.terminate()
    with contextlib.suppress(subprocess.TimeoutExpired):
        child.wait(STOP_TIMEOUT_S)
    child.kill()
    child.wait()
