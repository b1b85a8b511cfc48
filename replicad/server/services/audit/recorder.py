"""Generate audit events (docs/operate/audit.md, docs/internals/adr/0037).

Callers never wait for I/O, because events are queued and later sent by :mod:`replicad.server.services.audit.service`. A
*kind* is one of the values in the ``audit.events`` setting, such as "tokens".
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from replicad.config.live import LiveConfig
from replicad.core.effects import Lead, Promote, State
from replicad.core.messages import TimeoutNow
from replicad.core.worker import Worker
from replicad.errors import ServiceError
from replicad.process.logger import Logger
from replicad.server.node.runtime import Machine
from replicad.server.services.audit.entries import IMPLIED_KINDS, KeysInUse, changes_between, entries_of
from replicad.server.services.audit.queue import AuditQueue, now_text

CERTIFICATE_CHECK_S = 1.0  # polling interval for the certificate, which can change without a reload
ERROR_CHARS = 1000  # maximum length of an error message in a record


class _LoginInterval(NamedTuple):
    """The starting point for counting rejected logins, which are summarized in one audit record per interval."""

    rejected_before: Counter[str]  # totals since startup, by reason
    since: str  # in ISO 8601
    started_at: float  # monotonic time


class AuditRecorder:
    """Creates the audit events that are enabled in this node's config. The master's config does not apply.

    To detect config changes, the recorder compares the current config with a persistent copy of the last one it
    recorded.
    """

    def __init__(
        self,
        live: LiveConfig,
        *,
        own_keys: Callable[[], KeysInUse],
        rejected_logins: Callable[[], Mapping[str, int]],
        log: Logger,
    ) -> None:
        """Create the recorder and its queue.

        ``own_keys`` returns the keys that this node is using. ``rejected_logins`` returns the number of logins rejected
        since startup, keyed by reason.
        """
        self._live = live
        self._own_keys = own_keys
        self._rejected_logins = rejected_logins
        self.queue = AuditQueue(Path(live.config.data_dir), log=log, max_events=live.tuning.audit_queue_events)
        self._compared_keys: KeysInUse | None = None  # as of the last config comparison; None if one is due
        self._campaign: dict[str, object] = {}  # fields for the "elected" event; empty unless campaigning
        self._logins = _LoginInterval(Counter(), now_text(), time.monotonic())
        self._enabled = set(live.config.audit.events)
        self.settings_changes = 0  # reloads that changed audit.events
        live.on_replaced(self._reloaded)

    @property
    def dropped(self) -> int:
        """The number of audit events dropped since startup."""
        return self.queue.dropped

    @property
    def waiting(self) -> int:
        """The number of queued events that the master has not confirmed yet."""
        return len(self.queue.events)

    async def run(self) -> None:
        """Record key changes and rejected logins, and save the queue whenever it changes. Runs until canceled."""
        while True:
            if self._own_keys() != self._compared_keys:
                self._record_changes()
            has_ended = time.monotonic() >= self._logins.started_at + self._live.tuning.audit_logins_s
            # Extend the interval if the queue is half full, so that rejected logins cannot crowd out other events.
            if has_ended and self.queue.room > self.waiting:
                self.count_logins()
            await self.queue.save()
            if self.queue.is_saved:  # otherwise the queue changed during the write
                with suppress(TimeoutError):
                    async with asyncio.timeout(CERTIFICATE_CHECK_S):
                        await self.queue.wait_for_change()

    async def close(self) -> None:
        """Save the pending events so that they can be sent after a restart."""
        self.count_logins()
        await self.queue.save()

    # --- master ---------------------------------------------------------------------------------------------------

    @contextmanager
    def command(self, name: str, **arguments: object) -> Iterator[dict[str, object]]:
        """Record one audit event when an operator command starts and another when it finishes.

        The ``with`` block can add fields to the second event through the yielded dict. If the client disconnects before
        the command finishes, the result is recorded as "unknown".
        """
        result: dict[str, object] = {"result": "unknown"}
        is_recorded = "master" in self._live.config.audit.events
        if is_recorded:
            self.queue.add(name, arguments)
        try:
            yield result
            result["result"] = "ok"
        except ServiceError as exc:
            result |= {"result": "error", "error": exc.message[:ERROR_CHARS]}
            raise
        finally:
            if is_recorded:
                self.queue.add(f"{name}_ended", arguments | result)

    def campaign_started(self, former: Machine, lead: Lead) -> None:
        """Remember why a campaign started, for the "elected" event. ``former`` is the previous state machine."""
        cause = self._cause_of(former, lead)
        self._campaign = {"cause": cause, "accept_data_loss": lead.accept_data_loss, "voters": lead.voters}

    def _cause_of(self, former: Machine, lead: Lead) -> object:
        """Return the "cause" field of the "elected" event."""
        if isinstance(former, Worker):
            if lead.bootstrap:
                return "init"
            if isinstance(former.election.request, Promote):
                return "promote"
            if isinstance(former.election.request, TimeoutNow):  # the previous master asked this node to take over
                return "switchover"
            return "election"
        # This node was already a Master and is campaigning for a new epoch.
        if lead.accept_data_loss:  # only possible when an operator promotes a master that has lost its majority
            return "promote"
        # A master starts a new epoch to change the voters. If it never accepted posts before that, its first campaign
        # has not been recorded yet, so keep the original cause.
        return self._campaign.get("cause", "voters")

    def state_changed(self, machine: Machine) -> None:
        """Record an "elected" event if this node has just become the active master."""
        if machine.state is State.OPEN and self._campaign:
            campaign = self._campaign
            self._campaign = {}
            if "master" in self._live.config.audit.events:
                self.queue.add("elected", {"epoch": machine.epoch, **campaign})

    # --- logins ---------------------------------------------------------------------------------------------------

    def count_logins(self) -> None:
        """Record the logins rejected during the current interval, if any, and start a new interval."""
        total = Counter(self._rejected_logins())
        rejected = total - self._logins.rejected_before
        # Check the recorded state, not the config, so that a reload that disables "logins" still records this interval.
        if rejected and "logins" in self.queue.recorded_config:
            self.queue.add("logins", {"since": self._logins.since, "count": rejected.total(), "reasons": rejected})
        self._logins = _LoginInterval(total, now_text(), time.monotonic())

    # --- nodes, keys, tokens --------------------------------------------------------------------------------------

    def rolled_back(self) -> None:
        """Record that the disk was rolled back, then record the full config as if the node were new.

        The saved copy of the last recorded config was rolled back too, so it may no longer match the log. For example,
        the log may show a token as removed even though this node accepts it again.
        """
        if not self._live.config.audit.events:
            return
        self.count_logins()
        self.queue.add("rolled_back", {})
        self.queue.recorded_config = {}
        self._record_changes()

    def _reloaded(self) -> None:
        """Queue audit events for the config changes made by a reload. Count them as dropped if the queue is full."""
        enabled = set(self._live.config.audit.events)
        if enabled != self._enabled:
            self._enabled = enabled
            self.settings_changes += 1
        for name in self._record_changes():
            # The change will be recorded later if it persists. However, a token that is added and then removed while
            # the queue is full would leave no trace, so count the event as dropped.
            self.queue.count_as_dropped(name)

    def _record_changes(self) -> list[str]:
        """Queue audit events for the differences between the current config and the last recorded config.

        If the events do not fit in the queue, return their names. The next call then detects the same differences
        again.
        """
        config = self._live.config
        keys = self._own_keys()
        recorded = self.queue.recorded_config
        enabled = config.audit.events
        watched = (*enabled, *IMPLIED_KINDS) if enabled else ()
        # Compare a disabled kind once more, so that disabling it cannot hide a change in the same reload.
        current = {kind: entries_of(kind, config, keys) for kind in (*watched, *recorded)}

        events: list[tuple[str, Mapping[str, object]]] = []
        enabled_before = [kind for kind in recorded if kind not in IMPLIED_KINDS]
        if set(enabled_before) != set(enabled):
            self.count_logins()
            events.append(("audit", {"events": list(enabled), "before": enabled_before}))
        for kind, entries in current.items():
            events.extend((kind, fields) for fields in changes_between(recorded.get(kind), entries))

        if len(events) > self.queue.room:
            self._compared_keys = None
            return [name for name, _ in events]
        for name, fields in events:
            self.queue.add(name, fields)
        self._compared_keys = keys
        self.queue.recorded_config = {kind: current[kind] for kind in watched}
        return []
