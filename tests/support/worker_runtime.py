"""Build a worker runtime on an in-memory store, for tests that act as its peers, readers or disk."""

from __future__ import annotations

from collections.abc import Callable

from replicad.core.effects import Lead
from replicad.core.master import Master
from replicad.core.worker import Worker
from replicad.errors import CorruptionError
from replicad.log.state import StoreState
from replicad.process.logger import get_logger
from replicad.server.node.fork import ForkMark
from replicad.server.node.runtime import RETRY_S, RoleChange, Runtime
from tests.support.builders import keyring, sealer, settings
from tests.support.memory_store import MemoryStore


def worker_runtime(
    store: MemoryStore,
    *,
    fatal: Callable[[BaseException], None],
    on_corruption: Callable[[CorruptionError], None] = lambda _: None,
    retry_s: float = RETRY_S,
) -> Runtime:
    """Return the runtime of worker node n2."""

    def next_machine(change: RoleChange, state: StoreState) -> Master | Worker:
        if not isinstance(change, Lead):
            return Worker(settings("n2"), state, keyring=keyring(), follow=change)
        return Master(settings("n2"), state, change, sealer=sealer("n2"), keyring=keyring())

    return Runtime(
        Worker(settings("n2"), store.load(), keyring=keyring()),
        store,
        quarantine=lambda size, reason: None,
        probe_disk=lambda: "",
        fork=ForkMark(None),
        on_corruption=on_corruption,
        next_machine=next_machine,
        role_changed=lambda: None,
        rolled_back=lambda: None,
        log=get_logger("test"),
        state_changed=lambda state, detail: None,
        fatal=fatal,
        retry_s=retry_s,
    )
