"""Run replicad-cli and wait for the cluster to reach a state. Health is evaluated by `replicad-cli status`."""

from __future__ import annotations

import json
import math
import subprocess
from collections.abc import Callable, Container

from .background import run_in_background
from .host import CA, Host, ModuleError
from .shapes import Json, StatusRow
from .waiting import Pending, Waiter, progress_text

_ERROR_CHARS = 4000  # an error may follow hours of progress lines
ACCESS = {
    "addresses": {"type": "list", "elements": "str", "required": True},
    "token": {"type": "str", "required": True, "no_log": True},
}


class Status:
    """The output of `replicad-cli status`: the ``nodes``, or an ``error`` message if no node responded."""

    def __init__(self, nodes: list[StatusRow], error: str = "") -> None:
        self.nodes = nodes
        self.error = error
        masters = [node for node in self.nodes if node["reachable"] and node["role"] == "master"]
        self.master = max(masters, key=lambda node: node["epoch"], default=StatusRow())
        self.has_master = bool(self.master.get("in_sync"))
        self.voters = [node["node"] for node in self.nodes if node["voter"]]
        self.behind = [node for node in self.nodes if node["voter"] and not node["in_sync"]]

    def of(self, name: str) -> StatusRow:
        """Return a node's status row, or {} if it is not listed."""
        return next((node for node in self.nodes if node["node"] == name), StatusRow())

    def is_new(self, names: list[str]) -> bool:
        """Return whether the cluster consists of exactly these nodes, and all of them report an empty log."""
        is_empty = bool(self.nodes) and self.nodes[0]["verdict"].get("reason") == "new_cluster"
        return is_empty and sorted(node["node"] for node in self.nodes) == sorted(names)

    def __str__(self) -> str:
        if not self.nodes:
            return self.error or "no node responded"
        behind = ", ".join(node["node"] for node in self.behind) or "none"
        return f"{self.nodes[0]['verdict']['summary']}; voters that are not in sync: {behind}"


class Cluster:
    """Access to the cluster from this host. The token never appears in a command line, log or file."""

    def __init__(
        self, host: Host, addresses: list[str], token: str, ca: str = CA, waiter: Waiter | None = None
    ) -> None:
        self._waiter = waiter or Waiter(slice_s=math.inf)
        self._host, self._addresses, self._token, self._ca = host, addresses, token, ca

    def call(
        self,
        *arguments: str,
        addresses: list[str] | None = None,
        success_codes: Container[int] = (0,),
        background: bool = False,
    ) -> Json:
        """Run replicad-cli and return ``rc``, JSON ``objects``, ``error`` and ``notes``. Raises ModuleError."""
        variables = {"AUTH_TOKEN": self._token, "REPLICAD_ADDRESS": ",".join(addresses or self._addresses)}
        variables["REPLICAD_CA"] = self._ca if variables["REPLICAD_ADDRESS"] else ""
        env = {name: value for name, value in variables.items() if value}  # an empty value would count as a token
        argv = ("replicad-cli", *arguments, "--output", "json")
        if background:
            done = run_in_background(self._host, self._waiter, argv, {**env, "REPLICAD_PROGRESS": "always"})
        else:
            done = self._host.run(*argv, env=env)
        return command_result(done, success_codes)

    def status(self) -> Status:
        """Query the cluster and return its Status."""
        found = self.call("status", success_codes=range(13))
        return Status(found["objects"], found["error"].get("message", ""))

    def wait(
        self,
        name: str,
        until: Callable[[Status], object],
        timeout_s: float,
        status: Status | None = None,
        *,
        follow: Callable[[Status], list[StatusRow]] = lambda status: status.behind,
    ) -> Status:
        """Poll until the Status satisfies ``until`` or the timeout expires, and return the latest Status.

        Args:
            name: What is being awaited, such as "a master".
            until: Takes a Status and returns whether the wait is over.
            timeout_s: How long to wait without progress.
            status: A current Status, to skip the first query.
            follow: Takes a Status and returns the rows of the nodes whose catch-up counts as progress.
        """
        is_current = status is not None
        latest = status or Status([])

        def poll() -> Pending | None:
            nonlocal latest, is_current
            if not is_current:
                latest = self.status()
            is_current = False
            if until(latest):
                return None
            rows = [row for row in follow(latest) if row.get("lag")]
            text = "; ".join(map(_catch_up_text, rows)) or latest
            return Pending(f"waiting for {name}: {text}", self.catch_up_counters(rows))

        self._waiter.wait(name, poll, timeout_s)
        return latest

    def catch_up_counters(self, rows: list[StatusRow]) -> dict[str, int]:
        """Return counters that rise while these nodes catch up."""
        counters = {}
        for row in rows:
            if row["reachable"] and row["lag"]:
                name = row["node"]
                # A node that is too slow for the post rate grows forever. Once it has the records that it initially
                # lacked, only a shrinking lag counts.
                target = self._waiter.state.setdefault(f"{name} target", row["size"] + row["lag"])
                counters[f"{name} size"] = min(row["size"], target)
                counters[f"{name} lag"] = -row["lag"]
        return counters

    def wait_for_master(self, timeout_s: float, status: Status | None = None) -> Status:
        """Wait for an active master and return the Status. Raises ModuleError on timeout."""
        status = self.wait("a master", lambda status: status.has_master, timeout_s, status)
        if not status.has_master:
            raise ModuleError(f"There is no active master. {status}", timed_out=True)
        return status


def command_result(done: subprocess.CompletedProcess[str], success_codes: Container[int] = (0,)) -> Json:
    """Parse the output of a command that ran with ``--output json``. See :meth:`Cluster.call`."""
    error = [{}, *_objects(done.stderr)][-1]
    notes = [line["note"] for line in _objects(done.stderr) if "note" in line]
    result = {"rc": done.returncode, "objects": _objects(done.stdout), "error": error, "notes": notes}
    if done.returncode not in success_codes:
        reason = error.get("message") or done.stderr.strip()[-_ERROR_CHARS:] or f"exit code {done.returncode}"
        text = "; ".join(filter(None, (reason, error.get("remedy"))))
        raise ModuleError(f"{' '.join(done.args[:2])}: {text}", **result)
    return result


def _catch_up_text(row: StatusRow) -> str:
    for progress in row.get("progress") or []:
        if progress["work"] == "catch_up":
            return f"{row['node']} has {progress_text(progress)}"
    return f"{row['node']} is {row['lag']:,} records behind"


def _objects(text: str) -> list[Json]:
    """Parse the lines that are JSON objects, ignoring all others."""
    found = []
    for line in text.splitlines():
        try:
            value = json.loads(line)
        except ValueError:
            continue
        if isinstance(value, dict):
            found.append(value)
    return found
