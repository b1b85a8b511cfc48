"""Audit: a node sends its events to the master, which appends them in that node's name."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence
from contextlib import suppress

from grpc import aio

from replicad.core.effects import State
from replicad.core.worker import Worker
from replicad.errors import (
    BadRequest,
    Forbidden,
    IdConflict,
    ServiceError,
)
from replicad.net.backoff import backoff_s
from replicad.process.metric import Metric, Values
from replicad.services.audit.auditor import Auditor
from replicad.services.audit.events import (
    REQUEST_EVENTS,
    AuditEvent,
    AuditRequest,
    audit_messages,
    decode_audit_request,
    encode_audit_request,
)
from replicad.services.context import NodeContext
from replicad.services.keys import KeyService
from replicad.services.service import Service, run_together
from replicad.transport.call import Call, Methods
from replicad.transport.gate import Gate
from replicad.transport.peers.calls import PEER_TIMEOUT_S, calling, token_metadata
from replicad.transport.tls import node_names
from replicad.wire import rpcs

AUDIT = rpcs.AUDIT.path
FLUSH_S = 1.0  # longest wait of a stopping node; what is left is sent after its next start
POLL_S = 0.1  # between two checks for a master while events wait
RETRY_S, RETRY_MAX_S = 0.2, 30.0  # after a failure with the same master, doubling
QUIET_FAILURES = 4  # consecutive failures that are not logged: some are normal while the master changes


class AuditService(Service):
    """Both ends of the method Audit.

    1. One request is under way at a time, so the records of a node are in the order of its events.
    2. An event leaves the queue only when a majority has its record.
    """

    METRICS = (
        Metric("audit_waiting_events", "Audit events of this node that are not in the log yet."),
        Metric("audit_dropped_total", "Audit events that this node has dropped because its queue was full.", "counter"),
    )

    def __init__(self, node: NodeContext, gate: Gate, keys: KeyService) -> None:
        self._node = node
        self._runtime = node.runtime
        self._live = node.live
        self._tls = node.tls
        self._log = node.logger
        self.auditor = Auditor(
            node.live,
            own_keys=lambda: (keys.signer, node.tls.identity if node.tls else None),
            refused_logins=lambda: gate.refused_logins,
            log=node.logger,
        )
        self._queue = self.auditor.queue

    def methods(self) -> Methods:
        return {rpcs.AUDIT: self._audit}

    async def run(self) -> None:
        await run_together(self.auditor.run(), self._send_forever())

    def metrics(self) -> Values:
        return {"audit_waiting_events": self.auditor.waiting, "audit_dropped_total": self.auditor.dropped}

    async def close(self) -> None:
        await self.auditor.close()

    # --- the master -----------------------------------------------------------------------------------------------

    async def _audit(self, call: Call) -> bytes:
        """Handle Audit: append the events of another node."""
        asked, config = decode_audit_request(call.request), self._live.config
        if asked.cluster != config.cluster or all(asked.node != node.name for node in config.nodes):
            raise BadRequest(f"{asked.node[:64]!r} of {asked.cluster[:64]!r} is not in the config of {config.node}")
        if self._tls is not None and asked.node not in node_names(call.context):
            raise Forbidden(f"the certificate of {call.principal.name} cannot write audit records of {asked.node}")
        await self._append(asked.node, asked.events)
        return b""

    async def _append(self, node: str, events: Sequence[AuditEvent]) -> None:
        """Return when a majority has a record of each event. Raises ServiceError."""
        self._node.master_for_posts()
        with suppress(IdConflict):  # that would block the queue forever
            await self._node.append_committed(audit_messages(node, events), f"node:{node}")

    # --- every node -----------------------------------------------------------------------------------------------

    async def _send_forever(self) -> None:
        """Send the events of this node to whichever node is the master, until cancelled."""
        while True:
            if not self._queue.events:
                await self._queue.wait_for_change()
            elif (master := self._master()) is None:
                await asyncio.sleep(POLL_S)
            else:
                sending = asyncio.create_task(self._send_all(master[0]))
                try:
                    while not sending.done() and self._master() == master:  # a failed master may never answer
                        await asyncio.wait([sending], timeout=POLL_S)
                finally:
                    sending.cancel()
                    await asyncio.wait([sending])
                if not sending.cancelled():
                    sending.result()

    async def flush(self, timeout_s: float) -> None:
        """Wait until all events are in the log, for at most ``timeout_s`` and FLUSH_S."""
        self.auditor.count_logins()
        with suppress(TimeoutError):
            async with asyncio.timeout(min(timeout_s, FLUSH_S)):
                while self._queue.events:
                    await self._queue.wait_for_change()

    def _master(self) -> tuple[str, int] | None:
        """Return the name and epoch of the master; None if this node knows none."""
        machine = self._runtime.machine
        if not isinstance(machine, Worker):
            return None if machine.state in (State.OPENING, State.DEPOSED) else (machine.settings.node, machine.epoch)
        name = machine.known_master(asyncio.get_running_loop().time())
        return (name, machine.epoch) if name in machine.settings.workers else None

    async def _send_all(self, master: str) -> None:
        """Return when the queue is empty."""
        failures, rng = 0, random.SystemRandom()
        while events := self._queue.events[:REQUEST_EVENTS]:
            await self._queue.save()  # first: after a crash, a change that was not saved is reported with a new id
            try:
                await self._send(master, events)
            except ServiceError as exc:
                if failures == QUIET_FAILURES:
                    text = f"audit events wait for the master {master}: {exc.message}"
                    self._log.warning("audit_delayed", text, peer=master)
                await asyncio.sleep(backoff_s(failures, low_s=RETRY_S, high_s=RETRY_MAX_S, rng=rng))
                failures += 1
            else:
                self._queue.confirm(len(events))
                failures = 0

    async def _send(self, master: str, events: Sequence[AuditEvent]) -> None:
        config = self._live.config
        if master == config.node:
            await self._append(master, events)
            return
        request = encode_audit_request(AuditRequest(config.cluster, config.node, events))
        async with calling(config, master, self._tls) as channel, asyncio.timeout(PEER_TIMEOUT_S):
            ask: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(AUDIT)
            await ask(request, metadata=token_metadata(config))
