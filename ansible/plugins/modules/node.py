#!/usr/bin/python
"""Start, reload or restart a node while the cluster continues to accept posts."""

from __future__ import annotations

import fcntl
import re
from contextlib import suppress

from ..module_utils.cluster import ACCESS, Cluster, Status
from ..module_utils.host import CONFIG, RUNNING, UNIT, Host, ModuleError, run_module
from ..module_utils.reload import reload
from ..module_utils.shapes import Json
from ..module_utils.waiting import RESUME, Pending, Waiter

DOCUMENTATION = r"""
module: node
short_description: Start, reload or restart a node to apply its configuration
description:
  - Enables and starts the node, or reloads it. If a change needs a restart, a master first hands over to another voter.
  - Then waits until the node is in sync. If the cluster had no master beforehand, the module does not wait for one,
    because an election may require nodes that have not been started yet.
  - The timeouts restart whenever a node that the module is waiting for makes progress in catching up.
options:
  name: {description: Name of the node., type: str, required: true}
  addresses: {description: The HOST:PORT of all nodes., type: list, elements: str, required: true}
  token: {description: A token with the admin role., type: str, required: true}
  state:
    description:
      - V(restarted) always restarts the node. V(master) only makes it the master.
      - V(running) is like V(started), but does not wait for the cluster.
      - V(promoted) promotes the node unless the cluster has an active master.
      - V(restartable) only checks that a restart is safe. V(drained) also switches over if the node is the master.
    type: str
    choices: [started, running, restarted, master, promoted, restartable, drained]
    default: started
  majority:
    description:
      - Before a restart, V(required) fails unless the other voters form a majority.
      - V(preferred) allows them time to catch up, but restarts the node regardless.
      - V(preserved) requires a majority only while there is a master, because a restart may be what ends an outage.
    type: str
    choices: [required, preserved, preferred, ignored]
    default: ignored
  small_growth:
    description: >-
      Whether a node is being added to one or two voters. A restart for the list of nodes alone then cannot keep a
      majority, so V(preferred) applies.
    type: bool
    default: false
  new_cluster:
    description: The names of all nodes. If all of them report an empty log, this node initializes the log.
    type: list
    elements: str
    default: []
  accept_data_loss: {description: Whether V(promoted) may proceed without a majority., type: bool, default: false}
  had_master: {description: "Whether to wait for a master, as after a drain step.", type: bool, default: false}
  lead: {description: Whether to make this node the master at the end., type: bool, default: false}
  majority_timeout: {description: Seconds to wait for a majority before a restart., type: int, default: 60}
  ready_timeout: {description: Seconds to wait for a response or for a master., type: int, default: 120}
  sync_timeout: {description: Seconds to wait for a stalled catch-up., type: int, default: 600}
  resume: {description: Set by the action plugin., type: dict}
author: replicad maintainers
"""
EXAMPLES = r"""
- name: Restart the node
  replicad.cluster.node:
    name: node-1
    addresses: ["node-1:50052", "node-2:50052", "node-3:50052"]
    token: "{{ replicad_operator_token }}"
    state: restarted
    majority: required
"""
RETURN = r"""
actions: {description: The actions that were performed., type: list}
master: {description: The master as seen from this host when the module finishes; empty if there is none., type: str}
log_id: {description: The ID of that master's log., type: str}
had_master: {description: Whether the cluster had an active master before the restart., type: bool}
timed_out: {description: Whether the module timed out waiting for other nodes., type: bool}
"""
OPTIONS = {
    "name": {"type": "str", "required": True},
    **ACCESS,
    "state": {
        "type": "str",
        "choices": ["started", "running", "restarted", "master", "promoted", "restartable", "drained"],
        "default": "started",
    },
    "majority": {"type": "str", "choices": ["required", "preserved", "preferred", "ignored"], "default": "ignored"},
    "accept_data_loss": {"type": "bool", "default": False},
    "small_growth": {"type": "bool", "default": False},
    "had_master": {"type": "bool", "default": False},
    "new_cluster": {"type": "list", "elements": "str", "default": []},
    "lead": {"type": "bool", "default": False},
    "majority_timeout": {"type": "int", "default": 60},
    "ready_timeout": {"type": "int", "default": 120},
    "sync_timeout": {"type": "int", "default": 600},
    **RESUME,
}
NODE_LIST_CHANGED = re.compile(r"(former_)?nodes\b\S* needs a restart")
ENVIRONMENT = "/etc/replicad/node.env"  # systemd reads it only when the unit starts


