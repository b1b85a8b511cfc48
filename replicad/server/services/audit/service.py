"""Deliver audit events to the master, which appends them with the originating node as their author.

The recorder adds events, such as elections and token changes, to a persistent queue, which this service drains.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from replicad.config.model import AUDIT_KINDS
from replicad.core.worker import Worker
from replicad.errors import (
    BadRequest,
    Erased,
    Forbidden,
    IdConflict,
    ServiceError,
)
from replicad.net.backoff import backoff_s
from replicad.process.metric import Metric, Values
from replicad.server.services.audit.entries import KeysInUse
from replicad.server.services.audit.events import (
    REQUEST_EVENTS,
    AuditEvent,
    AuditRequest,
    audit_messages,
    decode_audit_request,
    encode_audit_request,
)
from replicad.server.services.audit.reads import ReadRecorder
from replicad.server.services.audit.recorder import AuditRecorder
from replicad.server.services.context import NodeContext
from replicad.server.services.keys import KeyService
from replicad.server.services.service import Service, run_together
from replicad.server.transport.call import Call, Methods
from replicad.server.transport.gate import Gate
from replicad.server.transport.peers.calls import call_node
from replicad.server.transport.tls import node_names
from replicad.wire import rpcs

POLL_S = 0.1  # how often to check for a master while events are queued
QUIET_FAILURES = 4  # consecutive failures tolerated without logging; a few are normal during a master change


class _KnownMaster(NamedTuple):
    name: str
    epoch: int


class AuditService(Service):
    """The client and server sides of the Audit RPC.

    1. Only one request is in flight at a time, so a node's records are appended in event order.
    2. An event is removed from the queue only after its record is committed.
    """

    METRICS = (
        Metric("audit_waiting_events", "Audit events from this node that are not yet in the log."),
        Metric("audit_dropped_total", "Audit events that this node has dropped because its queue was full.", "counter"),
        Metric("audit_enabled", "1 if audit.events includes this kind of activity.", label="kind"),
        Metric("audit_settings_changes_total", "Reloads that changed audit.events.", "counter"),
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
            rejected_logins=lambda: gate.rejected_logins,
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
        return {
            "audit_waiting_events": self.recorder.waiting,
            "audit_dropped_total": self.recorder.dropped,
            "audit_enabled": {kind: int(kind in self._live.config.audit.events) for kind in AUDIT_KINDS},
            "audit_settings_changes_total": self.recorder.settings_changes,
        }

    async def close(self) -> None:
        self._reads.record_all(now_s=time.monotonic())  # covers reads served since flush()
        await self.recorder.close()

    # --- the master -----------------------------------------------------------------------------------------------

    async def _audit(self, call: Call) -> bytes:
        """Handle Audit: append another node's events."""
        request = decode_audit_request(call.request)
        config = self._live.config
        if request.cluster != config.cluster or all(request.node != node.name for node in config.nodes):
            raise BadRequest(
                f"node {request.node[:64]!r} of cluster {request.cluster[:64]!r} is not in the config of {config.node}"
            )
        if self._tls is not None and request.node not in node_names(call.context):
            raise Forbidden(
                f"the certificate of {call.principal.name} does not authorize it to write audit records for "
                f"{request.node}"
            )
        await self._append(request.node, request.events)
        return b""

    async def _append(self, node: str, events: Sequence[AuditEvent]) -> None:
        """Append a record for each event and wait for them to commit. Raises ServiceError."""
        self._node.master_for_posts()
        with suppress(IdConflict, Erased):  # retrying cannot succeed, and would block the node's queue forever
            await self._node.append_committed(audit_messages(node, events), f"node:{node}")

    # --- every node -----------------------------------------------------------------------------------------------

    async def _record_reads_forever(self) -> None:
        while True:
            await asyncio.sleep(self._node.tuning.audit_reads_s)
            self._reads.record_due(now_s=time.monotonic())

    async def _send_forever(self) -> None:
        """Send this node's events to the current master until canceled."""
        while True:
            if not self._queue.events:
                await self._queue.wait_for_change()
            elif (master := self._master()) is None:
                await asyncio.sleep(POLL_S)
            else:
                await self._send_while_master(master)

    async def _send_while_master(self, master: _KnownMaster) -> None:
        """Send events until the queue is empty.

        If the master changes, abort the request in flight, because the previous master may never respond.
        """
        sending = asyncio.create_task(self._send_all(master.name))
        try:
            while not sending.done() and self._master() == master:
                await asyncio.wait([sending], timeout=POLL_S)
        finally:
            sending.cancel()
            await asyncio.wait([sending])
        if not sending.cancelled():
            sending.result()  # propagate any exception

    async def flush(self, timeout_s: float) -> None:
        """Wait for all queued events to be committed. Called during shutdown.

        The wait ends after ``timeout_s`` or ``audit_flush_s``, whichever is shorter. Any remaining events are sent
        after a restart.
        """
        self.recorder.count_logins()
        self._reads.record_all(now_s=time.monotonic())
        with suppress(TimeoutError):
            async with asyncio.timeout(min(timeout_s, self._node.tuning.audit_flush_s)):
                while self._queue.events:
                    await self._queue.wait_for_change()

    def _master(self) -> _KnownMaster | None:
        """Return the master's name and epoch, or None if no master is known."""
        machine = self._runtime.machine
        if not isinstance(machine, Worker):
            return _KnownMaster(machine.settings.node, machine.epoch) if self._node.acting_master else None
        name = machine.known_master(asyncio.get_running_loop().time())
        return _KnownMaster(name, machine.epoch) if name in machine.settings.workers else None

    async def _send_all(self, master: str) -> None:
        """Send the queued events, oldest first, until none remain. Failed requests are retried with backoff."""
        tuning = self._node.tuning
        failures = 0
        rng = random.SystemRandom()
        while events := self._queue.events[:REQUEST_EVENTS]:
            # Save first. After a crash, a change that was sent but not saved would be recorded again with a new ID.
            await self._queue.save()
            try:
                await self._send(master, events)
            except ServiceError as exc:
                if failures == QUIET_FAILURES:
                    text = f"audit events are waiting for the master {master}: {exc.message}"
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
