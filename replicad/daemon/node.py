"""A running node: creates its parts from the config, starts them in order, and stops them at SIGTERM or an error."""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import signal
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from replicad import __version__
from replicad.config.digests import digests_of
from replicad.config.live import LiveConfig
from replicad.config.model import Config
from replicad.core.effects import CertificateChecked, Follow, Reconfigured, State
from replicad.core.instances import ANOTHER_INSTANCE
from replicad.core.master import Master
from replicad.core.progress import Phase
from replicad.core.settings import READ_BYTES, CoreSettings
from replicad.core.worker import Worker
from replicad.core.write_concern import resolve
from replicad.daemon.metrics.service import Monitoring
from replicad.daemon.reload import Reloader
from replicad.daemon.server import Server
from replicad.daemon.startup import NodeSetup, wait_for_ports
from replicad.errors import (
    BusyError,
    DamagedError,
    DirectoryInUseError,
    DiskFullError,
    ExcludedError,
    ExitCode,
    ReplicadError,
    ServiceError,
)
from replicad.files import sync_directory
from replicad.log.batch import Batch
from replicad.log.body import encode_records
from replicad.log.seal import Sealer
from replicad.log.state import StoreState
from replicad.net import event_loop, listening
from replicad.node import missing_keys
from replicad.node.damage import Damage
from replicad.node.fork import ForkMark
from replicad.node.repair import Fetch, repair_and_load, with_remedy
from replicad.node.runtime import Machine, RoleChange, Runtime, role_of
from replicad.node.scrub import Scrubber
from replicad.process.hangup import Hangup
from replicad.process.logger import get_logger, set_up_logging
from replicad.process.systemd import Notifier, Supervision, run_extending_timeout
from replicad.security import signing_key
from replicad.security.keyring import keyring_of
from replicad.services.audit.auditor import Auditor
from replicad.services.post.service import append_committed
from replicad.services.repair import RepairClient
from replicad.services.retention.retainer import Retainer, Sweeper
from replicad.services.search.index import SearchIndex
from replicad.services.search.indexer import Indexer
from replicad.services.status import NodeState
from replicad.storage.lock import ANOTHER_INSTANCE_NAME, ONE_INSTANCE, check_one_instance
from replicad.storage.probe import DiskProbe
from replicad.storage.quarantine import quarantined_records, write_quarantine
from replicad.storage.sqlite import SqliteStore
from replicad.storage.store import Store
from replicad.transport import tls
from replicad.transport.listeners import find_loopback_ports
from replicad.transport.peers import Peers
from replicad.wire.frames import encode_batch

CHECK_S = 1.0  # between checks of the disk and the links
SPACE_CHECK_S = 1.0  # between checks of the free disk space, which other programs use too
READY_S = 3.0  # longest wait of a start for a master: a boot must not depend on other hosts
SWITCHOVER_S = 2.0  # for the switchover of a master that stops
STOP_S = 8.0  # for the switchover and for open calls; the node stops within 10 s, and closing the store takes some time
GIL_SWITCH_S = 0.0002  # longest wait of the writing thread for the interpreter lock; Python's default is 5 ms
STRONG_TOKEN_CHARS = 32

_log = get_logger("replicad")


async def run_node(setup: NodeSetup, config_file: str, hangup: Hangup) -> int:
    """Run the node until a signal or an error ends it. Return the exit code."""
    config, signer, identity = setup.config, setup.signer, setup.identity
    sys.setswitchinterval(GIL_SWITCH_S)
    listening.raise_file_limit()
    reload_requested = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, reload_requested.set)
    if hangup.received:
        reload_requested.set()
    began = time.monotonic()
    keyring = keyring_of(config)
    notifier = Notifier()
    await _check_ports(config)
    store = await run_extending_timeout(lambda: _open_store(config), notifier, status=f"opening {config.data_dir}")
    try:
        repair_client = RepairClient(
            config, tls=tls.NodeTls(LiveConfig(config), identity, log=_log) if identity else None
        )
        start = await repair_and_load(
            store,
            lambda: run_extending_timeout(store.load, notifier, status=f"loading {config.data_dir}"),
            config=config,
            keyring=keyring,
            fetch=_same_log_fetcher(repair_client, store),
            journal=_log,
        )
        await wait_for_ports(config, notifier=notifier, journal=_log)
        start_id = 1 + secrets.randbits(62)
        settings = machine_settings(config, start_id=start_id, started_at=asyncio.get_running_loop().time())
        machine = Worker(settings, start, keyring=keyring)
    except BaseException:
        store.close()
        raise
    _log.info(
        "starting",
        f"node {config.node} of cluster {config.cluster}",
        version=__version__,
        size=start.size,
        commit_size=start.commit_size,
        epoch=start.promised_epoch,
        key_id=signer.key_id,
        loaded_ms=int((time.monotonic() - began) * 1000),
    )
    if not event_loop.IS_UVLOOP:
        _log.warning(
            "uvloop_missing",
            "uvloop is not installed; using the slower asyncio event loop: install python3-uvloop and restart",
        )
    node = Node(setup, machine, store, notifier, config_file=config_file, reload_requested=reload_requested)
    return await node.run()


