"""Create and load the files of a cluster on one machine.

DIR/token                 the token that nodes and clients share
DIR/env                   environment variables for clients; exists while the cluster runs
DIR/pki/                  with TLS: the CA and the nodes' certificates, see replicad/security/pki.py
DIR/id.key                the id key of the HTTP gateway
DIR/gateway/log           output of the HTTP gateway
DIR/NODE/replicad.yaml    the node's configuration with relative paths, so that DIR can be moved
DIR/NODE/key              the node's signing key
DIR/NODE/data/            the node's data directory
DIR/NODE/pid, log         pid and output of the node's process

The *id key* is a secret that all gateways share. They hash each event with it to make the event's id, so a retry gets
the same id, but an outsider cannot use that id to test guesses of the content.
"""

from __future__ import annotations

import contextlib
import secrets
import shlex
import socket
import sysconfig
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from replicad.admin.new_cluster import LOOPBACK, Member, create_configs, id_key_settings, issue_certificates, write_env
from replicad.config.file import load_config
from replicad.errors import OperatorError
from replicad.files import exists, has_dev_cluster, replace_atomically
from replicad.net.listening import bind_error
from replicad.security import id_key
from replicad.storage.bootstrap import mark_new_cluster

CLUSTER = "dev"
PKI = "pki"
FIRST_NODE = "node-1"
TEST_PORTS = range(10_000, 32_768)  # net.ipv4.ip_local_port_range begins at 32768
TOKEN_BYTES = 24


@dataclass(frozen=True, slots=True)
class DevNode:
    """A node and its files."""

    name: str
    role: str  # master | worker, in its configuration
    address: str  # HOST:PORT
    directory: Path  # absolute
    mutual_address: str = ""  # with TLS: for the other nodes
    metrics_address: str = ""  # HOST:PORT, plain HTTP

    @property
    def config_file(self) -> Path:
        return self.directory / "replicad.yaml"

    @property
    def pid_file(self) -> Path:
        return self.directory / "pid"

    @property
    def log_file(self) -> Path:
        return self.directory / "log"

    @property
    def data_dir(self) -> Path:
        return self.directory / "data"


@dataclass(frozen=True, slots=True)
class Layout:
    """The contents of a cluster's directory."""

    directory: Path  # absolute, without symlinks: compared with the command lines of processes
    nodes: tuple[DevNode, ...]
    token: str  # "" if the cluster has none
    tls: bool = False
    http: str = ""  # the URL of the gateway, while it runs

    @property
    def pki(self) -> Path:
        """The directory of the CA and the certificates."""
        return self.directory / PKI

    @property
    def ca_file(self) -> str | None:
        """The CA bundle for clients, None without TLS."""
        return str(self.pki / "ca.crt") if self.tls else None

    @property
    def id_key_file(self) -> str | None:
        """The gateway's id key, None if the cluster has none."""
        path = self.directory / id_key.FILE_NAME
        return str(path) if exists(path) else None

    @property
    def env_file(self) -> Path:
        return self.directory / "env"

    def client_env(self) -> dict[str, str]:
        """Return the environment variables for clients of this cluster."""
        env = {"REPLICAD_ADDRESS": ",".join(node.address for node in self.nodes)}
        if self.ca_file:
            env["REPLICAD_CA"] = self.ca_file
        if metrics := [node.metrics_address for node in self.nodes if node.metrics_address]:
            env["REPLICAD_METRICS"] = ",".join(metrics)
        if self.http:
            env["REPLICAD_HTTP"] = self.http
        if self.token:
            env["AUTH_TOKEN"] = self.token
        return env

    def client_options(self) -> list[str]:
        """Return the options with which one of our programs reaches this cluster. An empty --ca turns TLS off."""
        return ["--address", self.client_env()["REPLICAD_ADDRESS"], "--ca", self.ca_file or ""]

    def publish_env(self) -> None:
        """Write DIR/env, which sets the variables for clients, and puts this installation's replicad-cli on PATH."""
        scripts = Path(sysconfig.get_path("scripts"))  # of this installation
        cli = scripts / "replicad-cli"
        # The shell that sources the file decides: its PATH may differ from that of this process.
        # -ef follows the package's link in /usr/bin, so the bundled python3 does not end up on PATH.
        is_found = f'[ "$(command -v {cli.name})" -ef {shlex.quote(str(cli))} ]'
        extend_path = f'{is_found} || export PATH={shlex.quote(str(scripts))}:"$PATH"'
        shell_lines = [extend_path] if exists(cli) else []
        write_env(self.env_file, self.client_env(), *shell_lines)


