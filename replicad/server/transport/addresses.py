"""Choose which of a node's addresses to give to a caller, based on the port that the caller connected to.

With TLS, each node has one port for token authentication and a mutual TLS port for certificate authentication. If a
caller were redirected to the wrong kind of port on the master, it would be unable to authenticate.
"""

from __future__ import annotations

import asyncio
from contextvars import ContextVar

from replicad.config.model import Config, NodeEntry
from replicad.core.worker import Worker
from replicad.errors import NotMaster, Unavailable

#: Whether the current RPC arrived on the mutual TLS port. Each RPC runs in its own task.
by_mutual_port: ContextVar[bool] = ContextVar("by_mutual_port", default=False)


def address_for_caller(node: NodeEntry) -> str:
    """Return the address that the current caller should use to reach ``node``."""
    return node.mutual_address if by_mutual_port.get() else node.address


def address_of(config: Config, name: str) -> str:
    """Return the address that the current caller should use for node ``name``, or "" if it is not configured."""
    node = node_named(config, name)
    return address_for_caller(node) if node else ""


def node_named(config: Config, name: str) -> NodeEntry | None:
    """Return the config entry for node ``name``, if any."""
    for node in config.nodes:
        if node.name == name:
            return node
    return None


def redirect(worker: Worker, config: Config, why: str) -> NotMaster | Unavailable:
    """Return the error that a worker raises when it receives a master-only request.

    If the worker is in contact with a master, the error is NotMaster and includes the master's address. Otherwise, it
    is Unavailable.
    """
    master = worker.known_master(asyncio.get_running_loop().time())
    if not master:
        text = f"{why}; {config.node} has no contact with a master: {worker.detail}"
        return Unavailable(text, retry_after_s=config.timeouts.heartbeat_s)
    address = address_of(config, master)
    return NotMaster(f"{why}; the master is {master} at {address}", master=master, master_address=address)
