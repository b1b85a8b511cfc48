"""Set up clusters from the installed packages, using the commands in README.Debian.

A cluster runs either as three instances on one host or on three separate hosts.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

from replicad.log.block import BLOCK_RECORDS
from tests.packaging.lab import Host
from tests.support.waiting import eventually_true

NAMES = ("node-1", "node-2", "node-3")
MASTER, *WORKERS = NAMES  # as configured; after the first epoch, any node may be the master
ADDRESSES = {name: f"127.0.0.1:{50052 + number}" for number, name in enumerate(NAMES)}


README = Path(__file__).parents[2] / "packaging/debian/replicad.README.Debian"
PYTHON = "/usr/lib/replicad/bin/python3"
CREDSTORE = "/etc/credstore"
WITH_CREDENTIAL = WORKERS[0]  # in ThreeHosts, the only node that loads its TLS key as a systemd credential
HOST_ADDRESSES = {name: f"{name}.example.org:50052" for name in NAMES}
ALLOW_ANONYMOUS = "allow_anonymous: true\n"


def documented(command: str, name: str = MASTER) -> str:
    """Assert that README.Debian contains ``command``, and return it with node-1 replaced by ``name``."""
    assert f"  {command}" in README.read_text().splitlines(), f"README.Debian lacks the command: {command}"
    return command.replace(MASTER, name)


def config(name: str, nodes: Sequence[Mapping[str, object]], **settings: object) -> str:
    """Return a node's YAML config, consisting of the required keys and ``settings``."""
    made = {"cluster": "lab", "node": name, "role": "master" if name == MASTER else "worker"}
    return yaml.safe_dump({**made, **settings, "nodes": [dict(node) for node in nodes]}, sort_keys=False)


