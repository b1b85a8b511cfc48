"""The directory layout of a local cluster.

DIR/token                 token shared by nodes and clients
DIR/env                   client environment variables; exists while the cluster is running
DIR/pki/                  CA and node certificates, if TLS is enabled; see replicad/security/pki.py
DIR/id.key                ID key for the HTTP gateway
DIR/erasure.key           key for `replicad-cli erase --signing-key`
DIR/tokens.yaml           optional tokens file; `replicad dev` uses it if it exists when the cluster is created
DIR/gateway/log           HTTP gateway output
DIR/NODE/replicad.yaml    node config, with relative paths so that DIR can be moved
DIR/NODE/key              node signing key
DIR/NODE/data/            node data directory
DIR/NODE/pid, log         PID and output of the node process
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

from replicad.admin.new_cluster import (
    ERASURE_KEY,
    LOOPBACK,
    Member,
    create_configs,
    erasure_settings,
    id_key_settings,
    issue_certificates,
    write_env,
)
from replicad.config.file import load_config
from replicad.errors import OperatorError
from replicad.files import exists, has_dev_cluster, replace_atomically
from replicad.net.listening import bind_error
from replicad.security import id_key
from replicad.storage.bootstrap import mark_new_cluster

CLUSTER = "dev"
PKI = "pki"
TOKENS_FILE = "tokens.yaml"
FIRST_NODE = "node-1"
TEST_PORTS = range(10_000, 32_768)  # net.ipv4.ip_local_port_range starts at 32768
TOKEN_BYTES = 24


@dataclass(frozen=True, slots=True)
class DevNode:
    """A node and its files."""

    name: str
    role: str  # configured role: master or worker
    address: str  # HOST:PORT
    directory: Path  # absolute
    mutual_address: str = ""  # for peer connections, if TLS is enabled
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

    directory: Path  # absolute and free of symlinks, because it is matched against process command lines
    nodes: tuple[DevNode, ...]
    token: str  # "" if the cluster has none
    tls: bool = False
    http: str = ""  # the gateway URL, while the gateway is running

    @property
    def pki(self) -> Path:
        """The directory containing the CA and certificates."""
        return self.directory / PKI

    @property
    def ca_file(self) -> str | None:
        """The CA bundle for clients, or None if TLS is disabled."""
        return str(self.pki / "ca.crt") if self.tls else None

    @property
    def id_key_file(self) -> str | None:
        """The path of the gateway's ID key, or None if there is no key."""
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
        """Return the command-line options for connecting to this cluster. Without TLS, ``--ca`` is set to ""."""
        return ["--address", self.client_env()["REPLICAD_ADDRESS"], "--ca", self.ca_file or ""]

    def publish_env(self) -> None:
        """Write DIR/env, which sets the client variables and adds this installation's replicad-cli to PATH."""
        scripts = Path(sysconfig.get_path("scripts"))
        cli = scripts / "replicad-cli"
        # Check PATH when the file is sourced, because that shell's PATH may differ from ours.
        # -ef follows the package's symlink in /usr/bin, so the bundled python3 does not end up on PATH.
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
    with_erasures: bool = False,
) -> Layout:
    """Create a cluster on 127.0.0.1 with the first node as master. Existing keys are kept.

    Args:
        directory: The cluster directory.
        ports: Client ports, one per node.
        mutual_ports: Peer ports, one per node. Specifying them enables TLS.
        metrics_ports: Metrics ports, one per node. Specifying them enables metrics.
        token: The token shared by nodes and clients. Pass "" for no token, or None to generate one.
        settings: Additional config keys for every node.
        mark: Run the equivalent of ``replicad-cli init``, unless a data directory already exists.
        with_id_key: Create the gateway's ID key, unless a data directory already exists.
        with_erasures: Create an erasure key that all nodes trust.

    Raises:
        OSError: The directory is not writable.
        ReplicadError: An existing key or a setting is invalid.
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
    if with_erasures:
        settings = {**erasure_settings(directory / ERASURE_KEY), **(settings or {})}
    members = []
    for index, name in enumerate(names):
        address = f"127.0.0.1:{ports[index]}"
        config: dict[str, object] = {"listen": address, "data_dir": "data", "key": "key", "reflection": True}
        if metrics_ports:
            config["metrics"] = {"listen": f"127.0.0.1:{metrics_ports[index]}"}
        if token == "":
            config["allow_anonymous"] = True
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
    for name in reversed(names):  # write the first node's config last, because it marks the cluster as complete
        text = "# Created by `replicad dev`. You can edit this file while the cluster is stopped.\n"
        _write(directory / name / "replicad.yaml", text + configs[name])
    return load(directory)


def _tls_section(name: str, mutual_address: str, *, overrides: object) -> dict[str, object]:
    """Build the ``tls`` section of a node config, applying any ``overrides`` from the caller's settings."""
    section: dict[str, object] = {
        "certificate": f"../{PKI}/{name}.crt",
        "key": f"../{PKI}/{name}.key",
        "ca": f"../{PKI}/ca.crt",
        "mutual_listen": mutual_address,
    }
    if isinstance(overrides, Mapping):
        section.update(overrides)
    return section


def tokens_settings(directory: Path) -> dict[str, object]:
    """Return the settings that make a new cluster use DIR/tokens.yaml, if that file exists."""
    return {"tokens_file": f"../{TOKENS_FILE}"} if exists(directory / TOKENS_FILE) else {}


def renew_certificates(directory: Path, names: Sequence[str]) -> None:
    """Create the CA and node certificates if missing, and renew any that expire soon. Raises OperatorError."""
    issue_certificates(directory / PKI, dict.fromkeys(names, LOOPBACK))


def load(directory: Path) -> Layout:
    """Load the cluster in ``directory``. Raises OperatorError if there is none, or ConfigError if it is invalid."""
    directory = directory.resolve()
    if not has_dev_cluster(directory):
        raise OperatorError(
            f"{directory} contains no cluster; create one with `replicad dev --dir {shlex.quote(str(directory))}`"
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
    """Return unused ports on 127.0.0.1.

    The ports are below Linux's ephemeral range, so the kernel cannot assign one to an outgoing connection while its
    node is stopped.
    """
    with ExitStack() as stack:
        ports: list[int] = []
        while len(ports) < count:
            port = secrets.choice(among)
            probe = stack.enter_context(socket.socket())  # keep it bound so that no port is chosen twice
            with contextlib.suppress(OSError):
                probe.bind(("127.0.0.1", port))
                ports.append(port)
        return ports


def free_base_port(count: int, *, among: range = TEST_PORTS) -> int:
    """Return the first of ``count`` consecutive unused ports on 127.0.0.1. See :func:`free_ports`."""
    while True:
        [first] = free_ports(1, among=among)
        if not any(bind_error("127.0.0.1", port) for port in range(first, first + count)):
            return first


def _write(path: Path, text: str) -> None:
    replace_atomically(path, text.encode(), mode=0o600)
