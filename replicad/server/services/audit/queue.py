"""A persistent queue of the node's audit events that are not yet in the log."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections import Counter
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from replicad.config.tuning import Tuning
from replicad.errors import invariant
from replicad.files import checksummed_json, replace_with_checksummed_json
from replicad.process.logger import Logger
from replicad.server.services.audit.events import ID_BYTES, PAYLOAD_BYTES, READ_EVENT, AuditEvent
from replicad.text.json_text import time_text, to_json

FILE_NAME = "audit-queue"
MAX_EVENTS = Tuning().audit_queue_events
READS_BYTES = 1 << 20  # size limit for queued read records, because every change rewrites the whole file

Entries = dict[str, dict[str, Any]]  # a config's nodes, keys or tokens, keyed by fingerprint


class AuditQueue:
    """Audit events waiting to be posted.

    1. An event's ID and payload stay the same until the master confirms it, so it is always safe to resend.
    2. The queue holds at most ``max_events`` events. Further events are dropped, and the loss is reported in a
       ``dropped`` event as soon as there is room.
    3. ``recorded_config`` is saved together with the events that describe its changes, so a restart never causes a
       config change to be recorded twice or missed.
    4. "read" events are never dropped. They reduce the space available to other events by at most a quarter of
       ``max_events``.
    """

    def __init__(self, data_dir: Path, *, log: Logger, max_events: int = MAX_EVENTS) -> None:
        """Load the saved queue from ``data_dir``, if there is one."""
        self._path = data_dir / FILE_NAME
        self._log = log
        self.max_events = max_events
        self.events: list[AuditEvent] = []  # oldest first
        self._max_reads = max(1, max_events // 4)
        self._reads = 0  # how many of the events are read records
        self._reads_bytes = 0
        # The config as recorded by the events so far, keyed by audit.events kind. Always replaced, never mutated.
        self.recorded_config: dict[str, Entries] = {}
        self.dropped = 0  # since startup
        self._unreported = Counter[str]()  # dropped events by name
        self._version = 0  # incremented on every change
        self._saved_version = 0  # the version at the last write attempt
        self._write_failed = False
        self._thread = ThreadPoolExecutor(1, "audit")  # one thread, so a canceled write finishes before the next
        self._saving = asyncio.Lock()
        self._changed = asyncio.Event()
        try:
            self._load()
        except FileNotFoundError:
            pass
        except (OSError, ValueError, KeyError) as exc:
            text = f"{self._path} cannot be read: {exc}; the audit events it contained are lost"
            self._log.warning("audit_file_error", text)
            self.add("queue_lost", {})

    def add(self, name: str, fields: Mapping[str, object]) -> None:
        """Timestamp an event and queue it. If it is too large or the queue is full, count it as dropped instead."""
        event = _new_event(name, fields)
        if not self.room or len(event.payload) > PAYLOAD_BYTES:
            self.count_as_dropped(name)
            return
        self.events.append(event)
        self._mark_dirty()

    def add_read(self, fields: Mapping[str, object]) -> None:
        """Queue a "read" audit event. Unless the node is shutting down, check :attr:`has_room_for_read` first."""
        event = _new_event(READ_EVENT, fields)
        invariant(len(event.payload) <= PAYLOAD_BYTES, "a read record exceeds the master's size limit")
        self.events.append(event)
        self._reads += 1
        self._reads_bytes += len(event.payload)
        self._mark_dirty()

    @property
    def has_room_for_read(self) -> bool:
        """Whether the queue has room for another "read" audit event of the maximum size."""
        return self.room > 0 and self._reads < self._max_reads and self._reads_bytes + PAYLOAD_BYTES <= READS_BYTES

    def _count_reads(self) -> None:
        sizes = [len(event.payload) for event in self.events if event.name == READ_EVENT]
        self._reads = len(sizes)
        self._reads_bytes = sum(sizes)

    def count_as_dropped(self, name: str) -> None:
        """Record that an event was dropped because it did not fit in the queue."""
        if not self._unreported:
            text = f"dropping audit events: {len(self.events)} are waiting for a master; run `replicad-cli status`"
            self._log.warning("audit_dropped", text)
        self.dropped += 1
        self._unreported[name] += 1
        self._mark_dirty()

    def confirm(self, count: int) -> None:
        """Remove the ``count`` oldest events once they are in the log."""
        del self.events[:count]
        self._count_reads()
        if self._unreported and self.room:
            unreported = self._unreported
            self._unreported = Counter()
            self.add("dropped", {"count": unreported.total(), "events": unreported})
        self._mark_dirty()

    @property
    def room(self) -> int:
        """The remaining capacity, in events."""
        excess_reads = max(0, self._reads - self._max_reads)  # queued during a shutdown
        return max(0, self.max_events - len(self.events) + excess_reads)

    def _mark_dirty(self) -> None:
        """Mark the queue as dirty and wake any waiters."""
        self._version += 1
        self._changed.set()  # wakes all current waiters, even though the event is cleared immediately
        self._changed.clear()

    async def wait_for_change(self) -> None:
        """Wait until an event is added, dropped or confirmed."""
        await self._changed.wait()

    @property
    def is_saved(self) -> bool:
        """Whether the queue is unchanged since the last attempt to save it.

        A failed attempt also counts, so that callers do not retry in a tight loop.
        """
        return self._saved_version == self._version

    async def save(self) -> None:
        """Write the file if it is out of date. A failure is logged once and retried on the next call."""
        async with self._saving:
            if self.is_saved and not self._write_failed:
                return
            version = self._version
            content = {"events": list(self.events), "dropped": dict(self._unreported), "known": self.recorded_config}
            try:
                await asyncio.get_running_loop().run_in_executor(self._thread, self._write, content)
                self._write_failed = False
            except OSError as exc:
                text = f"{self._path} cannot be written: {exc.strerror}; a restart can lose or repeat audit events"
                if not self._write_failed:
                    self._log.warning("audit_file_error", text)
                self._write_failed = True
            self._saved_version = version

    def _write(self, content: Mapping[str, object]) -> None:
        replace_with_checksummed_json(self._path, content)

    def _load(self) -> None:
        content = checksummed_json(self._path)
        self.events = [AuditEvent(*fields) for fields in content["events"]]
        self._count_reads()
        self._unreported = Counter(content["dropped"])
        self.recorded_config = content["known"]


def _new_event(name: str, fields: Mapping[str, object]) -> AuditEvent:
    payload = to_json({"event": name, "time": now_text(), **fields})
    return AuditEvent(secrets.token_hex(ID_BYTES), name, payload)


def now_text() -> str:
    """Return this host's current time in ISO 8601 format."""
    return time_text(time.time_ns() // 1_000_000)