@dataclass(frozen=True, slots=True)
class Caller:
    """Runs the installed replicad-cli on a test host."""

    host: Host
    addresses: Mapping[str, str]
    environment: str = ""  # shell prefix that sets the token and CA bundle

    def run(self, command: str, *, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run a shell command in the caller's environment."""
        return self.host.ssh(f"{self.environment} {command}", check=check)

    def post(self, text: str, *, w: int | str) -> None:
        """Post a message to the master."""
        self.run(f"replicad-cli post --address {','.join(self.addresses.values())} -w {w} '{text}'")

    def wait_for_master(self) -> str:
        """Wait until a master is active and all running nodes are recovered and in sync, then return its name."""

        def look() -> str:
            status = self.run(f"replicad-cli status --address {','.join(self.addresses.values())} --output json; true")
            rows = [row for row in map(json.loads, status.stdout.splitlines()) if row["reachable"]]
            if any(row["health"] != "HEALTHY" or row["partial"] or row["commit_size"] < row["size"] for row in rows):
                return ""
            return next((row["node"] for row in rows if row["state"] == "open"), "")

        return eventually_true(look, what="a master")

    def records(self, name: str, *, at_least: int = 0) -> list[dict[str, Any]]:
        """Wait until node ``name`` has ``at_least`` records, and return all but the system records."""
        wait = f"--min-offset {at_least - 1}" if at_least else ""
        listed = self.run(f"replicad-cli list --address {self.addresses[name]} --output json {wait}").stdout
        records: list[dict[str, Any]] = [json.loads(line) for line in listed.splitlines()]
        return [record for record in records if not record["id"].startswith("replicad:")]

    def listed(self, name: str, *, at_least: int = 0) -> list[str]:
        """Like :meth:`records`, but return only the payloads."""
        return [record["text"] for record in self.records(name, at_least=at_least)]


def post(host: Host, text: str, *, w: int) -> None:
    """Post a message to the cluster on ``host``."""
    Caller(host, ADDRESSES).post(text, w=w)


def listed(host: Host, name: str, *, at_least: int = 0) -> list[str]:
    """Return the payloads stored by node ``name`` on ``host``."""
    return Caller(host, ADDRESSES).listed(name, at_least=at_least)


def node_status(host: Host, name: str = MASTER) -> dict[str, Any]:
    """Return the row of `replicad-cli status` for node ``name`` on ``host``."""
    lines = host.output(f"replicad-cli status --address {ADDRESSES[name]} --output json; true").splitlines()
    rows: list[dict[str, Any]] = [json.loads(line) for line in lines]
    return next(row for row in rows if row["node"] == name)


def wait_for_index(host: Host, name: str = MASTER) -> None:
    """Wait until node ``name`` on ``host`` has indexed all of its complete blocks."""

    def has_caught_up() -> bool:
        status = node_status(host, name)
        return bool(status["size"] - (status["indexed"] or 0) < BLOCK_RECORDS)

    eventually_true(has_caught_up, what=f"the search index of {name}")


def start_one_node(host: Host, *, is_previous_release: bool = False) -> str:
    """Start a single-node cluster without authentication as replicad.service, and return its config."""
    key = "/etc/replicad/node.key"
    public_key = host.output(f"replicad-cli keys generate {MASTER} --out {key}")
    node = {"name": MASTER, "address": ADDRESSES[MASTER], "public_key": public_key}
    text = config(MASTER, [node], listen=ADDRESSES[MASTER], data_dir="/var/lib/replicad", key=key)
    if not is_previous_release:  # which would reject the key
        text += ALLOW_ANONYMOUS
    host.write("/etc/replicad.yaml", text)
    host.ssh("replicad-cli init --config /etc/replicad.yaml && systemctl enable --now replicad")
    return text


@dataclass(slots=True)
class Instances:
    """A cluster of three systemd instances, replicad@node-1 to replicad@node-3, on one host."""

    host: Host

    @staticmethod
    def unit(name: str) -> str:
        return f"replicad@{name}.service"

    def configure(self) -> None:
        self.host.ssh("mkdir -p -m 0700 /etc/credstore")
        keys = {name: f"/etc/credstore/replicad@{name}.key" for name in NAMES}
        public_keys = [self.host.output(f"replicad-cli keys generate {name} --out {keys[name]}") for name in NAMES]
        nodes = [
            {"name": name, "address": ADDRESSES[name], "public_key": public_key}
            for name, public_key in zip(NAMES, public_keys, strict=True)
        ]
        for name in NAMES:
            directory = f"/var/lib/replicad@{name}"
            text = config(name, nodes, listen=ADDRESSES[name], data_dir=directory, key=keys[name]) + ALLOW_ANONYMOUS
            self.host.write(f"/etc/replicad/{name}.yaml", text)
        self.host.ssh(documented("replicad-cli init --config /etc/replicad/NAME.yaml").replace("NAME", MASTER))

    def start(self) -> None:
        self.host.ssh(f"systemctl enable --now {' '.join(map(self.unit, NAMES))}")
        self.wait_for_master()

    def wait_for_master(self) -> str:
        return Caller(self.host, ADDRESSES).wait_for_master()

    def roles(self) -> tuple[str, str]:
        """Return the names of the current master and of a worker."""
        master = self.wait_for_master()
        return master, next(name for name in NAMES if name != master)


@dataclass(slots=True)
class ThreeHosts:
    """A three-host cluster with TLS, configured as described in README.Debian.

    ``desk`` is the operator's workstation, not a node. It holds the CA and the tokens file, and acts as the client.
    """

    bridge: str
    hosts: list[Host]
    desk: Host
    nodes: dict[str, dict[str, object]] = field(default_factory=dict)  # the entries under `nodes`, by name

    @property
    def by_name(self) -> dict[str, Host]:
        return dict(zip(NAMES, self.hosts, strict=True))

    @property
    def client(self) -> Caller:
        return Caller(self.desk, HOST_ADDRESSES, ". /root/client.env;")

    def configure(self) -> None:
        names = "".join(f"{host.address} {HOST_ADDRESSES[name][:-6]}\n" for name, host in self.by_name.items())
        for host in (*self.hosts, self.desk):
            host.ssh("cat >>/etc/hosts", stdin=names)
        for name, host in self.by_name.items():
            key = host.output(documented("replicad-cli keys generate node-1 --out /etc/replicad/node.key", name))
            address = HOST_ADDRESSES[name]
            mutual = address.replace("50052", "50152")
            self.nodes[name] = {"name": name, "address": address, "mutual_address": mutual, "public_key": key}
        self.desk.ssh(documented("replicad-cli pki init"))
        token = self.make_token("shop", "--role writer --role reader")
        self.desk.write("/root/client.env", f"export REPLICAD_CA=/root/pki/ca.crt AUTH_TOKEN={token}\n", mode=0o600)
        for name, host in self.by_name.items():
            self.desk.ssh(documented("replicad-cli pki issue node node-1 --host node-1.example.org", name))
            self.hand_out_certificate(name)
            self.hand_out_tokens(name)
            self.write_config(name)
            host.ssh(documented("replicad --check-config"))

    def start(self) -> None:
        self.by_name[MASTER].ssh(documented("replicad-cli init"))
        for host in self.hosts:
            host.ssh(documented("systemctl enable --now replicad"))
        self.client.wait_for_master()

    def make_token(self, name: str, roles: str) -> str:
        """Create a principal in the tokens file and return its token."""
        command = documented("replicad-cli tokens create shop --role writer --role reader --file tokens.yaml")
        return self.desk.output(command.replace("shop --role writer --role reader", f"{name} {roles}"))

    def hand_out_tokens(self, name: str) -> None:
        host = self.by_name[name]
        host.write("tokens.yaml", self.desk.ssh("cat tokens.yaml").stdout)
        host.ssh(documented("install -g replicad -m 0640 tokens.yaml /etc/replicad/tokens.yaml"))

    def hand_out_certificate(self, name: str) -> None:
        """Copy the node's certificate and key from the CA to its host."""
        host = self.by_name[name]
        for file in (f"{name}.key", f"{name}.crt", "ca.crt"):
            host.write(file, self.desk.ssh(f"cat pki/{file}").stdout, mode=0o600)
        if name == WITH_CREDENTIAL:
            host.ssh(f"test -d {CREDSTORE} || mkdir -m 0700 {CREDSTORE}")
            host.ssh(documented(f"install -m 0600 node-1.key {CREDSTORE}/replicad.tls.key", name))
        else:
            host.ssh(documented("install -o replicad -m 0600 node-1.key /etc/replicad/tls.key", name))
        host.ssh(documented("install -m 0644 node-1.crt /etc/replicad/tls.crt", name))
        host.ssh(documented("install -m 0644 ca.crt /etc/replicad/ca.crt", name))

    def write_config(self, name: str) -> None:
        """Write the node's configuration with the current list of nodes."""
        key = f"{CREDSTORE}/replicad.tls.key" if name == WITH_CREDENTIAL else "/etc/replicad/tls.key"
        tls = {"certificate": "/etc/replicad/tls.crt", "key": key, "ca": "/etc/replicad/ca.crt"}
        settings = {"listen": "0.0.0.0:50052", "tls": tls | {"mutual_listen": "0.0.0.0:50152"}}
        settings |= {"data_dir": "/var/lib/replicad", "key": "/etc/replicad/node.key"}
        settings |= {"tokens_file": "/etc/replicad/tokens.yaml", "metrics": {"listen": "0.0.0.0:9469"}}
        self.by_name[name].write("/etc/replicad.yaml", config(name, list(self.nodes.values()), **settings))
