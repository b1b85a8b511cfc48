"""A running node: connects the runtime, the transport and the services, starts them, and stops them in order.

The *runtime* runs the node's state *machine*, a Worker or a Master, and calls back into this module for what the core
cannot know: the next machine after a change of role, and what to do about a fatal error.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import time
from collections.abc import Coroutine, Iterator, Sequence
from pathlib import Path
from typing import Any

from replicad.config.digests import digests_of
from replicad.config.live import LiveConfig
from replicad.config.model import Config
from replicad.config.tuning import Tuning
from replicad.core.effects import Follow, Reconfigured, State
from replicad.core.instances import ANOTHER_INSTANCE
from replicad.core.master import Master
from replicad.core.progress import Phase
from replicad.core.settings import READ_BYTES, CoreSettings
from replicad.core.worker import Worker
from replicad.core.write_concern import resolve
from replicad.daemon.reload import Reloader
from replicad.daemon.services import Services
from replicad.daemon.startup import NodeSetup
from replicad.errors import (
    CorruptionError,
    ExcludedError,
    ExitCode,
    ReplicadError,
    ServiceError,
)
from replicad.files import sync_directory
from replicad.log.batch import Batch
from replicad.log.seal import Sealer
from replicad.log.state import StoreState
from replicad.net import listening
from replicad.node.corruption import KnownCorruption
from replicad.node.fork import ForkMark
from replicad.node.repair import with_remedy
from replicad.node.runtime import Machine, RoleChange, Runtime, role_of
from replicad.process.logger import get_logger, set_up_logging
from replicad.process.systemd import Notifier, Supervision
from replicad.security import signing_key
from replicad.security.keyring import keyring_of
from replicad.services.context import NodeContext
from replicad.storage.lock import ANOTHER_INSTANCE_NAME, ONE_INSTANCE
from replicad.storage.probe import DiskProbe
from replicad.storage.quarantine import write_quarantine
from replicad.storage.sqlite import SqliteStore
from replicad.storage.store import Store
from replicad.transport import tls
from replicad.transport.forwarding import Forwarder
from replicad.transport.gate import Gate
from replicad.transport.peers.dialer import Peers
from replicad.transport.server import Server
from replicad.wire.frames import encode_batch

CHECK_S = 1.0  # between checks of the disk and the links
SWITCHOVER_S = 2.0  # for the switchover of a master that stops
STRONG_TOKEN_CHARS = 32

_log = get_logger("replicad")


class Node:
    """The runtime and everything around it."""

    def __init__(
        self,
        setup: NodeSetup,
        machine: Machine,
        store: SqliteStore,
        notifier: Notifier,
        *,
        tuning: Tuning,
        config_file: str,
        reload_requested: asyncio.Event,
    ) -> None:
        """``config_file`` is read again when ``reload_requested`` is set."""
        data_dir = Path(setup.config.data_dir)
        self._live = LiveConfig(setup.config, tuning)
        self._store = store
        #: Gets the error that stops the node, or None at a signal.
        self._ending: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()
        self._damage = KnownCorruption(log=_log, changed=self._update_fitness)
        self._runtime = Runtime(
            machine,
            store,
            probe_disk=DiskProbe(data_dir),
            fork=ForkMark(data_dir),
            damaged=self._damage.found,
            quarantine=self._quarantine,
            next_machine=self._next_machine,
            role_changed=self._on_role_change,
            rolled_back=self._on_rollback,
            log=_log,
            state_changed=self._on_state_change,
            fatal=self._fatal,
        )
        self._runtime.set_catch_up_rate(setup.config.limits.catch_up_rate)
        self._supervision = Supervision(
            notifier,
            describe=self._status_line,
            stalled_s=self._runtime.disk.stalled_s,
            hung_write_s=tuning.hung_write_s,
        )

        self._tls = tls.NodeTls(self._live, setup.identity, log=_log) if setup.identity else None
        if self._tls is not None:
            self._tls.on_ca_removed = self._on_ca_removed
        self._gate = Gate(self._live, self._runtime.turns, tls=self._tls, logger=_log)
        self._forwarder = Forwarder(self._runtime, self._live, self._tls)
        self._peers = Peers(self._live, self._runtime, tls=self._tls, logger=_log)

        self._context = NodeContext(self._live, self._runtime, self._tls, _log)
        self._reloader = Reloader(
            config_file,
            setup.config,
            setup.signer,
            requested=reload_requested,
            apply=self._apply_config,
            supervision=self._supervision,
            log=_log,
        )
        self._services = Services(
            self._context,
            store=store,
            signer=setup.signer,
            damage=self._damage,
            gate=self._gate,
            forwarder=self._forwarder,
            peers=self._peers,
            reloader=self._reloader,
            space_changed=self._update_fitness,
        )

    # --- start --------------------------------------------------------------------------------------------------------

    async def run(self) -> int:
        """Start, wait for the end, and stop. Return the exit code."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._end, None)
        server = await self._open_ports()
        _report_listening(self._live.config)
        self._warn_without_tokens()
        _warn_of_short_token(self._live.config)

        # These run to the very end: open posts need the other nodes, and systemd must hear of a long stop.
        lasting_tasks = [
            self._start_task(self._supervision.run()),
            self._start_task(listening.watch_file_descriptors(self._runtime.set_no_files)),
        ]
        service_tasks = [self._start_task(service.run()) for service in self._services.all]
        ready_without_master = loop.call_later(self._live.tuning.ready_s, self._supervision.ready)
        self._runtime.start()
        lasting_tasks += [self._start_task(dialer.run()) for dialer in self._peers.dialers]

        fault = await self._ending
        ready_without_master.cancel()
        await self._stop(fault, server, service_tasks)
        await _cancel(lasting_tasks)  # after the runtime's end: the end of their streams must not be handled or logged
        _log.info("stopped", "", size=self._runtime.log.stored_size, commit_size=self._runtime.log.commit_size)
        if fault is None:
            return ExitCode.OK
        return fault.exit_code if isinstance(fault, ReplicadError) else ExitCode.FAILED

    async def _open_ports(self) -> Server:
        """Begin to serve gRPC and the metrics. Raises BusyError, after it has closed everything."""
        services = self._services
        server = Server(self._live, services.methods(), gate=self._gate, forwarder=self._forwarder, tls=self._tls)
        try:
            await server.start()
            services.monitoring.open_port(services.all)
        except ReplicadError:
            await server.stop()
            await self._runtime.close()
            raise
        return server

    def _start_task(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        task.add_done_callback(self._on_task_done)
        return task

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        """Stop the node if a background task failed: it would do only half its work."""
        if not task.cancelled() and (exc := task.exception()) is not None:
            self._fatal(exc)

    def _warn_without_tokens(self) -> None:
        """Warn if no tokens are configured. Without TLS the node then accepts every client, and with TLS none."""
        if not self._gate.access.principals.is_open:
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

    # --- while it runs ------------------------------------------------------------------------------------------------

    async def _apply_config(self, config: Config, signer: signing_key.Signer) -> None:
        """Put a reloaded config and signing key into use."""
        had_tokens = not self._gate.access.principals.is_open
        set_up_logging(config.log.level, config.log.format, burst=self._live.tuning.log_burst)
        self._services.keys.use(signer)
        self._runtime.set_catch_up_rate(config.limits.catch_up_rate)
        self._store.set_reserve(config.limits.disk_reserve)
        self._live.replace(config)
        if had_tokens:
            self._warn_without_tokens()
        self._runtime.feed(Reconfigured(self._settings(), keyring_of(config), self._sealer()))
        if self._tls is not None:
            await self._tls.reload()  # last, because it waits for the disk

    def _on_ca_removed(self) -> None:
        """End the connections whose certificate is no longer trusted; those to workers one by one, so posts go on."""
        if self._tls is not None:
            self._gate.open_streams.end_untrusted(self._tls.trusts)
        self._peers.redial("a CA was removed; a new connection checks the certificate again")

    def _next_machine(self, effect: RoleChange, state: StoreState) -> Machine:
        """Return the machine that replaces the one that requested ``effect``."""
        keyring = keyring_of(self._live.config)
        if isinstance(effect, Follow):
            return Worker(self._settings(), state, keyring=keyring, follow=effect)
        self._services.audit.recorder.campaign_started(self._runtime.machine, effect)
        return Master(self._settings(), state, effect, sealer=self._sealer(), keyring=keyring)

    def _settings(self) -> CoreSettings:
        """Return the core's settings from the current config. What identifies this process stays."""
        former = self._runtime.machine.settings
        return machine_settings(
            self._live.config, self._live.tuning, start_id=former.start_id, started_at=former.started_at
        )

    def _sealer(self) -> Sealer:
        """Return what a master makes and signs its batches with."""
        config = self._live.config
        return Sealer(config.cluster, config.node, self._services.keys.signer.sign, os.urandom)

    def _on_role_change(self) -> None:
        """Skip the waits between connection attempts: a node that campaigns needs the others' answers now."""
        self._peers.reconnect_all()

    def _on_rollback(self) -> None:
        self._services.audit.recorder.rolled_back()

    def _on_state_change(self, state: State, _detail: str) -> None:
        """Tell the audit of the new state, and systemd that the node is ready once it leads or follows."""
        self._services.audit.recorder.state_changed(self._runtime.machine)
        if state in (State.OPEN, State.FOLLOWING) and not self._ending.done():
            self._supervision.ready()
        elif state is State.WAITING:  # there is no master, and an election needs the other nodes
            self._peers.reconnect_all()

    def _update_fitness(self) -> None:
        """Tell the core why this node must not become the master, or that it may."""
        if self._ending.done():
            self._runtime.set_unfit("it is stopping")
        else:
            self._runtime.set_unfit(self._damage.text or self._runtime.no_space)

    def _quarantine(self, size: int, reason: str) -> None:
        """Keep a signed copy of the records from offset ``size`` on, before they are truncated. This blocks."""
        config = self._live.config
        write_quarantine(
            Path(config.data_dir),
            _batches_from(self._store, size),
            cluster=config.cluster,
            node=config.node,
            reason=reason,
            encode=encode_batch,
            signer=self._services.keys.signer,
            time_ms=time.time_ns() // 1_000_000,
        )

    def _status_line(self) -> str:
        """Return the line that `systemctl status` shows."""
        machine = self._runtime.machine
        parts = [_summary_of(machine), machine.detail]
        for problem in self._services.status.all_problems():
            parts += [problem.text, problem.private_text]
        return "; ".join(part for part in parts if part)

    # --- stop ---------------------------------------------------------------------------------------------------------

    def _end(self, fault: BaseException | None) -> None:
        """Begin the stop. The first cause counts.

        :meth:`run` waits for this, and then calls :meth:`_stop`. ``fault`` is None for a signal.
        """
        if not self._ending.done():
            self._ending.set_result(fault)

    def _fatal(self, fault: BaseException) -> None:
        """Report an error after which the node must not continue, and begin the stop."""
        if isinstance(fault, CorruptionError):
            fault = with_remedy(fault)
        if isinstance(fault, ExcludedError):  # the other nodes refuse this one
            event = fault.event
            text = f"{fault}; the node stops"
        else:
            event = "fatal"
            text = f"{type(fault).__name__}: {fault}; the node stops"
        if event == ANOTHER_INSTANCE:
            text += f"; {ONE_INSTANCE}"
            _prevent_next_start(Path(self._live.config.data_dir))
        bug = None if isinstance(fault, ReplicadError) else fault  # only a bug is logged with its traceback
        _log.error(event, text, exc=bug)
        self._supervision.failed(f"failed: {text}")
        self._end(fault)

    async def _stop(
        self, fault: BaseException | None, server: Server, service_tasks: Sequence[asyncio.Task[None]]
    ) -> None:
        """Hand over, refuse new posts, answer those under way, and close the ports and the store."""
        self._supervision.stopping()
        self._context.is_stopping = True
        if fault is None:
            _log.info("stopping", "answering the calls under way")
            deadline = time.monotonic() + self._live.tuning.stop_s
            self._update_fitness()
            if not await self._hand_over():  # hurry: the election begins only when this node's heartbeats end
                deadline = time.monotonic() + self._live.config.timeouts.heartbeat_s
        else:
            _log.info("stopping", "after an error")
            deadline = time.monotonic()

        await self._services.audit.flush(deadline - time.monotonic())  # while records can still be appended
        self._context.is_draining = True
        self._forwarder.is_stopping = True
        await self._runtime.drain(deadline - time.monotonic())
        # The services have run until here, so that audit events were saved and reloads applied during the wait.
        await asyncio.gather(server.stop(), _cancel(service_tasks))
        for service in self._services.all:
            await service.close()
        await self._runtime.close()
        self._services.monitoring.close_port()

    async def _hand_over(self) -> bool:
        """Make another node the master, if this one leads and the others can continue. Return False if that fails."""
        machine = self._runtime.machine
        successor = machine.successor if isinstance(machine, Master) else ""
        if not successor:
            return True
        _log.info("automatic_switchover", f"switchover to {successor}, because this node stops", peer=successor)
        try:
            await asyncio.wait_for(self._runtime.switchover(successor, SWITCHOVER_S), SWITCHOVER_S)
        except (ServiceError, TimeoutError):
            return False
        return True


def machine_settings(config: Config, tuning: Tuning, *, start_id: int, started_at: float) -> CoreSettings:
    """Return the part of the config that the core needs."""
    timeouts = config.timeouts
    return CoreSettings(
        cluster=config.cluster,
        node=config.node,
        workers=tuple(node.name for node in config.nodes if node.name != config.node),
        non_voters=frozenset(node.name for node in config.nodes if not node.voter),
        min_nodes=resolve(config.min_nodes, voters=config.voters),
        default_nodes=resolve(config.write_concern.default, voters=config.voters),
        window_bytes=config.limits.window_bytes,
        heartbeat_s=timeouts.heartbeat_s,
        suspect_s=timeouts.suspect_s,
        unhealthy_s=timeouts.unhealthy_s,
        failover_s=timeouts.failover_s,
        priorities={node.name: node.priority for node in config.nodes},
        start_id=start_id,
        started_at=started_at,
        automatic_failover=config.failover == "automatic",
        check_s=CHECK_S,
        clock_jump_s=tuning.clock_jump_s,
        digests=digests_of(config),
    )


async def _cancel(tasks: Sequence[asyncio.Task[None]]) -> None:
    """Cancel the tasks, and return when all have ended."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


def _report_listening(config: Config) -> None:
    text = f"on {config.listen}"
    if config.tls:
        text += f", and for callers with a certificate on {config.tls.mutual_listen}, with TLS"
    else:
        text += ", without TLS, on loopback only"
    if config.auth_token:
        text += ", with a shared token"
    if config.metrics:
        text += f"; metrics on {config.metrics.listen}"
    _log.info("listening", text, address=config.listen)


def _warn_of_short_token(config: Config) -> None:
    if 0 < len(config.auth_token) < STRONG_TOKEN_CHARS:
        _log.warning(
            "short_token",
            f"AUTH_TOKEN has fewer than {STRONG_TOKEN_CHARS} characters and may be guessed; create a new one with "
            "`openssl rand -hex 32`, set it for all nodes and clients, and restart the nodes",
        )


def _summary_of(machine: Machine) -> str:
    """Return the role, the state and the sizes; for a master also how its workers keep up."""
    log = machine.log
    sizes = f"epoch {machine.epoch}, size {log.stored_size}, committed {log.commit_size}"
    summary = f"{role_of(machine)} {machine.state.value}, {sizes}"
    if isinstance(machine, Master):
        workers = machine.workers.values()
        replicating = [worker for worker in workers if worker.phase is Phase.REPLICATING]
        in_sync = [worker for worker in replicating if worker.acked_size >= log.commit_size]
        lag = max((worker.lag_records(log.stored_size) or 0 for worker in workers), default=0)
        summary += f", {len(in_sync)} of {len(workers)} workers in sync, lag {lag}"
    return summary


def _prevent_next_start(data_dir: Path) -> None:
    """Mark the data directory of a node that runs twice, so that this copy does not start again.

    ``check_one_instance`` in storage/lock.py finds the mark, and ``replicad-cli reset --follow`` removes it.
    """
    with contextlib.suppress(OSError):  # without the file, the other nodes stop it again at its next start
        (data_dir / ANOTHER_INSTANCE_NAME).touch()
        sync_directory(data_dir)


def _batches_from(store: Store, offset: int) -> Iterator[Batch]:
    while batches := store.read(offset, max_bytes=READ_BYTES):
        yield from batches
        offset = batches[-1].end
