"""Report senders that have fallen silent, and archivers that are failing or absent. Only the master does.

A sender is expected from its first *mark*, a message with the header ``identifier=replicad-mark``. From then on, each
new message counts as a sighting. An archiver is expected from its first report. Both are identified by their
credentials, so neither can speak for another, and the tokens file and the consumers bound the state.

Nothing is appended to the log, and it is read only by a node that has no saved sightings, as after a restore. Retention
and the search index therefore have no effect on the result.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from pathlib import Path

from replicad.config.principals import Principal
from replicad.config.role import Role
from replicad.core.health import Problem, Reason
from replicad.errors import OffsetExpired, PeerError, ServiceError, StorageError, Unavailable
from replicad.files import checksummed_json, replace_with_checksummed_json
from replicad.log.parsing import parse_peer, parse_request
from replicad.log.record import Messages
from replicad.process.metric import Metric, Values
from replicad.server.services.consumers.changes import check_archiver, check_owner, checked_text, existing
from replicad.server.services.consumers.positions import Positions
from replicad.server.services.context import NodeContext
from replicad.server.services.service import Service, run_together
from replicad.server.services.silence.marks import has_mark, scan_for_marks
from replicad.server.services.silence.sightings import Sightings
from replicad.server.transport.call import Call, Methods
from replicad.server.transport.peers.calls import call_node
from replicad.text.units import period_text
from replicad.wire import rpcs
from replicad.wire.consumers import checked_name
from replicad.wire.v1 import replication_pb2
from replicad.wire.v1.log_pb2 import ArchiverReport, StatusResponse

FILE_NAME = "sightings"
TICK_S = 0.25
MAX_TICK_S = 2.0  # after a longer pause, the node was suspended and could not have seen anyone
NAMED_SENDERS = 10  # the most that a problem names; the metrics list all


class SilenceService(Service):
    """Keeps the sightings. No failure affects any other service."""

    METRICS = (
        Metric(
            "archiver_silence_seconds",
            "Time since the archiver last reported success, excluding cluster downtime. Only on the master.",
            label="consumer",
        ),
        Metric(
            "sender_silence_seconds",
            "Time since an expected sender's last new message, excluding cluster downtime. Only on the master.",
            label="principal",
        ),
    )

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._runtime = node.runtime
        self._path = Path(node.config.data_dir) / FILE_NAME
        self._positions = Positions(node.runtime.store)
        self._sightings = Sightings()
        self._errors: dict[str, str] = {}  # by consumer; not shared, because a failing archiver keeps reporting
        self._writers: set[str] = set()  # the principals that can be expected as senders
        self._exempt: set[str] = set()
        self._unscanned_size = node.runtime.log.stored_size  # the records whose marks may be unknown
        self._is_file_due = False  # even if nobody is expected
        self._has_file_failed = False
        self._load()
        self._read_principals()
        node.live.on_replaced(self._read_principals)

    def methods(self) -> Methods:
        return {rpcs.REPORT_ARCHIVER: self._report_archiver, rpcs.PEER_SIGHTINGS: self._exchange}

    async def run(self) -> None:
        await run_together(self._advance_clock(), self._share())

    async def close(self) -> None:
        await self._save()

    def is_sighting(self, principal: Principal, messages: Messages) -> bool:
        """Return whether the messages come from an expected sender, or make their author one."""
        if principal.name in self._sightings.senders:
            return True
        return principal.name in self._writers and has_mark(messages.headers)

    def sender_seen(self, name: str, *, has_progressed: bool) -> None:
        if name not in self._writers:  # the tokens may have been reloaded since the post arrived
            return
        # A first mark counts even if it is not stored, for example because another sender has used its ID.
        if has_progressed or name not in self._sightings.senders:
            self._sightings.senders[name] = self._sightings.clock_ms

    def problems(self) -> Iterator[Problem]:
        if self._node.acting_master is None:
            return
        sightings = self._sightings
        tuning = self._node.tuning
        for name, silence_s in sorted(sightings.silences_s(sightings.archivers).items()):
            if silence_s >= tuning.archiver_down_s:
                yield _archiver_down(name, silence_s, error=self._errors.get(name, ""))
        silences_s = sightings.silences_s(sightings.senders)
        silent = {name: silence_s for name, silence_s in silences_s.items() if silence_s >= tuning.sender_silent_s}
        if silent:
            yield _senders_silent(silent)

    def metrics(self) -> Values:
        if self._node.acting_master is None:
            return {}
        sightings = self._sightings
        return {
            "archiver_silence_seconds": sightings.silences_s(sightings.archivers),
            "sender_silence_seconds": sightings.silences_s(sightings.senders),
        }

    def add_status(self, status: StatusResponse) -> None:
        if self._node.acting_master is not None:
            status.expected_senders = len(self._sightings.senders)

    def _read_principals(self) -> None:
        principals = self._node.config.principals
        self._exempt = {principal.name for principal in principals if principal.intermittent}
        writers = {principal.name for principal in principals if Role.WRITER in principal.roles}
        # An admin who resubmits or copies a host's marks has not become a sender.
        admins = {principal.name for principal in principals if Role.ADMIN in principal.roles}
        self._writers = writers - admins - self._exempt
        self._sightings.keep_senders(self._writers)

    async def _report_archiver(self, call: Call) -> bytes:
        """Handle ReportArchiver."""
        report = parse_request(ArchiverReport, call.request)
        name = checked_name(report.consumer)
        error = checked_text("error", report.error)
        self._node.master_for_posts()
        newest = partial(self._positions.newest, name, self._runtime.log.commit_size)
        state = existing(name, await self._runtime.read(newest, call.principal.name), call.principal)
        check_owner(state, call)
        check_archiver(state, call, self._node.config.retention)
        sightings = self._sightings
        if state.owner not in self._exempt and not (error and name in sightings.archivers):
            sightings.archivers[name] = sightings.clock_ms
        self._errors[name] = error
        return b""

    async def _exchange(self, call: Call) -> bytes:
        """Handle ExchangeSightings."""
        self._merge(parse_request(replication_pb2.Sightings, call.request))
        return self._sightings.message().SerializeToString()

    def _merge(self, other: replication_pb2.Sightings) -> None:
        self._sightings.merge(other)
        self._sightings.keep_senders(self._writers)

    async def _advance_clock(self) -> None:
        while True:
            started_at = time.monotonic()
            await asyncio.sleep(TICK_S)
            master = self._node.acting_master
            if master is None:
                self._errors.clear()  # they would be outdated by this node's next turn
            elif not master.obstacle:
                self._sightings.clock_ms += round(min(time.monotonic() - started_at, MAX_TICK_S) * 1000)

    async def _learn_senders(self) -> None:
        """Expect the authors of the newest marks, or a host that a disaster has cut off would never be missed."""
        store = self._runtime.store
        steps = scan_for_marks(store, range(store.begin, self._unscanned_size))
        try:
            while self._writers - self._sightings.senders.keys():
                authors = await self._runtime.disk.read(partial(next, steps, None))
                if authors is None:
                    break
                for name in authors:
                    self.sender_seen(name, has_progressed=False)
        except OffsetExpired:
            pass  # retention has deleted the rest
        except (StorageError, ValueError) as error:
            text = f"cannot read the log: {error}; some senders may be expected only from their next mark"
            self._node.logger.warning("sightings_file_error", text)
        self._unscanned_size = 0
        self._is_file_due = True

    async def _share(self) -> None:
        if self._unscanned_size:
            await self._learn_senders()
        while True:
            await asyncio.sleep(self._node.tuning.sightings_share_s)
            config = self._node.config
            if self._node.acting_master is not None:
                await asyncio.gather(
                    *(self._share_with(peer.name) for peer in config.nodes if peer.name != config.node)
                )
            await self._forget_removed_archivers()
            await self._save()

    async def _share_with(self, peer: str) -> None:
        request = self._sightings.message().SerializeToString()
        with suppress(ServiceError, PeerError):  # the peer is down, which the status reports
            response = await call_node(peer, rpcs.PEER_SIGHTINGS, request, config=self._node.config, tls=self._node.tls)
            self._merge(parse_peer(replication_pb2.Sightings, response))

    async def _forget_removed_archivers(self) -> None:
        if not self._sightings.archivers:
            return
        # The read itself reports corruption, and a concurrent deletion will have finished by the next call.
        with suppress(Unavailable, OffsetExpired):
            states = await self._runtime.read(partial(self._positions.all, self._runtime.log.commit_size))
            names = {state.name for state in states if state.owner not in self._exempt}
            self._sightings.keep_archivers(names)
            self._errors = {name: error for name, error in self._errors.items() if name in names}

    def _load(self) -> None:
        try:
            self._sightings.merge(replication_pb2.Sightings(**checksummed_json(self._path)))
            self._unscanned_size = 0
            self._is_file_due = bool(self._sightings)
        except FileNotFoundError:
            pass
        except (OSError, ValueError, TypeError) as error:
            self._warn_of_file(error)

    async def _save(self) -> None:
        if self._unscanned_size:  # a file would keep the next start from finishing the scan
            return
        is_empty = not self._sightings
        if is_empty and not self._is_file_due:
            return
        content = asdict(self._sightings)
        try:
            await self._runtime.disk.read(partial(replace_with_checksummed_json, self._path, content))
        except OSError as error:
            self._warn_of_file(error)
        else:
            self._is_file_due = not is_empty
            self._has_file_failed = False

    def _warn_of_file(self, error: Exception) -> None:
        if not self._has_file_failed:
            text = f"cannot use {self._path}: {error}; a silent sender or archiver may go unnoticed after a restart"
            self._node.logger.warning("sightings_file_error", text)
        self._has_file_failed = True


def _archiver_down(consumer: str, silence_s: float, *, error: str) -> Problem:
    text = f"the archiver of consumer {consumer} has been failing or absent for {period_text(silence_s)}"
    if error:
        text += f": {error}"
    remedy = "check `journalctl -u replicad-archive` on its host, or remove the consumer if it is no longer used"
    return Problem(Reason.ARCHIVER_DOWN.value, text, remedy).with_values(consumer=consumer)


def _senders_silent(silences_s: dict[str, float]) -> Problem:
    # The most recent come first, so that hosts that have long been absent do not hide a new failure.
    names = sorted(silences_s, key=lambda name: (silences_s[name], name))
    text = "nothing has arrived from "
    text += ", ".join(f"{name} for {period_text(silences_s[name])}" for name in names[:NAMED_SENDERS])
    if len(names) > NAMED_SENDERS:
        text += f", and {len(names) - NAMED_SENDERS} more senders"
    remedy = (
        "check `journalctl -u systemd-journal-upload` on the host; if it is retired, revoke its token, and if it is "
        "often offline, mark the token as `intermittent`"
    )
    return Problem(Reason.SENDER_SILENT.value, text, remedy).with_values(senders=len(names))
