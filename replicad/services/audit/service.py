"""Audit: a node sends its events to the master, which appends them in that node's name.

An *event* is something that the operator wants on record, such as an election or a changed token. The *recorder* puts
events into a queue that outlasts a restart.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from replicad.core.worker import Worker
from replicad.errors import (
    BadRequest,
    Forbidden,
    IdConflict,
    ServiceError,
)
from replicad.net.backoff import backoff_s
from replicad.process.metric import Metric, Values
from replicad.services.audit.entries import KeysInUse
from replicad.services.audit.events import (
    REQUEST_EVENTS,
    AuditEvent,
    AuditRequest,
    audit_messages,
    decode_audit_request,
    encode_audit_request,
)
from replicad.services.audit.reads import ReadRecorder
from replicad.services.audit.recorder import AuditRecorder
from replicad.services.context import NodeContext
from replicad.services.keys import KeyService
from replicad.services.service import Service, run_together
from replicad.transport.call import Call, Methods
from replicad.transport.gate import Gate
from replicad.transport.peers.calls import call_node
from replicad.transport.tls import node_names
from replicad.wire import rpcs

POLL_S = 0.1  # between two checks for a master while events wait
QUIET_FAILURES = 4  # consecutive failures that are not logged: some are normal while the master changes


class _KnownMaster(NamedTuple):
    name: str
    epoch: int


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
        self.recorder = AuditRecorder(
            node.live,
            own_keys=lambda: KeysInUse(keys.signer, node.tls.identity if node.tls else None),
            refused_logins=lambda: gate.refused_logins,
            log=node.logger,
        )
        self._queue = self.recorder.queue
        self._reads = ReadRecorder(
            node.live, gate.traces, self._queue, client_records_end=lambda: node.runtime.client_records_end
        )

    def methods(self) -> Methods:
        return {rpcs.AUDIT: self._audit}

    async def run(self) -> None:
        await run_together(self.recorder.run(), self._record_reads_forever(), self._send_forever())

    def metrics(self) -> Values:
        return {"audit_waiting_events": self.recorder.waiting, "audit_dropped_total": self.recorder.dropped}

    async def close(self) -> None:
        self._reads.record_all(now_s=time.monotonic())  # the node has answered reads since flush()
        await self.recorder.close()

    # --- the master -----------------------------------------------------------------------------------------------

    async def _audit(self, call: Call) -> bytes:
        """Handle Audit: append the events of another node."""
        request = decode_audit_request(call.request)
        config = self._live.config
        if request.cluster != config.cluster or all(request.node != node.name for node in config.nodes):
            raise BadRequest(f"{request.node[:64]!r} of {request.cluster[:64]!r} is not in the config of {config.node}")
        if self._tls is not None and request.node not in node_names(call.context):
            raise Forbidden(f"the certificate of {call.principal.name} cannot write audit records of {request.node}")
        await self._append(request.node, request.events)
        return b""

    async def _append(self, node: str, events: Sequence[AuditEvent]) -> None:
        """Return when a majority has a record of each event. Raises ServiceError."""
        self._node.master_for_posts()
        with suppress(IdConflict):  # no retry can succeed, so the event would block the node's queue forever
            await self._node.append_committed(audit_messages(node, events), f"node:{node}")

    # --- every node -----------------------------------------------------------------------------------------------

    async def _record_reads_forever(self) -> None:
        while True:
            await asyncio.sleep(self._node.tuning.audit_reads_s)
            self._reads.record_due(now_s=time.monotonic())

    async def _send_forever(self) -> None:
        """Send the events of this node to whichever node is the master, until cancelled."""
        while True:
            if not self._queue.events:
                await self._queue.wait_for_change()
            elif (master := self._master()) is None:
                await asyncio.sleep(POLL_S)
            else:
                await self._send_while_master(master)

    async def _send_while_master(self, master: _KnownMaster) -> None:
        """Send until the queue is empty, or until the master changes: a failed master may never answer."""
        sending = asyncio.create_task(self._send_all(master.name))
        try:
            while not sending.done() and self._master() == master:
                await asyncio.wait([sending], timeout=POLL_S)
        finally:
            sending.cancel()
            await asyncio.wait([sending])
        if not sending.cancelled():
            sending.result()  # raises its exception, if it has one

    async def flush(self, timeout_s: float) -> None:
        """Wait until all events are in the log, for at most ``timeout_s`` and ``audit_flush_s``.

        A node calls this when it stops. What is left is sent after its next start.
        """
        self.recorder.count_logins()
        self._reads.record_all(now_s=time.monotonic())
        with suppress(TimeoutError):
            async with asyncio.timeout(min(timeout_s, self._node.tuning.audit_flush_s)):
                while self._queue.events:
                    await self._queue.wait_for_change()

    def _master(self) -> _KnownMaster | None:
        """Return the name and epoch of the master; None if this node knows none."""
        machine = self._runtime.machine
        if not isinstance(machine, Worker):
            return _KnownMaster(machine.settings.node, machine.epoch) if self._node.acting_master else None
        name = machine.known_master(asyncio.get_running_loop().time())
        return _KnownMaster(name, machine.epoch) if name in machine.settings.workers else None

    async def _send_all(self, master: str) -> None:
        """Send the oldest events, again after each failure, until the queue is empty."""
        tuning = self._node.tuning
        failures = 0
        rng = random.SystemRandom()
        while events := self._queue.events[:REQUEST_EVENTS]:
            # Save first. After a crash, a change that was sent but not saved would be recorded again with a new id.
            await self._queue.save()
            try:
                await self._send(master, events)
            except ServiceError as exc:
                if failures == QUIET_FAILURES:
                    text = f"audit events wait for the master {master}: {exc.message}"
                    self._log.warning("audit_delayed", text, peer=master)
                delay_s = backoff_s(failures, low_s=tuning.audit_retry_s, high_s=tuning.audit_retry_max_s, rng=rng)
                await asyncio.sleep(delay_s)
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
        timeout_s = self._node.tuning.audit_call_s
        await call_node(master, rpcs.AUDIT, request, config=config, tls=self._tls, timeout_s=timeout_s)
