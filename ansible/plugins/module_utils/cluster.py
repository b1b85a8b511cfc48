"""Calls of replicad-cli, and waits for a state of the cluster. The judgements are those of `replicad-cli status`."""

from __future__ import annotations

import json
import time

from .host import CA, ModuleError

POLL_S = 0.2  # between two calls, each of which starts a process
ACCESS = {
    "addresses": {"type": "list", "elements": "str", "required": True},
    "token": {"type": "str", "required": True, "no_log": True},
}


class Status:
    """The output of `replicad-cli status`: ``nodes``, or the message ``error`` if no node answers."""

    def __init__(self, nodes, error=""):
        self.nodes = nodes
        self.error = error
        masters = [node for node in self.nodes if node["reachable"] and node["role"] == "master"]
        self.master = max(masters, key=lambda node: node["epoch"], default={})
        self.has_master = bool(self.master.get("in_sync"))
        self.voters = [node["node"] for node in self.nodes if node["voter"]]
        self.behind = [node for node in self.nodes if node["voter"] and not node["in_sync"]]

    def of(self, name):
        """Return the row of a node; {} if no node lists it."""
        return next((node for node in self.nodes if node["node"] == name), {})

    def is_new(self, names):
        """Return whether exactly these nodes answer, and none of them has a record."""
        is_empty = bool(self.nodes) and self.nodes[0]["verdict"].get("reason") == "new_cluster"
        return is_empty and sorted(node["node"] for node in self.nodes) == sorted(names)

    def __str__(self):
        if not self.nodes:
            return self.error or "no node answers"
        behind = ", ".join(node["node"] for node in self.behind) or "none"
        return f"{self.nodes[0]['verdict']['summary']}; voters that are not in sync: {behind}"


class Cluster:
    """The nodes at these addresses, as this host sees them. The token is in no command line, log or file."""

    def __init__(self, host, addresses, token, ca=CA):
        self._host, self._addresses, self._token, self._ca = host, addresses, token, ca

    def call(self, *arguments, addresses=None, success_codes=(0,)):
        """Return the command's exit code ``rc``, and its JSON ``objects`` and ``error``. Raises ModuleError."""
        given = {"AUTH_TOKEN": self._token, "REPLICAD_ADDRESS": ",".join(addresses or self._addresses)}
        given["REPLICAD_CA"] = self._ca if given["REPLICAD_ADDRESS"] else ""
        env = {name: value for name, value in given.items() if value}  # an empty value would count as a token
        done = self._host.run("replicad-cli", *arguments, "--output", "json", env=env)
        error = [{}, *_objects(done.stderr)][-1]
        result = {"rc": done.returncode, "objects": _objects(done.stdout), "error": error}
        if done.returncode not in success_codes:
            reason = error.get("message") or done.stderr.strip() or f"exit code {done.returncode}"
            text = "; ".join(filter(None, (reason, error.get("remedy"))))
            raise ModuleError(f"replicad-cli {arguments[0]}: {text}", **result)
        return result

    def status(self):
        """Return the Status."""
        found = self.call("status", success_codes=range(13))
        return Status(found["objects"], found["error"].get("message", ""))

    def wait(self, until, timeout_s, status=None):
        """Return the first Status for which ``until`` is true, or the last one after the timeout.

        ``status`` is a current one, which saves a call.
        """
        deadline, status = time.monotonic() + timeout_s, status or self.status()
        while not until(status) and time.monotonic() < deadline:
            time.sleep(POLL_S)
            status = self.status()
        return status

    def wait_for_master(self, timeout_s, status=None):
        """Return a Status with an open master. Raises ModuleError."""
        status = self.wait(lambda status: status.has_master, timeout_s, status)
        if not status.has_master:
            raise ModuleError(f"There is no open master. {status}", timed_out=True)
        return status


def _objects(text):
    """Return the JSON objects among the lines."""
    found = []
    for line in text.splitlines():
        try:
            value = json.loads(line)
        except ValueError:
            continue
        if isinstance(value, dict):
            found.append(value)
    return found
