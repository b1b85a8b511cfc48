"""A cluster of real daemons. Each node has its own network namespace, disk and clock."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from pathlib import Path
from types import TracebackType
from typing import Self

import yaml

from replicad.client import AsyncClient
from replicad.client.connection import Connections
from replicad.client.tls import ClientTls, TlsFiles
from replicad.config.role import Role
from replicad.dev import layout
from replicad.dev.layout import DevNode
from replicad.security import pki
from tests.faults.disks import Disk
from tests.faults.network import Network
from tests.support.gateway import add_token
from tests.support.tuned_node import NODE_PROGRAM, set_tuning

ROOT = Path(__file__).parents[2]
DISK_MB = 2048  # the image is sparse, so only written blocks use space
RESERVE_MIB = 16
PORT, MUTUAL_PORT = 50052, 50053
TOKEN = "fault-token-c0ffee"
STOP_S = 15.0
COMMAND_S = 120.0
SPARE = "spare"  # an extra host, absent from the node list, for running a second instance of a node
FAKETIME = Path("/usr/lib") / f"{os.uname().machine}-linux-gnu/faketime/libfaketime.so.1"
# Use short timeouts, so that a fault lasting a few seconds exceeds all of them.
SETTINGS: dict[str, dict[str, object]] = {
    "timeouts": {"suspect": "1s", "unhealthy": "2s"},
    "limits": {"disk_reserve": f"{RESERVE_MIB}MiB", "scrub_rate": "64MiB"},
}
#: Scales `keep: 1d` down to 30 s, which is still longer than a client keeps retrying a post.
RETENTION_TUNING = {
    "retention_ms_per_s": 30_000 / 86_400,
    "retention_mark_s": 2.0,
    "retention_propose_s": 3.0,
    "retention_settle_s": 0.0,
    "retention_overdue_s": 10**9,
}
#: Creates several splits per round, and keeps a killed search process from masking the next fault in the verdict.
SEARCH_TUNING = {"index_split_records": 1024, "search_failed_s": 1.0}
#: Term processes run even for the smallest batches, so that they are killed too.
POOL_TUNING = {"index_processes": 2, "index_parallel_steps": 0}


class FaultCluster:
    """A cluster of daemons for fault injection. Nodes that exit or are killed do not restart automatically."""

    def __init__(
        self, directory: Path, *, nodes: int, number: int, previous: Path | None = None, retention: bool = False
    ) -> None:
        """If ``previous`` is set, nodes run the release in that directory until they are upgraded."""
        self.directory, self.has_retention = directory, retention
        self.names = [f"node-{each}" for each in range(1, nodes + 1)]
        self.network = Network([*self.names, SPARE], number=number)
        self._code = dict.fromkeys(self.names, previous or ROOT) | {SPARE: ROOT}
        self._ca = str(directory / layout.PKI / "ca.crt")
        self._stack = ExitStack()
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self.disks: dict[str, Disk] = {}
        self.disk_numbers: Counter[str] = Counter()  # how many times each node's data directory was replaced
        self.rollbacks: Counter[str] = Counter()  # how many times each node was restored from a snapshot
        self.recovering: set[str] = set()  # nodes that are currently allowed to report a rollback
        self.nodes: dict[str, DevNode] = {}

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            stack.enter_context(self.network)
            self._make()
            for name in self.names:
                node = self.nodes[name]
                self.disks[name] = Disk(self.directory / f"{name}.img", node.data_dir, megabytes=DISK_MB)
                stack.callback(self.disks[name].unmount)
            if error := self.cli(layout.FIRST_NODE, "init"):
                raise RuntimeError(error)
            stack.callback(self.kill_all)
            self._stack = stack.pop_all()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stack.close()

    def _make(self) -> None:
        """Create keys, certificates and config files, assigning each node its own IP address."""
        ports = range(20_001, 20_001 + len(self.names))
        mutual_ports = range(21_001, 21_001 + len(self.names))
        tokens_file = self.directory / "tokens.yaml"
        settings: dict[str, object] = {**SETTINGS, "tokens_file": str(tokens_file)}
        if self.has_retention:
            settings["retention"] = {"keep": "1d"}
        layout.create(
            self.directory,
            ports=ports,
            mutual_ports=mutual_ports,
            token=TOKEN,
            settings=settings,
            mark=False,
            with_id_key=False,  # lets a gateway run without --id-key
        )
        add_token(tokens_file, "idle", Role.WRITER)  # the only writer would be exempt from the disk limit
        now = datetime.now(UTC)
        authority, _ = pki.Authority.create(self.directory / layout.PKI, name="", days=1, now=now)
        for name in self.names:
            hosts = [self.network.ip[name], self.network.ip[SPARE], "localhost"]
            authority.issue(name, kind=pki.NODE, hosts=hosts, days=pki.MAX_DAYS, now=now, force=True)
            file = self.directory / name / "replicad.yaml"
            text = file.read_text()
            for other, port, mutual_port in zip(self.names, ports, mutual_ports, strict=True):
                text = text.replace(f"127.0.0.1:{port}", f"{self.network.ip[other]}:{PORT}")
                text = text.replace(f"127.0.0.1:{mutual_port}", f"{self.network.ip[other]}:{MUTUAL_PORT}")
            file.write_text(text)
            self._clock(name).write_text("+0\n")
        self.nodes = {node.name: node for node in layout.load(self.directory).nodes}
        self.nodes[SPARE] = DevNode(SPARE, "worker", f"{self.network.ip[SPARE]}:{PORT}", self.directory / SPARE)
        self.nodes[SPARE].data_dir.mkdir(mode=0o700, parents=True)

    def upgrade(self, name: str) -> None:
        """Switch the node to the code in this checkout, effective at its next start."""
        self._code[name] = ROOT

    def configure(self, name: str, settings: dict[str, dict[str, object]]) -> None:
        """Merge ``settings`` into the node's config file, section by section."""
        file = self.nodes[name].config_file
        config = yaml.safe_load(file.read_text())
        for section, keys in settings.items():
            config[section] = config.get(section, {}) | keys
        file.write_text(yaml.safe_dump(config, sort_keys=False))

    def client(self, *names: str, timeout_s: float) -> AsyncClient:
        """Return a client for the named nodes, or for all nodes by default."""
        addresses = [self.nodes[name].address for name in names or self.names]
        return AsyncClient(addresses, token=TOKEN, ca=self._ca, timeout_s=timeout_s)

    def connections(self) -> Connections:
        """Return low-level connections, which do not retry or redirect requests."""
        return Connections(TOKEN, ClientTls(TlsFiles(self._ca)))

    def empty(self, name: str) -> None:
        """Delete the data of a stopped node."""
        self.disk_numbers[name] += 1
        for path in self.nodes[name].data_dir.iterdir():
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()

    def roll_back(self, name: str) -> None:
        """Restore the disk of a stopped node from its snapshot."""
        self.recovering.add(name)
        self.rollbacks[name] += 1
        self.disk_numbers[name] += 1
        self.disks[name].restore_snapshot()

    def prepare_spare(self, name: str) -> None:
        """Copy the node's config and key to the spare host, and empty that host's data directory."""
        node, spare = self.nodes[name], self.nodes[SPARE]
        self.empty(SPARE)
        shutil.copy(node.directory / "key", spare.directory)
        config = yaml.safe_load(node.config_file.read_text())
        config["listen"], config["tls"]["mutual_listen"] = spare.address, f"{self.network.ip[SPARE]}:{MUTUAL_PORT}"
        spare.config_file.write_text(yaml.safe_dump(config, sort_keys=False))

    # --- processes ------------------------------------------------------------------------------------------------

    def start(self, name: str, *, with_clock: bool = False) -> None:
        """Start the node if it is not already running.

        ``with_clock`` preloads libfaketime so that the node's clock can be shifted. This slows the node down.
        """
        if self.runs(name):
            return
        node = self.nodes[name]
        env = os.environ | {"PYTHONPATH": str(self._code[name]), "AUTH_TOKEN": TOKEN}
        if with_clock:
            clock = {"FAKETIME_TIMESTAMP_FILE": str(self._clock(name)), "FAKETIME_CACHE_DURATION": "1"}
            env |= {"LD_PRELOAD": str(FAKETIME), "FAKETIME_DONT_FAKE_MONOTONIC": "1", **clock}
            env["FAKETIME_FORCE_MONOTONIC_FIX"] = "0"  # otherwise timed waits return immediately and threads spin
        tuning = SEARCH_TUNING | (RETENTION_TUNING if self.has_retention else {})
        if self._code[name] == ROOT:  # the previous release has no pool
            tuning |= POOL_TUNING
        set_tuning(node.config_file, tuning)
        with node.log_file.open("ab") as log:
            self._processes[name] = subprocess.Popen(
                self.network.command(name, *NODE_PROGRAM, "--config", str(node.config_file)),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=node.directory,
                env=env,
                start_new_session=True,
            )

    def cli(self, name: str, *arguments: str, offline: bool = False) -> str:
        """Run replicad-cli with the node's config and return its error message, or "" on success.

        The command runs on the node's host, or without network access if ``offline`` is set.
        """
        command = [sys.executable, "-m", "replicad.cli", *arguments, "--config", str(self.nodes[name].config_file)]
        done = subprocess.run(
            ["unshare", "--net", *command] if offline else self.network.command(name, *command),
            process_group=0,
            cwd=self.nodes[name].directory,
            env=os.environ | {"PYTHONPATH": str(self._code[name]), "AUTH_TOKEN": TOKEN},
            capture_output=True,
            text=True,
            timeout=COMMAND_S,
            check=False,
        )
        return "" if done.returncode == 0 else done.stderr.strip() or f"exit code {done.returncode}"

    def runs(self, name: str) -> bool:
        process = self._processes.get(name)
        return process is not None and process.poll() is None

    def pid(self, name: str) -> int:
        return self._processes[name].pid

    def signal(self, name: str, number: signal.Signals) -> None:
        """Signal the node. SIGSTOP and SIGCONT also reach its search processes, which write to the same disk."""
        if not self.runs(name):
            return
        if number in (signal.SIGSTOP, signal.SIGCONT):
            os.killpg(self.pid(name), number)
        else:
            self._processes[name].send_signal(number)

    def search_pids(self, name: str) -> list[int]:
        """Return the node's running search processes, including any that have outlived it."""
        pids = []
        for directory in Path("/proc").glob("[0-9]*"):
            pid = int(directory.name)
            with suppress(OSError):
                if pid != self.pid(name) and os.getsid(pid) == self.pid(name):
                    status = (directory / "status").read_text()
                    if "(zombie)" not in status or "Threads:\t1\n" not in status:
                        pids.append(pid)
        return pids

    def kill_search_processes(self, name: str) -> int:
        """Kill the search processes of a running node, and return their number."""
        killed = 0
        for pid in self.search_pids(name) if self.runs(name) else []:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
                killed += 1
        return killed

    def kill(self, name: str) -> None:
        """Kill the node with SIGKILL and wait for it to exit."""
        self.signal(name, signal.SIGKILL)
        self.wait(name)

    def stop(self, name: str) -> int | None:
        """Stop the node with SIGTERM and return its exit code, or None if it hung and had to be killed."""
        self.signal(name, signal.SIGCONT)
        self.signal(name, signal.SIGTERM)
        code = self.wait(name)
        if code is None:
            self.kill(name)
        return code

    def wait(self, name: str, timeout_s: float = STOP_S) -> int | None:
        """Wait for the node and its search processes to exit. Return its exit code, or None on timeout."""
        process = self._processes.get(name)
        if process is None:
            return 0
        try:
            code = process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            return None
        deadline = time.monotonic() + STOP_S
        while self.search_pids(name):  # they keep the disk busy
            if time.monotonic() > deadline:
                return None
            time.sleep(0.01)
        return code

    def kill_all(self) -> None:
        """Kill all nodes at the same time."""
        for name in self._processes:
            self.signal(name, signal.SIGKILL)
        for name in self._processes:
            self.wait(name)

    # --- clocks -----------------------------------------------------------------------------------------------------

    def _clock(self, name: str) -> Path:
        return self.directory / name / "clock"

    def set_clock(self, name: str, ahead_s: int) -> None:
        """Set the node's wall clock ``ahead_s`` seconds ahead of real time."""
        draft = self._clock(name).with_suffix(".new")
        draft.write_text(f"{ahead_s:+d}\n")
        draft.replace(self._clock(name))

    # --- inspection -------------------------------------------------------------------------------------------------

    def log_text(self, name: str) -> str:
        file = self.nodes[name].log_file
        return file.read_text(errors="replace") if file.exists() else ""

    def logged_rollbacks(self, name: str) -> int:
        return self.log_text(name).count("event=rolled_back ")

    def stalls(self) -> int:
        """Count the process pauses that nodes logged. On an overloaded machine, these alone can cause a failover."""
        return sum(self.log_text(name).count("event=process_paused") for name in self.names)