def create(
    directory: Path,
    *,
    ports: Sequence[int],
    mutual_ports: Sequence[int] = (),
    metrics_ports: Sequence[int] = (),
    token: str | None = None,
    settings: Mapping[str, object] | None = None,
    mark: bool = True,
    with_id_key: bool = True,
) -> Layout:
    """Create a cluster on 127.0.0.1, whose first node is the master. Existing keys are kept.

    Args:
        directory: Where to create it.
        ports: One for each node, for clients.
        mutual_ports: One for each node, for the other nodes. Giving them turns on TLS.
        metrics_ports: One for each node. Giving them turns on metrics.
        token: The token of nodes and clients; "" for none, None for a random one.
        settings: Additional keys for every node's configuration.
        mark: Do what ``replicad-cli init`` does, unless a node has a data directory.
        with_id_key: Create the gateway's id key, unless a node has a data directory.

    Raises:
        OSError: The directory cannot be written.
        ReplicadError: An existing key or the settings are invalid.
    """
    directory = directory.resolve()
    names = [f"node-{number}" for number in range(1, len(ports) + 1)]
    for name in names:
        (directory / name).mkdir(parents=True, exist_ok=True)
    if token != "":
        _write(directory / "token", f"{token or secrets.token_hex(TOKEN_BYTES)}\n")
    if mutual_ports:
        renew_certificates(directory, names)
    is_new = not any(exists(directory / name / "data") for name in names)
    id_settings = id_key_settings(directory / id_key.FILE_NAME, is_new_cluster=is_new) if with_id_key else {}
    members = []
    for index, name in enumerate(names):
        address = f"127.0.0.1:{ports[index]}"
        config: dict[str, object] = {"listen": address, "data_dir": "data", "key": "key", "reflection": True}
        if metrics_ports:
            config["metrics"] = {"listen": f"127.0.0.1:{metrics_ports[index]}"}
        config.update(id_settings)
        config.update(settings or {})
        mutual_address = ""
        if mutual_ports:
            mutual_address = f"127.0.0.1:{mutual_ports[index]}"
            config["tls"] = _tls_section(name, mutual_address, overrides=config.get("tls"))
        members.append(Member(name, directory / name / "key", address, mutual_address, config))
    configs = create_configs(CLUSTER, members)
    if mark and is_new:
        mark_new_cluster(directory / FIRST_NODE / "data", cluster=CLUSTER, node=FIRST_NODE)
    for name in reversed(names):  # the first node's config comes last, because it marks the cluster as complete
        text = "# Created by `replicad dev`. You may change it while the cluster is stopped.\n"
        _write(directory / name / "replicad.yaml", text + configs[name])
    return load(directory)


def _tls_section(name: str, mutual_address: str, *, overrides: object) -> dict[str, object]:
    """Return the section ``tls`` of a node's config. ``overrides`` is that section of the caller's settings, if any."""
    section: dict[str, object] = {
        "certificate": f"../{PKI}/{name}.crt",
        "key": f"../{PKI}/{name}.key",
        "ca": f"../{PKI}/ca.crt",
        "mutual_listen": mutual_address,
    }
    if isinstance(overrides, Mapping):
        section.update(overrides)
    return section


def renew_certificates(directory: Path, names: Sequence[str]) -> None:
    """Create the CA and the nodes' certificates, and renew those that expire soon. Raises OperatorError."""
    issue_certificates(directory / PKI, dict.fromkeys(names, LOOPBACK))


def load(directory: Path) -> Layout:
    """Return the cluster in ``directory``. Raises OperatorError if there is none, ConfigError for an invalid config."""
    directory = directory.resolve()
    if not has_dev_cluster(directory):
        raise OperatorError(
            f"{directory} contains no cluster; to create one: replicad dev --dir {shlex.quote(str(directory))}"
        )
    names = [node.name for node in load_config(directory / FIRST_NODE / "replicad.yaml", env={}).nodes]
    nodes = []
    for name in names:
        config = load_config(directory / name / "replicad.yaml", env={})
        node = config.this_node
        metrics = config.metrics.listen if config.metrics else ""
        nodes.append(DevNode(name, config.role, node.address, directory / name, node.mutual_address, metrics))
    try:
        token = (directory / "token").read_text().strip()
    except FileNotFoundError:
        token = ""
    return Layout(directory, tuple(nodes), token, tls=bool(nodes[0].mutual_address))


def free_ports(count: int, *, among: range = TEST_PORTS) -> list[int]:
    """Return unused ports of 127.0.0.1.

    They are below Linux's range for outgoing connections, which could otherwise take the port of a stopped node.
    """
    with ExitStack() as stack:
        ports: list[int] = []
        while len(ports) < count:
            port = secrets.choice(among)
            probe = stack.enter_context(socket.socket())  # it stays bound, so that no port is chosen twice
            with contextlib.suppress(OSError):
                probe.bind(("127.0.0.1", port))
                ports.append(port)
        return ports


def free_base_port(count: int, *, among: range = TEST_PORTS) -> int:
    """Return the first of ``count`` consecutive unused ports of 127.0.0.1; see :func:`free_ports`."""
    while True:
        [first] = free_ports(1, among=among)
        if not any(bind_error("127.0.0.1", port) for port in range(first, first + count)):
            return first


def _write(path: Path, text: str) -> None:
    replace_atomically(path, text.encode(), mode=0o600)