async def _check_ports(config: Config) -> None:
    """Raise BusyError if a name makes the node listen on loopback: during a boot, the name may still change."""
    for port in await find_loopback_ports(config):
        if port.is_error:
            raise BusyError(str(port))
        _log.warning("listening_on_loopback", str(port))


def _make_sealer(config: Config, signer: signing_key.Signer) -> Sealer:
    return Sealer(config.cluster, config.node, signer.sign, encode_records, os.urandom)


def _open_store(config: Config) -> SqliteStore:
    check_one_instance(Path(config.data_dir), config.node)
    try:
        return SqliteStore(
            Path(config.data_dir),
            cluster=config.cluster,
            node=config.node,
            reserve_bytes=config.limits.disk_reserve,
        )
    except DirectoryInUseError as exc:
        raise BusyError(str(exc)) from exc
    except DamagedError as exc:
        raise with_remedy(exc) from exc


class Node:
    """A running node: the runtime and everything around it."""

    def __init__(
        self,
        setup: NodeSetup,
        machine: Machine,
        store: SqliteStore,
        notifier: Notifier,
        *,
        config_file: str,
        reload_requested: asyncio.Event,
    ) -> None:
        """``config_file`` is read again when ``reload_requested`` is set."""
        config, signer, identity = setup.config, setup.signer, setup.identity
        self._live, self._signer = LiveConfig(config), signer
        self._rekeyed = (signer, 0)  # the former key, and the log's size when it was replaced
        self._ending: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()
        self._damage = Damage(log=_log, changed=self._update_fitness)
        self._wal_warning = ""  # why the write-ahead log cannot shrink
        self._missing_keys = ""  # public keys that the config lacks, and what to add
        self._reconfigured = asyncio.Event()
        self._runtime = Runtime(
            machine,
            store,
            probe_disk=DiskProbe(Path(config.data_dir)),
            fork=ForkMark(Path(config.data_dir)),
            damaged=self._damage.found,
            quarantine=lambda size, reason: _quarantine(store, config, self._signer, size, reason),
            next_machine=self._next_machine,
            role_changed=self._role_changed,
            log=_log,
            state_changed=self._state_changed,
            fatal=self._fatal,
        )
        self._set_catch_up_rate()
        self._live.on_replaced(self._set_catch_up_rate)
        self._live.on_replaced(lambda: store.set_reserve(self._live.config.limits.disk_reserve))
        self._live.on_replaced(self._reconfigured.set)
        self._tls = tls.NodeTls(self._live, identity, log=_log) if identity else None
        others = RepairClient(config, tls=self._tls)
        self._scrubbing = Scrubber(
            self._live, self._runtime, store, self._damage, fetch=_same_log_fetcher(others, store), log=_log
        )
        self._retainer = Retainer(
            self._live,
            self._runtime,
            written_ms=store.written_ms,
            expired_on=lambda name: others.expired_size(name, store.log_id),
            append=lambda messages: append_committed(self._runtime, messages, f"node:{config.node}"),
            log=_log,
        )
        self._index = SearchIndex(Path(config.data_dir), store, words=config.search.words)
        self._audit = Auditor(
            self._live,
            own_keys=lambda: (self._signer, self._tls.identity if self._tls else None),
            refused_logins=lambda: self._server.refused_logins,
            log=_log,
        )
        self._server = Server(
            self._live,
            self._runtime,
            index=self._index,
            node_state=self._node_state,
            expired=lambda: self._retainer.expired,
            signer=lambda: self._signer,
            on_peer=self._on_peer,
            audit=self._audit,
            log=_log,
            tls=self._tls,
        )
        self._monitoring = Monitoring(self._live, self._runtime, self._server, self._audit, self._node_state)
        self._peers = Peers(self._live, self._runtime, tls=self._tls, log=_log, fatal=self._fatal)
        if self._tls is not None:
            self._tls.on_ca_removed = self._ca_removed
        self._supervision = Supervision(notifier, describe=self._status_line, stalled_s=self._runtime.disk.stalled_s)
        self._reloader = Reloader(
            config_file,
            config,
            signer,
            requested=reload_requested,
            apply=self._apply_config,
            supervision=self._supervision,
            log=_log,
        )
        self._runtime.problem_sources += [
            lambda: self._reloader.problem,
            lambda: self._tls.problem if self._tls else None,
        ]
        self._tasks: list[asyncio.Task[None]] = []

    async def run(self) -> int:
        """Start, wait for the end, and stop. Return the exit code."""
        loop, config = asyncio.get_running_loop(), self._live.config
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._end, None)
        try:
            await self._server.start()
            self._monitoring.start(tls=self._tls, log=_log)
        except ReplicadError:
            await self._server.stop(0.0)
            await self._runtime.close()
            raise
        self._report_listening()
        self._warn_without_tokens()
        if 0 < len(config.auth_token) < STRONG_TOKEN_CHARS:
            _log.warning(
                "short_token",
                f"AUTH_TOKEN has fewer than {STRONG_TOKEN_CHARS} characters and may be guessed; create a new one with "
                "`openssl rand -hex 32`, set it for all nodes and clients, and restart the nodes",
            )
        running = [
            self._supervision.run(),
            self._reloader.run(),
            listening.watch(self._runtime.set_no_files, besides=self._monitoring.listener),
            self._server.sockets.run(),
        ]
        running += [self._audit.run(), self._server.auditing.run()]
        if self._tls is not None:
            running += [self._tls.run(), self._watch_certificate(self._tls)]
        self._tasks = [loop.create_task(part) for part in running]
        indexer = Indexer(self._live, self._runtime, self._index, log=_log)
        reading = (
            self._scrubbing.run(),
            indexer.run(),
            self._retainer.run(),
            Sweeper(self._runtime, log=_log).run(),
            self._server.consumers.run(),
            self._watch_space(),
            self._watch_keys(),
            self._monitoring.run(),
        )
        self._readers = [loop.create_task(part) for part in reading]
        for task in (*self._tasks, *self._readers):
            task.add_done_callback(self._task_ended)
        ready = loop.call_later(READY_S, self._supervision.ready)
        self._role_changed()
        self._runtime.start()
        self._peers.start()
        fault = await self._ending
        ready.cancel()
        await self._stop(fault)
        if fault is None:
            return ExitCode.OK
        return fault.exit_code if isinstance(fault, ReplicadError) else ExitCode.FAILED

    def _ca_removed(self) -> None:
        """End the connections whose certificate is no longer trusted; those to workers one by one, so posts go on."""
        self._server.end_untrusted()
        self._peers.redial("a CA was removed; a new connection checks the certificate again")

    def _on_peer(self, name: str) -> None:
        self._peers.reconnect_now(name)

    def _report_listening(self) -> None:
        config = self._live.config
        secure = "with TLS" if config.tls else "without TLS, on loopback only"
        token = ", with a shared token" if config.auth_token else ""
        mutual = f", and for callers with a certificate on {config.tls.mutual_listen}" if config.tls else ""
        metrics = f"; metrics on {config.metrics.listen}" if config.metrics else ""
        _log.info("listening", f"on {config.listen}{mutual}, {secure}{token}{metrics}", address=config.listen)

    def _warn_without_tokens(self) -> None:
        if not self._server.is_open:
            return
        if self._tls is None:
            text = (
                "no tokens_file and no AUTH_TOKEN: every program on this machine can post, read and replicate; "
                "set one of them"
            )
            _log.warning("authentication_disabled", text)
        else:
            text = "no tokens_file and no AUTH_TOKEN: every client is refused, even with a certificate; set one of them"
            _log.warning("no_client_credentials", text)

    async def _apply_config(self, config: Config, signer: signing_key.Signer) -> None:
        """Put a reloaded config and signing key into use."""
        if signer.verifier != self._signer.verifier:
            self._rekeyed = (self._signer, self._runtime.machine.log.tip)
        set_up_logging(config.log.level, config.log.format)
        was_open, self._signer = self._server.is_open, signer
        self._live.replace(config)
        if not was_open:
            self._warn_without_tokens()
        sealer, keyring = _make_sealer(config, signer), keyring_of(config)
        self._runtime.feed(Reconfigured(self._settings(), keyring, sealer))
        if self._tls is not None:
            await self._tls.reload()  # last, because it waits for the disk

    def _set_catch_up_rate(self) -> None:
        self._runtime.set_catch_up_rate(self._live.config.limits.catch_up_rate)

    def _node_state(self) -> NodeState:
        return NodeState(
            key_id=self._key_id(),
            damage=self._damage.text,
            scrubbed_ms=self._scrubbing.scrubbed_ms,
            missing_keys=self._missing_keys,
            certificate_expires_ms=self._tls.identity.expires_ms if self._tls else 0,
            indexed=self._index.records,
            consumers=self._server.consumers.latest,
            **self._retainer.state._asdict(),
        )

    def _key_id(self) -> str:
        """Return the id of the key that signs new records.

        A new key counts only once all records that the former key signed are on disk.
        """
        former, tip = self._rekeyed
        return self._signer.key_id if self._runtime.machine.log.stored_size >= tip else former.key_id

    def _next_machine(self, effect: RoleChange, state: StoreState) -> Machine:
        """Return the machine that replaces the one that requested ``effect``."""
        config = self._live.config
        settings, keyring = self._settings(), keyring_of(config)
        if isinstance(effect, Follow):
            return Worker(settings, state, keyring=keyring, follow=effect)
        self._audit.campaigns(self._runtime.machine, effect)
        sealer = _make_sealer(config, self._signer)
        return Master(settings, state, effect, sealer=sealer, keyring=keyring)

    def _settings(self) -> CoreSettings:
        former = self._runtime.machine.settings
        return machine_settings(self._live.config, start_id=former.start_id, started_at=former.started_at)

    def _role_changed(self) -> None:
        """Connect to the other nodes at once after a change of role."""
        self._peers.reconnect_now()

    def _state_changed(self, state: State, detail: str) -> None:
        del detail  # the status line shows it within a second, and the log has it
        self._audit.state_changed(self._runtime.machine)
        if state in (State.OPEN, State.FOLLOWING) and not self._ending.done():
            self._supervision.ready()
        elif state is State.WAITING:
            self._peers.reconnect_now()

    async def _watch_space(self) -> None:
        """Check the free disk space regularly, and shrink the write-ahead log if possible.

        This also runs while nothing is written: a node without free space must not become the master.
        """
        store, disk, data_dir = self._runtime.store, self._runtime.disk, Path(self._live.config.data_dir)
        while True:
            wal_warning, no_space = await disk.written(store.shrink_wal), ""
            if wal_warning and not self._wal_warning:
                _log.warning("checkpoint_blocked", wal_warning)
            self._wal_warning = wal_warning
            try:
                await disk.read(store.check_disk_space)
            except DiskFullError as exc:
                no_space = str(exc)
            if bool(no_space) != bool(self._runtime.no_space):
                self._runtime.no_space = no_space
                self._update_fitness()
                if no_space:
                    _log.warning("disk_full", f"{no_space}; until there is free space, this node cannot be the master")
            self._runtime.quarantined = await self._runtime.read(lambda: quarantined_records(data_dir))
            await asyncio.sleep(SPACE_CHECK_S)

    async def _watch_certificate(self, node_tls: tls.NodeTls) -> None:
        while True:
            self._runtime.feed(CertificateChecked(node_tls.identity.expires_ms <= time.time() * 1000))
            await asyncio.sleep(CHECK_S)

    async def _watch_keys(self) -> None:
        """Check after each change of the config whether it has all public keys that signed the log."""
        while True:
            self._reconfigured.clear()
            missing = await asyncio.to_thread(missing_keys.record_and_check_keys, self._live.config)
            self._missing_keys = "; ".join(map(str, missing))
            for each in missing:
                _log.warning("missing_key", str(each))
            await self._reconfigured.wait()

    def _update_fitness(self) -> None:
        runtime = self._runtime
        runtime.set_unfit("it is stopping" if self._ending.done() else self._damage.text or runtime.no_space)

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        """Stop the node if a background task failed: it would do only half its work."""
        if not task.cancelled() and (exc := task.exception()) is not None:
            self._fatal(exc)

    def _end(self, fault: BaseException | None) -> None:
        if not self._ending.done():
            self._ending.set_result(fault)

    def _fatal(self, fault: BaseException) -> None:
        bug = None if isinstance(fault, ReplicadError) else fault
        fault = with_remedy(fault) if isinstance(fault, DamagedError) else fault
        text = f"{type(fault).__name__}: {fault}; the node stops"
        event = "fatal"
        if isinstance(fault, ExcludedError):
            event, text = fault.event, f"{fault}; the node stops"
        if event == ANOTHER_INSTANCE:
            text += f"; {ONE_INSTANCE}"
            with contextlib.suppress(OSError):  # without the file, the other nodes stop it again at its next start
                Path(self._live.config.data_dir, ANOTHER_INSTANCE_NAME).touch()
                sync_directory(Path(self._live.config.data_dir))
        _log.error(event, text, exc=bug)
        self._supervision.failed(f"failed: {text}")
        self._end(fault)

    async def _stop(self, fault: BaseException | None) -> None:
        """Refuse new posts, answer those under way, flush, and stop."""
        self._supervision.stopping()
        self._server.health.stopping = True
        _log.info("stopping", "answering the calls under way" if fault is None else "after an error")
        deadline = time.monotonic() + STOP_S
        if fault is None:
            self._update_fitness()
            if not await self._hand_over():  # the election begins only when this node's heartbeats end
                deadline = time.monotonic() + self._live.config.timeouts.heartbeat_s
        for task in self._readers:  # they read the disk, which is closed next
            task.cancel()
        await asyncio.gather(*self._readers, return_exceptions=True)
        await self._server.stop(0.0 if fault else deadline - time.monotonic())
        await self._audit.close()
        await self._runtime.close()  # before the peers: the end of their streams must not be handled or logged
        self._peers.stop()
        self._monitoring.stop()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, self._peers.stopped(), return_exceptions=True)
        own_log = self._runtime.machine.log
        _log.info("stopped", "", size=own_log.stored_size, commit_size=own_log.commit_size)

    async def _hand_over(self) -> bool:
        """Make another node the master, if this one leads and the others can continue. Return False if that fails."""
        machine = self._runtime.machine
        if isinstance(machine, Master) and (to := machine.successor):
            _log.info("automatic_switchover", f"switchover to {to}, because this node stops", peer=to)
            try:
                await asyncio.wait_for(self._runtime.switchover(to, SWITCHOVER_S), SWITCHOVER_S)
            except (ServiceError, TimeoutError):
                return False
        return True

    def _status_line(self) -> str:
        machine = self._runtime.machine
        sizes = f"epoch {machine.epoch}, size {machine.log.stored_size}, committed {machine.log.commit_size}"
        line = f"{role_of(machine)} {machine.state.value}, {sizes}"
        if isinstance(machine, Master):
            workers = machine.workers.values()
            lag = max((w.lag_records(machine.log.stored_size) or 0 for w in workers), default=0)
            in_sync = sum(w.acked_size >= machine.log.commit_size and w.phase is Phase.REPLICATING for w in workers)
            line += f", {in_sync} of {len(workers)} workers in sync, lag {lag}"
        certificate = self._tls.status_note if self._tls else ""
        notes = (
            *(problem.text for problem in self._runtime.problems),
            self._damage.text,
            self._wal_warning,
            self._missing_keys,
            certificate,
            self._reloader.status_note,
        )
        return "; ".join(filter(None, (line, machine.detail, *notes)))


