"""Choose which of a node's two addresses a caller gets: the one for the kind of port that it uses itself.

With TLS, each node has a port for callers with a token, and a *mutual* port for callers with a certificate. A caller
that is sent to the master's other kind of port could not log in there.
"""

from __future__ import annotations

import asyncio
from contextvars import ContextVar

from replicad.config.model import Config, NodeEntry
from replicad.core.worker import Worker
from replicad.errors import NotMaster, Unavailable

#: Whether the current call came in on the port that requires a certificate. Each call has its own task.
by_mutual_port: ContextVar[bool] = ContextVar("by_mutual_port", default=False)


def address_for_caller(node: NodeEntry) -> str:
    """Return the address at which the current caller reaches ``node``."""
    return node.mutual_address if by_mutual_port.get() else node.address


def address_of(config: Config, name: str) -> str:
    """Return the caller's address for the node ``name``; "" if the config has no such node."""
    node = node_named(config, name)
    return address_for_caller(node) if node else ""


def node_named(config: Config, name: str) -> NodeEntry | None:
    """Return the config's entry of the node ``name``, if it has one."""
    for node in config.nodes:
        if node.name == name:
            return node
    return None


def redirect(worker: Worker, config: Config, why: str) -> NotMaster | Unavailable:
    """Return a worker's error for a request to the master. It names a master only while the worker hears it."""
    master = worker.known_master(asyncio.get_running_loop().time())
    if not master:
        text = f"{why}; {config.node} hears no master: {worker.detail}"
        return Unavailable(text, retry_after_s=config.timeouts.heartbeat_s)
    address = address_of(config, master)
    return NotMaster(f"{why}; the master is {master} at {address}", master=master, master_address=address)