def node(
    host: Host,
    *,
    name: str,
    addresses: list[str],
    token: str,
    state: str,
    majority: str,
    had_master: bool,
    new_cluster: list[str],
    lead: bool,
    resume: Json | None,
    accept_data_loss: bool = False,
    small_growth: bool = False,
    **timeouts: int,
) -> Json:
    if host.check_mode and state not in ("restartable", "drained"):
        return {"changed": state == "restarted" or host.unit()["ActiveState"] not in RUNNING, "master": ""}
    waiter = Waiter(resume)
    own = _Node(host, Cluster(host, addresses, token, waiter=waiter), waiter, name, **timeouts)
    status = None
    with host.path("/run/replicad-ansible.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # the module may still be running from an interrupted playbook
        if state == "restartable":
            own.wait_until_restartable(majority)
        elif state == "master":
            status = own.lead(None)
        elif state == "promoted":
            status = own.promote(accept_data_loss=accept_data_loss)
        elif state == "running":
            own.apply(majority, restart=False)
        elif state == "drained":
            had_master = own.drain(majority)
        else:
            if "had_master" not in waiter.state:  # a resumed run must not restart the node again
                restart = state == "restarted"
                waiter.state["had_master"] = (
                    own.apply(majority, restart=restart, small_growth=small_growth) or had_master
                )
            had_master = waiter.state["had_master"]
            status = own.wait_in_sync(needs_master=had_master)
            status = own.initialize_log(status, new_cluster) if new_cluster else status
            status = own.lead(status) if lead else status
    master = status.master if status else {}
    return {
        "changed": bool(own.actions),
        "actions": own.actions,
        "had_master": had_master,
        "master": master.get("node", ""),
        "log_id": master.get("log_id") or "",
    }


class _Node:
    """The module's individual steps. Each raises ModuleError on failure and records its changes in ``actions``."""

    def __init__(
        self,
        host: Host,
        cluster: Cluster,
        waiter: Waiter,
        name: str,
        *,
        majority_timeout: int,
        ready_timeout: int,
        sync_timeout: int,
    ) -> None:
        self._host = host
        self._cluster = cluster
        self._waiter = waiter
        self._name = name
        self.actions = waiter.state.setdefault("actions", [])
        self._majority_s, self._ready_s, self._sync_s = majority_timeout, ready_timeout, sync_timeout

    def wait_until_restartable(self, majority: str) -> Status:
        """Wait until the ``majority`` policy allows a restart, and return the current status."""

        def can_restart(status: Status) -> bool:
            if majority == "preserved":
                return not status.has_master or self._is_dispensable(status)
            return status.of(self._name).get("can_restart", status.has_master)

        def is_fully_synced(status: Status) -> bool:
            return majority == "preferred" and status.has_master and not status.behind

        timeout_s = 0 if majority == "ignored" else self._majority_s
        status = self._cluster.wait(
            "a majority", lambda status: can_restart(status) or is_fully_synced(status), timeout_s
        )
        if majority in ("required", "preserved") and not can_restart(status):
            raise ModuleError(
                f"{self._name} cannot be restarted now, because no majority would remain. {status}. Bring the other"
                " voters back first. To accept an outage, add -e replicad_roll_anyway=true"
            )
        return status

    def _is_dispensable(self, status: Status) -> bool:
        """Return whether the cluster would keep its majority if the node failed to start with its new configuration."""
        if status.master["node"] == self._name and status.behind:
            # can_restart assumes that a master will come back. Here, treat the master like any other voter.
            return all(row.get("can_restart", True) for row in status.nodes)
        return status.of(self._name).get("can_restart", True)

    def drain(self, majority: str) -> bool:
        """Switch over if this node is the master, so that posts need not wait for the restart.

        The daemon switches over on shutdown only with automatic failover. If the switchover fails, the restart proceeds
        anyway. Returns whether the cluster had a master.
        """
        status = self.wait_until_restartable(majority)
        if status.of(self._name).get("successor") and not self._host.check_mode:
            with suppress(ModuleError):
                self._cluster.call("switchover", "--timeout", "10s")
                self.actions.append("handed over to another node")
        return status.has_master

    def apply(self, majority: str, *, restart: bool, small_growth: bool = False) -> bool:
        """Start, reload or restart the unit. Return whether there was a master before a restart."""
        unit, had_master, reasons = self._host.unit(), False, ["explicitly requested"] if restart else []
        if unit["NeedDaemonReload"] == "yes":
            self._host.output("systemctl", "daemon-reload")
        if unit["UnitFileState"] != "enabled":
            self._host.output("systemctl", "enable", UNIT)
            self.actions.append("enabled")
        if not restart and unit["ActiveState"] in (*RUNNING, "activating"):
            applied, reasons = reload(self._host, unit)
            self.actions += ["reloaded"] if applied else []
            if self._host.has_changed(ENVIRONMENT, since_s=unit["started_s"]):
                reasons.append(f"{ENVIRONMENT} has changed")
        if reasons:
            if small_growth and majority != "ignored" and all(map(NODE_LIST_CHANGED.fullmatch, reasons)):
                majority = "preferred"
            had_master = self.drain(majority)
            self._start("restart", f"restarted: {'; '.join(reasons)}")
        elif unit["ActiveState"] not in RUNNING:
            self._start("start", "started")
        return had_master

    def _start(self, verb: str, action: str) -> None:
        """Start the unit, or wait for a start in progress. There is no timeout as long as startup makes progress."""
        self._host.run("systemctl", "reset-failed", UNIT)  # avoids systemd's start rate limit
        if self._host.run("systemctl", verb, UNIT).returncode or self._host.unit()["ActiveState"] not in RUNNING:
            raise self._not_ready("it did not start")
        self.actions.append(action)

    def wait_in_sync(self, *, needs_master: bool) -> Status:
        """Wait until this node is in sync, unless there is no master to catch up with, and return the status."""
        status = self._cluster.wait(
            "the cluster", lambda status: status.has_master if needs_master else status.nodes, self._ready_s
        )
        if not (status.has_master if needs_master else status.nodes):
            raise self._not_ready(f"there is no active master ({status})" if status.nodes else status, timed_out=True)
        # Losing the master must not end a resumed wait with success.
        if status.master.get("node", self._name) != self._name or "catch-up" in self._waiter.state:
            status = self._cluster.wait(
                "catch-up",
                lambda status: status.of(self._name).get("in_sync"),
                self._sync_s,
                status,
                follow=lambda status: [status.of(self._name)],
            )
            if not (row := status.of(self._name)).get("in_sync"):
                raise self._not_ready(f"it is not in sync ({row.get('note') or status})", timed_out=True)
        return status

    def initialize_log(self, status: Status, names: list[str]) -> Status:
        """Initialize the log if the cluster is new, wait for a master, and return the status.

        Every node must report an empty log, because any of them could hold the only copy of an existing one.
        """
        status = self._cluster.wait(
            "a log", lambda status: status.has_master or status.is_new(names), self._ready_s, status
        )
        if not status.is_new(names):
            return self._cluster.wait_for_master(0, status)
        self._host.output("systemctl", "stop", UNIT)
        self._host.output("replicad-cli", "init", "--config", CONFIG)
        self._start("start", "initialized the log")
        return self._cluster.wait_for_master(self._ready_s)

    def lead(self, status: Status | None) -> Status:
        """Make this node the master, waiting for it to catch up if necessary, and return the status."""
        status = self._cluster.wait_for_master(self._ready_s, status)
        if status.master["node"] == self._name:
            return status
        if not status.of(self._name).get("in_sync"):
            self.wait_in_sync(needs_master=True)

        def switch_over() -> Pending | None:
            try:
                self._cluster.call("switchover", "--to", self._name, "--timeout", "30s")
            except ModuleError as error:
                return Pending(str(error), {})
            return None

        if pending := self._waiter.wait("a switchover", switch_over, self._sync_s):
            raise ModuleError(f"{self._name} cannot become the master. {pending.text}", timed_out=True)
        self.actions.append("became the master")
        return self._cluster.wait_for_master(self._ready_s)

    def promote(self, *, accept_data_loss: bool) -> Status:
        """Promote this node unless there is an active master, and return the status.

        Without a majority, the promotion ends only when the empty nodes have copied the log.
        """
        options = ["--accept-data-loss", "--yes"] if accept_data_loss else []

        def attempt() -> Pending | None:
            status = self._cluster.status()
            if status.has_master and not accept_data_loss:
                return None
            # With manual failover, a master outlasts its majority, and no other node can be promoted.
            name = status.master["node"] if status.master.get("state") == "open" else self._name
            try:
                self._cluster.call("promote", name, "--timeout", "20s", *options)
            except ModuleError as error:
                sizes = {row["node"]: row["size"] for row in status.nodes if row["reachable"]}
                return Pending(f"{error}. Log sizes: {sizes}", sizes)
            self.actions.append(f"promoted {name}")
            return None

        if pending := self._waiter.wait("a promotion", attempt, self._sync_s):
            raise ModuleError(f"{self._name} cannot be promoted. {pending.text}", timed_out=True)
        return self._cluster.wait_for_master(self._ready_s)

    def _not_ready(self, reason: str | Status, **result: object) -> ModuleError:
        unit = self._host.unit()
        log = self._host.run("journalctl", f"--unit={UNIT}", "--lines=10", "--output=cat", "--quiet").stdout
        state = f"{unit['ActiveState']} {unit['StatusText']}".strip()
        return ModuleError(f"{self._name} is not ready: {reason}. Unit state: {state}. Recent logs:\n{log}", **result)


if __name__ == "__main__":
    run_module(OPTIONS, node)