def machine_settings(config: Config, *, start_id: int, started_at: float) -> CoreSettings:
    """Return the part of the config that the core needs."""
    limits, timeouts = config.limits, config.timeouts
    return CoreSettings(
        cluster=config.cluster,
        node=config.node,
        workers=tuple(node.name for node in config.nodes if node.name != config.node),
        non_voters=frozenset(node.name for node in config.nodes if not node.voter),
        min_nodes=resolve(config.min_nodes, voters=config.voters),
        default_nodes=resolve(config.write_concern.default, voters=config.voters),
        window_bytes=limits.window_bytes,
        heartbeat_s=timeouts.heartbeat_s,
        suspect_s=timeouts.suspect_s,
        unhealthy_s=timeouts.unhealthy_s,
        failover_s=timeouts.failover_s,
        priorities={node.name: node.priority for node in config.nodes},
        start_id=start_id,
        started_at=started_at,
        automatic_failover=config.failover == "automatic",
        check_s=CHECK_S,
        digests=digests_of(config),
    )


def _same_log_fetcher(client: RepairClient, store: SqliteStore) -> Fetch:
    """Return a function that fetches batches only from nodes with this node's log id."""
    return lambda name, start, end: client.batches(name, start, end, store.log_id)


def _quarantine(store: Store, config: Config, signer: signing_key.Signer, size: int, reason: str) -> None:
    """Copy all records from offset ``size`` on to quarantine. They are on disk when this returns."""

    def batches() -> Iterator[Batch]:
        offset = size
        while found := store.read(offset, max_bytes=READ_BYTES):
            yield from found
            offset = found[-1].end

    write_quarantine(
        Path(config.data_dir),
        batches(),
        cluster=config.cluster,
        node=config.node,
        reason=reason,
        encode=encode_batch,
        signer=signer,
        time_ms=time.time_ns() // 1_000_000,
    )
