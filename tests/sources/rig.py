"""A cluster, a gateway with TLS, and third-party senders with the settings of docs/use/sources.md."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

import pytest

from replicad.client import Client, Record
from replicad.config.principals import Role
from replicad.dev import DevCluster
from tests.packaging.user import readme_block
from tests.support.gateway import add_token
from tests.support.nodes import TOKEN, running_cluster
from tests.support.ports import free_ports
from tests.support.programs import ROOT
from tests.support.waiting import PATIENCE_S, eventually_true

SENDER = "sender"  # the name of the token
SHIPPERS = ROOT / "build/shippers"


def program(name: str | Path) -> str:
    """Return the path of a program, or skip the test."""
    return shutil.which(name) or pytest.skip(f"{name} is not installed; run scripts/install_shippers.sh")


class Service:
    """A program that is started again when it has ended, as systemd would do."""

    def __init__(self, command: Sequence[str], log_file: Path, env: Mapping[str, str]) -> None:
        self._command, self.log_file, self._env = command, log_file, os.environ | {"no_proxy": "*"} | dict(env)
        self.process = self._start()

    def _start(self) -> subprocess.Popen[bytes]:
        with self.log_file.open("ab") as log:
            return subprocess.Popen(self._command, cwd=self.log_file.parent, env=self._env, stdout=log, stderr=log)

    def keep_running(self) -> None:
        if self.process.poll() is not None:
            self.process = self._start()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class Rig:
    """Everything ends with ``stack``."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory, self._stack, self._services = directory, stack, list[Service]()
        self.token = add_token(directory / "tokens.yaml", SENDER, Role.WRITER)
        settings = {"tokens_file": str(directory / "tokens.yaml"), "timeouts": {"failover": "5s", "suspect": "5s"}}
        self.cluster: DevCluster = stack.enter_context(running_cluster(directory / "dev", tls=True, settings=settings))
        self.ca, self._port = self.cluster.layout.ca_file or "", free_ports(1)[0]
        addresses, pki = [node.address for node in self.cluster.nodes], self.cluster.layout.pki
        self.client = stack.enter_context(Client(addresses, token=TOKEN, ca=self.ca, timeout_s=PATIENCE_S))
        command = [sys.executable, "-m", "replicad.gateway", f"--listen=127.0.0.1:{self._port}"]
        command += [f"--tls-cert={pki / 'node-1.crt'}", f"--tls-key={pki / 'node-1.key'}"]
        self.gateway = self.start("gateway", command, self.cluster.client_env() | {"PYTHONPATH": str(ROOT)})
        eventually_true(self.gateway_listens, what="the gateway listens")
        self._records: list[Record] = []

    def start(self, name: str, command: Sequence[str], env: Mapping[str, str] | None = None) -> Service:
        self._services.append(service := Service(command, self.directory / f"{name}.out", env or {}))
        self._stack.callback(service.kill)
        return service

    def keep_running(self) -> None:
        for service in self._services:
            service.keep_running()

    def gateway_listens(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self._port)) == 0

    def documented(self, words: str) -> str:
        """Return the block of the page that has these words, with this gateway, token and CA."""
        block = readme_block(words, page="docs/use/sources.md").replace("TOKEN", self.token)
        block = block.replace("gateway.example.org:8443", f"127.0.0.1:{self._port}")
        return block.replace("/etc/ssl/certs/replicad-ca.crt", self.ca)

    def kill_the_master(self) -> None:
        """Kill the master with SIGKILL, and start it again."""
        master = eventually_true(self._master, what="there is a master")
        self.cluster.kill(master)
        self.cluster.start(master, wait=False)

    def _master(self) -> str:
        return self.client.status().master

    def records(self) -> list[Record]:
        """Return the sender's committed records."""
        self._records += self.client.list(self._records[-1].offset + 1 if self._records else 0, author=SENDER)
        return self._records
